package onceward

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"
)

var (
	// ErrResultNotKept means that the work is done, but its result has more than 256 KiB or doesn't survive JSON. The
	// call that did the work still returns the result.
	ErrResultNotKept = errors.New("onceward: the work is done, but its result is not kept")
	// ErrCompletionPending means that the work is done, but the cluster doesn't know that yet. The call returns the
	// result, and the client keeps trying until its shutdown.
	ErrCompletionPending = errors.New("onceward: the work is done, but its key is not completed yet")
	// ErrReleased means that the work has called [Attempt.Release], so its key is free and its receipt is rolled back.
	ErrReleased = errors.New("onceward: the work has released its key")
)

// OnceOptions are the options of [OnceWith]. The zero value has the defaults.
type OnceOptions struct {
	// Fingerprint is your hash of the work's input, in up to 128 bytes of text. A call with another one is refused.
	Fingerprint string
	// Lease is how long the key outlives a dead process. It is renewed while the work runs. The default is 30 s.
	Lease time.Duration
	// RenewFor ends the renewals of work that hangs, and rolls its receipt back. By default, they go on.
	RenewFor time.Duration
	// TTL is how long the result is kept. The default is a day.
	TTL time.Duration
	// OnLeaseExpiry is [Hold] by default. With [Takeover], work that has failed can run again at once.
	OnLeaseExpiry OnLeaseExpiry
	// Database is a PostgreSQL database with [ReceiptsMigration]. The work then writes with [Tx] or its
	// driver's Tx, and its writes are committed with a receipt if it returns no error. The client sweeps it in the background.
	Database Database
	// Isolation is the level of that transaction. The default is the database's.
	Isolation sql.IsolationLevel
}

// An Outcome is the result of [OnceWith].
type Outcome[T any] struct {
	Value T
	// Replayed is true if an earlier call has done the work.
	Replayed bool
}

// Once runs work at most once for the key of an account. Each caller gets its result, as it is read back from JSON. A
// caller that comes while the work runs waits for it.
//
// If the work fails or panics, or if the process dies, nobody knows what was done. After the lease, callers then get an
// [*Error] with the code "indeterminate", until a person decides. [NotDone] frees the key instead.
//
// So the work's context is not cancelled with ctx. It keeps the values and the deadline, but never the transaction of
// outer work. [AttemptOf] gives the work its own attempt, to publish events with the result.
func Once[T any](ctx context.Context, client *Client, account, key string, work func(context.Context) (T, error)) (T, error) {
	outcome, err := OnceWith(ctx, client, account, key, OnceOptions{}, work)
	return outcome.Value, err
}

// OnceWith is [Once] with options.
func OnceWith[T any](ctx context.Context, client *Client, account, key string, options OnceOptions, work func(context.Context) (T, error)) (Outcome[T], error) {
	shared, err := newKeyOptions(options.Lease, options.TTL, options.OnLeaseExpiry, options.Database, options.Isolation)
	if err != nil {
		return Outcome[T]{}, fmt.Errorf("onceward: %w", err)
	} else if options.RenewFor < 0 {
		return Outcome[T]{}, errors.New("onceward: RenewFor must not be negative")
	}
	held, replay, err := client.acquire(ctx, claim{shared, "", account, key, cmp.Or(options.Fingerprint, "-"), client.deadline + shared.lease})
	if refusalIn(err).Code == "in_progress" {
		return Outcome[T]{}, fmt.Errorf("%w: another attempt still holds the key", ErrUnavailable)
	} else if err != nil {
		return Outcome[T]{}, err
	} else if replay != nil {
		value, err := readResult[T](replay)
		return Outcome[T]{value, true}, err
	}

	attempt := &Attempt{held: held, stopRenewing: held.renew(options.RenewFor)}
	defer attempt.stopRenewing()
	value, events, err := runWork(ctx, attempt, work)
	if err == nil {
		value, err = storeResult(held, value, events)
	}
	return Outcome[T]{Value: value}, err
}

// NotDone marks an error after which the work has certainly had no effect. [Once] frees the key, and returns err.
func NotDone(err error) error {
	if err == nil {
		return nil
	}
	return notDone{err}
}

type notDone struct{ error }

func (e notDone) Unwrap() error {
	return e.error
}

// runWork frees the key after a failure that has left nothing behind. After any other, it ends a lease that may be taken
// over.
func runWork[T any](ctx context.Context, attempt *Attempt, work func(context.Context) (T, error)) (value T, events []pendingEvent, err error) {
	ctx, cancel := attempt.enter(ctx)
	defer cancel()
	held, hasReturned := attempt.held, false
	defer func() {
		given, _ := attempt.end()
		if attempt.binding.isUnused() {
			held.warn(txUnused)
		}
		if err == nil && given.failure != nil {
			err = given.failure
		} else if err == nil && given.isReleased {
			err = ErrReleased
		}
		if hasReturned && err == nil {
			events = given.events
			return
		}
		attempt.stopRenewing()
		if held.tx != nil || given.isReleased || errors.As(err, &notDone{}) {
			held.abandon()
		} else if held.onLeaseExpiry == Takeover {
			// If this fails, the retry waits for the whole lease.
			_ = held.extend(held.ctx, leaseMin)
		}
	}()
	value, err = work(ctx)
	hasReturned = true
	return value, nil, err
}

// storeResult completes the key whatever the value is, and returns it as a replay reads it.
func storeResult[T any](held *heldKey, value T, events []pendingEvent) (T, error) {
	body, wrong := marshal(value)
	stored := toStored(reply{http.StatusOK, http.Header{"Content-Type": {"application/json"}}, body})
	var readBack T
	if wrong == nil && len(body) > storedBytesMax {
		wrong = fmt.Errorf("it has %d bytes", len(body))
	}
	if wrong == nil {
		wrong = json.Unmarshal(body, &readBack)
	}
	if wrong != nil {
		stored = notKept(http.StatusOK)
	}
	isKept, err := held.finish(outcome{stored, events})
	switch {
	case errors.Is(err, ErrUnavailable):
		return value, fmt.Errorf("%w: %w", ErrCompletionPending, err)
	case err != nil:
		return value, err
	case wrong != nil:
		return value, fmt.Errorf("%w: %w", ErrResultNotKept, wrong)
	case !isKept:
		return value, ErrResultNotKept
	}
	return readBack, nil
}

func readResult[T any](stored *storedResponse) (value T, err error) {
	if stored.isNotKept() {
		return value, ErrResultNotKept
	}
	body, err := stored.bytes()
	if err == nil {
		err = json.Unmarshal(body, &value)
	}
	if err != nil {
		return value, fmt.Errorf("onceward: the work is done, but its stored result is no %T: %w", value, err)
	}
	return value, nil
}
