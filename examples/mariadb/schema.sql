flush privileges;
create database app;
create table app.items (bucket varchar(64), name varchar(64), value text, primary key (bucket, name));
create user app;
grant all on app.* to app;
