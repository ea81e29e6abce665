package onceward_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"onceward"
)

const allowance = 10_000

func newQuota() string {
	name := newName()
	must(0, newClient().PutPolicy(ctx, name, map[string]any{"algorithm": "calendar", "rate": fmt.Sprint(allowance, "/month")}))
	return name
}

func ann(*http.Request) string { return "ann" }

// spent includes what is reserved.
func spent(policy string) int {
	var usage struct{ Remaining int }
	must(0, newClient().Call(ctx, http.MethodGet, "/v1/limits/"+policy+"/ann", nil, &usage))
	return allowance - usage.Remaining
}

func estimating(policy string, estimate int64) map[string]func(*http.Request) int64 {
	return map[string]func(*http.Request) int64{policy: func(*http.Request) int64 { return estimate }}
}

// lossyClient's first calls with checks reach a node, but get 504 with this Retry-After.
func lossyClient(t *testing.T, lost int64, retryAfter string) *onceward.Client {
	var calls atomic.Int64
	return clientOf(relay(t, nodes[0], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if (r.URL.Path == "/v1/limits/check" || r.URL.Path == "/v1/limits/batch") && calls.Add(1) <= lost {
			next.ServeHTTP(httptest.NewRecorder(), r)
			w.Header().Set("Onceward-Node", "1")
			w.Header().Set("Retry-After", retryAfter)
			w.WriteHeader(http.StatusGatewayTimeout)
			return
		}
		next.ServeHTTP(w, r)
	}))
}

func TestACheckWhoseResponseIsLostIsChargedOnce(t *testing.T) {
	quota, client := newQuota(), lossyClient(t, 1, "0")
	for range 2 {
		must(client.CheckAll(ctx, "", onceward.Limit{Policy: quota, Key: "ann", Cost: 100}))
	}
	must(0, client.Shutdown(ctx))
	same(t, []any{200}, spent(quota))
}

func TestChecksWhoseOutcomeStaysUnknownAreRefunded(t *testing.T) {
	quota, client := newQuota(), lossyClient(t, 1_000, "3600")
	isRefunded, limit := func() bool { return spent(quota) == 0 }, onceward.Limit{Policy: quota, Key: "ann", Cost: 3}
	concurrently(300, func(int) {
		_, err := client.CheckAll(ctx, "", limit, limit)
		same(t, []any{true}, errors.Is(err, onceward.ErrUnavailable))
	})
	until(t, isRefunded)
	for _, slots := range [][]string{nil, {newPolicy(map[string]any{"algorithm": "concurrency", "limit": 1})}} {
		limited := client.RateLimit(onceward.RateLimitOptions{Limits: []string{quota}, Slots: slots, Key: ann, Timeout: 30 * time.Second})
		same(t, []any{"503 unavailable"}, told(post(serve(t, limited(counting())), "")))
		until(t, isRefunded)
	}
}

func TestWithoutACostOnlyASuccessOrACountedStatusCostsTheEstimate(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if cost, err := strconv.ParseInt(r.URL.RawQuery, 10, 64); err == nil {
			must(0, onceward.SetCost(r.Context(), cost))
		}
		w.WriteHeader(must(strconv.Atoi(r.URL.Path[1:])))
	})
	for _, story := range []struct {
		target  string
		counts  []int
		charged int
	}{
		{"/200", nil, 4000}, {"/101", nil, 4000}, {"/302", nil, 0}, {"/400", nil, 0}, {"/503", nil, 0}, {"/panic", nil, 0},
		{"/503?10", nil, 10}, {"/panic?10", nil, 10}, {"/400", []int{400}, 4000},
	} {
		quota := newQuota()
		options := onceward.RateLimitOptions{Reserve: estimating(quota, 4000), Counts: story.counts, Key: ann, Timeout: 30 * time.Second}
		panicOf(func() {
			newClient().RateLimit(options)(handler).ServeHTTP(httptest.NewRecorder(), post(story.target, ""))
		})
		same(t, []any{story.target, story.charged}, story.target, spent(quota))
	}
}

