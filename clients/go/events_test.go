package onceward_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"onceward"
)

func TestPublishAcceptsWhatANodeAccepts(t *testing.T) {
	nested := func(depth int) json.RawMessage {
		return json.RawMessage(`{"[\"{":` + strings.Repeat("[", depth-1) + strings.Repeat("]", depth-1) + "}")
	}
	sized := func(bytes int) any { return map[string]string{"a": strings.Repeat("x", bytes-len(`{"a":""}`))} }
	type event struct {
		EventType string `json:"eventType"`
		Payload   any    `json:"payload"`
	}
	plain := event{"paid", struct{}{}}
	many := make([]event, 17)
	for index := range many {
		many[index] = plain
	}
	cases := [][]event{many[:16], many, {{"a", sized(1 << 19)}, {"b", sized(1 << 19)}}, {{"a", sized(1 << 19)}, {"b", sized(1<<19 + 1)}}}
	for _, eventType := range []string{"", "no type", "é", "a\n", "A-z_0.9", strings.Repeat("a", 256), strings.Repeat("a", 257)} {
		cases = append(cases, []event{plain, {eventType, struct{}{}}})
	}
	for _, payload := range []any{
		[]int{}, nested(128), nested(129), json.RawMessage("{\"a\":\"\xe9\"}"), json.RawMessage(`{"a":"\ud800","b":1e999}`),
	} {
		cases = append(cases, []event{plain, {"paid", payload}})
	}
	client, _ := loggingClient()
	for number, events := range cases {
		own, user := newName(), newUser()
		var begun struct{ Token int64 }
		must(0, client.Call(ctx, http.MethodPost, "/api/v1/app", map[string]string{"name": own, "uid": own}, nil))
		must(0, client.Call(ctx, http.MethodPost, "/v1/idempotency/begin", map[string]string{"account": own, "key": "k", "fingerprint": "-"}, &begun))
		completion := map[string]any{"account": own, "key": "k", "token": begun.Token, "response": map[string]int{"status": 200}, "messages": events}
		accepted := len(events)
		if client.Call(ctx, http.MethodPost, "/v1/idempotency/complete", completion, nil) != nil {
			accepted--
		}
		url := serve(t, client.Idempotency(onceward.IdempotencyOptions{Account: user})(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			count := 0
			for _, event := range events {
				if onceward.AttemptOf(r.Context()).Publish(event.EventType, event.Payload) == nil {
					count++
				}
			}
			fmt.Fprint(w, count)
		})))
		same(t, []any{number, fmt.Sprint("200 ", accepted), accepted}, number, told(post(url, "")), strings.Count(eventsOf(user(nil)), "{"))
	}
}

// publishing serves a handler with three events, whose calls pass intercept. It also returns the account.
func publishing(t *testing.T, intercept func(w http.ResponseWriter, r *http.Request, next http.Handler)) (url, account string) {
	user := newUser()
	return serve(t, clientOf(relay(t, nodes[0], intercept)).Idempotency(onceward.IdempotencyOptions{Account: user})(
		http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			for _, eventType := range []string{"first", "second", "third"} {
				must(0, onceward.AttemptOf(r.Context()).Publish(eventType, struct{}{}))
			}
		}))), user(nil)
}

func TestOnlyAnEventThatANodeNamesIsLeftOut(t *testing.T) {
	url, account := publishing(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		r.Body = io.NopCloser(strings.NewReader(strings.Replace(string(must(io.ReadAll(r.Body))), `"second"`, `"sec nd"`, 1)))
		next.ServeHTTP(w, r)
	})
	same(t, []any{"200 "}, told(post(url, "")))
	same(t, []any{"[{third} {first}]"}, eventsOf(account))
}

func TestAnEventThatItsSchemaRefusesIsLoggedWithItsKeyAndPayload(t *testing.T) {
	client, log := loggingClient()
	account, eventType := newName(), newName()
	schemas := map[string]any{"1": map[string]any{"type": "object", "required": []string{"id"}}}
	strict := map[string]any{"name": eventType, "description": "strict", "schemas": schemas, "validatePayloads": true}
	must(0, client.Call(ctx, http.MethodPost, "/api/v1/event-type", strict, nil))
	until(t, func() bool {
		key := newName()
		must(onceward.Once(ctx, client, account, key, func(ctx context.Context) (int, error) {
			return 1, onceward.AttemptOf(ctx).Publish(eventType, map[string]int{"order": 17})
		}))
		return log.count(fmt.Sprintf(`account=%s key=%s type=%s payload="{\"order\":17}"`, account, key, eventType)) == 1
	})
}

func TestNoOtherRefusalOfACompletionDropsAnEvent(t *testing.T) {
	for status, isShed := range map[int]bool{408: true, 429: true, 400: false, 401: false, 403: false, 413: false} {
		var hasRefused atomic.Bool
		url, account := publishing(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			// Nor may a token that only publishes create an application by a call of its own.
			if r.URL.Path == "/api/v1/app" {
				w.WriteHeader(http.StatusForbidden)
			} else if strings.HasSuffix(r.URL.Path, "complete") && !hasRefused.Swap(true) {
				w.WriteHeader(status)
			} else {
				next.ServeHTTP(w, r)
			}
		})
		if got := told(post(url, "")); isShed {
			same(t, []any{status, "200 ", "[{third} {second} {first}]"}, status, got, eventsOf(account))
		} else {
			same(t, []any{status, "504 outcome_unknown", "in_progress"}, status, got, stateOf(account, "k"))
		}
	}
}

func TestADateInRetryAfterIsHonoured(t *testing.T) {
	var calls atomic.Int64
	client := clientOf(serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/livez" && calls.Add(1) == 1 {
			w.Header().Set("Retry-After", time.Now().Add(time.Hour).UTC().Format(http.TimeFormat))
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})))
	same(t, []any{true, int64(1)}, client.PutPolicy(ctx, "api", struct{}{}) != nil, calls.Load())
}
