#!/usr/bin/env bash
# Lets a built checkout write the samples of the stored formats. See README.md.
#
#     test/formats/make-samples.sh CHECKOUT OUTPUT plain|encrypted|etcd|imports
set -Eeuo pipefail
# Namespaces keep this machine's paths and name out of the samples, and end every process with the script.
[ -n "${ISOLATED:-}" ] || ISOLATED=1 exec unshare --net --mount --uts --ipc --pid --fork --kill-child --mount-proc bash "$0" "$@"
checkout=$(realpath "$1") out=$(realpath -m "$2") sample=$3 node=$(realpath "$(command -v node)")
ip link set lo up
hostname localhost
mount -t tmpfs -o mode=755 tmpfs /srv
mkdir -p /srv/understudy "$out"
mount --bind "$checkout" /srv/understudy
export XDG_STATE_HOME=/srv/state TZ=UTC UNDERSTUDY_PROVIDER=embedded
trap 'tail -n 20 /srv/shop/*.log /srv/shop/*/log/*.log' ERR

understudy() { "$node" /srv/understudy/packages/server/bin/understudy.mjs "$@"; }
sql() { psql -XAtq -v ON_ERROR_STOP=1 "$(understudy url --role primary)" "$@"; }
await() { for _ in $(seq 240); do eval "$1" >/dev/null 2>&1 && return; sleep 0.5; done; echo "timeout: $1"; return 1; }
has_backups() { [ "$(ls archive/base/*/backup.json | wc -l)" = "$1" ]; }
restart() { understudy down; understudy up --detach "$@"; }

# Prints a JSON object with each table's rows and their physical locations, its size, and a count by its index.
describe_tables() {
  local name query=
  for name in "$@"; do
    query+=", '$name', (SELECT concat_ws(' ', count(*), md5(string_agg(ctid || t || n, '' ORDER BY ctid)),
      pg_relation_size('$name'), (SELECT count(n) FROM $name WHERE n BETWEEN 490 AND 510)) FROM $name)"
  done
  sql -c "SELECT jsonb_pretty(jsonb_build_object(${query#,}))"
}
create_tables() {
  for name in "$@"; do
    sql -c "CREATE TABLE $name (n int PRIMARY KEY, t text); INSERT INTO $name SELECT n, repeat('x', 200) FROM generate_series(1, 1000) n"
  done
}
# Each database adds most of a megabyte to a backup, and so does the WAL of initdb.
shrink() {
  sql -c 'ALTER DATABASE template0 IS_TEMPLATE false' -c 'DROP DATABASE template0' \
    -c 'ALTER DATABASE template1 IS_TEMPLATE false' -c 'DROP DATABASE template1' -c 'SELECT pg_switch_wal()' -c CHECKPOINT
}
# Copies what Understudy itself keeps in a directory, without PostgreSQL's data and the logs.
copy_records() {
  mkdir "$2"
  tar -cC "$1" --exclude={data,'data.*',log,.gitignore,'*.log','*.lock','.s.*',supervisor.json,pass,'*.probe'} . | tar -xC "$2" --no-same-owner
}

plain() {
  local tables=(untouched changed shrunk regrown rewritten far dropped)
  echo 'postgres: { summarize_wal: "on", autovacuum: "off" }' >understudy.yaml
  understudy up --detach --replicas 0 --locale C
  install -d -m 700 -o "$(stat -c %u understudy-data/members/n1/data)" far
  create_tables "${tables[@]}"
  # The next change to the page of row 4 does not touch the visibility map, so the incremental backup lacks the map.
  sql -c "CREATE TABLESPACE far LOCATION '/srv/shop/far'" -c 'ALTER TABLE far SET TABLESPACE far' \
    -c "VACUUM (FREEZE) $(IFS=,; echo "${tables[*]}")" -c 'DELETE FROM far WHERE n = 4'
  shrink
  restart --backups-to archive
  await 'has_backups 1'
  describe_tables "${tables[@]}" >"$out/plain/full.json"
  sql -c "UPDATE changed SET t = 'new' WHERE n % 100 = 0; DELETE FROM changed WHERE n BETWEEN 500 AND 600" \
    -c 'DELETE FROM shrunk WHERE n > 400; DELETE FROM regrown WHERE n > 400; DELETE FROM far WHERE n = 5' \
    -c 'VACUUM shrunk, regrown' -c "INSERT INTO regrown SELECT -n, 'again' FROM generate_series(1, 1000) n" \
    -c 'VACUUM FULL rewritten' -c "DROP TABLE dropped; CREATE TABLE dropped AS SELECT 1 AS n, 'another' AS t"
  # The next backup is due once a scheduled minute has begun.
  local minute=$(date +%H:%M)
  await "[ \$(date +%H:%M) != $minute ]"
  UNDERSTUDY_BACKUPS_AT=$(date +%H:%M) UNDERSTUDY_BACKUPS_EVERY=10min restart
  await 'has_backups 2'
  describe_tables "${tables[@]}" >"$out/plain/incremental.json"
  restart
  sql -c "INSERT INTO changed VALUES (0, 'only in the WAL')"
  describe_tables "${tables[@]}" >"$out/plain/newest.json"
  await 'understudy events | grep -q "test restore of the archive succeeded"'
  understudy down
  cp -r archive "$out/plain"
}

