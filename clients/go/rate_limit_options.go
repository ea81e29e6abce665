package onceward

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"time"
)

// checksMax is the number of limits that one check may have.
const checksMax = 16

// RateLimitOptions are the options of [Client.RateLimit]. One of Limits, Slots and Reserve is required. They form one
// check, which takes from all of them or from none.
type RateLimitOptions struct {
	// Limits are names of policies, rates like "100/minute", or lists like "200 per day; 50 per hour".
	Limits []string
	// Key names the request's bucket. The default is [Client.ClientAddress], also if Key returns "". With the default, a
	// request from a proxy gets 503, unless [Config.Proxies], Gin or Echo is set to trust that proxy.
	Key func(*http.Request) string
	// Cost returns the tokens that a request takes from Limits. 0 skips them. The default is 1.
	Cost func(*http.Request) int64
	// When selects the requests that are limited. The default is all.
	When func(*http.Request) bool
	// Scope is a prefix for keys, also under stored policies. Equal rates, keys and scopes share a bucket, even across apps.
	// Only one limiter of a client may have a given rate without a Scope.
	Scope string
	// Refusal writes the body of a 429, and may add headers. The status, Retry-After and the RateLimit headers stay.
	Refusal func(http.ResponseWriter, *http.Request, Decision)
	// While all nodes are down, FailOpen lets all requests pass, and FailClosed gives them 503. By default, each process then
	// enforces the limits by itself, a stored policy as its last result stated it. Requests get 503 if that result had
	// on_unavailable "deny", or if a policy in Slots or Reserve has had no result. Overload never lets them pass.
	FailOpen, FailClosed bool
	// Timeout is the wait for each node, and for a settlement. The default is 1 s.
	Timeout time.Duration
	// Plan names the request's plan in all stored policies. The default is the assigned plan, also if Plan returns "".
	Plan func(*http.Request) string

	// Slots are policies with the algorithm "concurrency". A request holds its slots until the handler returns.
	Slots []string
	// Reserve has an estimate for each of its policies. The handler replaces it with [SetCost].
	Reserve map[string]func(*http.Request) int64
	// Counts are the statuses that are charged. By default, a rate counts all, and a quota all but 401, 429 and 5xx.
	Counts []int
	// Resets are the statuses that clear the key, as after a login. They need Key, and exclude Counts, Slots and Reserve.
	// With a rate in Limits, they also need Scope.
	Resets []int
	// Lease is how long slots and estimates outlive a dead process. The default is 30 s.
	Lease time.Duration
}

// checked returns the options with their defaults and with one policy in each name, and the policies of Reserve.
func (o RateLimitOptions) checked() (_ RateLimitOptions, reserves []string) {
	o.Limits, o.Slots, o.Reserve = policiesIn(o.Limits...), policiesIn(o.Slots...), maps.Clone(o.Reserve)
	for policy, estimate := range o.Reserve {
		require(len(policiesIn(policy)) == 1 && estimate != nil, "Reserve must have one policy or rate for each estimate, and no nil")
		reserves = append(reserves, policy)
	}
	slices.Sort(reserves)
	names := slices.Concat(o.Limits, o.Slots, reserves)
	hasLease := len(names) > len(o.Limits) || o.Counts != nil
	slices.Sort(names)
	require(len(names) > 0, `RateLimit needs Limits like "100/minute", Slots or Reserve`)
	require(len(names) <= checksMax && (!hasLease || len(slices.Compact(slices.Clone(names))) == len(names)),
		"Limits, Slots and Reserve may name up to %d policies, and each of them once", checksMax)
	require(!slices.ContainsFunc(o.Slots, isRate), "Slots must name policies with the algorithm concurrency, not rates")
	require(!o.FailOpen || !o.FailClosed, "FailOpen and FailClosed exclude each other")
	require(o.Timeout == 0 || o.Timeout >= time.Millisecond, "Timeout must be at least a millisecond, like time.Second")
	require(o.Cost == nil || len(o.Limits) > 0, "Cost needs Limits; Reserve has its own estimates, and a request takes one slot")
	require(o.Plan == nil || slices.ContainsFunc(names, isStoredPolicy), "Plan needs a stored policy, because a rate has no plans")
	require(o.Counts == nil || (len(o.Counts) > 0 && areStatuses(o.Counts)), "Counts must have statuses, like 401 and 403")
	require(o.Counts == nil || len(names) > len(o.Slots), "Counts needs Limits or Reserve, because a slot is freed with every status")
	require(o.Resets == nil || (len(o.Resets) > 0 && areStatuses(o.Resets)), "Resets must have statuses, like 302")
	require(o.Resets == nil || (o.Key != nil && !hasLease), "Resets needs a Key that names the user, and no Counts, Slots or Reserve")
	require(o.Resets == nil || o.Scope != "" || !slices.ContainsFunc(names, isRate),
		"Resets would also clear the buckets of other limits with an equal rate: %s", howToScope(names))
	require(o.Lease == 0 || hasLease, "Lease needs Slots, Reserve or Counts")
	o.Timeout, o.Lease = cmp.Or(o.Timeout, time.Second), cmp.Or(o.Lease, 30*time.Second)
	require(o.Lease >= 100*time.Millisecond && o.Lease <= day, "Lease must be from 100 * time.Millisecond to 24 * time.Hour")
	return o, reserves
}

func isStoredPolicy(name string) bool {
	return !isRate(name)
}

func areStatuses(statuses []int) bool {
	return !slices.ContainsFunc(statuses, func(status int) bool { return status < 100 || status > 599 })
}
