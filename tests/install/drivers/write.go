// Inserts rows with pgx or lib/pq, and prints each outcome. See ../drivers_test.ts.
package main

import (
	"database/sql"
	"fmt"
	"os"
	"time"

	_ "github.com/jackc/pgx/v4/stdlib"
	_ "github.com/lib/pq"
)

func main() {
	name, url := os.Args[1], os.Args[2]
	pool, err := sql.Open(map[string]string{"pgx": "pgx", "lib/pq": "postgres"}[name], url)
	if err != nil {
		panic(err)
	}
	for {
		if _, err := pool.Exec("insert into writes values ($1)", name); err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println("ok")
		}
		time.Sleep(200 * time.Millisecond)
	}
}
