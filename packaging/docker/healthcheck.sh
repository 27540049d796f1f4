#!/bin/sh
# Succeeds if the container's cluster or external servers have a primary. A cluster's proxy has no status of its own,
# and must accept connections.
UNDERSTUDY_URL='' understudy status >/dev/null 2>&1
case $? in
  0 | 3) exit 0 ;;
  4) exit 1 ;;
  *) pg_isready --host "$(hostname)" --port "${UNDERSTUDY_PORT:-5432}" || exit 1 ;;
esac
