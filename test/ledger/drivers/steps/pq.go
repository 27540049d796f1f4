// lib/pq on one connection of database/sql, which the pool does not replace.

package main

import (
	"bufio"
	"context"
	"database/sql"
	"fmt"
	"os"
	"strings"

	_ "github.com/lib/pq"
)

var (
	ctx  = context.Background()
	conn *sql.Conn
	tx   *sql.Tx
)

func run(db *sql.DB, line string) (err error) {
	exec, words := conn.ExecContext, strings.Fields(line)
	if tx != nil {
		exec = tx.ExecContext
	}
	switch {
	case line == "connect":
		conn, err = db.Conn(ctx)
	case conn == nil:
		err = sql.ErrConnDone
	case line == "begin":
		tx, err = conn.BeginTx(ctx, nil)
	case tx == nil && (line == "commit" || line == "rollback"):
		err = sql.ErrTxDone
	case line == "commit":
		err, tx = tx.Commit(), nil
	case line == "rollback":
		err, tx = tx.Rollback(), nil
	case words[0] == "insert":
		_, err = exec(ctx, "insert into "+words[1]+" (token) values ($1)", words[2])
	default:
		_, err = exec(ctx, line)
	}
	return err
}

func main() {
	db, _ := sql.Open("postgres", "sslmode=disable")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if err := run(db, input.Text()); err != nil {
			fmt.Printf("%T\n", err)
		} else {
			fmt.Println("ok")
		}
	}
}
