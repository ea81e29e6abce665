// Till is the application of tests/clients/receipts/apps/till.py in Go. Its argument is the number of its listening
// socket. With "migrate" instead, it only makes the table. A KIND like "gin-pgx" chooses a router, and pgx instead of
// database/sql. With ONLY_RECEIPTS, the client has no Database.
package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"onceward"
	"onceward-tests/routers"
	oncewardpgx "onceward/pgx"
)

var client *onceward.Client

func main() {
	router, driver, _ := strings.Cut(os.Getenv("KIND"), "-")
	database, pool := open(driver, must(strconv.Atoi(cmp.Or(os.Getenv("CONNECTIONS"), "10"))))
	if os.Args[1] == "migrate" {
		must(0, pool.exec(context.Background(), onceward.ReceiptsMigration))
		return
	}
	config := onceward.Config{Nodes: strings.Fields(os.Getenv("ONCEWARD_NODES")), Database: database}
	if os.Getenv("ONLY_RECEIPTS") != "" {
		config.Database = nil
	}
	client = must(onceward.New(config))
	user := func(r *http.Request) string { return r.Header.Get("x-user") }
	keyed := func(ttl time.Duration) http.Handler {
		options := onceward.IdempotencyOptions{Account: user, Lease: 2 * time.Second, Wait: 500 * time.Millisecond, TTL: ttl, Database: database}
		return routers.New(router, http.HandlerFunc(pay), client.Idempotency(options))
	}
	mux := http.NewServeMux()
	mux.Handle("POST /pay", keyed(0))
	mux.Handle("POST /brief", keyed(time.Second))
	receipts := client.Idempotency(onceward.IdempotencyOptions{Account: user, Database: database})
	for _, mistake := range []string{routers.GinWithOwnWriter, routers.EchoWithOwnWriter, routers.EchoWithOwnAdapter} {
		mux.Handle("POST /"+mistake, routers.New(mistake, http.HandlerFunc(pay), receipts))
	}
	mux.HandleFunc("POST /late", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 2*time.Second)
		defer cancel()
		keyed(0).ServeHTTP(w, r.WithContext(ctx))
	})
	mux.HandleFunc("POST /task", func(w http.ResponseWriter, r *http.Request) {
		options := onceward.OnceOptions{Database: database}
		outcome, err := onceward.OnceWith(r.Context(), client, user(r), r.Header.Get("idempotency-key"), options, func(ctx context.Context) (payment, error) {
			made, err := insert(r.WithContext(ctx))
			if err == nil {
				err = onceward.AttemptOf(ctx).Publish("payment.created", made)
			}
			return made, err
		})
		respond(w, http.StatusCreated, outcome.Value, err)
	})
	// This handler needs a second connection, as for its authentication.
	mux.Handle("POST /greedy", routers.New(router, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		if r.Header.Get("x-then") == "ignore the context" {
			ctx = context.Background()
		}
		must(0, txOf(r.Context()).exec(r.Context(), r.Header.Get("x-sql")))
		if err := pool.exec(ctx, "SELECT 1"); err != nil {
			onceward.AttemptOf(r.Context()).Fail(err)
			return
		}
		pay(w, r)
	}), receipts))
	mux.HandleFunc("POST /sweep", func(w http.ResponseWriter, r *http.Request) {
		swept, err := client.Sweep(r.Context(), database)
		respond(w, http.StatusOK, swept, err)
	})
	optional := client.Idempotency(onceward.IdempotencyOptions{Account: user, Database: database, Optional: true})
	addOutbox(mux, database, pool, func(handler http.HandlerFunc) http.Handler { return routers.New(router, handler, optional) })
	withoutDatabase := client.Idempotency(onceward.IdempotencyOptions{Account: user})
	for path, inner := range map[string]routers.Middleware{"optional": optional, "required": receipts, "different": withoutDatabase} {
		mux.Handle("POST /optional/"+path, routers.New(router, http.HandlerFunc(pay), optional, inner))
	}
	var app http.Handler = mux
	if os.Getenv("OUTER") != "" {
		app = client.Idempotency(onceward.IdempotencyOptions{Account: user, KeyHeader: os.Getenv("OUTER")})(app)
	}
	log.Fatal(http.Serve(must(net.FileListener(os.NewFile(uintptr(must(strconv.Atoi(os.Args[1]))), ""))), app))
}

