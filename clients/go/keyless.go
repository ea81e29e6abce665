package onceward

// With a Database and Optional, a request without a key has a transaction that ends by the rules of a receipt. But it calls no
// node, and stores no response.

import (
	"context"
	"fmt"
	"net/http"
	"time"
)

// beginKeyless returns either an attempt, or the reply that the request gets instead of its handler's.
func (k *keyLayer) beginKeyless(r *http.Request) (*Attempt, reply) {
	ctx := r.Context()
	// Nothing is stored for the account, so the caller may be anonymous.
	account, err := k.accountOf(r)
	held := &heldKey{claim: claim{keyOptions: k.shared, account: account}, client: k.client, ctx: context.WithoutCancel(ctx), isKeyless: true}
	if err == nil {
		held.tx, err = held.database.BeginTransaction(ctx, held.isolation)
	}
	if err == nil {
		if _, err = held.tx.Exec(ctx, openGuard+"; "+saveSettings); err != nil {
			held.rollBack()
		}
	}
	if err != nil {
		return nil, k.notApplied(ctx, "a transaction can't begin", "the transaction can't begin now", err).reply()
	}
	limit := time.AfterFunc(renewMax, func() { held.abort(fmt.Errorf("the work has run for more than %v", renewMax)) })
	return &Attempt{layer: k, held: held, stopRenewing: func() { limit.Stop() }}, reply{}
}

// beginKeylessStream ends the transaction at the first Flush, and lets the rest of the response pass. No retry can get
// that rest, so the handler's context ends as soon as nobody receives it.
func (r *recorder) beginKeylessStream() {
	r.finish()
	r.giveUpKeeping()
	if r.isReplaced {
		r.attempt.cancelWork()
	}
	context.AfterFunc(r.attempt.caller, func() {
		// The handler's context has the deadline itself.
		if isCancelled(r.attempt.caller) {
			r.attempt.cancelWork()
		}
	})
}

// serveInsideKeyless is serveInside for an outer attempt without a key. Only its transaction and its account can differ.
func (k *keyLayer) serveInsideKeyless(outer *Attempt, account string, w http.ResponseWriter, r *http.Request, next http.Handler) {
	differences := namesOf(map[string]bool{
		"Account":   account != outer.Account(),
		"Database":  k.Database != outer.layer.Database,
		"Isolation": k.Isolation != outer.layer.Isolation,
		"KeyHeader": http.CanonicalHeaderKey(k.KeyHeader) != http.CanonicalHeaderKey(outer.layer.KeyHeader),
	})
	switch {
	case len(differences) > 0 && isOwnRequest(outer, r):
		k.refuseInside(outer, differences, w, r)
	case len(differences) > 0 || k.needsKey(r):
		k.serveAlone(w, r, next)
	default:
		next.ServeHTTP(w, r)
	}
}
