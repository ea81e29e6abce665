// Bills is the metered application of tests/clients/README.md, with only the required options.
package main

import (
	"cmp"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"onceward"
)

func main() {
	client, err := onceward.New(onceward.Config{Nodes: strings.Fields(os.Getenv("ONCEWARD_NODES"))})
	check(err)
	team := func(r *http.Request) string { return r.Header.Get("x-team") }
	user := func(r *http.Request) string { return r.Header.Get("x-user") }
	tokens := map[string]func(*http.Request) int64{"tokens": func(*http.Request) int64 { return 4000 }}
	app := client.RateLimit(onceward.RateLimitOptions{Limits: []string{"orders"}, Key: team})(http.HandlerFunc(chat))
	app = client.Idempotency(onceward.IdempotencyOptions{Account: team})(app)
	app = client.RateLimit(onceward.RateLimitOptions{Limits: []string{"users"}, Key: user})(app)
	app = client.RateLimit(onceward.RateLimitOptions{Limits: []string{"requests"}, Reserve: tokens, Key: team})(app)
	app = client.RateLimit(onceward.RateLimitOptions{Limits: []string{"calls"}, Key: team})(app)
	mux := http.NewServeMux()
	mux.HandleFunc("POST /chat", func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if recover() != nil {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}()
		app.ServeHTTP(w, r)
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), mux))
}

func chat(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	recorded, err := http.Get(os.Getenv("BANK") + "/" + query.Get("team") + ":" + cmp.Or(query.Get("cost"), "0"))
	check(err)
	recorded.Body.Close()
	if cost, err := strconv.ParseInt(query.Get("cost"), 10, 64); err == nil {
		check(onceward.SetCost(r.Context(), cost))
	}
	switch query.Get("then") {
	case "crash":
		panic("the handler crashes")
	case "stream":
		w.Header().Set("content-type", "text/event-stream")
		fmt.Fprint(w, "data: [DONE]\n\n")
		for range 10 {
			http.NewResponseController(w).Flush()
			time.Sleep(50 * time.Millisecond)
			fmt.Fprint(w, ":\n\n")
		}
	default:
		status, err := strconv.Atoi(query.Get("then"))
		check(err)
		w.WriteHeader(status)
		fmt.Fprint(w, "{}")
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
