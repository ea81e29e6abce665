// This program publishes through GORM and sqlx as the README says. Its argument is the recipient.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"strings"
	"time"

	"github.com/jmoiron/sqlx"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"onceward"
)

var (
	ctx         = context.Background()
	errDeclined = errors.New("declined")
)

func main() {
	for _, prepares := range []bool{false, true} {
		db := must(gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")), &gorm.Config{PrepareStmt: prepares}))
		must(db.DB()).SetMaxOpenConns(1)
		client := newClient(must(db.DB()))
		for _, outcome := range []error{errDeclined, nil} {
			_ = db.Transaction(func(tx *gorm.DB) error {
				must(0, publish(ctx, client, tx.Statement.ConnPool, "gorm"))
				_ = tx.Transaction(func(savepoint *gorm.DB) error {
					must(0, publish(ctx, client, savepoint.Statement.ConnPool, "savepoint"))
					return errDeclined
				})
				return outcome
			})
		}
		mustRefuse(publish(ctx, client, db.Statement.ConnPool, "pool"))
		must(0, client.Shutdown(ctx))
	}

	db := sqlx.MustOpen("pgx", os.Getenv("DATABASE_URL"))
	client, tx := newClient(db), db.MustBegin()
	must(0, publish(ctx, client, tx, "sqlx"))
	must(0, tx.Commit())
	mustRefuse(publish(ctx, client, tx, "ended"))
	mustRefuse(publish(ctx, client, db, "pool"))
	must(0, client.Shutdown(ctx))

	// A receipt knows the database of its own transaction, and of no other.
	client = newClient(nil)
	must(onceward.OnceWith(ctx, client, os.Args[1], "k", onceward.OnceOptions{Database: db}, func(ctx context.Context) (bool, error) {
		other := db.MustBegin()
		mustRefuse(publish(ctx, client, other, "other"))
		must(0, other.Commit())
		return true, publish(ctx, client, &sqlx.Tx{Tx: onceward.Tx(ctx)}, "receipt")
	}))
	must(0, client.Shutdown(ctx))

	// Nothing would send an event from a database that is not the client's.
	other := sqlx.MustOpen("pgx", os.Getenv("OTHER_DATABASE_URL"))
	client = newClient(other)
	for range 2 {
		tx = db.MustBegin()
		mustRefuse(publish(ctx, client, tx, "astray"))
		must(0, tx.Commit())
		tx = other.MustBegin()
		must(0, publish(ctx, client, tx, "own"))
		must(0, tx.Commit())
	}
	must(0, client.Shutdown(ctx))
}

func newClient(database onceward.Database) *onceward.Client {
	return must(onceward.New(onceward.Config{Nodes: strings.Fields(os.Getenv("ONCEWARD_NODES")), Database: database, Deadline: time.Minute}))
}

func publish(ctx context.Context, client *onceward.Client, tx onceward.SQLTx, by string) error {
	_, err := client.PublishTx(ctx, tx, os.Args[1], onceward.Event{Type: "paid", Payload: map[string]string{"by": by}})
	return err
}

func mustRefuse(err error) {
	if err == nil {
		log.Panic("an event was accepted")
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
