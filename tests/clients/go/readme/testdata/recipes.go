// This program uses the README's recipes, which receipts/test_go.py appends. Its argument is the account.
package main

import (
	"context"
	"errors"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"time"

	"github.com/jmoiron/sqlx"
	"github.com/labstack/echo/v4"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"onceward"
	oncewardecho "onceward/echo4"
)

type payment struct {
	ID, Amount int
	Ref        string
}

var errDeclined = errors.New("declined")

func main() {
	client := must(onceward.New(onceward.Config{Nodes: strings.Fields(os.Getenv("ONCEWARD_NODES")), Deadline: time.Minute}))
	withGorm := must(gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")), &gorm.Config{PrepareStmt: true}))
	payOnce(client, "gorm", must(withGorm.DB()), func(ctx context.Context) {
		tx := gormTx(ctx, withGorm)
		must(0, tx.Create(&payment{Ref: "gorm", Amount: 1}).Error)
		for amount, outcome := range map[int]error{2: nil, 3: errDeclined} {
			_ = tx.Transaction(func(savepoint *gorm.DB) error {
				must(0, savepoint.Create(&payment{Ref: "gorm", Amount: amount}).Error)
				return outcome
			})
		}
	})
	// The recipe must leave the app's own session alone.
	must(0, withGorm.First(&payment{}).Error)

	withSqlx := sqlx.MustOpen("pgx", os.Getenv("DATABASE_URL"))
	payOnce(client, "sqlx", withSqlx, func(ctx context.Context) {
		tx, found := sqlxTx(ctx, withSqlx), payment{}
		must(tx.NamedExecContext(ctx, "INSERT INTO payments (ref, amount) VALUES (:ref, :amount)", payment{Ref: "sqlx", Amount: 1}))
		must(0, tx.GetContext(ctx, &found, tx.Rebind("INSERT INTO payments (ref, amount) VALUES (?, 2) RETURNING *"), "sqlx"))
	})
	payOnceInEcho(client)
}

// payOnce lets the first attempt fail after its writes, and retries twice.
func payOnce(client *onceward.Client, key string, database onceward.Database, write func(context.Context)) {
	for _, outcome := range []error{errDeclined, nil, nil} {
		work := func(ctx context.Context) (bool, error) {
			write(ctx)
			return true, outcome
		}
		if _, err := onceward.OnceWith(context.Background(), client, os.Args[1], key, onceward.OnceOptions{Database: database}, work); err != outcome {
			log.Fatalf("%s: got %v, want %v", key, err, outcome)
		}
	}
}

func payOnceInEcho(client *onceward.Client) {
	app, runs := echo.New(), 0
	authenticate := func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			c.Set("user", os.Args[1])
			return next(c)
		}
	}
	addPayments(app, client, authenticate, func(c echo.Context) error {
		runs++
		return c.NoContent(http.StatusCreated)
	})
	for range 2 {
		request, response := httptest.NewRequest("POST", "/payments", nil), httptest.NewRecorder()
		request.Header.Set("Idempotency-Key", "echo")
		if app.ServeHTTP(response, request); response.Code != http.StatusCreated || runs != 1 {
			log.Fatalf("Echo: got %d after %d runs", response.Code, runs)
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