encrypted() {
  (cd /srv/understudy/packages/archive && "$node" -e 'import("age-encryption").then(age => age.generateIdentity()).then(console.log)') >key.txt
  chmod 600 key.txt
  understudy up --detach --replicas 1 --locale C --user shop --password shop-secret --database postgres
  create_tables orders
  shrink
  restart --backups-to archive --backups-key-file key.txt
  await 'has_backups 1'
  understudy switchover --yes
  understudy config set proxy.poolSize 17
  understudy config set work_mem 5MB
  sql -c "INSERT INTO orders VALUES (0, 'on the second timeline')"
  describe_tables orders >"$out/encrypted/newest.json"
  understudy down
  cp -r archive key.txt "$out/encrypted"
  copy_records understudy-data "$out/encrypted/cluster"
  cp understudy-data/members/n2/data/understudy.conf "$out/encrypted"
}

etcd() {
  understudy init --machines 127.0.0.1
  command etcd --data-dir etcd >etcd.log 2>&1 &
  local name port=0 common='secrets: understudy-machines/ca/secrets.json, etcd: { endpoints: ["http://127.0.0.1:2379"] }'
  for name in n1 n2; do
    port=$((port + 1))
    echo "{ name: $name, data: $name, host: 127.0.0.1, memberPort: 544$port, httpPort: 801$port, initialMembers: 2,
      backups: { to: /srv/shop/archive }, $common }" >$name.yaml
    understudy member --config $name.yaml >$name.log 2>&1 &
  done
  echo "{ name: p1, data: p1, host: 127.0.0.1, port: 5440, httpPort: 8010, $common }" >p1.yaml
  understudy proxy --config p1.yaml >p1.log 2>&1 &
  await 'has_backups 1 && understudy status --data n1'
  understudy switchover --yes --data n1
  understudy config set proxy.poolSize 17 --data n1
  await 'understudy status --data n1'
  # From the key "\0" to the key "\0" means all keys.
  curl -fsS --noproxy '*' http://127.0.0.1:2379/v3/kv/range -d '{"key":"AA==","range_end":"AA=="}' >"$out/etcd/keys.json"
  for name in n1 p1; do copy_records $name "$out/etcd/$name"; done
}

# The records are copied while each import follows its server, so they are what a kill would leave.
imports() {
  understudy up --detach --replicas 0 --locale C --password shop-secret
  create_tables orders
  local source=$(understudy url --role primary)
  understudy up --detach --replicas 0 --data physical --from "$source" --follow
  await 'test -e physical/run/following'
  copy_records physical "$out/imports/physical"
  understudy down --data physical
  understudy down
  local bin=/usr/lib/postgresql/15/bin
  understudy up --detach --replicas 0 --locale C --password shop-secret --data older --provider system --bin-dir $bin
  source=$(understudy url --role primary --data older)
  psql -Xq "$source" -c 'CREATE TABLE orders (n serial PRIMARY KEY); INSERT INTO orders DEFAULT VALUES' \
    -c "CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'" \
    -c 'CREATE EVENT TRIGGER on_ddl ON ddl_command_end EXECUTE FUNCTION on_ddl()'
  understudy up --detach --replicas 0 --data logical --from "$source" --follow --postgres 18
  await 'test -e logical/run/following'
  copy_records logical "$out/imports/logical"
  understudy down --data logical
  understudy down --data older
}

rm -rf "${out:?}/$sample"
mkdir -m 755 "$out/$sample" /srv/shop
cd /srv/shop
$sample
