package onceward

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
)

// Idempotency returns middleware that runs a handler once for each idempotency key, and replays its response to
// retries. It leaves GET, HEAD, OPTIONS and TRACE alone. It panics if an option is wrong.
//
// The context of a request with a key is not cancelled when its client hangs up. It keeps its values and its deadline.
func (c *Client) Idempotency(options IdempotencyOptions) func(http.Handler) http.Handler {
	k := &keyLayer{client: c, given: options}
	k.IdempotencyOptions, k.terms = options.checked()
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { k.serve(w, r, next) })
	}
}

// A keyLayer is one use of the middleware. A request may pass two: one for the whole app, and one for its route.
type keyLayer struct {
	IdempotencyOptions
	// given are the options without their defaults.
	given  IdempotencyOptions
	terms  keyTerms
	client *Client

	hasWarnedOfNesting atomic.Bool
	logged             struct{ notBegun, txUnused, keepIgnored, flushDeferred recently }
}

func (k *keyLayer) serve(w http.ResponseWriter, r *http.Request, next http.Handler) {
	outer := AttemptOf(r.Context())
	if !k.selects(r) || (outer != nil && !k.replaces(outer, r)) {
		next.ServeHTTP(w, r)
		return
	}
	// The handler gets another body and another Accept-Encoding than earlier middleware has seen.
	r = r.WithContext(r.Context())
	attempt, instead := k.begin(r, outer)
	if attempt == nil {
		waive(r.Context())
		instead.send(w)
		return
	}
	ctx, cancel := detach(r.Context())
	defer cancel()
	ctx, attempt.loan = lend(context.WithValue(ctx, attemptKey{}, attempt), attempt.held.tx)
	r = r.WithContext(ctx)
	// A retry may come from a client that reads no compressed responses.
	r.Header = r.Header.Clone()
	r.Header.Set("Accept-Encoding", "identity")
	defer func() {
		// net/http removes only the files of the original request.
		if r.MultipartForm != nil {
			_ = r.MultipartForm.RemoveAll()
		}
	}()
	serveAndStore(w, r, next, attempt)
}

func (k *keyLayer) selects(r *http.Request) bool {
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return false
	}
	return (k.Required || r.Header.Values(k.KeyHeader) != nil) && (k.When == nil || k.When(r))
}

// replaces abandons the attempt of an outer layer, if that lacks this layer's database. Otherwise the request keeps it.
func (k *keyLayer) replaces(outer *Attempt, r *http.Request) bool {
	warn := func(message string, attributes ...any) {
		if !k.hasWarnedOfNesting.Swap(true) {
			k.client.log().WarnContext(r.Context(), "onceward: a route has two layers of Idempotency, "+message+
				". Give the outer layer a When that leaves the route out", append(attributes, "method", r.Method, "path", r.URL.Path)...)
		}
	}
	if k.Database != nil && k.Database != outer.layer.Database {
		warn("so the inner one abandons the outer attempt, and begins its own with its Database. The outer layer still stores " +
			"errors from between the layers, which can hide a committed receipt from retries, and applies its own KeyHeader and Fingerprint")
		outer.abandon()
		return true
	}
	if !k.hasWarnedOfNesting.Load() {
		ignored := k.given.ignoredBehind(outer.layer.IdempotencyOptions)
		if k.Account(r) != outer.Account() {
			ignored = append(ignored, "Account")
		}
		if len(ignored) > 0 {
			warn("and options of the inner one are ignored", "options", ignored)
		}
	}
	return false
}

