// Shop is the application of tests/clients/README.md in Go. Its NAME chooses the router.
package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"onceward"
	"onceward-tests/routers"
)

func main() {
	client := must(onceward.New(onceward.Config{Nodes: strings.Fields(os.Getenv("ONCEWARD_NODES"))}))
	user, slow := header("x-user"), 5*time.Second
	paid := onceward.RateLimitOptions{
		Limits: []string{"requests"}, Slots: []string{"slots"}, Key: user, Plan: header("x-plan"), Lease: time.Hour, Timeout: 30 * time.Second,
		Reserve: map[string]func(*http.Request) int64{"tokens": func(*http.Request) int64 { return 100 }},
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /ping", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })
	mux.HandleFunc("GET /stall", stall)
	mux.HandleFunc("POST /{path}", pay)
	outer := paid
	outer.When = func(r *http.Request) bool { return r.Header.Get("x-outer") != "" }
	layers := []routers.Middleware{
		client.RateLimit(outer),
		client.Idempotency(onceward.IdempotencyOptions{Account: user, Lease: 3 * time.Second, Wait: 200 * time.Millisecond, MaxBodyBytes: 10_000}),
	}
	for name, options := range map[string]onceward.RateLimitOptions{
		"hourly":   {Limits: []string{"1000/hour"}, Key: user},
		"secondly": {Limits: []string{"100/s"}, Key: user},
		"scarce":   {Limits: []string{"scarce"}, Key: user},
		"user":     {Limits: []string{"3 per hour", "100/day"}, Key: user, Timeout: slow},
		"address":  {Limits: []string{"2/hour"}, Scope: os.Getenv("NAME"), Timeout: slow},
		"closed":   {Limits: []string{"1000/s"}, FailClosed: true, Timeout: slow},
		"strict":   {Limits: []string{"strict"}, Timeout: slow},
		"missing":  {Limits: []string{"missing"}, Timeout: slow},
		"login":    {Limits: []string{"login"}, Key: user, Counts: []int{401}, Lease: time.Hour, Timeout: 30 * time.Second},
		"paid":     paid,
	} {
		options.When = func(r *http.Request) bool { return r.Header.Get("x-limit") == name }
		layers = append(layers, client.RateLimit(options))
	}
	app := routers.New(os.Getenv("NAME"), mux, layers...)
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if recover() != nil {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}()
		app.ServeHTTP(w, r)
	})))
}

func header(name string) func(*http.Request) string {
	return func(r *http.Request) string { return r.Header.Get(name) }
}

// No goroutine can block the others, so this freezes the process.
func stall(http.ResponseWriter, *http.Request) {
	must(0, exec.Command("sh", "-c", "kill -STOP $PPID; sleep 2; kill -CONT $PPID").Run())
}

// charge stops if its request's context is cancelled.
func charge(r *http.Request, order string) json.RawMessage {
	response := must(http.DefaultClient.Do(must(http.NewRequestWithContext(r.Context(), http.MethodGet, os.Getenv("BANK")+"/"+order, nil))))
	defer response.Body.Close()
	return must(io.ReadAll(response.Body))
}

func pay(w http.ResponseWriter, r *http.Request) {
	query, body := r.URL.Query(), must(io.ReadAll(r.Body))
	receipt := map[string]any{"amount": len(body), "token": nil}
	if r.URL.Path == "/payments" {
		must(0, json.Unmarshal(body, &receipt))
	}
	receipt["charge"] = charge(r, query.Get("order"))
	attempt := onceward.AttemptOf(r.Context())
	if attempt != nil {
		receipt["token"] = attempt.Token()
	}
	if query.Has("cost") {
		must(0, onceward.SetCost(r.Context(), must(strconv.ParseInt(query.Get("cost"), 10, 64))))
	}
	if query.Has("crash") {
		panic("the handler crashes")
	}
	w.Header().Set("Location", "/payments/1")
	w.Header().Set("Set-Cookie", "session=1")
	w.Header().Set("Content-Type", "application/json")
	if query.Has("length") {
		w.Header().Set("Content-Length", query.Get("size"))
	}
	w.WriteHeader(must(strconv.Atoi(cmp.Or(query.Get("status"), "201"))))
	send := func(chunk []byte) bool {
		_, err := w.Write(chunk)
		return err == nil && http.NewResponseController(w).Flush() == nil
	}
	switch rest := query.Get("rest"); {
	case rest == "endless":
		for send([]byte("more")) {
			time.Sleep(50 * time.Millisecond)
		}
	case rest != "":
		send([]byte("first"))
		charge(r, rest)
		must(0, onceward.SetCost(r.Context(), 40))
		send([]byte("last"))
	case query.Has("size"):
		for range 2 {
			send(bytes.Repeat([]byte{0xff}, must(strconv.Atoi(query.Get("size")))/2))
		}
	default:
		must(0, json.NewEncoder(w).Encode(receipt))
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
