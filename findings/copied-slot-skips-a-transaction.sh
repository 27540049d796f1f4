#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: a logical slot is its file in pg_replslot. A standby that has the same WAL and a copy of that file decodes the same changes after its promotion.
# Seen: it skips a committed transaction, without an error, if that transaction began while an older one was running at the slot's restart_lsn. The slot also
# depends on a file in pg_logical/snapshots.
# Why it matters: before PostgreSQL 17, copying the file is the usual way to keep a slot through a failover. It works in every test without concurrent writers.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
replica 5433 5432
sql 5432 'create table t (i int)'
sql 5432 "select from pg_create_logical_replication_slot('feed', 'test_decoding')" >"$work/log"
changes() { sql "$1" "select count(*) from pg_logical_slot_$2_changes('feed', null, null) where data like '%INSERT%'"; }

# Prepared transactions stand in for two sessions. A checkpoint logs which transactions are running.
sql 5432 "begin; insert into t values (1); prepare transaction 'older'"
sql 5432 checkpoint
changes 5432 get >"$work/log"
sql 5432 "begin; insert into t values (2); prepare transaction 'newer'"
sql 5432 "commit prepared 'older'"
sql 5432 checkpoint
seen 'Rows that the consumer has read' "$(changes 5432 get)" 1
sql 5432 "commit prepared 'newer'"
seen 'Rows that the primary still has for it' "$(changes 5432 peek)" 1

replayed 5432 5433
stop 5432
stop 5433
as_account cp -a 5432/pg_replslot/feed 5433/pg_replslot/
server 5433
sql 5433 'select pg_promote()' >"$work/log"
seen 'Rows in the table on the promoted standby' "$(sql 5433 'select count(*) from t')" 2
seen 'Rows that it has for the consumer' "$(changes 5433 peek)" 0
