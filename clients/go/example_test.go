package onceward_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"

	"onceward"
)

func ExampleClient_Check() {
	ctx, client, user := context.Background(), newClient(), newName()
	if err := client.PutPolicy(ctx, "go-example", map[string]any{"rate": "1/day", "burst": 2}); err != nil {
		panic(err)
	}
	for range 3 {
		decision, err := client.Check(ctx, "go-example", user)
		fmt.Println(decision.Allowed, decision.Remaining, err)
	}
	// Output:
	// true 1 <nil>
	// true 0 <nil>
	// false 0 <nil>
}

func ExampleClient_CheckAll() {
	user := newName()
	decision, err := newClient().CheckAll(context.Background(), "request-1",
		onceward.Limit{Policy: "100 per day", Key: user},
		onceward.Limit{Policy: "5/hour", Key: user, Cost: 3},
	)
	fmt.Println(decision.Limit, decision.Remaining, decision.Header.Get("RateLimit-Remaining"), err)
	// Output: 5 2 2 <nil>
}

func ExampleClient_Reserve() {
	ctx, client, user := context.Background(), newClient(), newName()
	if err := client.PutPolicy(ctx, "go-tokens", map[string]any{"algorithm": "calendar", "rate": "10000/month"}); err != nil {
		panic(err)
	}
	estimate := onceward.Limit{Policy: "go-tokens", Key: user, Cost: 4000}
	err := client.Reserve(ctx, []onceward.Limit{estimate}, func(reservation *onceward.Reservation) error {
		return reservation.SetCost(1234)
	})
	usage, _ := client.Usage(ctx, onceward.Limit{Policy: "go-tokens", Key: user})
	fmt.Println(usage.Used, err)
	// Output: 1234 <nil>
}

func ExampleHandleWebhook() {
	client := newClient()
	fulfil := func(_ context.Context, event struct{ Order int }) error { return nil }
	app := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<20))
		if err == nil {
			_, err = onceward.HandleWebhook(r.Context(), client, "billing", onceward.Webhook{Secrets: []string{secret}, Header: r.Header, Body: body}, fulfil)
		}
		if errors.Is(err, onceward.ErrUnverified) {
			w.WriteHeader(http.StatusUnauthorized)
		} else if err != nil {
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
	response := httptest.NewRecorder()
	app.ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/webhooks", strings.NewReader(`{"order": 17}`)))
	fmt.Println(response.Code)
	// Output: 401
}

func ExampleOnce() {
	client, account := newClient(), newName()
	for range 2 {
		fmt.Println(onceward.Once(context.Background(), client, account, "order-17", func(context.Context) (string, error) {
			fmt.Println("paying")
			return "paid", nil
		}))
	}
	// Output:
	// paying
	// paid <nil>
	// paid <nil>
}

func ExampleClient_Publish() {
	ctx, client, app := context.Background(), newClient(), newName()
	event := onceward.Event{Type: "order.paid", ID: "order-17", Payload: map[string]int{"amount": 10}}
	first, err := client.Publish(ctx, app, event)
	again, _ := client.Publish(ctx, app, event)
	fmt.Println(strings.HasPrefix(first, "msg_"), again == first, err)
	// Output: true true <nil>
}

func ExampleClient_RateLimit() {
	limited := newClient().RateLimit(onceward.RateLimitOptions{
		Limits: []string{"1/hour"},
		Scope:  newName(),
		Refusal: func(w http.ResponseWriter, _ *http.Request, decision onceward.Decision) {
			fmt.Fprintf(w, "only %d an hour", decision.Limit)
		},
	})
	app := limited(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "welcome") }))
	for range 2 {
		response := httptest.NewRecorder()
		app.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/", nil))
		fmt.Println(response.Code, response.Body)
	}
	// Output:
	// 200 welcome
	// 429 only 1 an hour
}

func ExampleClient_Idempotency() {
	account, payments := newName(), 0
	keyed := newClient().Idempotency(onceward.IdempotencyOptions{Account: func(*http.Request) string { return account }})
	app := keyed(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		payments++
		fmt.Fprint(w, "payment ", payments)
	}))
	for _, key := range []string{"a", "a", "b"} {
		request, response := httptest.NewRequest(http.MethodPost, "/payments", nil), httptest.NewRecorder()
		request.Header.Set("Idempotency-Key", key)
		app.ServeHTTP(response, request)
		fmt.Println(response.Body)
	}
	// Output:
	// payment 1
	// payment 1
	// payment 2
}
