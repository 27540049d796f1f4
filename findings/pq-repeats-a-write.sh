#!/usr/bin/env bash
# lib/pq 1.10.7 of Debian 12 through Go's database/sql, PostgreSQL 18.6.
# Expected: a write whose connection closes before its answer returns an error, because it may have committed.
# Seen: Exec runs it again on a new connection and returns no error, so it is stored twice. A transaction is not repeated.
# Why it matters: a restart or a failover during a commit doubles a payment, and nothing tells the application.
. "$(dirname "$0")/lib/postgres.bash"
debian golang-go 2:1.19~1
debian golang-github-lib-pq-dev 1.10.7-2

server 5432
sql 5432 'create table payments (via text)'
cat >"$work/main.go" <<'END'
package main

import (
	"database/sql"
	"fmt"
	"os"

	_ "github.com/lib/pq"
)

func main() {
	db, _ := sql.Open("postgres", os.Args[1])
	const insert = "insert into payments values ($1)"
	var err error
	if os.Args[2] == "exec" {
		_, err = db.Exec(insert, "exec")
	} else {
		tx, _ := db.Begin()
		tx.Exec(insert, "transaction")
		err = tx.Commit()
	}
	fmt.Println("error:", err != nil)
}
END
(cd "$work" && GO111MODULE=off CGO_ENABLED=0 GOPATH=/usr/share/gocode GOCACHE="$work/cache" /usr/bin/go build -o client main.go)

# The commit waits for a standby that does not exist, and its backend is ended meanwhile. Later sessions do not wait.
synchronous 5432 absent
pay() {
  sql 5432 'set synchronous_commit = local; alter role postgres set synchronous_commit = on'
  "$work/client" "host=$work/data port=5432 user=postgres sslmode=disable" "$1" >"$work/answer" &
  within 30 holds 5432 "count(*) = 1 from pg_stat_activity where wait_event = 'SyncRep'"
  sql 5432 'set synchronous_commit = local; alter role postgres set synchronous_commit = local'
  sql 5432 "select pg_terminate_backend(pid, 10000) from pg_stat_activity where wait_event = 'SyncRep'" >"$work/log"
  wait $!
  echo "$(cat "$work/answer"), rows: $(sql 5432 "select count(*) from payments where via = '$1'")"
}
seen 'Transaction' "$(pay transaction)" 'error: true, rows: 1'
seen 'Exec' "$(pay exec)" 'error: false, rows: 2'
