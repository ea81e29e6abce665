package onceward

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"time"

	"onceward/internal/transport"
)

// OnLeaseExpiry says what becomes of a key if its attempt dies.
type OnLeaseExpiry string

const (
	// Hold makes the key indeterminate, until the late attempt completes it or a person decides.
	Hold OnLeaseExpiry = "hold"
	// Takeover lets the next attempt do the work again.
	Takeover OnLeaseExpiry = "takeover"
)

const (
	// leaseMin is the shortest lease that a node grants.
	leaseMin = 100 * time.Millisecond
	// waitStep is how long one begin waits on its node for another attempt.
	waitStep = time.Second
	// pollMin is the shortest time between two of them, in case a mock responds without waiting.
	pollMin = 20 * time.Millisecond
	// A caller that finds no room among the waiters polls every pollCrowded.
	pollCrowded = 500 * time.Millisecond
)

// waiters has an element for each call of this process that waits on its node, with a connection.
var waiters = make(chan struct{}, 64)

// keyOptions are the options that the middleware and Once share.
type keyOptions struct {
	lease, ttl    time.Duration
	onLeaseExpiry OnLeaseExpiry
	database      Driver
	isolation     sql.IsolationLevel
}

// newKeyOptions checks the options, and adds their defaults.
func newKeyOptions(lease, ttl time.Duration, onLeaseExpiry OnLeaseExpiry, database Database, isolation sql.IsolationLevel) (keyOptions, error) {
	driver, err := driverOf(database)
	o := keyOptions{cmp.Or(lease, 30*time.Second), cmp.Or(ttl, day), onLeaseExpiry, driver, isolation}
	switch {
	case err != nil:
		return o, err
	case o.lease < leaseMin || o.lease > time.Hour:
		return o, errors.New("the Lease must be from 100 * time.Millisecond to time.Hour")
	case o.ttl < time.Second || o.ttl > 365*day:
		return o, errors.New("the TTL must be from time.Second to 365 days")
	case o.onLeaseExpiry != "" && o.onLeaseExpiry != Hold && o.onLeaseExpiry != Takeover:
		return o, errors.New("OnLeaseExpiry must be Hold or Takeover")
	case o.database != nil && o.onLeaseExpiry == Hold:
		return o, errors.New("with a Database, the receipt decides whether work runs again: leave out OnLeaseExpiry")
	case o.database == nil && o.isolation != sql.LevelDefault:
		return o, errors.New("an Isolation level needs a Database")
	case o.database != nil:
		o.onLeaseExpiry = Takeover
	}
	o.onLeaseExpiry = cmp.Or(o.onLeaseExpiry, Hold)
	return o, nil
}

// A claim is a request for a key.
type claim struct {
	keyOptions
	// scope separates the receipts of APIs that share a table.
	scope, account, key, fingerprint string
	// wait is how long it waits for another attempt to end.
	wait time.Duration
}

// acquire returns either the key, which must be completed or abandoned, or the response of an earlier attempt.
func (c *Client) acquire(ctx context.Context, claim claim) (*heldKey, *storedResponse, error) {
	if err := cmp.Or(checkText("account", claim.account), checkText("key", claim.key), checkText("fingerprint", claim.fingerprint)); err != nil {
		return nil, nil, err
	}
	began := time.Now()
	held, replay, err := c.beginOrWait(ctx, claim)
	if held == nil || claim.database == nil {
		return held, replay, err
	}
	c.keepSwept(claim.database)
	if replay, err = held.openReceipt(ctx, began); replay != nil || err != nil {
		return nil, replay, err
	}
	return held, nil, nil
}

// beginOrWait requests the key until no other attempt holds it, or the claim's wait is over. If it fails after a try that
// may have got the key, it frees the key.
func (c *Client) beginOrWait(ctx context.Context, claim claim) (held *heldKey, replay *storedResponse, err error) {
	attemptID, began, mayHold := newID(), time.Now(), false
	begin := func(wait time.Duration) {
		call := claim.beginCall(attemptID, wait)
		held, replay, err = c.sendBegin(ctx, claim, call)
		mayHold = mayHold || call.MayHaveApplied
	}
	for begin(0); refusalIn(err).Code == "in_progress" && time.Since(began) < claim.wait; {
		step := min(claim.wait-time.Since(began), waitStep)
		select {
		case waiters <- struct{}{}:
			transport.Sleep(ctx, pollMin)
			begin(step)
			<-waiters
		default:
			transport.Sleep(ctx, min(step, pollCrowded))
			begin(0)
		}
	}
	if err == nil || !mayHold {
		return held, replay, err
	}
	lost := &heldKey{client: c, ctx: context.WithoutCancel(ctx), claim: claim}
	if refusalIn(err).Code == "indeterminate" {
		// The lease that has ended may be this attempt's own. Only the caller's retry can tell.
		_ = lost.persist(c.releases, lost.abandoning(attemptID), lost.logNotFreed)
		return nil, nil, fmt.Errorf("%w: the lease of the key may have ended before its work began", ErrUnavailable)
	}
	lost.retryInBackground(c.releases, lost.abandoning(attemptID), lost.logNotFreed)
	return nil, nil, err
}

func (c *Client) sendBegin(ctx context.Context, claim claim, call *transport.Call) (*heldKey, *storedResponse, error) {
	var body struct {
		Token    int64           `json:"token"`
		Response *storedResponse `json:"response"`
	}
	if err := c.expect(ctx, call, c.deadline, &body); err != nil || body.Response != nil {
		return nil, body.Response, err
	} else if body.Token == 0 {
		return nil, nil, &Error{Status: http.StatusBadGateway, Detail: "the response to begin has neither a token nor a stored response"}
	}
	return &heldKey{client: c, ctx: context.WithoutCancel(ctx), claim: claim, token: body.Token}, nil, nil
}

func (c *claim) beginCall(attemptID string, wait time.Duration) *transport.Call {
	call := post(transport.Begin, "/v1/idempotency/begin", c.account, map[string]any{
		"account": c.account, "key": c.key, "fingerprint": c.fingerprint, "attempt_id": attemptID, "on_lease_expiry": c.onLeaseExpiry,
		"lease_ms": c.lease.Milliseconds(), "ttl_ms": c.ttl.Milliseconds(), "wait_ms": wait.Milliseconds(),
	})
	if wait > 0 {
		call.Kind, call.Wait = transport.WaitingBegin, wait
	}
	return call
}