// begin returns either an attempt, or the reply that the request gets instead of its handler's. outer is the abandoned
// attempt of an outer layer, or nil.
func (k *keyLayer) begin(r *http.Request, outer *Attempt) (*Attempt, reply) {
	claim, body, wrong := k.claim(r, outer)
	if wrong != nil {
		return nil, wrong.reply()
	}
	held, stored, err := k.client.acquire(r.Context(), claim)
	if err != nil {
		return nil, k.notBegun(r.Context(), err).reply()
	} else if stored != nil {
		if replay, ok := stored.replay(r.Header.Get("Origin")); ok {
			return nil, replay
		}
		const detail = "the first request with this %s was answered, and its answer could not be kept"
		return nil, problemOf(http.StatusConflict, "answer_not_kept", detail, k.KeyHeader).reply()
	}
	attempt := &Attempt{layer: k, held: held, body: body, stopRenewing: held.renew(renewMax)}
	if outer != nil {
		outer.passTo(attempt)
	}
	return attempt, reply{}
}

func (k *keyLayer) claim(r *http.Request, outer *Attempt) (_ claim, body []byte, _ *problem) {
	refuse := func(wrong problem) (claim, []byte, *problem) { return claim{}, nil, &wrong }
	keys := r.Header.Values(k.KeyHeader)
	if outer != nil {
		keys = []string{outer.Key()}
	}
	if len(keys) == 0 {
		return refuse(invalid("%s is missing: send one that is new for each operation, and the same again with each retry", k.KeyHeader))
	} else if len(keys) > 1 {
		return refuse(invalid("%s must be sent once", k.KeyHeader))
	} else if strings.HasPrefix(r.Header.Get("Accept"), "text/event-stream") {
		return refuse(invalid("%s can't be used with event streams", k.KeyHeader))
	}
	account := k.Account(r)
	if account == "" {
		return refuse(problemOf(http.StatusUnauthorized, "unauthorized", "the request doesn't say who calls"))
	}

	var err error
	if outer == nil {
		body, err = readBody(r, k.MaxBodyBytes)
	} else if body = outer.body; int64(len(body)) > k.MaxBodyBytes {
		err = &http.MaxBytesError{Limit: k.MaxBodyBytes}
	}
	if tooLarge := (*http.MaxBytesError)(nil); errors.As(err, &tooLarge) {
		return refuse(problemOf(http.StatusRequestEntityTooLarge, "too_large", "with %s, the body may have %d bytes", k.KeyHeader, tooLarge.Limit))
	} else if errors.Is(err, errBodyGone) {
		return refuse(k.notBegun(r.Context(), err))
	} else if err != nil {
		return refuse(invalid("the body of the request is incomplete"))
	}

	var own []byte
	if k.Fingerprint != nil {
		own = k.Fingerprint(r, body)
	}
	fingerprint := fingerprintOf(r, k.Scope, body, own)
	if outer != nil && outer.Account() == account {
		// A retry meets the outer layer first, which would refuse another fingerprint.
		fingerprint = outer.held.fingerprint
	}
	return claim{k.terms, k.Scope, account, keys[0], fingerprint, k.Wait}, body, nil
}

func (k *keyLayer) notBegun(ctx context.Context, err error) problem {
	switch refusal := refusalIn(err); {
	case refusal.blames("key", "account"):
		return invalid("%s and account must each be 1 to 255 bytes of UTF-8 without control characters", k.KeyHeader)
	case refusal.Code == "in_progress":
		return inProgress(k.KeyHeader)
	case refusal.Code == "indeterminate":
		const detail = "an earlier request with this %s ended without an answer: it may or may not have been done, and a person must decide"
		return problemOf(http.StatusConflict, refusal.Code, detail, k.KeyHeader)
	case refusal.Code == "fingerprint_mismatch":
		const detail = "%s is already used: it belongs to a request with another method, path or body"
		return problemOf(http.StatusUnprocessableEntity, refusal.Code, detail, k.KeyHeader)
	}
	if ctx.Err() == nil && k.logged.notBegun.isDue(logEvery) {
		k.client.log().ErrorContext(ctx, "onceward: an idempotency key can't be checked", "error", err)
	}
	return unavailable("the " + k.KeyHeader + " can't be checked now")
}
