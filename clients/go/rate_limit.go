package onceward

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"onceward/internal/fallback"
	"onceward/internal/transport"
)

// A key of more than keyBytesMax is replaced by its hash.
const keyBytesMax = 512

// RateLimit returns middleware that checks limits before a request reaches its handler. Responses get the RateLimit
// headers, and a request over a limit gets 429. It panics if an option is wrong, or if, before the first request, another
// limiter of this client has an equal rate and neither has a Scope.
func (c *Client) RateLimit(options RateLimitOptions) func(http.Handler) http.Handler {
	l := &limiter{client: c}
	l.RateLimitOptions, l.reserves = options.checked()
	if names := slices.Concat(l.Limits, l.Slots, l.reserves); l.Scope == "" {
		c.rates.claim(names, c.log())
	} else if l.Key == nil && slices.ContainsFunc(names, isStoredPolicy) {
		c.log().Warn("onceward: with Scope, the keys of a limit are no addresses, so no exempt address or range matches. "+
			"Leave out Scope, and use a policy for each purpose", "scope", l.Scope)
	}
	return func(next http.Handler) http.Handler {
		if l.Resets != nil {
			refuseWholeEngine(next, "a limit with Resets")
		}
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
	// charges is nil if there is nothing to settle or refund, and costs without the option Reserve.
	charges *charges
	costs   *costs
	// isInOutage is true if no node has decided, and counted has what the process has then counted by itself.
	isInOutage bool
	counted    []fallback.Verdict
	// outer is the nearest admission further outside that has charges.
	outer *admission
	// isWaived is true if later middleware has kept the request from its handler.
	isWaived atomic.Bool
	// handlerStatus is set if later middleware has replaced the handler's response.
	handlerStatus atomic.Int64
}

type admissionKey struct{}

// waive notes that the request never reaches its handler, so that its estimates and quotas come back. Call it before the
// response is written.
func waive(ctx context.Context) {
	for a, _ := ctx.Value(admissionKey{}).(*admission); a != nil; a = a.outer {
		a.isWaived.Store(true)
	}
}

// chargeAs notes the status of a handler whose response is replaced because it isn't stored yet. The retry is a replay, which
// is free, so this request must pay for the work.
func chargeAs(ctx context.Context, status int) {
	for a, _ := ctx.Value(admissionKey{}).(*admission); a != nil; a = a.outer {
		a.handlerStatus.Store(int64(status))
	}
}

func (l *limiter) hasLease() bool {
	return len(l.Slots)+len(l.reserves) > 0 || l.Counts != nil
}

func (l *limiter) serve(w http.ResponseWriter, r *http.Request, next http.Handler) {
	l.client.rates.noteRequest()
	a := &admission{limiter: l, request: r}
	defer func() { removeUploads(a.request, r) }()
	if len(l.reserves) > 0 {
		ctx, costs := contextWithCosts(r.Context(), l.reserves)
		a.request, a.costs = r.WithContext(ctx), costs
	}
	items, err := a.items()
	if err == nil && len(items) == 0 {
		next.ServeHTTP(w, a.request)
		return
	}
	var decision Decision
	if err == nil {
		decision, err = a.check(items)
	}
	if errors.Is(err, transport.ErrOutage) {
		decision, err = a.fallBack(items, err)
	}
	if !decision.Allowed {
		a.charges.giveBack()
		waive(r.Context())
		if attempt := requestAttemptOf(r.Context()); attempt != nil {
			attempt.Release()
		}
		l.refuse(w, r, decision, err)
		return
	}
	a.reportFailOpen(uncheckedItems(items, decision))
	maps.Copy(w.Header(), limitHeaders(w.Header(), decision))
	if a.charges != nil {
		a.charges.renewFor(leaseRenewMax)
		a.outer, _ = r.Context().Value(admissionKey{}).(*admission)
		a.request = a.request.WithContext(context.WithValue(a.request.Context(), admissionKey{}, a))
	}
	if a.charges != nil || (a.counted != nil && l.Counts != nil) || l.Resets != nil {
		l.serveAndSettle(w, a.request, next, a.end)
	} else {
		next.ServeHTTP(w, a.request)
	}
}

// uncheckedItems returns the items that a node has let pass because of on_unavailable: allow.
func uncheckedItems(items []item, decision Decision) (unchecked []item) {
	for index, result := range decision.Results[:min(len(items), len(decision.Results))] {
		if result.Degraded == "allowed" {
			unchecked = append(unchecked, items[index])
		}
	}
	return unchecked
}

// reportFailOpen calls the hook, whose panic must not fail the request.
func (a *admission) reportFailOpen(items []item) {
	if len(items) == 0 || a.client.onFailOpen == nil {
		return
	}
	defer func() {
		if cause := recover(); cause != nil {
			a.client.log().ErrorContext(a.request.Context(), "onceward: OnFailOpen has panicked", "error", cause)
		}
	}()
	policies := make([]string, len(items))
	for index, item := range items {
		policies[index] = item.name()
	}
	a.client.onFailOpen(policies)
}

// items also chooses the key.
func (a *admission) items() (items []item, err error) {
	r, cost, plan := a.request, int64(1), ""
	if a.When != nil && !a.When(r) {
		return nil, nil
	}
	if a.Cost != nil {
		cost = a.Cost(r)
	}
	if cost == 0 && len(a.Slots)+len(a.reserves) == 0 {
		return nil, nil
	}
	if err := a.chooseKey(); err != nil {
		return nil, err
	}
	if a.Plan != nil {
		plan = a.Plan(r)
	}
	add := func(policy string, cost int64) {
		// A node takes a greater cost for a mistake, but it is only one more that can never fit.
		item := itemOf(policy, a.key, min(cost, costMax), "")
		if item.Policy != "" {
			item.Plan, item.Anonymous = plan, a.Scope != "" && !a.isOwnKey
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
	return items, nil
}

func (a *admission) chooseKey() (err error) {
	if a.Key != nil {
		if a.key, err = callKey(a.Key, a.request); err != nil {
			return err
		}
	}
	if a.isOwnKey = a.key != ""; !a.isOwnKey {
		if a.key = a.client.ClientAddress(a.request); a.key == UnknownAddress {
			return errUnknownAddress
		}
		if a.key == noAddress && a.logged.noAddress.isDue(logEvery) {
			a.client.log().WarnContext(a.request.Context(), "onceward: a request has neither a Key nor an address, and all such requests share one bucket")
		}
	}
	if a.Scope != "" {
		a.key = a.Scope + ":" + a.key
	}
	if len(a.key) > keyBytesMax || !utf8.ValidString(a.key) {
		a.key = digest([]byte(a.key))
	}
	return nil
}

var errDeniedWithoutShard = errors.New("a policy denies while its shard is unavailable")

// check returns an empty decision with an error. It sets the charges.
func (a *admission) check(items []item) (decision Decision, err error) {
	var lease time.Duration
	if a.hasLease() {
		lease = a.Lease
	}
	ctx, call, sentAt := a.request.Context(), limitsCall(transport.Check, "check", items, "", lease), time.Now()
	withoutID := call.Body
	if refusal, isKnown := a.refusals.recall(withoutID, sentAt); isKnown {
		return refusal, nil
	}
	status := 0
	decision, a.charges, err = a.client.check(ctx, call, items, lease, func() (*transport.Response, error) {
		response, err := a.client.transport.Decide(ctx, call, a.Timeout)
		if err == nil {
			status = response.Status
		}
		return response, err
	})
	if status >= 500 {
		return Decision{}, errDeniedWithoutShard
	} else if err == nil && lease == 0 {
		a.refusals.note(withoutID, decision, sentAt, time.Now())
	}
	return decision, err
}

func (l *limiter) refuse(w http.ResponseWriter, r *http.Request, decision Decision, err error) {
	switch ctx := r.Context(); {
	case err == nil && l.Refusal != nil:
		refusing := &refusalWriter{ResponseWriter: w, fixed: limitHeaders(w.Header(), decision).Clone()}
		decision.Header, decision.Results = decision.Header.Clone(), slices.Clone(decision.Results)
		l.Refusal(refusing, r, decision)
		refusing.WriteHeader(http.StatusTooManyRequests)
	case err == nil:
		refusal := tooMany(decision).reply()
		maps.Copy(refusal.header, limitHeaders(w.Header(), decision))
		refusal.send(w)
	case errors.Is(err, errDeniedWithoutShard):
		unavailable(err.Error()).reply().send(w)
	case errors.Is(err, errUnknownAddress):
		if l.logged.mistake.isDue(logEvery) {
			l.client.log().ErrorContext(ctx, "onceward: a limit can't be checked", "error", err)
		}
		unavailable(err.Error()).reply().send(w)
	case refusalIn(err).Status != 0:
		// A limit that can never be checked must not let everything pass.
		if l.logged.mistake.isDue(logEvery) {
			l.client.log().ErrorContext(ctx, "onceward: a limit can't be checked", "error", err)
		}
		unavailable("this API has a limit that can't be checked; its owner finds the reason in the log").reply().send(w)
	case hasLeft(r):
		callerLeft.reply().send(w)
	default:
		if !errors.Is(err, transport.ErrOutage) && ctx.Err() == nil && l.logged.overload.isDue(logEvery) {
			l.client.log().WarnContext(ctx, "onceward: no node decides about a limit, and that is no outage, so requests get 503", "error", err)
		}
		unavailable("the limit can't be checked now").reply().send(w)
	}
}

// end resets the key or settles the charges. status is 0 if it is unknown, as when the client has left before it.
func (a *admission) end(status int, hasFailedBeforeBody bool) {
	status = cmp.Or(int(a.handlerStatus.Load()), status)
	if slices.Contains(a.Resets, status) {
		a.reset()
	} else if a.counted != nil && !a.isCounted(status) {
		memoryOfProcess.GiveBack(a.counted)
	}
	if a.charges == nil {
		return
	}
	outcome := status
	if hasFailedBeforeBody {
		outcome = http.StatusInternalServerError
	}
	costOf := func(estimate chargedItem) int64 { return a.costOf(estimate, status, outcome) }
	a.charges.settle(costOf, a.isWaived.Load() || isFreeUnderQuota(outcome), a.Timeout)
}

// isFreeUnderQuota returns whether the app doesn't know the caller, has refused it by a limit, or has failed. With the option
// Counts, all items are leased, so that decides instead.
func isFreeUnderQuota(status int) bool {
	return status == http.StatusUnauthorized || status == http.StatusTooManyRequests || status >= 500
}

// isCounted is true without a status. Otherwise a client could guess for free by hanging up.
func (a *admission) isCounted(status int) bool {
	return a.Counts == nil || status == 0 || slices.Contains(a.Counts, status)
}

// costOf returns what the request pays for a leased item. outcome is the status, or 500 if the response has failed before its body.
func (a *admission) costOf(estimate chargedItem, status, outcome int) int64 {
	if !a.isCounted(status) || slices.Contains(a.Slots, estimate.name()) || (a.isWaived.Load() && a.client.mayBeQuota(estimate)) {
		return 0
	} else if !slices.Contains(a.reserves, estimate.name()) {
		return *estimate.Cost
	}
	switch cost, isSet := a.costs.settle(estimate.name()); {
	case a.isWaived.Load():
		return 0
	case isSet:
		return cost
	case outcome >= 300 && !slices.Contains(a.Counts, outcome):
		return 0
	}
	return *estimate.Cost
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
		bucket := itemOf(policy, a.key, 0, "").bucket()
		// The count of an earlier outage may still be running.
		if memoryOfProcess.Reset(a.client.policies.bucketOf(bucket)); a.isInOutage {
			continue
		}
		call := post(transport.Other, "/v1/limits/reset", "", bucket)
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
