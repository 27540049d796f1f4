#!/bin/sh
# Runs `understudy` with the container's arguments. Without any, runs a local cluster in place of the postgres image,
# or only a proxy if UNDERSTUDY_SERVERS is set.
set -eu
[ $# -eq 0 ] || exec understudy "$@"

export UNDERSTUDY_HOST="${UNDERSTUDY_HOST:-0.0.0.0}" UNDERSTUDY_HTTP_HOST="${UNDERSTUDY_HTTP_HOST:-0.0.0.0}"
[ -z "${UNDERSTUDY_SERVERS:-}" ] || exec understudy proxy

# An empty cluster beside the data of the postgres image would look like a loss of that data.
for file in "${PGDATA:-/var/lib/postgresql/data}/PG_VERSION" /var/lib/postgresql/*/docker/PG_VERSION; do
  [ -e "$file" ] || continue
  echo "error: ${file%/*} holds the data of a plain PostgreSQL server. Nothing was changed." >&2
  echo 'what to do: mount an empty volume, and put a dump of that server into /docker-entrypoint-initdb.d.' >&2
  exit 6
done

if [ -n "$(ls /docker-entrypoint-initdb.d 2>/dev/null)" ]; then
  export UNDERSTUDY_INIT="${UNDERSTUDY_INIT:-/docker-entrypoint-initdb.d}"
fi
# psql and pg_isready look for the socket in /tmp.
export UNDERSTUDY_SOCKET_DIR="${UNDERSTUDY_SOCKET_DIR:-/tmp}"
exec understudy up
