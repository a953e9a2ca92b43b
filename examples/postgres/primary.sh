set -e
initdb --pgdata data --username postgres --auth trust --no-sync
printf 'host %s all samenet trust\n' all replication >>data/pg_hba.conf
echo 'create table register as select null::text as value' | postgres --single -D data postgres
