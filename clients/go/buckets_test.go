package onceward_test

import (
	"fmt"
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
		{onceward.RateLimitOptions{Limits: []string{"5/15min"}, Key: ann, Resets: []int{200}}, false},
	} {
		same(t, []any{index, story.isRefused}, index, strings.Contains(panicOf(func() { client.RateLimit(story.options) }), "Scope"))
	}
	same(t, []any{true}, strings.Contains(panicOf(func() { newAppWithTwoLimiters(newClient()) }), "Scope"))
}

func TestClientsForTheSameNodesShareTheirRates(t *testing.T) {
	options := onceward.RateLimitOptions{Limits: []string{"6/15min"}}
	clientOf("localhost:1", "localhost:2").RateLimit(options)
	clientOf("localhost:3").RateLimit(options)
	same(t, []any{true}, strings.Contains(panicOf(func() { clientOf("localhost:2", "http://localhost:1").RateLimit(options) }), "Scope"))
}

func TestTwoLoginsFromOneFunctionAreRefused(t *testing.T) {
	for _, run := range []func(func()){directly, inGoroutine} {
		for _, hasOwnClients := range []bool{false, true} {
			same(t, []any{true}, strings.Contains(newAppWithTwoLogins(newName(), hasOwnClients, run), "Scope"))
		}
	}
}

func TestEachTestCanBuildAnAppWithAClientOfItsOwn(t *testing.T) {
	node := newName()
	for range 2 {
		t.Run("from the app", func(*testing.T) { newLogin(clientOf(node)) })
		t.Run("in the test", func(*testing.T) {
			clientOf(node).RateLimit(onceward.RateLimitOptions{Limits: []string{"5/15min"}, Key: ann, Resets: []int{302}})
		})
	}
	for range 2 {
		t.Run("in a goroutine", func(t *testing.T) { same(t, []any{""}, startApp(node)) })
	}
}

func TestALoginClearsItsOwnRatesAndItsStoredPoliciesButNoRateOfAnotherLimiter(t *testing.T) {
	user, policy, guesses := newUser(), bucket(9), 0
	options := onceward.RateLimitOptions{Limits: []string{"5/15min"}, Key: user, Timeout: 30 * time.Second}
	codes := serve(t, newClient().RateLimit(options)(counting()))
	options.Limits, options.Resets = []string{"5/15min", policy}, []int{200}
	login := serve(t, newClient().RateLimit(options)(counting()))
	for round := range 20 {
		if strings.HasPrefix(told(post(codes, "")), "200") {
			guesses++
		}
		same(t, []any{true, fmt.Sprint("200 ", round+1)}, must(newClient().Check(ctx, policy, user(nil))).Allowed, told(post(login, "")))
	}
	same(t, []any{5}, guesses)
}

func TestAnAppCanBeBuiltAgainWithTheSameClient(t *testing.T) {
	client, user := newClient(), newUser()
	first := newLimitedApp(client, user)
	second := newLimitedApp(client, user)
	same(t, []any{"200 1", "200 1"}, told(post(serve(t, first), "")), told(post(serve(t, second), "")))
	same(t, []any{"429 rate_limited"}, told(post(serve(t, reloadApp(client, user)), "")))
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

// The client tells an app's files from its tests by their names, so the following functions get another one.

//line app.go:1
func newLimitedApp(client *onceward.Client, user func(*http.Request) string) http.Handler {
	return client.RateLimit(onceward.RateLimitOptions{Limits: []string{"2/hour"}, Key: user, Timeout: 30 * time.Second})(counting())
}

func reloadApp(client *onceward.Client, user func(*http.Request) string) http.Handler {
	return newLimitedApp(client, user)
}

func newAppWithTwoLimiters(client *onceward.Client) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/login", newLimitedApp(client, ann))
	mux.Handle("/search", newLimitedApp(client, ann))
	return mux
}

func newLogin(client *onceward.Client) {
	client.RateLimit(onceward.RateLimitOptions{Limits: []string{"5/15min"}, Key: ann, Resets: []int{200}})
}

func directly(setUp func()) { setUp() }

func inGoroutine(setUp func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		setUp()
	}()
	<-done
}

// refusalOf is panicOf without a frame in a test's file.
func refusalOf(setUp func()) (refusal string) {
	defer func() {
		if cause := recover(); cause != nil {
			refusal = fmt.Sprint(cause)
		}
	}()
	setUp()
	return ""
}

func newAppWithTwoLogins(node string, hasOwnClients bool, run func(setUp func())) (refusal string) {
	client := clientOf(node)
	inGoroutine(func() {
		run(func() { newLogin(client) })
		if hasOwnClients {
			client = clientOf(node)
		}
		run(func() { refusal = refusalOf(func() { newLogin(client) }) })
	})
	return refusal
}

func startApp(node string) (refusal string) {
	inGoroutine(func() { refusal = refusalOf(func() { newLogin(clientOf(node)) }) })
	return refusal
}
