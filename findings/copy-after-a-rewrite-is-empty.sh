#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: at READ COMMITTED, a statement that has waited for a migration's lock sees the table's rows, as SELECT does.
# Seen: if the migration rewrites the table, COPY TO in autocommit succeeds and exports no rows. One server is enough.
# Why it matters: an export that coincides with a deployment is empty, and there is no error.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
sql 5432 'create table t as select generate_series(1, 1000) as i'
sql 5432 "begin; alter table t alter i type bigint; prepare transaction 'migration'"
sql 5432 "copy t to '$work/data/export'" &
sql 5432 'select count(*) from t' >"$work/count" &
sql 5432 "begin; lock t in access share mode; copy t to '$work/data/locked'; commit" &
within 10 holds 5432 '(select count(*) from pg_locks where not granted) = 3'
sql 5432 "commit prepared 'migration'"
wait
seen 'Rows that SELECT has counted' "$(cat "$work/count")" 1000
seen 'Rows that COPY has exported' "$(wc -l <"$work/data/export")" 0
seen 'Rows that COPY has exported after LOCK' "$(wc -l <"$work/data/locked")" 1000
