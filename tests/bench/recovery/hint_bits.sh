#!/bin/sh
# Measures the WAL that readers cause on a promoted standby, for each history of a table's rows. It needs only
# PostgreSQL, and measures no time. Run it as a user other than root:
#
#   sh tests/bench/recovery/hint_bits.sh /usr/lib/postgresql/18/bin
set -eu
PATH="$1:$PATH"
work=$(mktemp -d)
export PGHOST="$work" PGDATABASE=postgres PGPORT=5001

clean_up() {
  for server in primary standby; do pg_ctl stop -s -m immediate -D "$work/$server" 2>/dev/null || true; done
  rm -rf "$work"
}
trap clean_up EXIT

sql() { psql -XqAt -v ON_ERROR_STOP=1 "$@"; }
load() { echo "CREATE TABLE $1 (id int PRIMARY KEY, n int, filler char(84)); INSERT INTO $1 SELECT generate_series(1, 100000), 0, '';"; }
# A sequential scan sets no hint bits on an all-visible page, so read through the index, as an application does.
scan() { echo "SET enable_seqscan = off; SET enable_bitmapscan = off; SELECT sum(n) FROM $1 WHERE id > 0 \\g /dev/null"; }

initdb --auth=trust --data-checksums --no-sync -D "$work/primary" >/dev/null
cat >>"$work/primary/postgresql.conf" <<CONF
listen_addresses = ''
unix_socket_directories = '$work'
autovacuum = off
fsync = off
shared_buffers = 512MB
CONF
pg_ctl start -s -D "$work/primary" -l "$work/primary.log"
pg_basebackup -R --checkpoint=fast --no-sync -D "$work/standby"
pg_ctl start -s -D "$work/standby" -l "$work/standby.log" -o "-p 5002"

sql <<SQL
$(load frozen) VACUUM (FREEZE) frozen;
$(load read_checkpoint_vacuum) $(scan read_checkpoint_vacuum)
CHECKPOINT; VACUUM read_checkpoint_vacuum;
$(load checkpoint_vacuum) CHECKPOINT; VACUUM checkpoint_vacuum;
$(load vacuumed_at_once) VACUUM vacuumed_at_once;
$(load never_vacuumed) $(scan never_vacuumed)
$(load changing) VACUUM (FREEZE) changing;
CHECKPOINT;
UPDATE changing SET n = 1 WHERE id % 20 = 0; $(scan changing)
SQL

# A clean shutdown sends all WAL to the standby.
pg_ctl stop -s -D "$work/primary"
pg_ctl promote -s -D "$work/standby"
export PGPORT=5002
sql -c CHECKPOINT -c "SHOW server_version"
for table in frozen read_checkpoint_vacuum checkpoint_vacuum vacuumed_at_once never_vacuumed changing; do
  sql <<SQL
SELECT pg_current_wal_insert_lsn() AS before \\gset
$(scan $table)
SELECT format('$table: WAL of %s %% of its size',
  round(100 * (pg_current_wal_insert_lsn() - :'before') / pg_relation_size('$table')));
SQL
done
