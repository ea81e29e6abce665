package onceward_test

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"onceward"
)

// writingErrorsLate is a router that passes net/http's own writer on, and writes a handler's error after its middleware.
func writingErrorsLate(middleware func(http.Handler) http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		hasFailed := false
		middleware(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { hasFailed = true })).ServeHTTP(w, r)
		if hasFailed {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
}

func TestAHandlerWhoseStatusIsUnseenIsNoSuccess(t *testing.T) {
	client, log := loggingClient()
	url := serve(t, writingErrorsLate(client.Idempotency(onceward.IdempotencyOptions{Account: newUser()})))
	same(t, []any{"401 ", "409 answer_not_kept", true}, told(post(url, "")), told(post(url, "")), log.count("seen no status") > 0)
	for _, options := range []onceward.RateLimitOptions{{Counts: []int{401}}, {Resets: []int{200}}} {
		options.Limits, options.Key, options.Timeout = []string{bucket(2)}, newUser(), 30*time.Second
		url := serve(t, writingErrorsLate(client.RateLimit(options)))
		same(t, []any{"401 ", "401 ", "429 rate_limited"}, told(post(url, "")), told(post(url, "")), told(post(url, "")))
	}
}

func TestAHangUpDuringACheckIsNoServerError(t *testing.T) {
	client := newClient()
	for _, middleware := range []func(http.Handler) http.Handler{
		client.RateLimit(onceward.RateLimitOptions{Limits: []string{"1/s"}, Timeout: 30 * time.Second}),
		client.Idempotency(onceward.IdempotencyOptions{Account: newUser()}),
	} {
		caller, cancel := context.WithCancel(ctx)
		cancel()
		response := httptest.NewRecorder()
		middleware(counting()).ServeHTTP(response, post("/", "").WithContext(caller))
		same(t, []any{499}, response.Code)
	}
}

func TestNoCopyOfARequestLeavesTemporaryFiles(t *testing.T) {
	temporary, client := t.TempDir(), newClient()
	t.Setenv("TMPDIR", temporary)
	parse := func(r *http.Request) string { _ = r.ParseMultipartForm(1); return "" }
	for name, middleware := range map[string]func(http.Handler) http.Handler{
		"admitted": client.RateLimit(onceward.RateLimitOptions{Reserve: estimating(bucket(9), 1), Timeout: 30 * time.Second}),
		"skipped":  client.RateLimit(onceward.RateLimitOptions{Reserve: estimating(bucket(9), 1), When: func(*http.Request) bool { return false }}),
		"refused":  client.RateLimit(onceward.RateLimitOptions{Reserve: estimating(bucket(1), 9), Key: parse, Timeout: 30 * time.Second}),
		"unknown":  client.Idempotency(onceward.IdempotencyOptions{Account: parse}),
	} {
		const upload = "--b\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\ncontent\r\n--b--\r\n"
		app := middleware(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { parse(r) }))
		app.ServeHTTP(httptest.NewRecorder(), post("/", upload, "Idempotency-Key", "k", "Content-Type", "multipart/form-data; boundary=b"))
		same(t, []any{name, 0}, name, len(must(os.ReadDir(temporary))))
	}
}

type compressing struct {
	http.ResponseWriter
	body *gzip.Writer
}

func (c compressing) WriteHeader(status int) {
	c.Header().Del("Content-Length")
	c.Header().Set("Content-Encoding", "gzip")
	c.ResponseWriter.WriteHeader(status)
}

func (c compressing) Write(data []byte) (int, error) {
	return c.body.Write(data)
}

func TestAHeaderThatOuterMiddlewareHasRemovedStaysRemoved(t *testing.T) {
	text := strings.Repeat("x", 1000)
	app := newClient().Idempotency(onceward.IdempotencyOptions{Account: newUser()})(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "1000")
		fmt.Fprint(w, text)
	}))
	url := serve(t, http.TimeoutHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := gzip.NewWriter(w)
		defer body.Close()
		app.ServeHTTP(compressing{w, body}, r)
	}), time.Hour, ""))
	same(t, []any{"200 " + text, "200 " + text}, told(post(url, "")), told(post(url, "")))
}

func TestAnAccountThatCannotBeLookedUpGets503AndLeavesTheKeyFree(t *testing.T) {
	for _, failing := range []int64{1, 2} {
		client, log := loggingClient()
		account, lookups := newName(), atomic.Int64{}
		layer := client.Idempotency(onceward.IdempotencyOptions{LookupAccount: func(r *http.Request) (string, error) {
			if lookups.Add(1) == failing {
				return account, errors.Join(errors.New("the database is down"), &onceward.Error{Status: 409, Code: "indeterminate"})
			}
			return account, nil
		}})
		url := serve(t, layer(layer(counting())))
		same(t, []any{"503 unavailable", "200 1", "200 1"}, told(post(url, "")), told(post(url, "")), told(post(url, "")))
		same(t, []any{1}, log.count("the database is down"))
	}
}

func TestTheHookIsCalledForEachRequestThatFailsOpen(t *testing.T) {
	down := httptest.NewServer(nil)
	down.Close()
	log, calls := &logs{}, [][]string{}
	hook := func(policies []string) {
		calls = append(calls, policies)
		panic("the hook is broken")
	}
	degraded := serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Onceward-Node", "1")
		_, _ = w.Write([]byte(`{"allowed": true, "results": [{"allowed": true, "degraded": "local"}, {"allowed": true, "degraded": "allowed"}]}`))
	}))
	for _, story := range []struct {
		node       string
		failClosed bool
		status     int
	}{{down.URL, false, 200}, {down.URL, false, 200}, {down.URL, true, 503}, {nodes[0], false, 200}, {degraded, false, 200}} {
		client := must(onceward.New(onceward.Config{Nodes: []string{story.node}, OnFailOpen: hook, Logger: slog.New(slog.NewTextHandler(log, nil))}))
		options := onceward.RateLimitOptions{Limits: []string{"200 per day; 50/h"}, Key: newUser(), FailClosed: story.failClosed}
		response := httptest.NewRecorder()
		client.RateLimit(options)(counting()).ServeHTTP(response, post("/", ""))
		same(t, []any{story.status}, response.Code)
	}
	same(t, []any{[][]string{{"200 per day", "50/h"}, {"200 per day", "50/h"}, {"50/h"}}, 3}, calls, log.count("the hook is broken"))
}
