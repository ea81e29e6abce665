package onceward_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"onceward"
)

func TestASecondLimiterWithAnEqualRateNeedsAScope(t *testing.T) {
	client := newClient()
	client.RateLimit(onceward.RateLimitOptions{Limits: []string{"5/15min", "api"}})
	for index, story := range []struct {
		options   onceward.RateLimitOptions
		isRefused bool
	}{
		{onceward.RateLimitOptions{Limits: []string{"5/15min"}}, true},
		{onceward.RateLimitOptions{Limits: []string{"1/s; 5 per 900 seconds"}}, true},
		{onceward.RateLimitOptions{Reserve: estimating("5/15m", 1)}, true},
		{onceward.RateLimitOptions{Limits: []string{"5/15min"}, Scope: "login"}, false},
		{onceward.RateLimitOptions{Limits: []string{"5/16min", "api"}}, false},
	} {
		same(t, []any{index, story.isRefused}, index, strings.Contains(panicOf(func() { client.RateLimit(story.options) }), "Scope"))
	}
	same(t, []any{true}, strings.Contains(panicOf(func() { newAppWithTwoLimiters(newClient()) }), "Scope"))
}

func TestARateWithResetsNeedsAScope(t *testing.T) {
	refusalOf := func(policy, scope string) string {
		return panicOf(func() {
			newClient().RateLimit(onceward.RateLimitOptions{Limits: []string{policy}, Scope: scope, Key: ann, Resets: []int{302}})
		})
	}
	same(t, []any{true}, strings.Contains(refusalOf("5/15min", ""), "add a Scope"))
	same(t, []any{"", ""}, refusalOf("5/15min", "login"), refusalOf("guesses", ""))
}

func TestNoRefusalSuggestsAScopeForALimiterWithAStoredPolicy(t *testing.T) {
	client, rate := newClient(), []string{"5/15min"}
	client.RateLimit(onceward.RateLimitOptions{Limits: rate})
	for index, options := range []onceward.RateLimitOptions{
		{Limits: []string{"5/15min", "monthly"}},
		{Limits: rate, Slots: []string{"exports"}},
		{Limits: rate, Reserve: estimating("monthly", 1)},
		{Limits: []string{"6/15min", "guesses"}, Key: ann, Resets: []int{302}},
	} {
		refusal := panicOf(func() { client.RateLimit(options) })
		same(t, []any{index, true, false}, index, strings.Contains(refusal, "a limiter of its own"), strings.Contains(refusal, "add a Scope"))
	}
}

func TestASecondClientForTheSameNodesIsNeverRefused(t *testing.T) {
	newClient().RateLimit(onceward.RateLimitOptions{Limits: []string{"5/15min"}})
	newClient().RateLimit(onceward.RateLimitOptions{Limits: []string{"5/15min"}})
}

func TestAnAppThatHasServedCanBeBuiltAgainWithTheSameClient(t *testing.T) {
	client, log := loggingClient()
	user := newUser()
	for _, want := range []string{"200 1", "200 1", "429 rate_limited"} {
		same(t, []any{want}, told(post(serve(t, newLimitedApp(client, user)), "")))
	}
	same(t, []any{1}, log.count("shares the buckets"))
}

func TestHeadersShowTheNearestOrTheRefusingLimitAndListAllPolicies(t *testing.T) {
	client := newClient()
	for _, story := range []struct {
		inner, outer, cost int
		status             int
		limit              string
	}{{2, 10, 1, 200, "2"}, {10, 2, 1, 200, "2"}, {9, 2, 5, 429, "9"}} {
		inner, outer := bucket(story.inner), bucket(story.outer)
		cost := func(*http.Request) int64 { return int64(story.cost) }
		app := client.RateLimit(onceward.RateLimitOptions{Limits: []string{inner}, Key: ann, Cost: cost, Timeout: 30 * time.Second})(counting())
		app = client.RateLimit(onceward.RateLimitOptions{Limits: []string{outer}, Key: ann, Timeout: 30 * time.Second})(app)
		app.ServeHTTP(httptest.NewRecorder(), post("/", ""))
		response := open(post(serve(t, app), ""))
		same(t, []any{story.status, []string{story.limit}}, response.StatusCode, response.Header.Values("RateLimit-Limit"))
		for _, list := range []string{response.Header.Get("RateLimit"), response.Header.Get("RateLimit-Policy")} {
			same(t, []any{1, 1}, strings.Count(list, inner), strings.Count(list, outer))
		}
	}
}

func newLimitedApp(client *onceward.Client, user func(*http.Request) string) http.Handler {
	return client.RateLimit(onceward.RateLimitOptions{Limits: []string{"2/hour"}, Key: user, Timeout: 30 * time.Second})(counting())
}

func newAppWithTwoLimiters(client *onceward.Client) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/login", newLimitedApp(client, ann))
	mux.Handle("/search", newLimitedApp(client, ann))
	return mux
}