type payment struct {
	ID  int    `json:"id"`
	Ref string `json:"ref"`
}

func insert(r *http.Request) (payment, error) {
	return insertIn(r, txOf(r.Context()))
}

func insertIn(r *http.Request, tx statements) (made payment, err error) {
	const statement = "INSERT INTO payments (ref, amount) VALUES ($1, nullif($2::text, '')::integer) RETURNING id, ref"
	ctx, query := r.Context(), r.URL.Query()
	err = tx.row(ctx, statement, query.Get("ref"), query.Get("amount")).Scan(&made.ID, &made.Ref)
	if statement := r.Header.Get("x-sql"); err == nil && statement != "" {
		err = tx.exec(ctx, statement)
	}
	switch r.Header.Get("x-then") {
	case "raise":
		err = errors.New("the work fails")
	case "break off":
		panic(http.ErrAbortHandler)
	case "straggle":
		// Another goroutine goes on with the transaction while the work fails.
		go func() {
			for failures := 0; failures < 100; {
				if err := tx.exec(context.Background(), "INSERT INTO payments (ref) VALUES ($1)", made.Ref); err != nil {
					failures++
				}
			}
			log.Print("the straggler has ended")
		}()
		_ = tx.exec(ctx, "SELECT pg_sleep(0.05)")
		err = errors.New("the work fails")
	case "commit":
		// The guard makes this fail, and a careless handler goes on.
		_ = tx.commit()
	case "reset":
		panic(&net.OpError{Op: "read", Err: os.NewSyscallError("read", syscall.ECONNRESET)})
	case "use pgx":
		err = usePgx(ctx, made.Ref)
	case "leave rows open":
		_, err = oncewardpgx.Tx(ctx).Query(ctx, "SELECT 1")
	case "nest":
		_, err = onceward.Once(ctx, client, made.Ref, "nested", func(ctx context.Context) (bool, error) {
			log.Print("nested work has a transaction: ", onceward.TransactionOf(ctx) != nil)
			return true, nil
		})
	case "die":
		must(0, syscall.Kill(os.Getpid(), syscall.SIGKILL))
		select {}
	}
	return made, err
}

func pay(w http.ResponseWriter, r *http.Request) {
	attempt, status := onceward.AttemptOf(r.Context()), must(strconv.Atoi(cmp.Or(r.Header.Get("x-status"), "201")))
	made, err := insert(r)
	if err == nil {
		err = attempt.Publish(cmp.Or(r.Header.Get("x-event"), "payment.created"), made)
	}
	if err != nil {
		attempt.Fail(err)
		return
	}
	switch r.Header.Get("x-then") {
	case "refuse":
		status = http.StatusNotFound
	case "keep":
		attempt.Keep()
	case "stream", "stream and fail":
		w.WriteHeader(status)
		must(w.Write(bytes.Repeat([]byte(" "), 300_000)))
		if r.Header.Get("x-then") == "stream and fail" {
			attempt.Fail(errors.New("the work fails"))
		} else {
			must(0, json.NewEncoder(w).Encode(made))
		}
		return
	case "declare a length":
		w.Header().Set("Content-Length", "100000")
		w.WriteHeader(status)
		must(w.Write(bytes.Repeat([]byte(" "), 100_000)))
		return
	case "hijack":
		conn, _, err := http.NewResponseController(w).Hijack()
		if err == nil {
			err = conn.Close()
		}
		attempt.Fail(err)
		return
	case "say nothing":
		return
	case "linger":
		<-r.Context().Done()
	}
	respond(w, status, made, nil)
	// No client with a key may see the status before the commit.
	if attempt.Key() != "" {
		must(0, http.NewResponseController(w).Flush())
	}
}

func respond(w http.ResponseWriter, status int, body any, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.WriteHeader(status)
	must(0, json.NewEncoder(w).Encode(body))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
