#!/usr/bin/env bash
# postgres.js 3.4.9, PostgreSQL 18.6.
# Expected: a FATAL error goes to the query that it interrupts, and the next query runs on a new connection.
# Seen: the interrupted query gets CONNECTION_CLOSED, and the next one gets the old connection's error.
# Why it matters: after a restart, a request fails on a healthy server, with an error that is about another request.
. "$(dirname "$0")/lib/postgres.bash"
packages postgres@3.4.9

server 5432
cat >"$work/client.mjs" <<'END'
import postgres from 'postgres'
const sql = postgres({ host: process.argv[2], port: 5432, user: 'postgres', max: 1 })
const codes = []
for (const text of ['select pg_terminate_backend(pg_backend_pid())', 'select 1', 'select 2'])
  codes.push(await sql.unsafe(text).then(() => 'ok', (error) => error.code))
console.log(codes.join(' '))
process.exit()
END
seen 'Three queries' "$(node "$work/client.mjs" "$work/data")" 'CONNECTION_CLOSED 57P01 ok'
