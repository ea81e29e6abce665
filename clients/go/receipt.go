package onceward

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
)

const txUnused = "onceward: work with a receipt has not called onceward.Tx. That is harmless if it wrote nothing, but a retry can repeat other writes"

// errCommitUnknown means that the connection was lost during a COMMIT.
var errCommitUnknown = errors.New("the transaction may or may not be committed")

// Tx returns the transaction of the receipt, for a handler or work whose options have a Database. Otherwise it returns
// nil. Leave Commit and Rollback to the receipt, and close all rows before you respond.
func Tx(ctx context.Context) *sql.Tx {
	loan, _ := ctx.Value(loanKey{}).(*loan)
	if loan == nil {
		return nil
	}
	loan.isUsed.Store(true)
	return loan.tx
}

type loanKey struct{}

// A loan is a transaction that work can take from its context.
type loan struct {
	tx     *sql.Tx
	isUsed atomic.Bool
}

// lend changes nothing without a transaction.
func lend(ctx context.Context, tx *sql.Tx) (context.Context, *loan) {
	if tx == nil {
		return ctx, nil
	}
	loan := &loan{tx: tx}
	return context.WithValue(ctx, loanKey{}, loan), loan
}

func (l *loan) isUnused() bool {
	return l != nil && !l.isUsed.Load()
}

// openReceipt asks the database whether the work is done. If it returns neither a response nor an error, the work is to
// be done in h.tx. Otherwise the attempt has ended. began is a time before the key was begun.
func (h *heldKey) openReceipt(ctx context.Context, began time.Time) (*storedResponse, error) {
	isTaken, err := h.takeRow(ctx)
	// The monotonic clock stops while the machine is suspended, and the other one can be set back.
	if age := max(time.Since(began), time.Since(began.Round(0))); isTaken && age >= h.lease {
		// Another attempt may have done the work meanwhile, and its receipt may have been swept.
		if err = h.extend(ctx, h.lease); refusalIn(err).Status != 0 {
			err = errInProgress
		}
	}
	if isTaken && err == nil {
		return nil, nil
	}
	var found storedResponse
	var unsent sql.NullString
	if err == nil {
		found, unsent, err = h.readRow()
	}
	if err != nil {
		h.abandon()
		if isConflict(err) {
			err = errInProgress
		}
		return nil, err
	}
	h.rollBack()
	h.tellCluster(found, unsent)
	return &found, nil
}

var errInProgress = &Error{Status: http.StatusConflict, Code: "in_progress", Detail: "another attempt holds the receipt"}

func (h *heldKey) takeRow(ctx context.Context) (isTaken bool, err error) {
	// The caller's context ends the wait for a connection. Afterwards it would roll the transaction back.
	opening, cancel := context.WithCancel(h.ctx)
	stop := context.AfterFunc(ctx, cancel)
	defer func() {
		if !stop() {
			isTaken, err = false, ctx.Err()
		}
	}()
	if h.tx, err = h.database.BeginTx(opening, &sql.TxOptions{Isolation: h.isolation}); err != nil {
		return false, err
	}
	// This response stays only if the work gets a commit past the guard.
	count, err := rowsAffected(h.tx.ExecContext(opening, takeReceipt, h.row(notKept(http.StatusInternalServerError), sql.NullString{})...))
	if err == nil && count > 0 {
		_, err = h.tx.ExecContext(opening, openGuard)
	}
	return err == nil && count > 0, err
}

func (h *heldKey) readRow() (response storedResponse, unsent sql.NullString, err error) {
	var fingerprint, encoded string
	switch err := h.tx.QueryRow(readReceipt, h.rowNames()...).Scan(&fingerprint, &encoded, &unsent); {
	case errors.Is(err, sql.ErrNoRows):
		return response, unsent, errInProgress
	case err != nil:
		return response, unsent, err
	case fingerprint != h.fingerprint:
		return response, unsent, &Error{Status: http.StatusUnprocessableEntity, Code: "fingerprint_mismatch", Detail: "the key was used for another request"}
	}
	err = json.Unmarshal([]byte(encoded), &response)
	return response, unsent, err
}

