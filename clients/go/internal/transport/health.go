package transport

import (
	"sync"
	"sync/atomic"
	"time"
)

// All clients follow "When a client fails open" in docs/internals/limits.md, with the same numbers.
const (
	// For this long after a failure, calls try the other nodes first.
	avoidFor = time.Second
	// A URL is down after this many probes in a row have failed.
	missesMin = 40
	// A probe that is refused or times out counts this many times, because a balancer that sheds load does neither.
	plainMiss = 5
	// Misses are forgotten if nothing fails for this long.
	missesKeptFor = 5 * time.Second
	// The probes stop if no call has needed the URL for this long.
	unusedMax = 10 * time.Second

	probesOpenMax          = 8
	probeTimeout           = time.Second
	probePause             = 50 * time.Millisecond
	probePauseAfterRefusal = 2 * time.Millisecond
	probePauseWhileDown    = 500 * time.Millisecond
)

// health is what the process has seen of one URL.
type health struct {
	responses   atomic.Uint64
	ownFailures atomic.Uint64

	mu sync.Mutex
	// last is the latest failure since a node has responded.
	last     *failure
	failedAt time.Time
	misses   int
	// silence is the longest timeout that has passed since a node has responded.
	silence  time.Duration
	isProbed bool
	neededAt time.Time
}

func (h *health) markAlive() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.responses.Add(1)
	h.last, h.misses, h.silence = nil, 0, 0
}

// noteFailure records a failed call. silence is its timeout if nothing at all has arrived meanwhile.
func (h *health) noteFailure(failed *failure, silence time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.silence = max(h.silence, silence)
	h.record(failed)
}

// noteMiss records a failed probe, and returns whether more are needed. The checks themselves find out when a URL that
// fails at once is back.
func (h *health) noteMiss(failed *failure) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.record(failed)
	switch failed.cause {
	case own:
		return false
	case timedOut:
		h.misses, h.silence = h.misses+plainMiss, max(h.silence, probeTimeout)
		return true
	case unreachable:
		h.misses, h.silence = h.misses+plainMiss, 0
	default:
		h.misses, h.silence = h.misses+1, 0
	}
	return !h.isDown()
}

// down also returns the reason for the latest failure.
func (h *health) down() (reason string, isDown bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.isDown() {
		return "", false
	}
	return h.last.reason, true
}

func (h *health) isAvoided() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isProbed {
		h.neededAt = time.Now()
	}
	return h.isProbed || h.hasFailedWithin(avoidFor)
}

// isKnownSilent returns whether the URL is being probed, and has been silent for this whole timeout already.
func (h *health) isKnownSilent(timeout time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.isProbed && h.silence >= timeout
}

// setProbed returns whether that is a change.
func (h *health) setProbed(isProbed bool) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	wasProbed := h.isProbed
	h.isProbed, h.neededAt = isProbed, time.Now()
	return wasProbed != isProbed
}

// nextProbe returns the timeout of the next probe and the pause after it, if calls still need the URL.
func (h *health) nextProbe() (timeout, pause time.Duration, isNeeded bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	isNeeded = time.Since(h.neededAt) < unusedMax
	switch {
	case h.isDown():
		return max(h.silence, probeTimeout), probePauseWhileDown, isNeeded
	case h.last != nil && h.last.cause == unreachable:
		return probeTimeout, probePauseAfterRefusal, isNeeded
	}
	return probeTimeout, probePause, isNeeded
}

// The caller of the following methods holds the lock.

func (h *health) record(failed *failure) {
	if failed.cause == own {
		h.ownFailures.Add(1)
		return
	}
	if !h.hasFailedWithin(missesKeptFor + h.silence) {
		h.misses = 0
	}
	h.last, h.failedAt = failed, time.Now()
}

func (h *health) isDown() bool {
	return h.misses >= missesMin && h.hasFailedWithin(missesKeptFor+h.silence)
}

func (h *health) hasFailedWithin(duration time.Duration) bool {
	return h.last != nil && time.Since(h.failedAt) < duration
}
