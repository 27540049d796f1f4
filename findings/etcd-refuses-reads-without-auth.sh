#!/usr/bin/env bash
# etcd 3.4.23 of Debian 12.
# Expected: while authentication is off, a change of users or roles does not affect other clients.
# Seen: with --client-cert-auth, reads that overlap such a change fail with "revision of auth store is old". That error
#   normally asks for a new login, but a login fails with "authentication is not enabled".
# Why it matters: members of a new cluster that create its users together make each other's reads fail.
. "$(dirname "$0")/lib/common.bash"
debian etcd-server 3.4.23-4+b4

port=${PORT:-23790}
# etcd's HTTP gateway refuses a client certificate that has a common name.
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /O=example \
  -addext subjectAltName=IP:127.0.0.1 -keyout "$work/key" -out "$work/cert" 2>"$work/log"
etcd --data-dir "$work/data" --listen-client-urls "https://127.0.0.1:$port" --advertise-client-urls "https://127.0.0.1:$port" \
  --listen-peer-urls "http://127.0.0.1:$((port + 1))" --initial-advertise-peer-urls "http://127.0.0.1:$((port + 1))" \
  --initial-cluster "default=http://127.0.0.1:$((port + 1))" \
  --client-cert-auth --trusted-ca-file "$work/cert" --cert-file "$work/cert" --key-file "$work/key" >"$work/etcd.log" 2>&1 &
within 30 curl --silent --fail --cacert "$work/cert" --cert "$work/cert" --key "$work/key" "https://127.0.0.1:$port/v3/kv/range" --data '{"key": "AA=="}'

cat >"$work/ask.mjs" <<'END'
import { readFileSync } from 'node:fs'
import { request } from 'node:https'
import { json } from 'node:stream/consumers'
const [work, port] = process.argv.slice(2)
const [cert, key] = ['cert', 'key'].map(name => readFileSync(`${work}/${name}`))
const ask = (path, body) => new Promise((resolve, reject) =>
  request(`https://127.0.0.1:${port}/v3/${path}`, { method: 'POST', ca: cert, cert, key }, resolve)
    .on('error', reject).end(JSON.stringify(body))).then(json).then(answer => answer.error)
let error
for (let i = 0; i < 2000 && !error; i++) {
  const reads = Array.from({ length: 4 }, () => ask('kv/range', { key: 'AA==' }))
  await ask('auth/role/add', { name: `role${i}` })
  error = (await Promise.all(reads)).find(Boolean)
}
console.log(`${error ?? 'no error'}\n${await ask('auth/authenticate', { name: 'someone', password: 'example' })}`)
END
node "$work/ask.mjs" "$work" "$port" >"$work/answers"
seen 'A read while a role is added' "$(sed -n 1p "$work/answers")" 'etcdserver: revision of auth store is old'
seen 'A login afterwards' "$(sed -n 2p "$work/answers")" 'etcdserver: authentication is not enabled'
