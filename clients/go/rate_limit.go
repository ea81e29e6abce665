package onceward

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"
	"unicode/utf8"

	"onceward/internal/transport"
)

// A key of more than keyBytesMax is replaced by its hash.
const keyBytesMax = 512

// RateLimit returns middleware that checks limits before a request reaches its handler. Responses get the RateLimit
// headers, and a request over a limit gets 429. It panics if an option is wrong.
func (c *Client) RateLimit(options RateLimitOptions) func(http.Handler) http.Handler {
	l := &limiter{client: c}
	l.RateLimitOptions, l.reserves = options.checked()
	if l.Scope != "" && l.Key == nil && slices.ContainsFunc(slices.Concat(l.Limits, l.Slots, l.reserves), isStoredPolicy) {
		c.log().Warn("onceward: with Scope, the keys of a limit are no addresses, so no exempt address or range matches. "+
			"Leave out Scope, and use a policy for each purpose", "scope", l.Scope)
	}
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { l.serve(w, r, next) })
	}
}

type limiter struct {
	RateLimitOptions
	client   *Client
	reserves []string
	refusals refusals
	logged   struct{ outage, overload, mistake, noKey, noAddress recently }
}

// An admission is a request that a limit has let pass.
type admission struct {
	*limiter
	request *http.Request
	// key is that of all items, and isOwnKey says whether the option Key has chosen it.
	key      string
	isOwnKey bool
	// lease is nil if there is nothing to settle, and costs without the option Reserve.
	lease *lease
	costs *costs
}

func (l *limiter) serve(w http.ResponseWriter, r *http.Request, next http.Handler) {
	a := admission{limiter: l, request: r}
	if len(l.reserves) > 0 {
		ctx, costs := contextWithCosts(r.Context(), l.reserves)
		a.request, a.costs = r.WithContext(ctx), costs
	}
	items := a.items()
	if len(items) == 0 {
		next.ServeHTTP(w, a.request)
		return
	}
	decision, err := a.check(items)
	if errors.Is(err, transport.ErrOutage) {
		if l.logged.outage.isDue(logEvery) {
			l.client.log().WarnContext(r.Context(), "onceward: no node responds, so requests pass unchecked unless FailClosed is set", "error", err)
		}
		if !l.FailClosed {
			next.ServeHTTP(w, a.request)
			return
		}
	}
	if !decision.Allowed {
		waive(r.Context())
		if attempt := AttemptOf(r.Context()); attempt != nil {
			attempt.Release()
		}
		l.refuse(w, r, decision, err)
		return
	}
	maps.Copy(w.Header(), decision.Header)
	if a.lease == nil && l.Resets == nil {
		next.ServeHTTP(w, a.request)
	} else {
		l.client.serveAndSettle(w, a.request, next, a.end)
	}
}

// items also chooses the key.
func (a *admission) items() (items []item) {
	r, cost, plan := a.request, int64(1), ""
	if a.When != nil && !a.When(r) {
		return nil
	}
	if a.Cost != nil {
		cost = a.Cost(r)
	}
	if cost == 0 && len(a.Slots)+len(a.reserves) == 0 {
		return nil
	}
	a.chooseKey()
	if a.Plan != nil {
		plan = a.Plan(r)
	}
	add := func(policy string, cost int64) {
		item := itemOf(policy, a.key, cost, "")
		if item.Policy != "" {
			item.Plan = plan
		}
		items = append(items, item)
	}
	for _, policy := range a.Limits {
		if cost != 0 {
			add(policy, cost)
		}
	}
	if len(a.Slots)+len(a.reserves) > 0 && a.Counts == nil {
		for index := range items {
			items[index].Reserve = new(bool)
		}
	}
	for _, policy := range a.Slots {
		add(policy, 1)
	}
	for _, policy := range a.reserves {
		// Without a reservation, the real cost could not be settled.
		add(policy, cmp.Or(a.Reserve[policy](r), 1))
	}
	return items
}

func (a *admission) chooseKey() {
	if a.Key != nil {
		a.key = a.Key(a.request)
	}
	if a.isOwnKey = a.key != ""; !a.isOwnKey {
		if a.key = AddressKey(a.request.RemoteAddr); a.key == unknownAddress && a.logged.noAddress.isDue(logEvery) {
			a.client.log().WarnContext(a.request.Context(), "onceward: a request has neither a Key nor an address, and all such requests share one bucket")
		}
	}
	if a.Scope != "" {
		a.key = a.Scope + ":" + a.key
	}
	if len(a.key) > keyBytesMax || !utf8.ValidString(a.key) {
		a.key = digest([]byte(a.key))
	}
}

