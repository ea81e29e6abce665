package onceward

import (
	"context"
	"database/sql"
	"errors"
	"strings"
)

// A table of receipts, as the sweep reaches it. Each statement has a transaction of its own, which makes no serializable
// transaction of the app fail.
type table struct {
	database Driver
	// name is the result of nameTable, or empty for the table in the pool's search_path.
	name string
}

// exec returns the number of rows that the statement has changed.
func (t table) exec(ctx context.Context, statement string, arguments ...any) (count int64, err error) {
	err = t.inTransaction(ctx, func(tx Transaction) error {
		count, err = tx.Exec(ctx, t.named(statement), arguments...)
		return err
	})
	return count, err
}

func (t table) query(ctx context.Context, statement string, arguments ...any) (rows [][]string, err error) {
	err = t.inTransaction(ctx, func(tx Transaction) error {
		rows, err = tx.Query(ctx, t.named(statement), arguments...)
		return err
	})
	return rows, err
}

func (t table) named(statement string) string {
	if t.name == "" {
		return statement
	}
	return strings.ReplaceAll(statement, "onceward_receipts", t.name)
}

func (t table) inTransaction(ctx context.Context, statements func(Transaction) error) error {
	tx, err := t.database.BeginTransaction(ctx, sql.LevelReadCommitted)
	if err != nil {
		return err
	}
	if err := statements(tx); err != nil {
		_ = tx.Rollback(ctx)
		return err
	}
	return tx.Commit(ctx)
}

// isOutOfReach returns whether the pool is closed, or its database has no table of that name.
func isOutOfReach(err error) bool {
	return errors.Is(err, ErrDatabaseClosed) || sqlState(err) == "42P01" || sqlState(err) == "0A000"
}