func TestAQuotaChargesNoStrangerRefusalOrFailureButARateDoes(t *testing.T) {
	for _, story := range []struct {
		target  string
		counts  []int
		charged int
	}{
		{"/200", nil, 1}, {"/302", nil, 1}, {"/403", nil, 1}, {"/401", nil, 0}, {"/429", nil, 0}, {"/500", nil, 0}, {"/503", nil, 0},
		{"/panic", nil, 0}, {"/401", []int{401}, 1}, {"/panic", []int{500}, 1}, {"/500?hang-up", nil, 1},
	} {
		for _, hasCost := range []bool{false, true} {
			quota, rate, tokens, request := newQuota(), bucket(allowance), newQuota(), &endableContext{Context: ctx}
			options, cost := onceward.RateLimitOptions{Limits: []string{quota, rate}, Counts: story.counts, Key: ann, Timeout: 30 * time.Second}, 0
			if hasCost {
				options.Reserve, cost = estimating(tokens, 4000), 10
			}
			app := newClient().RateLimit(options)(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if hasCost {
					must(0, onceward.SetCost(r.Context(), 10))
				}
				if r.URL.RawQuery == "hang-up" {
					request.err.Store(&context.Canceled)
				}
				w.WriteHeader(must(strconv.Atoi(r.URL.Path[1:])))
			}))
			panicOf(func() { app.ServeHTTP(httptest.NewRecorder(), post(story.target, "").WithContext(request)) })
			same(t, []any{story, story.charged, 1, cost}, story, spent(quota), spent(rate), spent(tokens))
		}
	}
}

func TestTheCallThatTookAQuotasLastUnitIsReplayedAndARefusalFreesItsKey(t *testing.T) {
	client, user := newClient(), newUser()
	quota := newPolicy(map[string]any{"algorithm": "calendar", "rate": "1/month"})
	keyed := client.Idempotency(onceward.IdempotencyOptions{Account: user})
	metered := client.RateLimit(onceward.RateLimitOptions{Limits: []string{quota}, Key: user, Timeout: 30 * time.Second})
	url := serve(t, keyed(metered(counting())))
	send := func(key string) string { return told(post(url, "", "Idempotency-Key", key)) }
	same(t, []any{"200 1", "200 1", "429 rate_limited", ""}, send("a"), send("a"), send("b"), stateOf(user(nil), "b"))
	must(client.AddCredits(ctx, quota, user(nil), onceward.Purchase{ID: "pi_1", Amount: 1}))
	same(t, []any{"200 2", "200 2"}, send("b"), send("b"))
}

func TestACostAboveTheLimitIsARefusalThatNoWaitingEnds(t *testing.T) {
	inOutage, _, stop := beforeOutage(t)
	stop()
	for _, story := range []struct {
		client *onceward.Client
		limit  string
	}{{newClient(), "10000/min"}, {newClient(), newQuota()}, {inOutage, "10000/min"}} {
		for _, cost := range []int64{16_000, math.MaxInt64} {
			options := onceward.RateLimitOptions{Limits: []string{story.limit}, Scope: newName(), Key: ann, Timeout: 30 * time.Second}
			options.Cost = func(*http.Request) int64 { return cost }
			response := httptest.NewRecorder()
			story.client.RateLimit(options)(counting()).ServeHTTP(response, post("/", ""))
			same(t, []any{429, "", true}, response.Code, response.Header().Get("Retry-After"), strings.Contains(response.Body.String(), "does not help"))
		}
	}
}

func TestWithoutACostAStreamThatFailsBeforeItsFirstByteCostsNothing(t *testing.T) {
	for _, story := range []struct {
		steps   string
		counts  []int
		charged int
	}{
		{"flush panic", nil, 0}, {"status panic", nil, 0}, {"empty flush panic", nil, 0}, {"flush deadline", nil, 0},
		{"flush panic", []int{200}, 0}, {"flush panic", []int{200, 500}, 4000},
		{"cost flush panic", nil, 10}, {"cost flush panic", []int{200}, 10},
		{"data flush panic", nil, 4000}, {"data flush deadline", nil, 4000}, {"flush hang-up panic", nil, 4000},
		{"flush", nil, 4000}, {"deadline status", nil, 4000}, {"upgrade panic", nil, 4000},
	} {
		quota := newQuota()
		request := &endableContext{Context: ctx}
		options := onceward.RateLimitOptions{Reserve: estimating(quota, 4000), Counts: story.counts, Key: ann, Timeout: 30 * time.Second}
		app := newClient().RateLimit(options)(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			steps := map[string]func(){
				"status":   func() { w.WriteHeader(http.StatusOK) },
				"upgrade":  func() { w.WriteHeader(http.StatusSwitchingProtocols) },
				"flush":    w.(http.Flusher).Flush,
				"empty":    func() { must(w.Write(nil)) },
				"data":     func() { fmt.Fprint(w, "data") },
				"cost":     func() { must(0, onceward.SetCost(r.Context(), 10)) },
				"deadline": func() { request.err.Store(&context.DeadlineExceeded) },
				"hang-up":  func() { request.err.Store(&context.Canceled) },
				"panic":    func() { panic(http.ErrAbortHandler) },
			}
			for _, step := range strings.Fields(story.steps) {
				steps[step]()
			}
		}))
		panicOf(func() { app.ServeHTTP(httptest.NewRecorder(), post("/", "").WithContext(request)) })
		same(t, []any{story.steps, story.counts, story.charged}, story.steps, story.counts, spent(quota))
	}
}

