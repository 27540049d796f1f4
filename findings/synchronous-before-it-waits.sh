#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: once synchronous_standby_names is reloaded and pg_stat_replication calls a standby `sync`, every commit waits for it.
# Seen: if the names were empty before, commits wait for nobody until the checkpointer has read them, too. No view tells when that is. It does not read them
# during a CHECKPOINT, nor while it flushes any other; here it is held for that time instead.
# Why it matters: a failover manager that turns synchronous replication on when a standby is back takes these commits for safe.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
replica 5433 5432
sql 5432 'create table t (i int)'
replayed 5432 5433
checkpointer=$(sql 5432 "select pid from pg_stat_activity where backend_type = 'checkpointer'")
receiver=$(sql 5433 'select pid from pg_stat_wal_receiver')

kill -STOP "$checkpointer"
synchronous 5432 walreceiver
within 10 holds 5432 "sync_state = 'sync' from pg_stat_replication"
kill -STOP "$receiver"
# commit: what becomes of one, while the standby takes nothing.
commit() { timeout 3 node "$work/sql.mjs" "$work/data" 5432 'insert into t values (1)' && echo acknowledged || echo waits; }
before=$(commit)
kill -CONT "$checkpointer"
sql 5432 checkpoint
after=$(commit)
kill -CONT "$receiver"
seen 'With a standby shown as sync, a commit that it has not got' "$before" acknowledged
seen 'When the checkpointer has gone on, the next' "$after" waits
