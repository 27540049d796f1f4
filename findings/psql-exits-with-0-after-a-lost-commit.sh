#!/usr/bin/env bash
# psql and PostgreSQL 18.6.
# Expected: a script whose connection is lost ends with exit code 2.
# Seen: with ON_ERROR_ROLLBACK, the exit code is 0 if the connection is lost just before the script's final COMMIT.
# Why it matters: a job that trusts the exit code believes in a transaction that a restart or a failover has undone.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
sql 5432 'create table orders (id int)'
cat >"$work/script.sql" <<'END'
begin;
insert into orders values (1);
\! psql -Xqc "select pg_terminate_backend(pid, 10000) from pg_stat_activity where state = 'idle in transaction'"
commit;
END
export PATH=$programs:$PATH PGHOST=$work/data PGPORT=5432 PGUSER=postgres
exit_code() { psql -Xq -v "ON_ERROR_ROLLBACK=$1" -f "$work/script.sql" >/dev/null 2>&1 && echo 0 || echo $?; }
seen 'Exit code without ON_ERROR_ROLLBACK' "$(exit_code off)" 2
seen 'Exit code with it' "$(exit_code on)" 0
seen 'Stored rows' "$(sql 5432 'select count(*) from orders')" 0