// An endableContext lets a handler choose when its deadline passes or its client leaves.
type endableContext struct {
	context.Context
	err atomic.Pointer[error]
}

func (c *endableContext) Err() error {
	if err := c.err.Load(); err != nil {
		return *err
	}
	return nil
}

func TestAfterAHangUpTheCostStandsEvenIfItIsSetLate(t *testing.T) {
	for when, charged := range map[string]int{"early": 10, "late": 10, "never": 4000} {
		quota, ended := newQuota(), make(chan struct{})
		options := onceward.RateLimitOptions{Reserve: estimating(quota, 4000), Key: ann, Timeout: 30 * time.Second}
		app := newClient().RateLimit(options)(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if when == "early" {
				must(0, onceward.SetCost(r.Context(), 10))
			}
			fmt.Fprint(w, "[DONE]")
			w.(http.Flusher).Flush()
			if <-r.Context().Done(); when == "late" {
				must(0, onceward.SetCost(r.Context(), 10))
			}
		}))
		url := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer close(ended)
			app.ServeHTTP(w, r)
		}))
		caller, hangUp := context.WithCancel(ctx)
		must(io.ReadFull(open(post(url, "").WithContext(caller)).Body, make([]byte, len("[DONE]"))))
		hangUp()
		<-ended
		same(t, []any{when, charged}, when, spent(quota))
	}
}

func TestInAnOutageALimitFollowsTheLastResultOfItsPolicyUnlessAnOptionIsSet(t *testing.T) {
	proxy := httptest.NewServer(httputil.NewSingleHostReverseProxy(must(url.Parse(nodes[0]))))
	quota, usedUp, eased, listener := newQuota(), bucket(1), bucket(9), clientOf(proxy.URL)
	for _, policy := range []string{quota, usedUp, usedUp, eased} {
		must(listener.Check(ctx, policy, "ann"))
	}
	must(0, listener.PutPolicy(ctx, eased, map[string]any{"rate": "1/s"}))
	until(t, func() bool { return must(listener.Check(ctx, eased, "ann")).OnUnavailable == "" })
	proxy.Close()
	for index, story := range []struct {
		options      onceward.RateLimitOptions
		told, logged string
	}{
		{onceward.RateLimitOptions{Limits: []string{usedUp}}, "503 unavailable", usedUp},
		{onceward.RateLimitOptions{Limits: []string{"1/s", eased}, Reserve: estimating(quota, 1)}, "503 unavailable", quota},
		{onceward.RateLimitOptions{Limits: []string{quota}, FailOpen: true}, "200 1", "pass unchecked"},
		{onceward.RateLimitOptions{Limits: []string{eased}}, "200 1", "limited by each process"},
		{onceward.RateLimitOptions{Limits: []string{eased}, FailClosed: true}, "503 unavailable", "FailClosed"},
		{onceward.RateLimitOptions{Limits: []string{"unheard"}}, "200 1", "pass unchecked"},
		{onceward.RateLimitOptions{Slots: []string{"unheard"}}, "503 unavailable", "no result yet"},
	} {
		log := &logs{}
		client := must(onceward.New(onceward.Config{Nodes: []string{proxy.URL}, Logger: slog.New(slog.NewTextHandler(log, nil))}))
		got := told(post(serve(t, client.RateLimit(story.options)(counting())), ""))
		same(t, []any{index, story.told, 1}, index, got, log.count(story.logged))
	}
}

func TestACheckIsRepeatedIfANodeHasLostOrWaitedForALeaderButNotIfItDeniesAtOnce(t *testing.T) {
	const denied = `{"results": [{"allowed": false, "degraded": "denied"}]}`
	for _, story := range []struct {
		wait, timeout time.Duration
		status        int
		refusal, told string
	}{{600 * time.Millisecond, 0, 503, denied, "200 1"}, {0, 0, 504, "{}", "200 1"}, {0, time.Minute, 503, denied, "503 unavailable"}} {
		var checks atomic.Int64
		node := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if w.Header().Set("Onceward-Node", "1"); strings.HasSuffix(r.URL.Path, "/check") && checks.Add(1) == 1 {
				time.Sleep(story.wait)
				http.Error(w, story.refusal, story.status)
				return
			}
			fmt.Fprint(w, `{"results": [{"allowed": true}]}`)
		}))
		limited := clientOf(node).RateLimit(onceward.RateLimitOptions{Limits: []string{"api"}, Timeout: story.timeout})
		same(t, []any{story.told}, told(post(serve(t, limited(counting())), "")))
	}
}
