package onceward_test

import (
	"net/http"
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

func newLimitedApp(client *onceward.Client, user func(*http.Request) string) http.Handler {
	return client.RateLimit(onceward.RateLimitOptions{Limits: []string{"2/hour"}, Key: user, Timeout: 30 * time.Second})(counting())
}

func newAppWithTwoLimiters(client *onceward.Client) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/login", newLimitedApp(client, ann))
	mux.Handle("/search", newLimitedApp(client, ann))
	return mux
}
