// A small bank on database/sql. It needs DATABASE_URL and DATABASE_TOKEN.
package main

import (
	"database/sql"
	"fmt"
	"log"
	"os"

	"github.com/tursodatabase/libsql-client-go/libsql"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	token := libsql.WithAuthToken(os.Getenv("DATABASE_TOKEN"))
	connector, err := libsql.NewConnector(os.Getenv("DATABASE_URL"), token)
	if err != nil {
		return err
	}
	db := sql.OpenDB(connector)
	defer db.Close()

	_, err = db.Exec(`
		CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, cents INTEGER CHECK (cents >= 0));
		REPLACE INTO accounts VALUES ('ada', 100), ('grace', 0)`)
	if err != nil {
		return err
	}
	if err := transfer(db, "ada", "grace", 70); err != nil {
		return err
	}
	// Ada has too little left, so Grace must not keep this credit.
	fmt.Println("second transfer:", transfer(db, "ada", "grace", 70))

	rows, err := db.Query("SELECT name, cents FROM accounts ORDER BY name")
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		var name string
		var cents int64
		if err := rows.Scan(&name, &cents); err != nil {
			return err
		}
		fmt.Println(name, cents)
	}
	return rows.Err()
}

func transfer(db *sql.DB, from, to string, cents int64) error {
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	const add = "UPDATE accounts SET cents = cents + ? WHERE name = ?"
	if _, err := tx.Exec(add, cents, to); err != nil {
		return err
	}
	if _, err := tx.Exec(add, -cents, from); err != nil {
		return err
	}
	return tx.Commit()
}
