package onceward

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
)

// A Database is a pool of connections to PostgreSQL: a [*sql.DB], a type that embeds one, or a [Driver].
type Database interface {
	// Stats must set MaxOpenConnections and InUse, which show whether the pool is exhausted.
	Stats() sql.DBStats
}

// A Driver lets receipts use a pool without database/sql. The module onceward/pgx has one for pgx. Its values must be
// comparable, and equal for the same pool.
type Driver interface {
	Database
	// BeginTransaction waits for a connection until ctx ends. The transaction outlives ctx.
	BeginTransaction(ctx context.Context, isolation sql.IsolationLevel) (Transaction, error)
}

// A Transaction belongs to a [Driver]. Its arguments are strings, integers and nil, and PostgreSQL's errors must have a
// method SQLState. Once it has ended, it returns [sql.ErrTxDone].
type Transaction interface {
	// Exec returns the number of changed rows. Without arguments, it must accept several statements.
	Exec(ctx context.Context, statement string, arguments ...any) (int64, error)
	// Query returns all rows of a statement whose columns are text. NULL is an empty string.
	Query(ctx context.Context, statement string, arguments ...any) ([][]string, error)
	Commit(ctx context.Context) error
	// Rollback may be called at any time, also while another goroutine runs a statement.
	Rollback(ctx context.Context) error
}

// ErrDatabaseClosed is what a [Driver] returns once its pool is closed. It ends the sweeps of that pool.
var ErrDatabaseClosed = errors.New("onceward: the database is closed")

// driverOf returns nil without a database.
func driverOf(database Database) (Driver, error) {
	if database == nil || database == Database((*sql.DB)(nil)) {
		return nil, nil
	}
	switch database := database.(type) {
	case Driver:
		return database, nil
	case sqlPool:
		return sqlDriver{database}, nil
	}
	return nil, fmt.Errorf("the Database must be a *sql.DB or a Driver, not a %T", database)
}
