package onceward

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"
)

// An Attempt holds an idempotency key while a handler or the work of [Once] runs. Under the option Optional, a request
// without a key has one too, which holds only its transaction. It is safe for concurrent use.
type Attempt struct {
	// layer is nil for the work of Once.
	layer        *keyLayer
	held         *heldKey
	binding      *binding
	stopRenewing func()
	stopWatching func()
	// caller is the context from which the work's is detached, and cancelWork cancels the work's.
	caller     context.Context
	cancelWork func()
	// header and path are those of the request, which an inner layer recognises by them.
	header http.Header
	path   string
	// body is that of the request, on which an inner layer compares its Fingerprint.
	body []byte

	mu sync.Mutex
	directives
	hasEnded bool
}

// directives are what the handler has told its attempt.
type directives struct {
	events             []pendingEvent
	isReleased, isKept bool
	// isRefusedInside is true if an inner layer with other options has refused the request, so that no handler ran.
	isRefusedInside bool
	// mayBeDone is true if the status is the middleware's own, because it has seen neither a status nor an error of the handler.
	mayBeDone bool
	failure   error
}

type attemptKey struct{}

// AttemptOf returns the attempt of a request, or nil if it has neither an idempotency key nor a transaction. In the work of
// [Once], it returns the attempt of that work.
func AttemptOf(ctx context.Context) *Attempt {
	attempt, _ := ctx.Value(attemptKey{}).(*Attempt)
	return attempt
}

// requestAttemptOf returns nil in the work of Once, whose sub-requests stand alone.
func requestAttemptOf(ctx context.Context) *Attempt {
	if attempt := AttemptOf(ctx); attempt != nil && attempt.layer != nil {
		return attempt
	}
	return nil
}

// enter returns the context of the attempt's work, which its caller can't cancel. Call cancel when the work has returned.
func (a *Attempt) enter(caller context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := detach(caller)
	a.caller, a.cancelWork = caller, cancel
	a.stopWatching = a.held.watchPool(caller, cancel)
	ctx, a.binding = bind(context.WithValue(ctx, attemptKey{}, a), a.held)
	return ctx, cancel
}

// Account returns the account of the key.
func (a *Attempt) Account() string {
	return a.held.account
}

// Key returns the idempotency key, as the client has sent it. Without one, it is empty.
func (a *Attempt) Key() string {
	return a.held.key
}

// Token returns the fencing token, which grows with each attempt. Without a key, it is 0.
func (a *Attempt) Token() int64 {
	return a.held.token
}

// Publish stores a webhook together with the response, unless its status is 5xx or frees the key. In [Once], it is stored
// with the result, unless the work fails. It goes to the application whose uid is the account, which is created if need be.
//
// If a node would refuse the event, Publish leaves it out and returns an error. The payload must give an object in JSON.
// A request may publish 16 events, with 1 MiB of payloads in all.
func (a *Attempt) Publish(eventType string, payload any) error {
	return a.PublishTo(a.Account(), eventType, payload)
}

// PublishTo is [Attempt.Publish] for the application with this id or uid, such as a seller's. Another recipient than the
// attempt's account needs a Database in the attempt's options.
func (a *Attempt) PublishTo(app, eventType string, payload any) error {
	id := ""
	// The event's row may be sent several times. Its id is random, because a key may be reused after its expiry.
	if a.held.tx != nil {
		id = newID()
	}
	event, err := newPendingEvent(app, eventType, id, payload)
	if a.held.tx == nil && app != a.Account() {
		err = errors.New("another recipient than the attempt's account needs the option Database")
	}
	if err == nil && !a.direct(func(d *directives) {
		if err = event.checkAfter(d.events); err == nil {
			d.events = append(d.events, event)
		}
	}) {
		err = errors.New("its attempt has ended; publish events before you respond or return")
	}
	if err == nil {
		return nil
	}
	// The compiler lets a handler ignore the error.
	a.held.client.log().ErrorContext(a.held.ctx, "onceward: an event is not published", "account", a.Account(), "key", a.Key(), "error", err)
	return notPublished(eventType, err)
}

// Release frees the key whatever the status is, so that a retry runs the handler again. A receipt is rolled back. [Once]
// then returns [ErrReleased], unless the work has an error of its own.
func (a *Attempt) Release() {
	a.direct(func(d *directives) { d.isReleased = true })
}

// Keep stores a response of 4xx and commits its receipt, as after a wrong PIN that must be counted. It overrides the
// option Frees.
func (a *Attempt) Keep() {
	a.direct(func(d *directives) { d.isKept = true })
}

