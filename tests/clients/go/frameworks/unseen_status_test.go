package frameworks

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/gin-gonic/gin"

	"onceward"
	oncewardgin "onceward/gin"
)

// A ledger is a database without receipts, which counts the committed debits.
type ledger struct{ debits atomic.Int64 }

type transaction struct {
	ledger *ledger
	debits int64
}

func (*ledger) Stats() sql.DBStats { return sql.DBStats{} }

func (l *ledger) BeginTransaction(context.Context, sql.IsolationLevel) (onceward.Transaction, error) {
	return &transaction{ledger: l}, nil
}

func (*transaction) Exec(context.Context, string, ...any) (int64, error)       { return 1, nil }
func (*transaction) Query(context.Context, string, ...any) ([][]string, error) { return nil, nil }
func (*transaction) Rollback(context.Context) error                            { return nil }

func (tx *transaction) Commit(context.Context) error {
	tx.ledger.debits.Add(tx.debits)
	return nil
}

func debit(r *http.Request) {
	if tx, ok := onceward.TransactionOf(r.Context()).(*transaction); ok {
		tx.debits++
	}
}

func (l *ledger) receipts(with layers) func(http.Handler) http.Handler {
	return with.client.Idempotency(onceward.IdempotencyOptions{Account: func(*http.Request) string { return with.user }, Database: l})
}

func (l *ledger) expect(t *testing.T, want int64) {
	t.Helper()
	if got := l.debits.Load(); got != want {
		t.Errorf("%d debits are committed, want %d", got, want)
	}
}

func TestAPanicThatAnEngineHidesIsNoSuccess(t *testing.T) {
	reset := func(*gin.Context) { panic(&net.OpError{Err: os.NewSyscallError("read", syscall.ECONNRESET)}) }
	engine, mux := gin.New(), http.NewServeMux()
	engine.Use(gin.RecoveryWithWriter(io.Discard), func(c *gin.Context) { debit(c.Request) })
	engine.POST("/reset", reset)
	engine.POST("/typed", func(c *gin.Context) { c.Header("Content-Type", "application/json") }, reset)
	engine.POST("/paid", func(c *gin.Context) { c.JSON(200, 17) })
	mux.Handle("/", engine)
	for _, app := range []http.Handler{mux, http.HandlerFunc(engine.ServeHTTP)} {
		var log strings.Builder
		var database ledger
		receipts := database.receipts(newLayers(t, &log))(app)
		for _, path := range []string{"/reset", "/typed"} {
			expect(t, receipts, path, "500", "500")
		}
		database.expect(t, 0)
		expect(t, receipts, "/paid", "200 17", "again 200 17")
		if database.expect(t, 1); !strings.Contains(log.String(), "oncewardgin.Wrap") {
			t.Errorf("the log has no advice: %s", &log)
		}
	}
}

func TestAWholeEngineIsRefused(t *testing.T) {
	with := newLayers(t, io.Discard)
	for _, middleware := range []func(http.Handler) http.Handler{with.keyed, with.resets} {
		func() {
			defer func() {
				if refusal := fmt.Sprint(recover()); !strings.Contains(refusal, "oncewardgin.Wrap") {
					t.Errorf("the panic is %s", refusal)
				}
			}()
			middleware(gin.New())
		}()
	}
}

func TestOtherEmptySuccessesCount(t *testing.T) {
	var database ledger
	with, engine := newLayers(t, io.Discard), gin.New()
	receipts := database.receipts(with)
	engine.POST("/gin", oncewardgin.Wrap(with.resets), oncewardgin.Wrap(receipts), func(c *gin.Context) { debit(c.Request); c.Status(200) })
	expect(t, engine, "/gin", "200", "again 200", "again 200")
	plain := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { debit(r); _, _ = w.Write(nil) })
	for _, path := range []string{"/1", "/2", "/3"} {
		expect(t, with.resets(receipts(plain)), path, "200", "again 200")
	}
	status := func(code int) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { debit(r); w.WriteHeader(code) })
	}
	expect(t, receipts(status(204)), "/deleted", "204", "again 204")
	expect(t, with.keyed(status(200)), "/keyed", "200", "again 200")
	expect(t, with.resets(status(200)), "/login", "200", "200", "200")
	database.expect(t, 5)
}

func TestAReceiptWithoutAStatusGets500UnlessAnotherWriterHasResponded(t *testing.T) {
	var database ledger
	receipts := database.receipts(newLayers(t, io.Discard))
	for path, c := range map[string]struct {
		bypass func(http.ResponseWriter)
		want   string
	}{
		"/silent": {func(http.ResponseWriter) {}, "500"},
		"/body":   {func(w http.ResponseWriter) { _, _ = io.WriteString(w, "paid") }, "broken"},
		"/length": {func(w http.ResponseWriter) { w.Header().Set("Content-Length", "4"); _, _ = io.WriteString(w, "paid") }, "broken"},
		"/status": {func(w http.ResponseWriter) { w.WriteHeader(201) }, "broken"},
		"/empty":  {func(w http.ResponseWriter) { w.WriteHeader(204) }, "broken"},
	} {
		expect(t, http.HandlerFunc(func(outer http.ResponseWriter, r *http.Request) {
			receipts(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { debit(r); c.bypass(outer) })).ServeHTTP(outer, r)
		}), path, c.want, c.want)
	}
	database.expect(t, 0)
}
