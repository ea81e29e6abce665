package onceward

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

// rateClaims keeps two limiters of a client from sharing a bucket by accident.
//
// The nodes know a bucket only by its rate and key. No name for a limiter would be the same in all processes and releases
// of an app, so only one limiter may have a given inline rate without a scope.
type rateClaims struct {
	mu sync.Mutex
	// isShared has each claimed rate, and says whether a second limiter has been logged for it.
	isShared map[rate]bool
	// isServing is true once a limiter has seen a request, so that the app's first set-up is over.
	isServing atomic.Bool
}

// claim panics if another limiter has one of the inline rates among the names.
//
// After the first request, the app may be making the same limiter again, as for another test, a request or a reload. So a
// later limiter shares the buckets, which can only make a limit stricter.
func (c *rateClaims) claim(names []string, log *slog.Logger) {
	c.mu.Lock()
	defer c.mu.Unlock()
	claimed := map[rate]bool{}
	for _, name := range names {
		if rate, isValid := parseRate(name); isValid && isRate(name) {
			isLogged, isTaken := c.isShared[rate]
			require(!isTaken || c.isServing.Load(), "two limits of one client have the rate %s, and would count each other's requests. "+
				"For the second one, %s. To share a bucket, wrap the routes of both in the result of one call of RateLimit", name, howToScope(names))
			if claimed[rate] = isTaken; isTaken && !isLogged {
				log.Warn("onceward: a new limit shares the buckets of an earlier one with an equal rate. Unless it replaces that, "+howToScope(names), "rate", name)
			}
		}
	}
	if c.isShared == nil {
		c.isShared = map[rate]bool{}
	}
	maps.Copy(c.isShared, claimed)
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
