package onceward

import (
	"slices"
	"sync"
	"time"
)

const (
	// After streakMin refusals in a row within streakWithin, a check is refused without the nodes for up to refuseFor.
	streakMin    = 10
	streakWithin = time.Second
	refuseFor    = 100 * time.Millisecond
	// With more than streaksMax checks, all are forgotten.
	streaksMax = 4096
)

// refusals remembers the checks that the nodes keep refusing, so that a flood of one key costs them little. It never
// admits anything.
type refusals struct {
	mu sync.Mutex
	// streaks is indexed by the body of the check.
	streaks map[string]*streak
}

type streak struct {
	count        int
	since, until time.Time
	decision     Decision
}

// recall returns the refusal that still holds for a check.
func (r *refusals) recall(check []byte, now time.Time) (Decision, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if known := r.streaks[string(check)]; known != nil && now.Before(known.until) {
		return known.decision, true
	}
	return Decision{}, false
}

// note records a decision. The wait that it names has begun no earlier than sentAt.
func (r *refusals) note(check []byte, decision Decision, sentAt, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if decision.Allowed || slices.ContainsFunc(decision.Results, isDegraded) {
		delete(r.streaks, string(check))
		return
	}
	known := r.streaks[string(check)]
	if known == nil || now.Sub(known.since) > streakWithin {
		if r.streaks == nil || len(r.streaks) >= streaksMax {
			r.streaks = map[string]*streak{}
		}
		known = &streak{since: now}
		r.streaks[string(check)] = known
	}
	if known.count++; known.count >= streakMin {
		known.until, known.decision = now.Add(min(refuseFor, decision.RetryAfter-now.Sub(sentAt))), decision
	}
}

func isDegraded(result Result) bool {
	return result.Degraded != ""
}
