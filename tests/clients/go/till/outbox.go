package main

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"strconv"

	"onceward"
)

// addOutbox adds the routes that publish without a receipt, or with and without one.
func addOutbox(mux *http.ServeMux, database onceward.Database, pool statements, optional func(http.HandlerFunc) http.Handler) {
	mux.HandleFunc("POST /plain", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("job") != "1" {
			made, err := payPlainly(r, pool)
			respond(w, http.StatusCreated, made, err)
			return
		}
		go func(job *http.Request) {
			if _, err := payPlainly(job, pool); err != nil {
				log.Print("a job has failed: ", err)
			}
		}(r.Clone(context.Background()))
		w.WriteHeader(http.StatusAccepted)
	})
	mux.Handle("POST /optional", optional(pay))
	mux.Handle("POST /optional/stream", optional(payAndStream))
	mux.HandleFunc("POST /steps", func(w http.ResponseWriter, r *http.Request) {
		serveSteps(w, r, pool, step{Steps: stepsOf(r)})
	})
	mux.Handle("POST /optional/steps", optional(func(w http.ResponseWriter, r *http.Request) {
		serveSteps(w, r, txOf(r.Context()), stepsOf(r)...)
	}))
	mux.HandleFunc("POST /age", func(w http.ResponseWriter, r *http.Request) {
		age, err := client.UnsentAge(r.Context(), database)
		respond(w, http.StatusOK, age.Seconds(), err)
	})
	mux.HandleFunc("POST /shutdown", func(w http.ResponseWriter, r *http.Request) {
		respond(w, http.StatusOK, nil, client.Shutdown(r.Context()))
	})
}

// payAndStream flushes a payment, reports what works afterwards, and then waits for the end of its context.
func payAndStream(w http.ResponseWriter, r *http.Request) {
	ctx, made := r.Context(), must(insert(r))
	must(0, onceward.AttemptOf(ctx).Publish("payment.created", made))
	w.WriteHeader(must(strconv.Atoi(r.Header.Get("x-status"))))
	must(fmt.Fprintln(w, "first"))
	w.(http.Flusher).Flush()
	isDone := errors.Is(txOf(ctx).exec(ctx, "SELECT 1"), sql.ErrTxDone)
	_, err := fmt.Fprintln(w, "done:", isDone, "published:", onceward.AttemptOf(ctx).Publish("late", made) == nil)
	w.(http.Flusher).Flush()
	if isDone {
		<-ctx.Done()
	}
	log.Print(made.Ref, " has written: ", err == nil)
}

func payPlainly(r *http.Request, pool statements) (made payment, err error) {
	err = inTransaction(r.Context(), pool, func(tx statements) error {
		if made, err = insertIn(r, tx); err == nil {
			_, err = tx.publish(r.Context(), r.Header.Get("x-user"), onceward.Event{Type: "payment.created", Payload: made})
		}
		if err == nil && r.URL.Query().Get("fail") == "1" {
			return errors.New("the work fails")
		}
		return err
	})
	return made, err
}

// inTransaction makes a savepoint if outer is a transaction.
func inTransaction(ctx context.Context, outer statements, work func(statements) error) error {
	tx, err := outer.begin(ctx)
	if err != nil {
		return err
	} else if err := work(tx); err != nil {
		_ = tx.rollback()
		return err
	}
	return tx.commit()
}

// A step runs SQL, runs further steps in a transaction or a savepoint, fails, or publishes an event.
type step struct {
	SQL   string
	Steps []step
	Fail  bool

	To, Type, ID string
	Payload      json.RawMessage
	// ByAttempt publishes with the attempt instead of the transaction.
	ByAttempt bool
}

var errStepFails = errors.New("a step fails")

func stepsOf(r *http.Request) (steps []step) {
	must(0, json.NewDecoder(r.Body).Decode(&steps))
	return steps
}

// serveSteps responds with the id or the error of each event.
func serveSteps(w http.ResponseWriter, r *http.Request, outer statements, steps ...step) {
	ctx, results := r.Context(), []string{}
	var run func(tx statements, steps []step) error
	run = func(tx statements, steps []step) (err error) {
		for _, step := range steps {
			switch {
			case step.Fail:
				err = errStepFails
			case step.SQL != "":
				err = tx.exec(ctx, step.SQL)
			case step.Steps != nil:
				if err = inTransaction(ctx, tx, func(inner statements) error { return run(inner, step.Steps) }); err == errStepFails {
					err = nil
				}
			default:
				results = append(results, step.publish(ctx, tx))
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
	err := run(outer, steps)
	respond(w, http.StatusOK, results, err)
}

func (s step) publish(ctx context.Context, tx statements) string {
	var id string
	var err error
	if s.ByAttempt {
		err = onceward.AttemptOf(ctx).PublishTo(s.To, cmp.Or(s.Type, "paid"), s.Payload)
	} else {
		id, err = tx.publish(ctx, s.To, onceward.Event{Type: cmp.Or(s.Type, "paid"), ID: s.ID, Payload: s.Payload})
	}
	if err != nil {
		return err.Error()
	}
	return id
}
