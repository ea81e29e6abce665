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

const txUnused = "onceward: work with a receipt has not called onceward.Tx or its driver's Tx. That is harmless if it wrote nothing, but a retry can repeat other writes"

// errCommitUnknown means that the connection was lost during a COMMIT.
var errCommitUnknown = errors.New("the transaction may or may not be committed")

// TransactionOf returns the transaction of the receipt, or nil without one. It is for the Tx function of a [Driver].
func TransactionOf(ctx context.Context) Transaction {
	bound, _ := ctx.Value(bindingKey{}).(*binding)
	if bound == nil {
		return nil
	}
	bound.isUsed.Store(true)
	return bound.held.tx
}

type bindingKey struct{}

// A binding is a transaction that work can take from its context.
type binding struct {
	held   *heldKey
	isUsed atomic.Bool
}

// bind gives work its transaction. Without one, it hides that of outer work, whose rollback would lose writes that this
// key has recorded as done.
func bind(ctx context.Context, held *heldKey) (context.Context, *binding) {
	var bound *binding
	if held != nil && held.tx != nil {
		bound = &binding{held: held}
	}
	return context.WithValue(ctx, bindingKey{}, bound), bound
}

func (b *binding) isUnused() bool {
	return b != nil && !b.isUsed.Load()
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
	if err == nil {
		found, err = h.readRow()
	}
	if err != nil {
		h.abandon()
		if isConflict(err) {
			err = errInProgress
		}
		return nil, err
	}
	h.rollBack()
	h.completeReceipt(found)
	return &found, nil
}

var errInProgress = &Error{Status: http.StatusConflict, Code: "in_progress", Detail: "another attempt holds the receipt"}

func (h *heldKey) takeRow(ctx context.Context) (isTaken bool, err error) {
	if h.tx, err = h.database.BeginTransaction(ctx, h.isolation); err != nil {
		return false, err
	}
	// This response stays only if the work gets a commit past the guard.
	count, err := h.tx.Exec(ctx, takeReceipt, h.row(notKept(http.StatusInternalServerError))...)
	if err == nil && count > 0 {
		_, err = h.tx.Exec(ctx, openGuard+"; "+saveSettings)
	}
	return err == nil && count > 0, err
}

func (h *heldKey) readRow() (response storedResponse, err error) {
	rows, err := h.tx.Query(h.ctx, readReceipt, h.rowNames()...)
	switch {
	case err != nil:
		return response, err
	case len(rows) == 0:
		return response, errInProgress
	case rows[0][0] != h.fingerprint:
		return response, &Error{Status: http.StatusUnprocessableEntity, Code: "fingerprint_mismatch", Detail: "the key was used for another request"}
	}
	err = json.Unmarshal([]byte(rows[0][1]), &response)
	return response, err
}

// commitReceipt ends the attempt, also if it fails.
func (h *heldKey) commitReceipt(result outcome) (isKept bool, err error) {
	if err = h.store(result); err == nil {
		err = h.tx.Commit(h.ctx)
		if state := sqlState(err); err != nil && (state == "" || strings.HasPrefix(state, "08") || strings.HasPrefix(state, "57")) {
			err = fmt.Errorf("%w: %w", errCommitUnknown, err)
		}
	}
	var tables []table
	h.tables.Range(func(key, _ any) bool {
		if tables = append(tables, key.(table)); err == nil {
			h.client.senderOf(key.(table)).noteCommit()
		} else if errors.Is(err, errCommitUnknown) {
			h.client.senderOf(key.(table)).noteInsert()
		}
		return true
	})
	if err != nil {
		h.abandon()
		if cause := h.abortCause.Load(); cause != nil && !errors.Is(err, errCommitUnknown) {
			err = *cause
		}
		return false, fmt.Errorf("onceward: the commit of a receipt has failed: %w%s", err, adviceFor(err))
	}
	isKept = h.isKeyless || h.completeReceipt(result.response)
	if len(tables) > 0 && isServerless() {
		wait := h.client.deadline
		if h.isKeyless {
			wait = min(wait, keylessWaitMax)
		}
		h.client.sendNow(h.ctx, tables, wait)
	}
	return isKept, nil
}

// store runs the statements between the work and the COMMIT.
func (h *heldKey) store(result outcome) error {
	if h.isKeyless && len(result.events) == 0 {
		_, err := h.tx.Exec(h.ctx, closeGuard)
		return err
	}
	if _, err := h.tx.Exec(h.ctx, closeGuard+"; "+restoreSettings); err != nil {
		return err
	}
	if len(result.events) > 0 {
		name, err := insertEvents(h.ctx, h.tx.Query, anyDatabase, result.events...)
		if err != nil {
			return err
		}
		h.tables.Store(table{h.database, name}, nil)
	}
	if h.isKeyless {
		_, err := h.tx.Exec(h.ctx, "SELECT "+returnToWorkSettings)
		return err
	}
	_, err := h.tx.Exec(h.ctx, storeReceipt+" RETURNING "+returnToWorkSettings, h.row(result.response)...)
	return err
}

// completeReceipt completes the key of a committed receipt, and returns false if the cluster has refused the response. After
// a failure, a retry finds the response in the receipt.
func (h *heldKey) completeReceipt(response storedResponse) (isKept bool) {
	isKept, err := h.complete(outcome{response: response})
	if refusalIn(err).Status != 0 && !isFenced(err) {
		h.client.log().ErrorContext(h.ctx, "onceward: the cluster has refused the completion of a receipt", "account", h.account, "key", h.key, "error", err)
		// Otherwise a retry would wait for the lease before it finds the receipt.
		h.abandon()
	}
	return isKept || err != nil
}

func (h *heldKey) rollBack() {
	if h.tx != nil {
		// If this fails, the transaction has ended or its connection is closed.
		_ = h.tx.Rollback(h.ctx)
	}
}

// abort rolls the receipt back while its work still runs. The commit then fails with this cause.
func (h *heldKey) abort(cause error) {
	h.abortCause.Store(&cause)
	h.rollBack()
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

func (h *heldKey) row(response storedResponse) []any {
	encoded, _ := marshal(response)
	return append(h.rowNames(), h.fingerprint, int64(math.Ceil(h.ttl.Seconds())), string(encoded), nil)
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
	}
	return ""
}
