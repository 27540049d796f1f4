#!/usr/bin/env bash
# PostgreSQL 18.6; pg 8.23.1 sends the messages.
# Expected: outside a transaction block, a simple Query commits, and its ReadyForQuery says I.
# Seen: not after an Execute without a Sync. ReadyForQuery says T although nobody sent BEGIN, and the row is not committed. A Query of two statements does commit.
# Why it matters: a pooler that puts a statement of its own ahead of a client's Query leaves that client's write uncommitted.
. "$(dirname "$0")/lib/postgres.bash"

cat >"$work/mixed.mjs" <<'END'
import pg from 'pg'
const [host, port, text] = process.argv.slice(2)
const client = new pg.Client({ host, port, user: 'postgres', database: 'postgres' })
await client.connect()
const wire = client.connection
for (const event of ['parseComplete', 'dataRow', 'commandComplete', 'readyForQuery']) wire.removeAllListeners(event)
wire.parse({ text: 'select 1' })
wire.bind({})
wire.execute({})
wire.query(text)
console.log((await new Promise((resolve) => wire.once('readyForQuery', resolve))).status)
await client.end()
END

server 1
sql 1 'create table t (i int)'
mixed() { echo "$(node "$work/mixed.mjs" "$work/data" 1 "$1") $(sql 1 'select count(*) from t')"; }
seen 'Status and committed rows after one INSERT' "$(mixed 'insert into t values (1)')" 'T 0'
seen 'The same after two' "$(mixed 'insert into t values (1); insert into t values (2)')" 'I 2'
