#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: a subscription with synchronous_commit = on confirms a transaction to its publisher only when the subscriber's synchronous standby has it.
# Seen: that holds while the subscriber runs. When its postmaster is killed, the apply worker gives up the wait, confirms the transaction, and only then exits.
# Why it matters: that is the moment of a failover. The promoted standby lacks the transaction, the publisher never sends it again, and nothing reports an error.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
server 5433
sql 5432 'create table t (i int); create publication p for table t'
sql 5433 'create table t (i int)'
sql 5433 "create subscription s connection 'host=$work/data port=5432 user=postgres' publication p with (copy_data = false, synchronous_commit = on)"
within 30 holds 5432 "exists (select from pg_stat_replication where state = 'streaming')"
synchronous 5433 absent
# The checkpointer must have loaded the setting before commits wait.
sql 5433 checkpoint

before_commit=$(sql 5432 'insert into t values (1) returning pg_current_wal_insert_lsn()')
within 30 holds 5433 "exists (select from pg_stat_activity where wait_event = 'SyncRep')"
confirmed() { sql 5432 "select confirmed_flush_lsn > '$before_commit' from pg_replication_slots"; }
seen 'Confirmed while the apply worker waits for the standby' "$(confirmed)" f

kill -9 "$(head -1 "$work/data/5433/postmaster.pid")"
rm "$work/data/5433/postmaster.pid"
within 30 holds 5432 'not exists (select from pg_replication_slots where active)'
seen 'Confirmed after the postmaster was killed' "$(confirmed)" t