// check returns an empty decision with an error. It sets the lease if the items need one.
func (a *admission) check(items []item) (Decision, error) {
	if len(a.Slots)+len(a.reserves) > 0 || a.Counts != nil {
		a.lease = &lease{client: a.client, ctx: context.WithoutCancel(a.request.Context()), requestID: newID(), length: a.Lease, items: items}
		call := a.lease.checkCall()
		decision, err := a.decide(call)
		a.lease.take(call, decision)
		return decision, err
	}
	call, asked := limitsCall(transport.Check, "check", items, "", 0), time.Now()
	if refusal, isKnown := a.refusals.recall(call.Body, asked); isKnown {
		return refusal, nil
	}
	decision, err := a.decide(call)
	if err == nil {
		a.refusals.note(call.Body, decision, asked, time.Now())
	}
	return decision, err
}

var errDeniedWithoutShard = errors.New("a policy denies while its shard is unavailable")

func (a *admission) decide(call *transport.Call) (Decision, error) {
	response, err := a.client.transport.Decide(a.request.Context(), call, a.Timeout)
	if err != nil {
		return Decision{}, err
	} else if response.Status >= 500 {
		return Decision{}, errDeniedWithoutShard
	}
	return decisionOf(response)
}

func (l *limiter) refuse(w http.ResponseWriter, r *http.Request, decision Decision, err error) {
	switch ctx := r.Context(); {
	case err == nil && l.Refusal != nil:
		decision.Header, decision.Results = decision.Header.Clone(), slices.Clone(decision.Results)
		refusing := &refusalWriter{ResponseWriter: w, fixed: decision.Header.Clone()}
		l.Refusal(refusing, r, decision)
		refusing.WriteHeader(http.StatusTooManyRequests)
	case err == nil:
		refusal := tooMany(decision).reply()
		maps.Copy(refusal.header, decision.Header)
		refusal.send(w)
	case errors.Is(err, errDeniedWithoutShard):
		unavailable(err.Error()).reply().send(w)
	case refusalIn(err).Status != 0:
		// A limit that can never be checked must not let everything pass.
		if l.logged.mistake.isDue(logEvery) {
			l.client.log().ErrorContext(ctx, "onceward: a limit can't be checked", "error", err)
		}
		unavailable("this API has a limit that can't be checked; its owner finds the reason in the log").reply().send(w)
	default:
		if !errors.Is(err, transport.ErrOutage) && ctx.Err() == nil && l.logged.overload.isDue(logEvery) {
			l.client.log().WarnContext(ctx, "onceward: no node decides about a limit, and that is no outage, so requests get 503", "error", err)
		}
		unavailable("the limit can't be checked now").reply().send(w)
	}
}

// end resets the key or settles the lease. status is 0 if it is unknown, as when the client has left before it.
func (a *admission) end(status int, isWhole bool) {
	if slices.Contains(a.Resets, status) {
		a.reset()
	}
	if a.lease == nil {
		return
	}
	// Without a status, the request counts. Otherwise a client could guess for free by hanging up.
	isCounted := a.Counts == nil || status == 0 || slices.Contains(a.Counts, status)
	a.lease.settle(func(estimate item) int64 {
		if !isCounted || slices.Contains(a.Slots, estimate.name()) {
			return 0
		} else if slices.Contains(a.reserves, estimate.name()) {
			return a.costs.settle(estimate, isWhole)
		}
		return *estimate.Cost
	}, a.Timeout)
}

// reset clears the key. If that fails, the key only keeps its count.
func (a *admission) reset() {
	ctx := context.WithoutCancel(a.request.Context())
	// Anybody could clear the count of an address by logging in to an account of their own.
	if !a.isOwnKey {
		if a.logged.noKey.isDue(logEvery) {
			a.client.log().WarnContext(ctx, "onceward: Resets has cleared nothing, because Key has returned nothing. Leave such requests out with When")
		}
		return
	}
	for _, policy := range a.Limits {
		call := post(transport.Other, "/v1/limits/reset", "", itemOf(policy, a.key, 0, "").bucket())
		if err := a.client.expect(ctx, call, a.Timeout, nil); err != nil {
			a.client.log().WarnContext(ctx, "onceward: a limit was not reset", "policy", policy, "error", err)
		}
	}
}

// A refusalWriter keeps the status and the headers of a 429, whatever the option Refusal writes.
type refusalWriter struct {
	http.ResponseWriter
	fixed     http.Header
	isStarted bool
}

func (w *refusalWriter) WriteHeader(int) {
	if !w.isStarted {
		w.isStarted = true
		maps.Copy(w.Header(), w.fixed)
		w.ResponseWriter.WriteHeader(http.StatusTooManyRequests)
	}
}

func (w *refusalWriter) Write(data []byte) (int, error) {
	w.WriteHeader(http.StatusTooManyRequests)
	return w.ResponseWriter.Write(data)
}