// commitReceipt ends the attempt, also if it fails.
func (h *heldKey) commitReceipt(result outcome) (isKept bool, err error) {
	unsent := encodeEvents(result.events)
	if _, err = h.tx.Exec(closeGuard); err == nil {
		_, err = h.tx.Exec(storeReceipt, h.row(result.response, unsent)...)
	}
	if err == nil {
		err = h.tx.Commit()
		if state := sqlState(err); err != nil && (state == "" || strings.HasPrefix(state, "08") || strings.HasPrefix(state, "57")) {
			err = fmt.Errorf("%w: %w", errCommitUnknown, err)
		}
	}
	if err != nil {
		h.abandon()
		return false, fmt.Errorf("onceward: the commit of a receipt has failed: %w%s", err, adviceFor(err))
	}
	return h.tellCluster(result.response, unsent), nil
}

// tellCluster completes the key of a committed receipt, and returns false if the cluster has refused the response. After
// a failure, a retry finds the response in the receipt, and a sweep finds the events.
func (h *heldKey) tellCluster(response storedResponse, unsent sql.NullString) (isKept bool) {
	// If the events can't be read, the sweep says so.
	events, _ := decodeEvents(unsent)
	completed, err := h.complete(outcome{response, events})
	if refusalIn(err).Status != 0 && !isFenced(err) {
		h.client.log().ErrorContext(h.ctx, "onceward: the cluster has refused the completion of a receipt", "account", h.account, "key", h.key, "error", err)
		// Otherwise a retry would wait for the lease before it finds the receipt.
		h.abandon()
	}
	if err != nil {
		return true
	}
	if len(completed.refusedEvents) < len(events) {
		ctx, cancel := context.WithTimeout(h.ctx, h.client.deadline)
		defer cancel()
		_, _ = execApart(ctx, h.database, markSentUnlessLocked, append(h.rowNames(), unsent, encodeEvents(completed.refusedEvents))...)
	}
	return completed.isResponseKept
}

func (h *heldKey) rollBack() {
	if h.tx != nil {
		// If this fails, the transaction has ended or its connection is closed.
		_ = h.tx.Rollback()
	}
}

var escapeInKey = regexp.MustCompile(`\\(.)`)

func (h *heldKey) rowNames() []any {
	key := h.key
	// The cluster takes a key in quotes for the same as without them.
	if len(key) >= 2 && key[0] == '"' {
		key = escapeInKey.ReplaceAllString(key[1:len(key)-1], "$1")
	}
	return []any{h.scope, h.account, key}
}

func (h *heldKey) row(response storedResponse, unsent sql.NullString) []any {
	encoded, _ := marshal(response)
	return append(h.rowNames(), h.fingerprint, int64(math.Ceil(h.ttl.Seconds())), string(encoded), unsent)
}

func encodeEvents(events []json.RawMessage) sql.NullString {
	encoded, _ := marshal(events)
	return sql.NullString{String: string(encoded), Valid: len(events) > 0}
}

func decodeEvents(unsent sql.NullString) (events []json.RawMessage, err error) {
	if unsent.Valid {
		err = json.Unmarshal([]byte(unsent.String), &events)
	}
	return events, err
}

// sqlState is empty if the database has not responded. The errors of pgx and lib/pq have this method.
func sqlState(err error) string {
	var coded interface{ SQLState() string }
	if errors.As(err, &coded) {
		return coded.SQLState()
	}
	return ""
}

// isConflict returns whether err is a serialization failure, a deadlock or the timeout of a lock.
func isConflict(err error) bool {
	state := sqlState(err)
	return state == "40001" || state == "40P01" || state == "55P03"
}

func adviceFor(err error) string {
	switch state := sqlState(err); {
	case errors.Is(err, sql.ErrTxDone):
		return " (leave Commit and Rollback to the receipt, also in a defer)"
	case state == "25P02":
		return " (a statement of the work has failed: run one that may fail after a SAVEPOINT)"
	case state == "34000":
		return " (the work has ended the transaction, and what it wrote afterwards is committed without a receipt)"
	case state == "42P01":
		return " (the work has changed the search_path)"
	}
	return ""
}
