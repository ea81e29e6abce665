package oncewardpgx

import (
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// guardedRows hold their guard until pgx closes them, which it also does after the last row and after an error.
type guardedRows struct {
	pgx.Rows
	release func()
}

func (r guardedRows) Close() {
	defer r.release()
	r.Rows.Close()
}

func (r guardedRows) Next() bool {
	hasRow := r.Rows.Next()
	if !hasRow {
		r.Close()
	}
	return hasRow
}

func (r guardedRows) Scan(targets ...any) error {
	defer r.closeAfterError()
	return r.Rows.Scan(targets...)
}

func (r guardedRows) Values() ([]any, error) {
	defer r.closeAfterError()
	return r.Rows.Values()
}

func (r guardedRows) closeAfterError() {
	if r.Err() != nil {
		r.Close()
	}
}

type guardedRow struct {
	row     pgx.Row
	release func()
}

func (r guardedRow) Scan(targets ...any) error {
	defer r.release()
	return r.row.Scan(targets...)
}

type guardedBatch struct {
	pgx.BatchResults
	release func()
}

func (b guardedBatch) Close() error {
	defer b.release()
	return b.BatchResults.Close()
}

// refusedRows are the result of a query that the guard has refused.
type refusedRows struct {
	// Rows is nil. It lets this compile if pgx adds a method.
	pgx.Rows
	err error
}

func (r refusedRows) Err() error                                 { return r.err }
func (r refusedRows) Scan(...any) error                          { return r.err }
func (r refusedRows) Values() ([]any, error)                     { return nil, r.err }
func (refusedRows) Close()                                       {}
func (refusedRows) Next() bool                                   { return false }
func (refusedRows) CommandTag() pgconn.CommandTag                { return pgconn.CommandTag{} }
func (refusedRows) FieldDescriptions() []pgconn.FieldDescription { return nil }
func (refusedRows) RawValues() [][]byte                          { return nil }
func (refusedRows) TypeMap() *pgtype.Map                         { return nil }
func (refusedRows) Conn() *pgx.Conn                              { return nil }

// A refusedBatch is the result of a batch that the guard has refused.
type refusedBatch struct {
	// BatchResults is nil, like Rows above.
	pgx.BatchResults
	err error
}

func (b refusedBatch) Exec() (pgconn.CommandTag, error) { return pgconn.CommandTag{}, b.err }
func (b refusedBatch) Query() (pgx.Rows, error)         { return refusedRows{err: b.err}, b.err }
func (b refusedBatch) QueryRow() pgx.Row                { return refusedRows{err: b.err} }
func (b refusedBatch) Close() error                     { return b.err }
func (refusedBatch) Tx() pgx.Tx                         { return nil }
