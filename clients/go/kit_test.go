// The tests and examples need the nodes of `onceward dev`, or those in ONCEWARD_NODES.
package onceward_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"onceward"
)

var (
	nodes = strings.Fields(cmp.Or(os.Getenv("ONCEWARD_NODES"), "http://localhost:4001 http://localhost:4002 http://localhost:4003"))
	ctx   = context.Background()
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func newClient() *onceward.Client {
	return clientOf(nodes...)
}

func clientOf(urls ...string) *onceward.Client {
	return must(onceward.New(onceward.Config{Nodes: urls, Deadline: time.Minute}))
}

func newName() string {
	return fmt.Sprintf("go-%x", rand.Uint64())
}

// newUser returns a function that gives all requests the same new name.
func newUser() func(*http.Request) string {
	name := newName()
	return func(*http.Request) string { return name }
}

// same compares the values with want, which has as many.
func same(t *testing.T, want []any, got ...any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %.900s, want %.900s", fmt.Sprintf("%v", got), fmt.Sprintf("%v", want))
	}
}

func until(t *testing.T, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("this never happened")
		}
	}
}

func concurrently(count int, do func(index int)) {
	var all sync.WaitGroup
	for index := range count {
		all.Add(1)
		go func() {
			defer all.Done()
			do(index)
		}()
	}
	all.Wait()
}

type logs struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logs) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *logs) count(part string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), part)
}

func loggingClient() (*onceward.Client, *logs) {
	log := &logs{}
	return must(onceward.New(onceward.Config{Nodes: nodes, Deadline: time.Minute, Logger: slog.New(slog.NewTextHandler(log, nil))})), log
}

func serve(t *testing.T, app http.Handler) string {
	server := httptest.NewServer(app)
	t.Cleanup(server.Close)
	return server.URL
}

// relay returns the URL of a proxy to a node. intercept sees each call, and passes it on with next.
func relay(t *testing.T, node string, intercept func(w http.ResponseWriter, r *http.Request, next http.Handler)) string {
	next := httputil.NewSingleHostReverseProxy(must(url.Parse(node)))
	return serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { intercept(w, r, next) }))
}

// post has the idempotency key "k", unless the pairs of headers begin with others.
func post(url, body string, headers ...string) *http.Request {
	request := must(http.NewRequest(http.MethodPost, url, strings.NewReader(body)))
	if len(headers) == 0 {
		headers = []string{"Idempotency-Key", "k"}
	}
	for ; len(headers) > 0; headers = headers[2:] {
		request.Header.Add(headers[0], headers[1])
	}
	return request
}

// open uses a new connection, because net/http repeats a request with an idempotency key if a kept one breaks.
func open(request *http.Request) *http.Response {
	request.Close = true
	return must(http.DefaultTransport.RoundTrip(request))
}

// told returns the status and the body of a response, or the code instead of a problem's body.
func told(request *http.Request) string {
	response := open(request)
	defer response.Body.Close()
	body := must(io.ReadAll(response.Body))
	if response.Header.Get("Content-Type") == "application/problem+json" {
		var problem struct{ Code string }
		must(0, json.Unmarshal(body, &problem))
		body = []byte(problem.Code)
	}
	return fmt.Sprintf("%d %s", response.StatusCode, body)
}

// stateOf is empty for a key that is free.
func stateOf(account, key string) string {
	var record struct{ State string }
	_ = newClient().Call(ctx, http.MethodGet, "/v1/idempotency/"+account+"/"+key, nil, &record)
	return record.State
}

// eventsOf prints the types of an account's messages.
func eventsOf(account string) string {
	var messages struct{ Data []struct{ EventType string } }
	_ = newClient().Call(ctx, http.MethodGet, "/api/v1/app/"+account+"/msg", nil, &messages)
	return fmt.Sprint(messages.Data)
}
