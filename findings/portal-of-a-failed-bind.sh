#!/usr/bin/env bash
# PostgreSQL 18.6; pg 8.23.1 sends the messages.
# Expected: a Bind that fails creates no portal, so an Execute of that name fails too.
# Seen: if the Bind fails during planning inside a transaction block, its portal exists and is empty. An Execute answers
# EmptyQueryResponse, although the transaction has failed. A name that was never bound gives 34000.
# Why it matters: a pooler that tracks portals by successful Binds answers differently from the server.
. "$(dirname "$0")/lib/postgres.bash"

cat >"$work/portal.mjs" <<'END'
import pg from 'pg'
const [host, port] = process.argv.slice(2)
const client = new pg.Client({ host, port, user: 'postgres', database: 'postgres' })
await client.connect()
const answer = (send) =>
  new Promise((resolve) =>
    client.query({
      submit: (connection) => { send(connection); connection.sync() },
      handleError: ({ code }) => resolve(code),
      handleEmptyQuery: () => resolve('EmptyQueryResponse'),
      handleReadyForQuery: () => resolve('nothing'),
    }),
  )
await client.query('begin')
console.log(
  await answer((to) => { to.parse({ text: 'select 1 / 0' }); to.bind({ portal: 'failed' }) }),
  await answer((to) => to.execute({ portal: 'failed' })),
  await answer((to) => to.execute({ portal: 'never_bound' })),
)
await client.end()
END

server 1
seen 'The Bind, an Execute of its portal, and one of an unknown portal' "$(node "$work/portal.mjs" "$work/data" 1)" '22012 EmptyQueryResponse 34000'
