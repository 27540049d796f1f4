#!/usr/bin/env bash
# etcd 3.4.23 of Debian 12.
# Expected: a key is gone once its lease has not been renewed for longer than its time to live.
# Seen: if etcd was stopped meanwhile, it serves the key again, and the lease begins anew. The key expires only then.
# Why it matters: after a restart of everything, dead processes appear alive beside those that have replaced them.
. "$(dirname "$0")/lib/common.bash"
debian etcd-server 3.4.23-4+b4

port=${PORT:-23790}
ask() { curl --silent --show-error --fail "http://127.0.0.1:$port/v3/$1" --data "$2"; }
start_etcd() {
  etcd --data-dir "$work/data" --listen-client-urls "http://127.0.0.1:$port" --advertise-client-urls "http://127.0.0.1:$port" \
    --listen-peer-urls "http://127.0.0.1:$((port + 1))" --initial-advertise-peer-urls "http://127.0.0.1:$((port + 1))" \
    --initial-cluster "default=http://127.0.0.1:$((port + 1))" >"$work/etcd.log" 2>&1 &
  within 30 ask kv/range '{"key": "AA=="}'
}
key=$(printf alive | base64)
exists() { ask kv/range "{\"key\": \"$key\"}" | grep -q '"kvs"' && echo yes || echo no; }

start_etcd
ask lease/grant '{"ID": 1, "TTL": 4}' >"$work/log"
ask kv/put "{\"key\": \"$key\", \"lease\": 1}" >"$work/log"
kill $!
wait $! || true
sleep 6
start_etcd
sleep 2
seen 'A key with a lease of 4 s exists after 6 s without etcd and 2 s with it' "$(exists)" yes
sleep 5
seen 'It exists 5 s later' "$(exists)" no
