package onceward

import (
	"cmp"
	"context"
	"database/sql"
)

// Tx returns the transaction of the receipt, for a handler or work whose Database is a [*sql.DB]. Otherwise it returns
// nil. Leave Commit and Rollback to the receipt, and close all rows before you respond.
func Tx(ctx context.Context) *sql.Tx {
	transaction, _ := TransactionOf(ctx).(sqlTransaction)
	return transaction.tx
}

// sqlPool has the methods of [*sql.DB] that receipts need.
type sqlPool interface {
	Database
	BeginTx(context.Context, *sql.TxOptions) (*sql.Tx, error)
}

// sqlDriver is the [Driver] for database/sql.
type sqlDriver struct {
	sqlPool
}

func (d sqlDriver) BeginTransaction(ctx context.Context, isolation sql.IsolationLevel) (Transaction, error) {
	// database/sql rolls back when the context of BeginTx ends, so ctx may cancel that only until it has returned.
	lifetime, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, cancel)
	tx, err := d.BeginTx(lifetime, &sql.TxOptions{Isolation: isolation})
	if !stop() {
		return nil, ctx.Err()
	} else if err == nil {
		return sqlTransaction{tx}, nil
	} else if err.Error() == "sql: database is closed" {
		// database/sql doesn't export this error.
		return nil, ErrDatabaseClosed
	}
	return nil, err
}

type sqlTransaction struct {
	tx *sql.Tx
}

func (t sqlTransaction) Exec(ctx context.Context, statement string, arguments ...any) (int64, error) {
	result, err := t.tx.ExecContext(ctx, statement, arguments...)
	// Drivers may have no count for statements like DECLARE.
	if err != nil || len(arguments) == 0 {
		return 0, err
	}
	return result.RowsAffected()
}

func (t sqlTransaction) Query(ctx context.Context, statement string, arguments ...any) (found [][]string, err error) {
	rows, err := t.tx.QueryContext(ctx, statement, arguments...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	for err == nil && rows.Next() {
		row, targets := make([]string, len(columns)), make([]any, len(columns))
		for index := range targets {
			targets[index] = &sql.NullString{}
		}
		err = rows.Scan(targets...)
		for index, target := range targets {
			row[index] = target.(*sql.NullString).String
		}
		found = append(found, row)
	}
	return found, cmp.Or(err, rows.Err())
}

func (t sqlTransaction) IsPartOf(receipt Transaction) bool {
	return receipt == Transaction(t)
}

func (t sqlTransaction) Commit(context.Context) error {
	return t.tx.Commit()
}

func (t sqlTransaction) Rollback(context.Context) error {
	return t.tx.Rollback()
}