// Fail logs err, and replaces the response by 500 "handler_failed". A receipt is rolled back. If it has met a
// serialization failure, a deadlock or a lock timeout, the client instead gets 409 "in_progress", which it retries.
//
// In [Once], it is as if the work had returned err.
func (a *Attempt) Fail(err error) {
	a.direct(func(d *directives) { d.failure = errors.Join(errors.New("the handler has failed"), err) })
	if a.held.tx == nil || !isConflict(err) {
		a.held.client.log().ErrorContext(a.held.ctx, "onceward: a handler has failed", "account", a.Account(), "key", a.Key(), "error", err)
	}
}

// direct changes the directives, and returns false if it is too late.
func (a *Attempt) direct(change func(*directives)) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.hasEnded {
		change(&a.directives)
	}
	return !a.hasEnded
}

// hasOpenReceipt returns whether the handler's writes are still to be committed.
func (a *Attempt) hasOpenReceipt() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.held.tx != nil && !a.hasEnded
}

// end takes no further directives, and returns those that were given.
func (a *Attempt) end() (given directives, hadEnded bool) {
	a.stopWatching()
	a.mu.Lock()
	defer a.mu.Unlock()
	hadEnded, a.hasEnded = a.hasEnded, true
	return a.directives, hadEnded
}

// finish ends the attempt of a request. If it returns nil, the client gets the handler's response, and no retry can get
// another one. Otherwise the client gets the problem.
func (a *Attempt) finish(response storedResponse) *problem {
	directives, isOver := a.end()
	if isOver {
		return nil
	}
	defer a.stopRenewing()

	var instead *problem
	if directives.failure != nil {
		instead, response = a.problemAfter(directives.failure), toStored(handlerFailed.reply())
	}
	frees := a.frees(directives, response.Status)
	if len(directives.events) > 0 && (frees || (response.Status >= 500 && !directives.mayBeDone)) {
		a.held.warn("onceward: the events of a failed request are not published", "status", response.Status)
		directives.events = nil
	}
	if frees {
		a.held.abandon()
	} else if _, err := a.held.finish(outcome{response, directives.events}); err != nil {
		if a.held.tx == nil {
			chargeAs(a.held.ctx, response.Status)
		}
		return a.problemOfCompletion(err)
	}
	return instead
}

// frees returns whether a retry must run the handler again.
func (a *Attempt) frees(directives directives, status int) bool {
	if directives.isRefusedInside && status >= 500 {
		return true
	}
	isListed := slices.Contains(a.layer.Frees, status) && !directives.isKept
	// These redirects tell the client to send the same request, with the same key, to another URL.
	if directives.isReleased || isListed || status == http.StatusTemporaryRedirect || status == http.StatusPermanentRedirect {
		return true
	}
	// Most handlers that respond with 4xx have refused the request before their first query.
	if a.binding.isUnused() && status/100 != 4 && a.layer.logged.txUnused.isDue(logEvery) {
		a.held.warn(txUnused)
	}
	return a.held.tx != nil && (status >= 500 || (status >= 400 && !directives.isKept))
}

// problemAfter returns what a client gets after a failure of its handler or its commit.
func (a *Attempt) problemAfter(err error) *problem {
	afterRollback := ": send it again with the same " + a.layer.KeyHeader
	afterDoubt := afterRollback
	if a.held.isKeyless {
		afterRollback, afterDoubt = ": send it again", ", and it has no "+a.layer.KeyHeader+" that would make a retry safe"
	}
	instead := handlerFailed
	if a.held.tx != nil && isConflict(err) {
		const detail = "the request met another one, and was rolled back%s"
		instead = problemOf(http.StatusConflict, "in_progress", detail, afterRollback).retryAfter(time.Second)
	} else if errors.Is(err, errCommitUnknown) {
		const detail = "the request may or may not have been committed%s"
		instead = problemOf(http.StatusGatewayTimeout, "outcome_unknown", detail, afterDoubt)
	}
	return &instead
}

func (a *Attempt) problemOfCompletion(err error) *problem {
	if a.held.tx != nil {
		if !isConflict(err) {
			a.held.client.log().ErrorContext(a.held.ctx, "onceward: a receipt was not committed", "account", a.Account(), "key", a.Key(), "error", err)
		}
		return a.problemAfter(err)
	}
	// The response of the other attempt, or of the person who has settled the key, is the one that counts.
	instead := inProgress(a.layer.KeyHeader)
	if !isFenced(err) {
		a.held.warn("onceward: the response of an idempotency key is not stored yet", "error", err)
		const detail = "the request was handled, but its answer is not stored yet: send it again with the same %s"
		instead = problemOf(http.StatusGatewayTimeout, "outcome_unknown", detail, a.layer.KeyHeader)
	}
	return &instead
}
