package onceward

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"slices"
	"strings"
)

// Idempotency returns middleware that runs a handler once for each idempotency key, and replays its response to
// retries. It leaves GET, HEAD, OPTIONS and TRACE alone. It panics if an option is wrong.
//
// If a route has two layers, both must find the same account, and their options may differ only in When, Required and
// Optional. Otherwise its requests with an attempt get 500. The outer layer's When can leave the route out. A handler's
// sub-request with the same context shares its attempt if it meets an equal layer and has no other key.
//
// The context of a request with an attempt is not cancelled when its client hangs up, unless it has no key and has flushed.
// It keeps its values and its deadline.
//
// Each handler must write a status or a body. Otherwise its receipt is rolled back, and without one its retries get 409.
// In a program that contains Gin, a 200 with a receipt must also call Write, except behind an adapter.
func (c *Client) Idempotency(options IdempotencyOptions) func(http.Handler) http.Handler {
	k := &keyLayer{client: c}
	k.IdempotencyOptions, k.shared = options.checked()
	if k.shared.database != nil {
		c.keepSwept(k.shared.database)
	}
	return func(next http.Handler) http.Handler {
		refuseWholeEngine(next, "Idempotency")
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { k.serve(w, r, next) })
	}
}

// A keyLayer is one use of the middleware. A request may pass two: one for the whole app, and one for its route.
type keyLayer struct {
	IdempotencyOptions
	shared keyOptions
	client *Client

	logged struct{ notBegun, txUnused, layersDiffer, flushDeferred, bodyUncertain recently }
}

func (k *keyLayer) serve(w http.ResponseWriter, r *http.Request, next http.Handler) {
	if outer := requestAttemptOf(r.Context()); outer != nil {
		k.serveInside(outer, w, r, next)
		return
	} else if !k.selects(r) {
		next.ServeHTTP(w, r)
		return
	}
	// The handler gets another body and another Accept-Encoding than earlier middleware has seen.
	original := r
	r = r.WithContext(r.Context())
	defer func() { removeUploads(r, original) }()
	attempt, instead := k.begin(w, r)
	if attempt == nil {
		waive(r.Context())
		instead.send(w)
		return
	}
	ctx, cancel := attempt.enter(r.Context())
	defer cancel()
	r = r.WithContext(ctx)
	if r.Header = r.Header.Clone(); !attempt.held.isKeyless {
		// A retry may come from a client that reads no compressed responses.
		r.Header.Set("Accept-Encoding", "identity")
	}
	attempt.header, attempt.path = r.Header, r.URL.Path
	serveAndStore(w, r, next, attempt)
}

// removeUploads deletes the temporary files of a request's copy. net/http removes only those of the original request.
func removeUploads(copied, original *http.Request) {
	if copied.MultipartForm != nil && copied.MultipartForm != original.MultipartForm {
		_ = copied.MultipartForm.RemoveAll()
	}
}

func (k *keyLayer) selects(r *http.Request) bool {
	return (k.Optional || k.needsKey(r)) && k.covers(r)
}

// needsKey returns whether a request that is covered must have a valid key.
func (k *keyLayer) needsKey(r *http.Request) bool {
	return k.Required || r.Header.Values(k.KeyHeader) != nil
}

// covers returns whether a request may have a key.
func (k *keyLayer) covers(r *http.Request) bool {
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return false
	}
	return k.When == nil || k.When(r)
}

// serveInside serves a request whose context has the attempt of an outer layer. That is the outer layer's own request, or a
// sub-request of its handler.
func (k *keyLayer) serveInside(outer *Attempt, w http.ResponseWriter, r *http.Request, next http.Handler) {
	if !k.covers(r) {
		next.ServeHTTP(w, r)
		return
	}
	account, err := k.accountOf(r)
	if err != nil {
		keepFromHandler(outer, r)
		k.notBegun(r.Context(), err).reply().send(w)
		return
	} else if outer.held.isKeyless {
		k.serveInsideKeyless(outer, account, w, r, next)
		return
	}
	differences := k.differencesFrom(outer.layer.IdempotencyOptions, r, outer.body)
	if account != outer.Account() {
		differences = append(differences, "Account")
	}
	key := r.Header.Get(outer.layer.KeyHeader)
	switch {
	case len(differences) == 0 && (key == outer.Key() || key == ""):
		next.ServeHTTP(w, r)
	case key == outer.Key():
		k.refuseInside(outer, differences, w, r)
	default:
		k.serveAlone(w, r, next)
	}
}

// serveAlone serves a request as if its context had no attempt.
func (k *keyLayer) serveAlone(w http.ResponseWriter, r *http.Request, next http.Handler) {
	ctx, _ := bind(context.WithValue(r.Context(), attemptKey{}, nil), nil)
	alone := r.WithContext(ctx)
	// A clone has the RequestURI of the outer request.
	alone.RequestURI = r.URL.RequestURI()
	defer removeUploads(alone, r)
	k.serve(w, alone, next)
}

