// Runs pgx in both of its statement cache modes while the tables change, and prints the results.
// Usage: go run statement-cache.go URL STEPS
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v4"
)

var ctx = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func query(c *pgx.Conn, sql string, value string) (results []string, err error) {
	var values []any
	if number, err := strconv.Atoi(value); err == nil {
		values = append(values, number)
	} else if value != "" {
		values = append(values, strings.Trim(value, "'"))
	}
	rows, _ := c.Query(ctx, strings.Replace(sql, "{}", "$1", 1), values...)
	defer rows.Close()
	for rows.Next() {
		row, _ := rows.Values()
		for i, column := range row {
			results = append(results, fmt.Sprintf("%s=%v", rows.FieldDescriptions()[i].Name, column))
		}
	}
	return results, rows.Err()
}

func main() {
	url, steps := os.Args[1], string(must(os.ReadFile(os.Args[2])))
	for _, mode := range []string{"prepare", "describe"} {
		changes, driver := must(pgx.Connect(ctx, url)), must(pgx.Connect(ctx, url+"?statement_cache_mode="+mode))
		for _, line := range strings.Split(strings.TrimSpace(steps), "\n") {
			if strings.HasPrefix(line, "#") {
				continue
			}
			step := strings.SplitN(line, "|", 4)
			for i := range step {
				step[i] = strings.TrimSpace(step[i])
			}
			for times := must(strconv.Atoi(step[1])); times > 0; times-- {
				switch step[0] {
				case "change":
					must(changes.Exec(ctx, step[3]))
				case "own":
					must(driver.Exec(ctx, step[3]))
				default:
					results, err := query(driver, step[3], step[2])
					fmt.Println(mode, step[3], results, err)
				}
			}
		}
		driver.Close(ctx)
		changes.Close(ctx)
	}
}
