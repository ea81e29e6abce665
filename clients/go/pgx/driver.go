// Package oncewardpgx lets Onceward's receipts and events use a pool of pgx 5.
package oncewardpgx

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/puddle/v2"

	"onceward"
)

// Database returns the value for the option Database, and for Sweep and UnsentAge.
func Database(pool *pgxpool.Pool) onceward.Driver {
	if pool == nil {
		panic("onceward: Database needs a pool, not nil")
	}
	return driver{pool}
}

// Tx returns the transaction of the receipt, for a handler or work whose options have a [Database]. Otherwise it returns
// nil. It fits the DBTX of sqlc, and its Begin makes a savepoint.
//
// Leave Commit and Rollback to the receipt, because either fails the work. Close all rows and batches before you respond.
// Use Conn and LargeObjects only until the work returns: unlike the other methods, they don't refuse a later statement.
func Tx(ctx context.Context) pgx.Tx {
	if receipt, ok := onceward.TransactionOf(ctx).(*transaction); ok {
		return workTx{guardedTx{receipt.tx, &receipt.guard}, receipt}
	}
	return nil
}

var isolationLevels = map[sql.IsolationLevel]pgx.TxIsoLevel{
	sql.LevelDefault:         "",
	sql.LevelReadUncommitted: pgx.ReadUncommitted,
	sql.LevelReadCommitted:   pgx.ReadCommitted,
	sql.LevelRepeatableRead:  pgx.RepeatableRead,
	sql.LevelSerializable:    pgx.Serializable,
}

type driver struct {
	pool *pgxpool.Pool
}

func (d driver) Stats() sql.DBStats {
	stat := d.pool.Stat()
	return sql.DBStats{MaxOpenConnections: int(stat.MaxConns()), InUse: int(stat.AcquiredConns())}
}

func (d driver) BeginTransaction(ctx context.Context, isolation sql.IsolationLevel) (onceward.Transaction, error) {
	level, isKnown := isolationLevels[isolation]
	if !isKnown {
		return nil, fmt.Errorf("the Isolation must be LevelReadCommitted, LevelRepeatableRead or LevelSerializable, not %v", isolation)
	}
	conn, err := d.pool.Acquire(ctx)
	if errors.Is(err, puddle.ErrClosedPool) {
		return nil, onceward.ErrDatabaseClosed
	} else if err != nil {
		return nil, err
	}
	tx, err := conn.BeginTx(ctx, pgx.TxOptions{IsoLevel: level})
	if err != nil {
		conn.Release()
		return nil, err
	}
	return &transaction{tx: tx, conn: conn, socket: conn.Conn().PgConn().Conn()}, nil
}
