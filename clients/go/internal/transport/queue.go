package transport

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// The newest call holds up the next one for linger, times the number of calls in flight. So the connections last
	// for a second even if each call has a slow request.
	linger = 2 * time.Millisecond
	// For refusalKeptFor, a URL that has refused a batch gets smaller ones, or single requests.
	refusalKeptFor = time.Minute
)

// A queue has the calls of one kind for one URL. A lone call is sent at once, and those that arrive meanwhile share
// the next batch.
type queue struct {
	node  *node
	route route
	// forming is true while calls wait that a new one could share a batch with.
	forming atomic.Bool

	mu       sync.Mutex
	waiting  []*entry
	inFlight int
	// newest is the latest batch, until its response begins.
	newest *batch
	timer  *time.Timer
	// Until reducedUntil, a batch has at most reducedMax requests.
	reducedMax   int
	reducedUntil time.Time
}

// An entry is one try of a call.
type entry struct {
	ctx       context.Context
	call      Call
	options   requestOptions
	goesAlone bool
	// isSent is guarded by the queue's lock.
	isSent bool

	// done is closed once response or failed is set.
	done     chan struct{}
	response *Response
	failed   *failure
}

func (e *entry) settle(response *Response, failed *failure) {
	e.response, e.failed = response, failed
	close(e.done)
}

func (q *queue) isForming() bool {
	return q.forming.Load()
}

// send waits for the outcome of one try. A try that has left the queue goes on if the context ends.
func (q *queue) send(ctx context.Context, call *Call, options requestOptions, goesAlone bool) (*Response, *failure) {
	e := &entry{ctx: ctx, call: *call, options: options, goesAlone: goesAlone, done: make(chan struct{})}
	q.mu.Lock()
	if q.route.waitingMax > 0 && len(q.waiting) >= q.route.waitingMax {
		q.mu.Unlock()
		return nil, &failure{cause: queueFull, reason: "too many checks are waiting"}
	}
	q.waiting = append(q.waiting, e)
	q.sendWhatIsDue()
	q.mu.Unlock()

	select {
	case <-e.done:
		return e.response, e.failed
	case <-ctx.Done():
		q.mu.Lock()
		defer q.mu.Unlock()
		if e.isSent {
			call.inFlight = e.done
		}
		return nil, &failure{cause: abandoned, reason: ctx.Err().Error(), mayHaveApplied: e.isSent}
	}
}

// update changes the queue under its lock, and then sends what has become due.
func (q *queue) update(change func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	change()
	q.sendWhatIsDue()
}

// The caller of the following methods holds the lock.

func (q *queue) sendWhatIsDue() {
	requestsMax := q.requestsMax()
	for len(q.waiting) > 0 && q.inFlight < q.route.inFlightMax {
		if q.newest != nil && len(q.waiting) < requestsMax {
			if left := linger*time.Duration(q.inFlight) - time.Since(q.newest.sent); left > 0 {
				if q.timer == nil {
					q.timer = time.AfterFunc(left, func() { q.update(func() { q.timer = nil }) })
				}
				break
			}
		}
		if entries := q.take(requestsMax); len(entries) > 0 {
			if q.timer != nil && q.timer.Stop() {
				q.timer = nil
			}
			q.newest = &batch{queue: q, entries: entries, sent: time.Now()}
			q.inFlight++
			go q.newest.run()
		}
	}
	q.forming.Store(len(q.waiting) > 0 && requestsMax > 1)
}

func (q *queue) requestsMax() int {
	if q.route.path == "" {
		return 1
	} else if q.reducedMax > 0 && time.Now().Before(q.reducedUntil) {
		return q.reducedMax
	}
	return batchRequestsMax
}

// take removes the entries of the next call from the queue, and drops those whose callers have given up.
func (q *queue) take(requestsMax int) (taken []*entry) {
	var passed []*entry
	bytes, rest := 0, q.waiting
	for ; len(rest) > 0 && len(taken) < requestsMax; rest = rest[1:] {
		e, size := rest[0], q.route.bytesInBatch(&rest[0].call)
		switch {
		case e.ctx.Err() != nil:
			e.settle(nil, &failure{cause: abandoned, reason: e.ctx.Err().Error()})
		case len(taken) == 0 || (e.options == taken[0].options && !e.goesAlone && !taken[0].goesAlone && bytes+size <= batchBytesMax):
			e.isSent, taken, bytes = true, append(taken, e), bytes+size
		default:
			passed = append(passed, e)
		}
	}
	clear(q.waiting[:len(q.waiting)-len(rest)])
	q.waiting = slices.Insert(rest, 0, passed...)
	return taken
}

// putBack takes back the entries of a batch that was refused as a whole, and bounds the size of further ones.
func (q *queue) putBack(entries []*entry, requestsMax int) {
	q.reducedMax, q.reducedUntil = min(requestsMax, q.requestsMax()), time.Now().Add(refusalKeptFor)
	for _, e := range entries {
		e.isSent = false
	}
	q.waiting = slices.Insert(q.waiting, 0, entries...)
}

// failWaiting gives up on the waiting entries, because each would wait as long as the last call for the same silence.
func (q *queue) failWaiting(reason string) {
	for _, e := range q.waiting {
		e.settle(nil, &failure{cause: timedOut, reason: reason})
	}
	q.waiting = nil
}
