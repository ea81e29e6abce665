package onceward

import (
	"fmt"
	"maps"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
)

// claimsMax bounds the rates that are remembered. A limiter that is created for each request may have any rate.
const claimsMax = 10_000

// claimsOfProcess has the latest limiter of each inline rate without a scope.
var claimsOfProcess = struct {
	sync.Mutex
	origins map[buckets]origin
}{origins: map[buckets]origin{}}

// buckets are those of one inline rate. Limiters with Resets have theirs apart from the others.
type buckets struct {
	cluster   string
	rate      rate
	hasResets bool
}

// rateClaims keeps two limiters for the same nodes from sharing a bucket by accident. Each client has one.
//
// The nodes know a bucket only by its rate and key. No name for a limiter would be the same in all processes and releases
// of an app, so only one limiter may have a given inline rate without a scope.
type rateClaims struct {
	cluster string
	// isServing is true once a limiter of the client has seen a request, so that the app's first set-up is over.
	isServing atomic.Bool
}

// An origin is the code that has created a limiter.
type origin struct {
	client    *rateClaims
	goroutine string
	// line is the file and line of the call of RateLimit.
	line string
	// calls are the app's calls that have led there from a test, a request or the start of the goroutine.
	calls                 string
	isInTest, isInRequest bool
	// isAfterSetUp is true if the limiter replaces one of an app that has seen a request.
	isAfterSetUp bool
}

// originOfLimiter must be called by [Client.RateLimit].
func originOfLimiter() (found origin) {
	// A stack trace begins like "goroutine 7 [running]".
	var trace [32]byte
	found.goroutine, _, _ = strings.Cut(string(trace[:runtime.Stack(trace[:], false)]), "[")
	var counters [64]uintptr
	frames := runtime.CallersFrames(counters[:runtime.Callers(3, counters[:])])
	for hasMore := true; hasMore; {
		var frame runtime.Frame
		frame, hasMore = frames.Next()
		line := fmt.Sprint(frame.File, ":", frame.Line)
		found.isInTest = found.isInTest || strings.HasSuffix(frame.File, "_test.go") || strings.HasPrefix(frame.Function, "testing.")
		found.isInRequest = strings.HasPrefix(frame.Function, "net/http.")
		if found.line == "" {
			found.line = line
		} else if found.isInTest || found.isInRequest {
			break
		}
		found.calls += line + "\n"
	}
	return found
}

// isOfAnotherApp returns whether each limiter has a goroutine and a client of its own, and comes from a test or from a
// second start of the same program.
func (o origin) isOfAnotherApp(first origin) bool {
	return o.client != first.client && o.goroutine != first.goroutine && (o.isInTest || first.isInTest || o.calls == first.calls)
}

// repeats returns whether the code of the first limiter runs again, as for another test, a request or a reload. A function
// that creates a limiter for each route runs again too, but before any request, and from other lines or at the start of the
// program.
func (o origin) repeats(first origin) bool {
	return o.line == first.line && (o.isAfterSetUp || ((o.isInTest || o.isInRequest) && o.calls == first.calls))
}

// claim panics if another limiter has one of the inline rates among the names.
func (c *rateClaims) claim(names []string, hasResets bool, by origin) {
	claimsOfProcess.Lock()
	defer claimsOfProcess.Unlock()
	by.client = c
	claimed := map[buckets]origin{}
	for _, name := range names {
		rate, isValid := parseRate(name)
		if !isValid || !isRate(name) {
			continue
		}
		wanted := buckets{c.cluster, rate, hasResets}
		if first, isTaken := claimsOfProcess.origins[wanted]; isTaken && !by.isOfAnotherApp(first) {
			by.isAfterSetUp = first.isAfterSetUp || first.client.isServing.Load()
			require(by.repeats(first), "the limits at %s and %s both have the rate %s, and would count each other's requests: "+
				`give one of them a Scope, like "login". To share a bucket, give both the same Scope, or wrap the routes in the `+
				"result of one call of RateLimit", first.line, by.line, name)
		}
		claimed[wanted] = by
	}
	if len(claimsOfProcess.origins) >= claimsMax {
		clear(claimsOfProcess.origins)
	}
	maps.Copy(claimsOfProcess.origins, claimed)
}

func (c *rateClaims) noteRequest() {
	if !c.isServing.Load() {
		c.isServing.Store(true)
	}
}
