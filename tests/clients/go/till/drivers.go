package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/lib/pq"

	"onceward"
	oncewardpgx "onceward/pgx"
)

// statements are what the application needs of a pool or a transaction.
type statements struct {
	exec             func(ctx context.Context, statement string, arguments ...any) error
	row              func(ctx context.Context, statement string, arguments ...any) pgx.Row
	commit, rollback func() error
	// begin makes a savepoint in a transaction.
	begin   func(ctx context.Context) (statements, error)
	publish func(ctx context.Context, app string, event onceward.Event) (string, error)
}

// dbtx has the methods that the code of sqlc needs of pgx.
type dbtx interface {
	Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
	Query(context.Context, string, ...any) (pgx.Rows, error)
	QueryRow(context.Context, string, ...any) pgx.Row
	CopyFrom(context.Context, pgx.Identifier, []string, pgx.CopyFromSource) (int64, error)
	SendBatch(context.Context, *pgx.Batch) pgx.BatchResults
}

func open(driver string, connections int) (onceward.Database, statements) {
	url := os.Getenv("DATABASE_URL") + "?sslmode=disable"
	if driver == "pgx" {
		pool := must(pgxpool.New(context.Background(), fmt.Sprint(url, "&pool_max_conns=", connections)))
		return oncewardpgx.Database(pool), statements{exec: withoutResult(pool.Exec), begin: beginningInPgx(pool.Begin)}
	}
	pool := must(sql.Open("postgres", url))
	pool.SetMaxOpenConns(connections)
	pool.SetMaxIdleConns(connections)
	begin := func(ctx context.Context) (statements, error) {
		tx, err := pool.BeginTx(ctx, nil)
		return inSQL(tx), err
	}
	return pool, statements{exec: withoutResult(pool.ExecContext), begin: begin}
}

func txOf(ctx context.Context) statements {
	if tx := oncewardpgx.Tx(ctx); tx != nil {
		return inPgx(ctx, tx)
	}
	return inSQL(onceward.Tx(ctx))
}

func inPgx(ctx context.Context, tx pgx.Tx) statements {
	return statements{
		exec: withoutResult(tx.Exec), row: tx.QueryRow, begin: beginningInPgx(tx.Begin),
		commit:   func() error { return tx.Commit(ctx) },
		rollback: func() error { return tx.Rollback(ctx) },
		publish: func(ctx context.Context, app string, event onceward.Event) (string, error) {
			return oncewardpgx.PublishTx(ctx, client, tx, app, event)
		},
	}
}

func beginningInPgx(begin func(context.Context) (pgx.Tx, error)) func(context.Context) (statements, error) {
	return func(ctx context.Context) (statements, error) {
		tx, err := begin(ctx)
		if err != nil {
			return statements{}, err
		}
		return inPgx(ctx, tx), nil
	}
}

func inSQL(tx *sql.Tx) statements {
	all := statements{
		exec: withoutResult(tx.ExecContext), commit: tx.Commit, rollback: tx.Rollback,
		row: func(ctx context.Context, statement string, arguments ...any) pgx.Row {
			return tx.QueryRowContext(ctx, statement, arguments...)
		},
		publish: func(ctx context.Context, app string, event onceward.Event) (string, error) {
			return client.PublishTx(ctx, tx, app, event)
		},
	}
	all.begin = func(ctx context.Context) (statements, error) {
		savepoint := all
		savepoint.commit = func() error { return all.exec(ctx, "RELEASE inner_work") }
		savepoint.rollback = func() error { return all.exec(ctx, "ROLLBACK TO inner_work; RELEASE inner_work") }
		return savepoint, all.exec(ctx, "SAVEPOINT inner_work")
	}
	return all
}

func withoutResult[T any](exec func(context.Context, string, ...any) (T, error)) func(context.Context, string, ...any) error {
	return func(ctx context.Context, statement string, arguments ...any) error {
		_, err := exec(ctx, statement, arguments...)
		return err
	}
}

// usePgx leaves payments with the amounts 1 to 4.
func usePgx(ctx context.Context, ref string) error {
	const insert = "INSERT INTO payments (ref, amount) VALUES ($1, $2)"
	var queries dbtx = oncewardpgx.Tx(ctx)
	must(queries.CopyFrom(ctx, pgx.Identifier{"payments"}, []string{"ref", "amount"}, pgx.CopyFromRows([][]any{{ref, 1}, {ref, 2}})))
	batch := &pgx.Batch{}
	batch.Queue(insert, ref, 3)
	must(0, queries.SendBatch(ctx, batch).Close())
	for amount, outcome := range map[int]error{4: nil, 5: errors.New("the savepoint fails")} {
		err := pgx.BeginFunc(ctx, oncewardpgx.Tx(ctx), func(savepoint pgx.Tx) error {
			must(savepoint.Exec(ctx, insert, ref, amount))
			return outcome
		})
		if err != outcome {
			return fmt.Errorf("a savepoint has ended with %v", err)
		}
	}
	// pgx closes rows that are read to their end, and those that can't be scanned.
	for rows := must(queries.Query(ctx, "SELECT id FROM payments")); rows.Next(); {
	}
	if rows := must(queries.Query(ctx, "SELECT 'text'")); !rows.Next() || rows.Scan(new(int)) == nil {
		return errors.New("text is scanned as a number")
	}
	return nil
}
