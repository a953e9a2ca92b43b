set -e
initdb --pgdata data --username postgres --auth trust --no-sync
echo 'create table register as select null::text as value' | postgres --single -D data postgres
