#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: once a session has a temporary table, its name means that table, also in functions, and DISCARD TEMP restores a fresh session.
# Seen: a function that has already run goes on reading the permanent table, but only if the backend has had any temporary object before.
# Why it matters: behind a pool, the result depends on what an earlier client of the same backend did, and no error is raised.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
sql 5432 "create table t as select 'permanent' as v"
sql 5432 'create function f() returns text language plpgsql as $$ begin return (select v from t); end $$'
hide=('select f() as earlier' "create temp table t as select 'temporary' as v" 'select f()')

seen 'on a fresh backend' "$(session 5432 "${hide[@]}")" temporary
seen 'on a used backend' "$(session 5432 'create temp table other ()' 'discard temp' "${hide[@]}")" permanent
