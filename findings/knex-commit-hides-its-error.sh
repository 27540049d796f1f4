#!/usr/bin/env bash
# Knex 3.3.0 with pg 8.23.1, PostgreSQL 18.6.
# Expected: `await trx.commit()` rejects if the COMMIT fails.
# Seen: it resolves, after an error of the server and on a lost connection. Only `trx.executionPromise` rejects.
# Why it matters: an application that uses a transaction without a callback reports a write that was rolled back.
. "$(dirname "$0")/lib/postgres.bash"
packages knex@3.3.0

server 5432
sql 5432 'create table orders (id int unique deferrable initially deferred)'
cat >"$work/client.mjs" <<'END'
import knex from 'knex'
const db = knex({ client: 'pg', connection: { host: process.argv[2], user: 'postgres' }, log: { warn() {} } })
const trx = await db.transaction()
await trx('orders').insert({ id: 1 })
if (process.argv[3] === 'constraint') await trx('orders').insert({ id: 1 })
else await db.raw("select pg_terminate_backend(pid, 10000) from pg_stat_activity where state = 'idle in transaction'")
const outcome = promise => promise.then(() => 'resolves', () => 'rejects')
console.log(`commit() ${await outcome(trx.commit())}, executionPromise ${await outcome(trx.executionPromise)}`)
await db.destroy()
END
seen 'A deferred constraint fails' "$(node "$work/client.mjs" "$work/data" constraint)" 'commit() resolves, executionPromise rejects'
seen 'The connection is lost' "$(node "$work/client.mjs" "$work/data" connection)" 'commit() resolves, executionPromise rejects'
seen 'Stored rows' "$(sql 5432 'select count(*) from orders')" 0
