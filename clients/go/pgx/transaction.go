package oncewardpgx

import (
	"context"
	"errors"
	"net"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A transaction is a receipt's own view of its transaction.
type transaction struct {
	tx     pgx.Tx
	conn   *pgxpool.Conn
	socket net.Conn
	guard  guard
}

func (t *transaction) Exec(ctx context.Context, statement string, arguments ...any) (int64, error) {
	tag, err := guardedTx{t.tx, &t.guard}.Exec(ctx, statement, arguments...)
	return tag.RowsAffected(), err
}

func (t *transaction) Query(ctx context.Context, statement string, arguments ...any) ([][]string, error) {
	return queryTexts(ctx, guardedTx{t.tx, &t.guard}, statement, arguments)
}

func queryTexts(ctx context.Context, tx pgx.Tx, statement string, arguments []any) ([][]string, error) {
	rows, err := tx.Query(ctx, statement, arguments...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) ([]string, error) {
		count := len(row.FieldDescriptions())
		texts, targets := make([]string, count), make([]any, count)
		for index := range targets {
			targets[index] = &pgtype.Text{}
		}
		err := row.Scan(targets...)
		for index, target := range targets {
			texts[index] = target.(*pgtype.Text).String
		}
		return texts, err
	})
}

func (t *transaction) Commit(ctx context.Context) error {
	return t.end(func() error { return t.tx.Commit(ctx) })
}

func (t *transaction) Rollback(ctx context.Context) error {
	return t.end(func() error { return t.tx.Rollback(ctx) })
}

// end runs the last statement, and gives the connection back.
func (t *transaction) end(last func() error) error {
	switch err := t.guard.close(); {
	case errors.Is(err, errBusy):
		// Another goroutine may be inside pgx, so only the socket can be touched. PostgreSQL then rolls back.
		t.conn.Hijack()
		_ = t.socket.Close()
		return err
	case err != nil:
		return err
	}
	defer t.conn.Release()
	return last()
}

// A workTx is the work's view of the transaction, which can't commit it.
type workTx struct {
	guardedTx
	receipt *transaction
}

func (w workTx) Commit(ctx context.Context) error {
	_ = w.receipt.Rollback(ctx)
	return errors.New("onceward: only the receipt may commit, so the transaction is rolled back")
}

func (w workTx) Rollback(ctx context.Context) error {
	return w.receipt.Rollback(ctx)
}
