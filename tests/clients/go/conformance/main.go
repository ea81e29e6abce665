// Conformance has the routes of tests/clients/conformance. Its NAME chooses the router.
package main

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"onceward"
	"onceward-tests/routers"
)

type layer struct {
	Keys *struct {
		Required, Fingerprint bool
		KeyHeader             string `json:"key_header"`
		Frees                 []int
		MaxBodyBytes          int64 `json:"max_body_bytes"`
	}
	Limit               []string
	Key, Slots, Scope   string
	Cost, Plan, Refusal bool
	Counts, Resets      []int
	Reserve             map[string]int64
	FailOpen            *bool `json:"fail_open"`
}

func main() {
	client := must(onceward.New(onceward.Config{Nodes: strings.Fields(os.Getenv("ONCEWARD_NODES"))}))
	var setups map[string][]layer
	must(0, json.Unmarshal([]byte(os.Getenv("SETUPS")), &setups))
	mux := http.NewServeMux()
	for name, setup := range setups {
		var layers []routers.Middleware
		for _, layer := range setup {
			layers = append(layers, layer.middleware(client))
		}
		mux.Handle("/"+name+"/", routers.New(os.Getenv("NAME"), http.HandlerFunc(handle), layers...))
	}
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if recover() != nil {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}()
		mux.ServeHTTP(w, r)
	})))
}

func user(r *http.Request) string {
	return r.Header.Get("x-user")
}

func (l layer) middleware(client *onceward.Client) routers.Middleware {
	if keys := l.Keys; keys != nil {
		options := onceward.IdempotencyOptions{
			Account: user, Required: keys.Required, KeyHeader: keys.KeyHeader, Frees: keys.Frees, MaxBodyBytes: keys.MaxBodyBytes,
		}
		if keys.Fingerprint {
			options.Fingerprint = func(_ *http.Request, body []byte) []byte {
				if len(body) < 4 {
					return nil
				}
				return body[:4]
			}
		}
		return client.Idempotency(options)
	}
	options := onceward.RateLimitOptions{
		Limits: l.Limit, Slots: strings.Fields(l.Slots), Counts: l.Counts, Resets: l.Resets, Timeout: 30 * time.Second,
		FailOpen: l.FailOpen != nil && *l.FailOpen, FailClosed: l.FailOpen != nil && !*l.FailOpen,
		Scope:   l.Scope,
		Reserve: map[string]func(*http.Request) int64{},
		Key: map[string]func(*http.Request) string{
			"user":  user,
			"login": func(r *http.Request) string { return user(r) + " " + client.ClientAddress(r) },
		}[l.Key],
	}
	for policy, estimate := range l.Reserve {
		options.Reserve[policy] = func(*http.Request) int64 { return estimate }
	}
	if l.Cost {
		options.Cost = func(r *http.Request) int64 { return must(strconv.ParseInt(r.Header.Get("x-cost"), 10, 64)) }
	}
	if l.Plan {
		options.Plan = func(r *http.Request) string { return r.Header.Get("x-plan") }
	}
	if l.Refusal {
		options.Refusal = func(w http.ResponseWriter, _ *http.Request, _ onceward.Decision) {
			w.Header().Set("Content-Type", "application/json")
			must(io.WriteString(w, `{"wait": true}`))
		}
	}
	return client.RateLimit(options)
}

// handle does what the header x-handler says.
func handle(w http.ResponseWriter, r *http.Request) {
	var script struct {
		Status         int
		Padding        int
		Headers        [][2]string
		Size           *int
		Cost           *int64
		Event          string
		Release, Crash bool
	}
	must(0, json.Unmarshal(must(base64.StdEncoding.DecodeString(r.Header.Get("x-handler"))), &script))
	length := len(must(io.ReadAll(r.Body)))
	charged := must(http.Get(os.Getenv("BANK") + "/" + r.Header.Get("x-order")))
	defer charged.Body.Close()
	result := map[string]any{"run": json.RawMessage(must(io.ReadAll(charged.Body))), "length": length, "encoding": r.Header.Get("Accept-Encoding")}
	if script.Event != "" {
		must(0, onceward.AttemptOf(r.Context()).Publish(script.Event, result))
	}
	if script.Cost != nil {
		must(0, onceward.SetCost(r.Context(), *script.Cost))
	}
	if script.Release {
		onceward.AttemptOf(r.Context()).Release()
	}
	if script.Crash {
		panic("the handler crashes")
	}
	w.Header().Set("Content-Type", "application/json")
	if script.Padding > 0 {
		w.Header().Set("x-padding", strings.Repeat("x", script.Padding))
	}
	for _, header := range script.Headers {
		// Each character stands for one byte.
		var value []byte
		for _, char := range header[1] {
			value = append(value, byte(char))
		}
		w.Header().Add(header[0], string(value))
	}
	w.WriteHeader(script.Status)
	body := must(json.Marshal(result))
	if script.Size != nil {
		body = bytes.Repeat([]byte{0xff}, *script.Size)
	}
	// A response with the status 204 refuses every write.
	_, _ = w.Write(body)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
