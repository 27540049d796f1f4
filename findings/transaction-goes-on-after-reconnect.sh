#!/usr/bin/env bash
# postgres.js 3.4.12 and 4.4.0, PostgreSQL 18.6.
# Expected: when the connection of a begin() callback ends, none of its statements is stored.
# Seen: begin() rejects, but if the pool has reconnected, 3.4.12 runs the rest of the callback there in autocommit mode.
# Why it matters: half of a transaction is stored, and a retry stores that half again.
. "$(dirname "$0")/lib/postgres.bash"
packages postgres3@npm:postgres@3.4.12 postgres4@npm:postgres@4.4.0

server 5432
cat >"$work/client.mjs" <<'END'
const { default: postgres } = await import(process.argv[3])
const connect = () => postgres({ host: process.argv[2], user: 'postgres', max: 1, onnotice() {} })
const [sql, admin] = [connect(), connect()]
await admin`drop table if exists steps`
await admin`create table steps (name text)`
let resume, callback
const resumed = new Promise(resolve => (resume = resolve))
async function work(transaction) {
  const [{ pid }] = await transaction`insert into steps values ('first') returning pg_backend_pid() as pid`
  await admin`select pg_terminate_backend(${pid}, 10000)`
  await resumed
  await transaction`insert into steps values ('second')`
}
const outcome = sql.begin(transaction => (callback = work(transaction))).then(() => 'resolves', () => 'rejects')
// The pool's only connection serves this query after it has been replaced.
while (!(await sql`select 1`.catch(() => null)));
resume()
await callback.catch(() => null)
console.log(`begin() ${await outcome}, stored: [${(await admin`table steps`).map(row => row.name)}]`)
process.exit()
END
seen '3.4.12' "$(timeout 30 node "$work/client.mjs" "$work/data" postgres3)" 'begin() rejects, stored: [second]'
seen '4.4.0' "$(timeout 30 node "$work/client.mjs" "$work/data" postgres4)" 'begin() rejects, stored: []'
