// Driver carries out the orders of tests/clients/scenarios with the client for Go.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"time"

	"onceward"
)

type order struct {
	Nodes  []string
	Action string
	Keys   []string
}

func main() {
	var client *onceward.Client
	var app http.Handler
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var order order
		must(0, input.Decode(&order))
		if client == nil {
			client = newClient(order)
			options := onceward.RateLimitOptions{Limits: []string{"1/hour"}, Key: func(r *http.Request) string { return r.URL.Path }}
			app = client.RateLimit(options)(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		}
		results := make([]any, len(order.Keys))
		var all sync.WaitGroup
		for index, key := range order.Keys {
			all.Add(1)
			go func() {
				defer all.Done()
				results[index] = act(client, app, order, key)
			}()
		}
		all.Wait()
		fmt.Printf("results: %s\n", must(json.Marshal(results)))
	}
}

func newClient(order order) *onceward.Client {
	return must(onceward.New(onceward.Config{Nodes: order.Nodes, Token: "secret\n", Deadline: 30 * time.Second}))
}

func act(client *onceward.Client, app http.Handler, order order, key string) any {
	ctx, told := context.Background(), map[bool]string{true: "allowed", false: "denied"}
	switch order.Action {
	case "request":
		response := httptest.NewRecorder()
		app.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/"+key, nil))
		return response.Code
	case "hasty check":
		ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		decision, err := client.Check(ctx, "api", key)
		if errors.Is(err, context.DeadlineExceeded) {
			return "gave up"
		}
		return told[must(decision, err).Allowed]
	case "check with a new client":
		return told[must(newClient(order).Check(ctx, "api", key)).Allowed]
	case "once":
		result, err := onceward.Once(ctx, client, "ann", key, func(context.Context) (string, error) { return "done", nil })
		if err != nil {
			return err.Error()
		}
		return result
	case "close":
		return must("closed", client.Shutdown(ctx))
	}
	panic("there is no action " + order.Action)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
