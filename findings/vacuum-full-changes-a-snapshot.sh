#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: a REPEATABLE READ transaction on a replica keeps its rows or is cancelled, as it is after a plain VACUUM.
# Seen: with hot_standby_feedback off, which is the default, VACUUM FULL causes no conflict with a transaction that has not used the table yet.
# The rows that were deleted after its snapshot are then missing from that table, although it still sees them in another.
# Why it matters: a report on a replica gets a state that never existed, and no error.
. "$(dirname "$0")/lib/postgres.bash"

server 5432 'autovacuum = off'
replica 5433 5432
sql 5432 'create table kept as select generate_series(1, 1000) as i; create table rewritten as table kept'
replayed 5432 5433

# The report takes its snapshot, and waits until a file exists.
session 5433 'begin isolation level repeatable read' \
  "do 'begin while pg_stat_file(''go'', true) is null loop perform pg_sleep(0.1); end loop; end'" \
  'select (select count(*) from kept), (select count(*) from rewritten)' >"$work/report" &
within 10 holds 5433 "exists (select from pg_stat_activity where wait_event = 'PgSleep')"

sql 5432 'delete from kept where i > 100; delete from rewritten where i > 100'
sql 5432 'vacuum full rewritten'
replayed 5432 5433
touch "$work/data/5433/go"
wait
seen 'Rows of two tables that were always equal' "$(cat "$work/report")" '1000,100'
