#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: once a replica shows rows that a promoted server has written, it reports that server's timeline.
# Seen: pg_control_checkpoint() and pg_control_recovery() still give the old one. pg_stat_wal_receiver has the new one,
# but hides it from a role without pg_read_all_stats.
# Why it matters: after a failover, a tool with an ordinary role cannot see which replicas follow the new primary.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
replica 5433 5432
replica 5434 5433
sql 5432 'create role app'
replayed 5432 5434
stop 5432
sql 5433 'select pg_promote()' >"$work/log"
sql 5433 'create table after_promotion ()'
within 60 holds 5434 "to_regclass('after_promotion') is not null"

timelines='select (pg_control_checkpoint()).timeline_id, (pg_control_recovery()).min_recovery_end_timeline, received_tli from pg_stat_wal_receiver'
seen 'Checkpoint, recovery and receiver, for a superuser' "$(sql 5434 "$timelines")" '1 1 2'
seen 'The same, for an ordinary role' "$(sql 5434 "set role app; $timelines")" '1 1 null'
