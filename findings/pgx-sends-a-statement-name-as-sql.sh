#!/usr/bin/env bash
# pgx 4.15.0 of Debian 12 through Go's database/sql, PostgreSQL 18.6.
# Expected: statement_cache_mode=describe only stops pgx from preparing statements by itself.
# Seen: a statement that the application prepares then fails, because pgx sends the statement's name as the SQL text.
# Why it matters: that mode is meant for connection poolers, so the error looks like the pooler's fault.
. "$(dirname "$0")/lib/postgres.bash"
debian golang-go 2:1.19~1
debian golang-github-jackc-pgx-v4-dev 4.15.0-4

server 5432
cat >"$work/main.go" <<'END'
package main

import (
	"database/sql"
	"fmt"
	"os"

	_ "github.com/jackc/pgx/v4/stdlib"
)

func main() {
	db, _ := sql.Open("pgx", os.Args[1])
	statement, err := db.Prepare("select $1::int + 1")
	var sum int
	if err == nil {
		err = statement.QueryRow(1).Scan(&sum)
	}
	fmt.Println(sum, err)
}
END
(cd "$work" && GO111MODULE=off CGO_ENABLED=0 GOPATH=/usr/share/gocode GOCACHE="$work/cache" /usr/bin/go build -o client main.go)
run() { "$work/client" "host=$work/data port=5432 user=postgres statement_cache_mode=$1"; }
seen 'Mode prepare' "$(run prepare)" '2 <nil>'
seen 'Mode describe' "$(run describe)" '0 ERROR: syntax error at or near "pgx_0" (SQLSTATE 42601)'
