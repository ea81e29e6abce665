package onceward_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"onceward"
)

// newPolicy returns the name of a policy that no node decides without its shard.
func newPolicy(policy map[string]any) string {
	name := newName()
	policy["on_unavailable"] = "deny"
	must(0, newClient().PutPolicy(ctx, name, policy))
	return name
}

func bucket(burst int) string {
	return newPolicy(map[string]any{"rate": "1/day", "burst": burst, "escrow": "off"})
}

func limited(t *testing.T, options onceward.RateLimitOptions, handler http.HandlerFunc) string {
	options.Timeout = 30 * time.Second
	return serve(t, newClient().RateLimit(options)(handler))
}

func withStatusOfQuery(w http.ResponseWriter, r *http.Request) {
	w.WriteHeader(must(strconv.Atoi(r.URL.RawQuery)))
}

func TestACrowdOfChecksGetsExactlyTheLimitAndBadOnesFailAlone(t *testing.T) {
	client, policy := newClient(), bucket(50)
	var admitted, unknown atomic.Int64
	concurrently(400, func(index int) {
		decision, err := client.CheckAll(ctx, fmt.Sprint(index), onceward.Limit{Policy: []string{policy, "unknown"}[index%2], Key: "ann"})
		if err != nil {
			same(t, []any{"not_found"}, codeOf(err))
			unknown.Add(1)
		} else if same(t, []any{fmt.Sprint(decision.Remaining)}, decision.Header.Get("RateLimit-Remaining")); decision.Allowed {
			admitted.Add(1)
		}
	})
	same(t, []any{int64(50), int64(200)}, admitted.Load(), unknown.Load())
}

func TestARefusalOfYourOwnKeepsItsStatusAndHeaders(t *testing.T) {
	refusal := func(w http.ResponseWriter, _ *http.Request, decision onceward.Decision) {
		w.Header().Set("Retry-After", "0")
		http.Error(w, decision.Reason, http.StatusTeapot)
	}
	url := limited(t, onceward.RateLimitOptions{Limits: []string{bucket(1)}, Refusal: refusal}, counting().ServeHTTP)
	same(t, []any{"200 1", "429 rate\n"}, told(post(url, "")), told(post(url, "")))
	header := open(post(url, "")).Header
	same(t, []any{"0", true}, header.Get("RateLimit-Remaining"), must(strconv.Atoi(header.Get("Retry-After"))) > 80_000)
}

func TestALoginResetsOnlyAKeyThatNamesItsUser(t *testing.T) {
	user := func(r *http.Request) string { return r.Header.Get("X-User") }
	url := limited(t, onceward.RateLimitOptions{Limits: []string{bucket(2)}, Key: user, Resets: []int{204}}, withStatusOfQuery)
	for user, want := range map[string][]int{"ann": {401, 204, 401, 401, 429}, "": {401, 204, 429, 429, 429}} {
		var got []int
		for _, status := range []string{"401", "204", "401", "401", "401"} {
			got = append(got, open(post(url+"?"+status, "", "X-User", user)).StatusCode)
		}
		same(t, []any{want}, got)
	}
}

func TestAClientThatHangsUpBeforeAnyStatusIsCharged(t *testing.T) {
	policy := bucket(5)
	caller, hangUp := context.WithCancel(ctx)
	app := newClient().RateLimit(onceward.RateLimitOptions{Limits: []string{policy}, Counts: []int{401}, Timeout: 30 * time.Second})(
		http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			hangUp()
			<-r.Context().Done()
		}))
	ended := make(chan struct{})
	url := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(ended)
		app.ServeHTTP(w, r)
	}))
	_, _ = http.DefaultClient.Do(post(url, "").WithContext(caller))
	<-ended
	same(t, []any{int64(3)}, must(newClient().Check(ctx, policy, "127.0.0.1")).Remaining)
}

func TestAHijackedConnectionHoldsItsSlotUntilTheHandlerReturns(t *testing.T) {
	slots := newPolicy(map[string]any{"algorithm": "concurrency", "limit": 1})
	url := limited(t, onceward.RateLimitOptions{Slots: []string{slots}}, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/socket" {
			conn, _, err := w.(http.Hijacker).Hijack()
			defer must(conn, err).Close()
			fmt.Fprint(conn, "HTTP/1.1 200 x\r\n\r\n")
			_, _ = io.Copy(io.Discard, conn)
		}
	})
	socket := open(post(url+"/socket", ""))
	same(t, []any{"429 rate_limited"}, told(post(url, "")))
	socket.Body.Close()
	until(t, func() bool { return told(post(url, "")) == "200 " })
}

func TestACostMayNameItsPolicy(t *testing.T) {
	input, output, ten := bucket(100), bucket(100), func(*http.Request) int64 { return 10 }
	options := onceward.RateLimitOptions{Reserve: map[string]func(*http.Request) int64{input: ten, output: ten}}
	url := limited(t, options, func(w http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		fmt.Fprint(w, onceward.SetCost(ctx, 30, output), onceward.SetCost(ctx, 2), onceward.SetCost(ctx, 1, "other") != nil, onceward.SetCost(ctx, -1) != nil)
	})
	same(t, []any{"200 <nil> <nil> true true", true}, told(post(url, "")), onceward.SetCost(ctx, 1) != nil)
	remaining := func(policy string) int64 { return must(newClient().Check(ctx, policy, "127.0.0.1")).Remaining }
	same(t, []any{int64(97), int64(69)}, remaining(input), remaining(output))
}

func TestAddressKey(t *testing.T) {
	for address, want := range map[string]string{
		"192.0.2.1:80": "192.0.2.1", " 192.0.2.1": "192.0.2.1", "[::ffff:192.0.2.1]:80": "192.0.2.1", "@": "unknown", "": "unknown",
		"2001:DB8:0:1:2::3": "2001:db8:0:1::/64", "[fe80::1%eth0]:80": "fe80::/64", "[::1]": "::/64", "proxy:80": "proxy",
	} {
		same(t, []any{want}, onceward.AddressKey(address))
	}
}

func TestTheServersOwnDeadlineIsNotChargedAsAHangUp(t *testing.T) {
	options := onceward.RateLimitOptions{Limits: []string{bucket(1)}, Counts: []int{200}, Timeout: 30 * time.Second}
	url := serve(t, withDeadline(newClient().RateLimit(options)(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if <-r.Context().Done(); r.URL.RawQuery != "" {
			withStatusOfQuery(w, r)
		}
	}))))
	// On a busy machine, the deadline can pass before the check is decided.
	for _, step := range [][2]string{{"?504", "504 "}, {"", "200 "}, {"?504", "429 rate_limited"}} {
		got := ""
		until(t, func() bool { got = told(post(url+step[0], "")); return got != "503 unavailable" })
		same(t, []any{step[1]}, got)
	}
}
