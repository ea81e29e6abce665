package oncewardpgx

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

var (
	errBusy  = errors.New("onceward: the transaction is busy; run one statement at a time, and close all rows and batches")
	errEnded = fmt.Errorf("%w: %w", pgx.ErrTxClosed, sql.ErrTxDone)
)

// A guard lets one statement at a time use a transaction, and none after its end.
//
// pgx is not safe for concurrent use, but a receipt can end while its work still runs. A goroutine that a failed handler has
// left behind must not write on a connection that another request has by then.
type guard struct {
	mu               sync.Mutex
	isBusy, isClosed bool
}

// acquire returns a function that ends the statement, and may be called several times.
func (g *guard) acquire() (release func(), err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isClosed {
		return nil, errEnded
	} else if g.isBusy {
		return nil, errBusy
	}
	g.isBusy = true
	return sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.isBusy = false
	}), nil
}

// close refuses all further statements. It returns errBusy if one is still running.
func (g *guard) close() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isClosed {
		return errEnded
	} else if g.isClosed = true; g.isBusy {
		return errBusy
	}
	return nil
}

func guarded[T any](g *guard, statement func() (T, error)) (result T, err error) {
	release, err := g.acquire()
	if err != nil {
		return result, err
	}
	defer release()
	return statement()
}

// A guardedTx is a transaction or a savepoint whose statements pass a guard.
type guardedTx struct {
	pgx.Tx
	guard *guard
}

func (t guardedTx) Begin(ctx context.Context) (pgx.Tx, error) {
	savepoint, err := guarded(t.guard, func() (pgx.Tx, error) { return t.Tx.Begin(ctx) })
	if err != nil {
		return nil, err
	}
	return guardedTx{savepoint, t.guard}, nil
}

func (t guardedTx) Commit(ctx context.Context) error {
	_, err := guarded(t.guard, func() (any, error) { return nil, t.Tx.Commit(ctx) })
	return err
}

func (t guardedTx) Rollback(ctx context.Context) error {
	_, err := guarded(t.guard, func() (any, error) { return nil, t.Tx.Rollback(ctx) })
	return err
}

func (t guardedTx) Exec(ctx context.Context, statement string, arguments ...any) (pgconn.CommandTag, error) {
	return guarded(t.guard, func() (pgconn.CommandTag, error) { return t.Tx.Exec(ctx, statement, arguments...) })
}

func (t guardedTx) Prepare(ctx context.Context, name, statement string) (*pgconn.StatementDescription, error) {
	return guarded(t.guard, func() (*pgconn.StatementDescription, error) { return t.Tx.Prepare(ctx, name, statement) })
}

func (t guardedTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource) (int64, error) {
	return guarded(t.guard, func() (int64, error) { return t.Tx.CopyFrom(ctx, table, columns, source) })
}

func (t guardedTx) Query(ctx context.Context, statement string, arguments ...any) (pgx.Rows, error) {
	release, err := t.guard.acquire()
	if err != nil {
		return refusedRows{err: err}, err
	}
	rows, err := t.Tx.Query(ctx, statement, arguments...)
	if err != nil {
		rows.Close()
		release()
	}
	return guardedRows{rows, release}, err
}

func (t guardedTx) QueryRow(ctx context.Context, statement string, arguments ...any) pgx.Row {
	release, err := t.guard.acquire()
	if err != nil {
		return refusedRows{err: err}
	}
	return guardedRow{t.Tx.QueryRow(ctx, statement, arguments...), release}
}

func (t guardedTx) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	release, err := t.guard.acquire()
	if err != nil {
		return refusedBatch{err: err}
	}
	return guardedBatch{t.Tx.SendBatch(ctx, batch), release}
}
