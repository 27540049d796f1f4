// lib/pq in the pool of database/sql, which has no API for savepoints.

package main

import (
	"bufio"
	"database/sql"
	"fmt"
	"os"

	"github.com/lib/pq"
)

func write(db *sql.DB, token string) error {
	if os.Args[1] == "autocommit" {
		_, err := db.Exec("insert into debits (token) values ($1)", token)
		return err
	}
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	for _, table := range []string{"debits", "credits"} {
		if _, err := tx.Exec("insert into "+table+" (token) values ($1)", token); err != nil {
			return err
		}
	}
	return tx.Commit()
}

func main() {
	db, _ := sql.Open("postgres", "sslmode=disable")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		switch err := write(db, input.Text()).(type) {
		case nil:
			fmt.Println("committed")
		case *pq.Error:
			fmt.Println("pq.Error", err.Code)
		default:
			fmt.Printf("%T\n", err)
		}
	}
}
