#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: a standby whose WAL has diverged from that of its primary is refused, and so is not in pg_stat_replication.
# Seen: after a failover to a replica that lagged, a standby that was further ahead stays in the new primary's
# pg_stat_replication, with a replay_lsn past the primary's own position. It lacks the new primary's rows. It logs the fork
# at the level LOG, and no error.
# Why it matters: who waits until replay_lsn has reached the primary's position concludes that this standby has everything.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
replica 5433 5432
replica 5434 5432
sql 5432 'create table t (i int)'
replayed 5432 5433
stop 5433
sql 5432 'insert into t select generate_series(1, 20000)'
replayed 5432 5434
stop 5432 immediate

server 5433
sql 5433 'select pg_promote()' >"$work/log"
sql 5433 'insert into t values (0)'
log=$work/data/5434.log
sql 5434 "alter system set primary_conninfo = 'host=$work/data port=5433 user=postgres'"
sql 5434 'select pg_reload_conf()' >"$work/log"
within 30 holds 5433 'exists (select from pg_stat_replication where replay_lsn is not null)'
sender=$(sql 5433 'select pid from pg_stat_replication')
before=$(wc -l <"$log")
forks() { [ "$(grep -c 'LOG: .*forked off current database system timeline' "$log")" -ge "$1" ]; }
within 60 forks 4

seen 'the same WAL sender after four attempts, with replay_lsn past the primary' \
  "$(sql 5433 "select replay_lsn > pg_current_wal_lsn() from pg_stat_replication where pid = $sender")" t
seen "the new primary's rows on the standby" "$(sql 5434 'select count(*) from t where i = 0')" 0
seen 'errors that the standby has logged since it connected' "$(tail -n "+$((before + 1))" "$log" | grep -cE 'WARNING|ERROR|FATAL|PANIC')" 0
