// An app that does nothing. src/systems/apps.rs starts it, and describes its environment. Its argument is its port.
package main

import (
	"io"
	"log"
	"net/http"
	"os"
	"strings"

	"onceward"
)

func main() {
	var app http.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		io.WriteString(w, `{"ok":true}`)
	})
	if os.Getenv("LIMITER") == "onceward" {
		client, err := onceward.New(onceward.Config{Nodes: strings.Split(os.Getenv("ADDRESSES"), ",")})
		if err != nil {
			log.Fatal(err)
		}
		user := func(r *http.Request) string { return r.Header.Get("X-User") }
		app = client.RateLimit(onceward.RateLimitOptions{Limits: []string{os.Getenv("RATE")}, Key: user})(app)
	}
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], app))
}