// refuseInside fails a request that has the key of an outer layer with other options.
func (k *keyLayer) refuseInside(outer *Attempt, differences []string, w http.ResponseWriter, r *http.Request) {
	if k.logged.layersDiffer.isDue(logEvery) {
		k.client.log().ErrorContext(r.Context(), "onceward: a route has two layers of Idempotency that differ. Give the outer layer "+
			"a When that leaves the route out", "differences", differences, "method", r.Method, "path", r.URL.Path)
	}
	keepFromHandler(outer, r)
	problemOf(http.StatusInternalServerError, "handler_failed", "not applied: the route has two idempotency layers that differ").reply().send(w)
}

// keepFromHandler notes that an inner layer refuses r. If that is the outer attempt's own request, its key is freed.
func keepFromHandler(outer *Attempt, r *http.Request) {
	if isOwnRequest(outer, r) {
		outer.direct(func(d *directives) { d.isRefusedInside = true })
		waive(r.Context())
	}
}

// isOwnRequest returns whether r is the request of the outer attempt. A router may have cut a prefix off the path, but passes
// the same map of headers on. A new request or a clone comes from a handler, which may have done work.
func isOwnRequest(outer *Attempt, r *http.Request) bool {
	return reflect.ValueOf(r.Header).Pointer() == reflect.ValueOf(outer.header).Pointer() && strings.HasSuffix(outer.path, r.URL.Path)
}

// begin returns either an attempt, or the reply that the request gets instead of its handler's.
func (k *keyLayer) begin(w http.ResponseWriter, r *http.Request) (*Attempt, reply) {
	if k.shared.database != nil && isGinWithoutAdapter(w) {
		return nil, k.notBegun(r.Context(), errGinWithoutAdapter).reply()
	}
	if !k.needsKey(r) {
		return k.beginKeyless(r)
	}
	claim, body, wrong := k.claim(r)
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
	return &Attempt{layer: k, held: held, body: body, stopRenewing: held.renew(renewMax)}, reply{}
}

func (k *keyLayer) claim(r *http.Request) (_ claim, body []byte, _ *problem) {
	refuse := func(wrong problem) (claim, []byte, *problem) { return claim{}, nil, &wrong }
	keys := r.Header.Values(k.KeyHeader)
	if len(keys) == 0 {
		return refuse(invalid("%s is missing: send one that is new for each operation, and the same again with each retry", k.KeyHeader))
	} else if len(keys) > 1 || isJoinedTwice(keys[0]) {
		return refuse(invalid("the request has more than one %s", k.KeyHeader))
	} else if strings.HasPrefix(r.Header.Get("Accept"), "text/event-stream") {
		return refuse(invalid("%s can't be used with event streams", k.KeyHeader))
	}
	account, err := k.accountOf(r)
	if err != nil {
		return refuse(k.notBegun(r.Context(), err))
	} else if account == "" {
		return refuse(problemOf(http.StatusUnauthorized, "unauthorized", "the request doesn't say who calls"))
	}

	body, state, err := readBody(r, k.MaxBodyBytes)
	if tooLarge := (*http.MaxBytesError)(nil); errors.As(err, &tooLarge) {
		return refuse(problemOf(http.StatusRequestEntityTooLarge, "too_large", "with %s, the body may have %d bytes", k.KeyHeader, tooLarge.Limit))
	} else if state == bodyGone {
		return refuse(k.notBegun(r.Context(), errBodyGone))
	} else if err != nil {
		return refuse(invalid("the body of the request is incomplete"))
	}

	var own []byte
	if state == bodyUncertain {
		// No other request has this fingerprint, so none gets this one's response.
		own = []byte(newID())
		if k.logged.bodyUncertain.isDue(logEvery) {
			k.client.log().WarnContext(r.Context(), "onceward: earlier middleware may have read the body of a request, so its retries get 422: "+
				bodyAdvice, "method", r.Method, "path", r.URL.Path)
		}
	} else if k.Fingerprint != nil {
		own = k.Fingerprint(parsedCopy(r, body), body)
	}
	return claim{k.shared, k.Scope, account, keys[0], fingerprintOf(r, k.Scope, body, own), k.Wait}, body, nil
}

// isJoinedTwice returns whether a value is what a proxy makes of equal lines of a header, like "k, k".
func isJoinedTwice(value string) bool {
	parts := strings.Split(value, ",")
	return len(parts) > 1 && !slices.ContainsFunc(parts, func(part string) bool { return strings.TrimSpace(part) != strings.TrimSpace(parts[0]) })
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
	return k.notApplied(ctx, "an idempotency key can't be checked", "the "+k.KeyHeader+" can't be checked now", err)
}

// notApplied logs a failure that is not the caller's, and returns a problem with the reason.
func (k *keyLayer) notApplied(ctx context.Context, logged, reason string, err error) problem {
	if isCancelled(ctx) {
		return callerLeft
	} else if ctx.Err() == nil && k.logged.notBegun.isDue(logEvery) {
		k.client.log().ErrorContext(ctx, "onceward: "+logged, "error", err)
	}
	return unavailable(reason)
}
