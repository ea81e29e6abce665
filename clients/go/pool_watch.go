package onceward

import (
	"context"
	"errors"
	"time"

	"onceward/internal/transport"
)

const (
	// A pool counts as stuck if all its connections are in use at each look, for exhaustedMax.
	exhaustedMax  = 5 * time.Second
	poolLookEvery = 250 * time.Millisecond

	poolAdvice = "If work that holds a receipt's connection waits for a second one, run its statements in its Tx, or give " +
		"receipts a pool of their own. If the work is only slow, enlarge the pool"
)

var errPoolExhausted = errors.New("its caller has left, and the pool of its Database is exhausted")

// watchPool ends the deadlock of receipts that hold all connections of a pool while each waits for another. Nothing else
// would, because a hang-up doesn't cancel their work.
//
// Once the pool is stuck and the caller has left, it calls cancelWork and rolls back, which frees the connection even if
// the work ignores its context. A retry can then run the work again.
func (h *heldKey) watchPool(caller context.Context, cancelWork func()) (stop func()) {
	if h.tx == nil {
		return func() {}
	}
	watching, cancel := context.WithCancel(h.ctx)
	// Most work ends before the first look, and then needs no goroutine.
	first := time.AfterFunc(poolLookEvery, func() {
		for lastFree := time.Now(); transport.Sleep(watching, poolLookEvery); {
			switch pool := h.database.Stats(); {
			case pool.MaxOpenConnections <= 0 || pool.InUse < pool.MaxOpenConnections:
				lastFree = time.Now()
			case time.Since(lastFree) < exhaustedMax:
			case caller.Err() != nil:
				h.client.log().ErrorContext(h.ctx, "onceward: a receipt is rolled back, because "+errPoolExhausted.Error()+". "+poolAdvice,
					"account", h.account, "key", h.key, "connections", pool.InUse)
				cancelWork()
				h.abort(errPoolExhausted)
				return
			case h.client.loggedExhausted.isDue(logEvery):
				h.warn("onceward: the pool of a Database is exhausted. "+poolAdvice, "connections", pool.InUse)
			}
		}
	})
	return func() {
		first.Stop()
		cancel()
	}
}
