#!/usr/bin/env bash
# npm: libpg-query 18.1.5; PostgreSQL 18.6.
# Expected: the PL/pgSQL parser that is built from PostgreSQL's own source accepts the functions that PostgreSQL accepts.
# Seen: an assignment to a field of a %ROWTYPE variable is rejected with '"r.a" is not a known variable'.
# Why it matters: linters and proxies that analyze functions with it fail on ordinary code.
. "$(dirname "$0")/lib/postgres.bash"
packages libpg-query@18.1.5

server 5432
cat >"$work/parse.cjs" <<'END'
require('libpg-query').parsePlPgSQL(process.argv[2]).then(() => console.log('accepted'), error => console.log(error.message))
END
function='create function f() returns int language plpgsql as $$ declare r t%rowtype; begin r.a := 1; return r.a; end $$'
sql 5432 "create table t (a int); $function" >/dev/null
seen PostgreSQL "$(sql 5432 'select f()')" 1
seen libpg-query "$(node "$work/parse.cjs" "$function")" '"r.a" is not a known variable'
