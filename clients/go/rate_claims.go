package onceward

import (
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// rateClaims keeps two limiters of a client from sharing a bucket by accident.
//
// The nodes know a bucket only by its rate and key. No name for a limiter would be the same in all processes and releases
// of an app, so only one limiter may have a given inline rate without a scope.
type rateClaims struct {
	mu      sync.Mutex
	origins map[rate]origin
	// isServing is true once a limiter has seen a request, so that the app's first set-up is over.
	isServing atomic.Bool
}

// An origin is the code that has created a limiter.
type origin struct {
	// line is the file and line of the call of RateLimit.
	line string
	// calls are the app's calls that have led there from a test or a request. It is empty at the start of a program.
	calls string
}

// originOfLimiter must be called by [Client.RateLimit].
func originOfLimiter() (found origin) {
	var counters [64]uintptr
	frames, calls := runtime.CallersFrames(counters[:runtime.Callers(3, counters[:])]), ""
	for hasMore := true; hasMore; {
		var frame runtime.Frame
		frame, hasMore = frames.Next()
		line := fmt.Sprint(frame.File, ":", frame.Line)
		if found.line == "" {
			found.line = line
		} else if strings.HasSuffix(frame.File, "_test.go") || strings.HasPrefix(frame.Function, "testing.") ||
			strings.HasPrefix(frame.Function, "net/http.") {
			found.calls = calls
			break
		}
		calls += line + "\n"
	}
	return found
}

// claim panics if another limiter has one of the inline rates among the names.
//
// A limiter is no other one if its code runs again, as for another test, a request or a reload. A function that creates a
// limiter for each route runs again too, but before any request, and from other lines or at the start of the program.
func (c *rateClaims) claim(names []string, by origin) {
	c.mu.Lock()
	defer c.mu.Unlock()
	claimed := map[rate]origin{}
	for _, name := range names {
		if rate, isValid := parseRate(name); isValid && isRate(name) {
			first, isTaken := c.origins[rate]
			isRepeated := first.line == by.line && (c.isServing.Load() || (by.calls != "" && by.calls == first.calls))
			require(!isTaken || isRepeated, "the limits at %s and %s both have the rate %s, and would count each other's requests. "+
				"For the second one, %s. To share a bucket, wrap the routes of both in the result of one call of RateLimit",
				first.line, by.line, name, howToScope(names))
			claimed[rate] = by
		}
	}
	if c.origins == nil {
		c.origins = map[rate]origin{}
	}
	maps.Copy(c.origins, claimed)
}

// howToScope returns advice on how to give a scope to the inline rates among a limiter's names.
func howToScope(names []string) string {
	if slices.ContainsFunc(names, isStoredPolicy) {
		// A scope on this limiter would split a quota and its bill.
		return "move the rate into a limiter of its own with a Scope, because a Scope also changes the keys of stored policies"
	}
	return `add a Scope, like "login"`
}

func (c *rateClaims) noteRequest() {
	if !c.isServing.Load() {
		c.isServing.Store(true)
	}
}
