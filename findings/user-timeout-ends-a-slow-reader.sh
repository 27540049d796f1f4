#!/usr/bin/env bash
# PostgreSQL 18.6, on Linux.
# Expected: tcp_user_timeout ends only connections whose data "remain unacknowledged", which means a lost client.
# Seen: it also ends a healthy client that stops reading a large result for that long, although the client's kernel
# answers every probe.
# Why it matters: the setting is the usual remedy for the locks of a lost client. With it, a dump into a pipe that stalls
# fails, and so does an application that works on each row for a while.
. "$(dirname "$0")/lib/postgres.bash"

port=$(node -e 'const s = net.createServer().listen(0, "127.0.0.1", () => { console.log(String(s.address().port)); s.close() })')
server "$port" "listen_addresses = '127.0.0.1'"
cat >"$work/reader.mjs" <<'END'
import pg from 'pg'
const [port, timeout] = process.argv.slice(2)
const client = new pg.Client({ host: '127.0.0.1', port, user: 'postgres', options: `-c tcp_user_timeout=${timeout}` })
await client.on('error', () => {}).connect()
client.connection.stream.pause()
setTimeout(() => client.connection.stream.resume(), 8000)
const result = client.query("select repeat('x', 100000) from generate_series(1, 500)")
console.log(await result.then(({ rowCount }) => `${rowCount} rows`, () => 'a lost connection'))
await client.end()
END

seen 'After a pause of 8 s, without the timeout' "$(node "$work/reader.mjs" "$port" 0)" '500 rows'
seen 'After a pause of 8 s, with a timeout of 2 s' "$(node "$work/reader.mjs" "$port" 2000)" 'a lost connection'
