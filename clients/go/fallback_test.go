package onceward_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"
	"time"

	"onceward"
)

// beforeOutage returns a client, and the function that takes its only node down.
func beforeOutage(t *testing.T) (*onceward.Client, *logs, func()) {
	proxy, log := httptest.NewServer(httputil.NewSingleHostReverseProxy(must(url.Parse(nodes[0])))), &logs{}
	t.Cleanup(proxy.Close)
	return must(onceward.New(onceward.Config{Nodes: []string{proxy.URL}, Deadline: time.Minute, Logger: slog.New(slog.NewTextHandler(log, nil))})), log, proxy.Close
}

// admitted returns how many of ten requests pass a limit.
func admitted(client *onceward.Client, options onceward.RateLimitOptions, key, plan string) (count int) {
	options.Key, options.Plan = func(*http.Request) string { return key }, func(*http.Request) string { return plan }
	app := client.RateLimit(options)(counting())
	for range 10 {
		response := httptest.NewRecorder()
		if app.ServeHTTP(response, post("/", "")); response.Code == http.StatusOK {
			count++
		}
	}
	return count
}

func TestInAnOutageEachKeyKeepsTheNumbersOfItsPlanOrOverride(t *testing.T) {
	client, log, cutOff := beforeOutage(t)
	policy := newName()
	must(0, client.PutPolicy(ctx, policy, spec{
		"rate": "2/day", "plans": spec{"pro": spec{"rate": "5/day"}}, "exempt": []string{"own"}, "overrides": spec{"bad": "deny", "big": spec{"rate": "7/day"}},
	}))
	for _, limit := range []onceward.Limit{{Key: "big"}, {Key: "ann"}, {Key: "bob", Plan: "pro"}, {Key: "own"}, {Key: "bad"}} {
		limit.Policy = policy
		must(client.CheckAll(ctx, "", limit))
	}
	cutOff()
	for _, story := range []struct {
		key, plan string
		want      int
	}{{"ann", "", 2}, {"big", "", 7}, {"own", "", 10}, {"bad", "", 0}, {"new", "", 2}, {"new pro", "pro", 5}} {
		same(t, []any{story.key, story.want}, story.key, admitted(client, onceward.RateLimitOptions{Limits: []string{policy}}, story.key, story.plan))
	}
	same(t, []any{5, 1}, log.count("limited by each process"), log.count("pass unchecked"))
}

func TestInAnOutageANewKeyGetsNeitherAnOverrideNorAnAssignedPlanOfAnother(t *testing.T) {
	policy := newName()
	states := []struct {
		limit  int
		fields string
	}{{2, `"plan": null`}, {5, `"plan": "pro"`}, {7, `"overridden": true`}, {8, `"plan": "pro", "overridden": true`}}
	var calls atomic.Int64
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		state := states[calls.Add(1)-1]
		w.Header().Set("RateLimit-Policy", fmt.Sprintf(`"%s";q=%d;w=86400`, policy, state.limit))
		fmt.Fprintf(w, `{"results": [{"allowed": true, "limit": %d, "remaining": 1, %s}]}`, state.limit, state.fields)
	}))
	client := clientOf(node.URL)
	for _, key := range []string{"ann", "assigned", "big", "big pro"} {
		must(client.Check(ctx, policy, key))
	}
	node.Close()
	for _, story := range []struct {
		key, plan string
		want      int
	}{{"assigned", "", 5}, {"big", "", 7}, {"big pro", "", 8}, {"new", "", 2}, {"new pro", "pro", 5}, {"new team", "team", 5}} {
		same(t, []any{story.key, story.want}, story.key, admitted(client, onceward.RateLimitOptions{Limits: []string{policy}}, story.key, story.plan))
	}
}

func TestInAnOutageABanStillHolds(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusTooManyRequests)
		fmt.Fprint(w, `{"results": [{"allowed": false, "reason": "banned", "retry_after_ms": 3600000}]}`)
	}))
	client, policy := clientOf(node.URL), newName()
	must(client.Check(ctx, policy, "ann"))
	node.Close()
	options := onceward.RateLimitOptions{Limits: []string{policy}}
	same(t, []any{0, 10}, admitted(client, options, "ann", ""), admitted(client, options, "bob", ""))
}

func TestInAnOutageARefusalOfYourOwnGetsADegradedDecision(t *testing.T) {
	client, _, cutOff := beforeOutage(t)
	cutOff()
	refusal := func(w http.ResponseWriter, _ *http.Request, decision onceward.Decision) {
		fmt.Fprint(w, decision.Policy, " ", decision.Reason, " ", decision.Degraded, " ", decision.RetryAfter > 23*time.Hour)
	}
	url := serve(t, client.RateLimit(onceward.RateLimitOptions{Limits: []string{"9/s; 1/day"}, Key: newUser(), Refusal: refusal})(counting()))
	same(t, []any{"200 1", "429 1/day rate local true"}, told(post(url, "")), told(post(url, "")))
}
