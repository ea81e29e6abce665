package onceward

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"onceward/internal/transport"
)

// Never is the RetryAfter of a refusal that no waiting ends.
const Never time.Duration = math.MaxInt64

// A Limit names one bucket, and what a check takes from it.
type Limit struct {
	// Policy is the name of a stored policy, or a rate like "100/minute".
	Policy string
	Key    string
	// Cost is the number of tokens. The default is 1.
	Cost int64
	// Plan replaces the plan that is assigned to the key.
	Plan string
	// Final makes the cost no estimate: a reservation takes it like a check, and doesn't settle it.
	Final bool
}

// A Result is the state of one limit after a check.
type Result struct {
	Allowed   bool   `json:"allowed"`
	Policy    string `json:"policy"`
	Limit     int64  `json:"limit"`
	Remaining int64  `json:"remaining"`
	// RetryAfter is the time until the cost would be admitted, or [Never].
	RetryAfter time.Duration `json:"-"`
	// ResetAfter is the time until the bucket is full, or the quota is renewed.
	ResetAfter time.Duration `json:"-"`
	// Reason says what has run out: "rate", "quota", "slots", "no_plan" or "banned".
	Reason string `json:"reason"`
	// Degraded is "local", "allowed" or "denied" if the policy's on_unavailable has decided. It is also "local" if a
	// limiter has decided by itself, because all nodes are down.
	Degraded string `json:"degraded"`
	// OnUnavailable is "deny" if the policy fails closed, and "allow" if it lets everything pass in an outage.
	OnUnavailable string `json:"on_unavailable"`

	// These are set for plans, quotas and reservations.
	Plan     string  `json:"plan"`
	Used     int64   `json:"used"`
	Reserved int64   `json:"reserved"`
	Debt     int64   `json:"debt"`
	Period   *Period `json:"period"`
	DeniedBy string  `json:"denied_by"`

	// Overridden is true if the key has an override of its own.
	Overridden bool `json:"overridden"`

	// A Shadow allows everything, and WouldRefuse is its verdict.
	Shadow      bool `json:"shadow"`
	WouldRefuse bool `json:"would_refuse"`
}

// A Period is the time for which a quota counts.
type Period struct {
	Start time.Time `json:"start"`
	End   time.Time `json:"end"`
}

// A Decision is the outcome of a check. Its Result is that of the limit that refuses longest, or else has the smallest
// share left.
type Decision struct {
	Result
	// Results has one element for each limit.
	Results []Result
	// Header has RateLimit and Retry-After, for your own response.
	Header http.Header
}

// Check takes one token from a bucket. A refusal is a decision, and no error.
func (c *Client) Check(ctx context.Context, policy, key string) (Decision, error) {
	return c.CheckAll(ctx, "", Limit{Policy: policy, Key: key})
}

// CheckAll takes tokens from up to 16 limits, or from none of them.
//
// Without a requestID, a quota counts the check once, and is refunded in the background if it fails. Rates are answered from
// memory, and may count twice if a response is lost. With a requestID, all limits count once, also if you repeat the call,
// and it waits for the cluster's log.
func (c *Client) CheckAll(ctx context.Context, requestID string, limits ...Limit) (Decision, error) {
	items, err := itemsOf(limits)
	if err = cmp.Or(err, checkText("request_id", requestID)); err != nil {
		return Decision{}, err
	}
	call := limitsCall(transport.Check, "check", items, requestID, 0)
	send := func() (*transport.Response, error) { return c.transport.Do(ctx, call, c.deadline) }
	if requestID != "" {
		response, err := send()
		if err != nil {
			return Decision{}, err
		}
		return c.decisionOf(response, items)
	}
	decision, charges, err := c.check(ctx, call, items, 0, send)
	if !decision.Allowed {
		charges.giveBack()
	}
	return decision, err
}

// An item is a limit as the API takes it.
type item struct {
	Policy  string `json:"policy,omitempty"`
	Rate    string `json:"rate,omitempty"`
	Key     string `json:"key"`
	Cost    *int64 `json:"cost,omitempty"`
	Plan    string `json:"plan,omitempty"`
	Reserve *bool  `json:"reserve,omitempty"`
	// Anonymous tells a node that the key is an address behind a scope, and no customer.
	Anonymous bool `json:"anonymous,omitempty"`
}

func itemsOf(limits []Limit) (items []item, err error) {
	if len(limits) == 0 {
		return nil, errors.New("onceward: a check needs at least one limit")
	}
	for _, limit := range limits {
		items = append(items, itemOf(limit.Policy, limit.Key, cmp.Or(limit.Cost, 1), limit.Plan))
		err = cmp.Or(err, checkText("key", limit.Key))
	}
	return items, err
}

func itemOf(policy, key string, cost int64, plan string) item {
	if isRate(policy) {
		return item{Rate: policy, Key: key, Cost: &cost, Plan: plan}
	}
	return item{Policy: policy, Key: key, Cost: &cost, Plan: plan}
}

// name is the policy or the rate, as the user has written it.
func (i item) name() string {
	return cmp.Or(i.Policy, i.Rate)
}

// bucket returns the item without its cost and plan.
func (i item) bucket() item {
	return item{Policy: i.Policy, Rate: i.Rate, Key: i.Key}
}

func limitsCall(kind transport.Kind, operation string, items []item, requestID string, lease time.Duration) *transport.Call {
	return post(kind, "/v1/limits/"+operation, items[0].name()+"\n"+items[0].Key, struct {
		Checks    []item `json:"checks"`
		RequestID string `json:"request_id,omitempty"`
		LeaseMs   int64  `json:"lease_ms,omitempty"`
	}{items, requestID, lease.Milliseconds()})
}

const refundPath = "/v1/limits/refund"

func refundCall(charged item, requestID string) *transport.Call {
	return post(transport.Lease, refundPath, charged.name()+"\n"+charged.Key, struct {
		item
		RequestID string `json:"request_id"`
	}{itemOf(charged.name(), charged.Key, *charged.Cost, ""), requestID})
}

// decisionOf reads the response to a check, and remembers what it says about the policies. It returns the refusal if the
// node has not decided.
func (c *Client) decisionOf(response *transport.Response, items []item) (Decision, error) {
	var body struct {
		Results []struct {
			Result
			RetryAfterMs *int64 `json:"retry_after_ms"`
			ResetAfterMs int64  `json:"reset_after_ms"`
		} `json:"results"`
	}
	if unmarshal(response, &body) != nil || len(body.Results) == 0 {
		return Decision{}, errorOf(response)
	}
	decision := Decision{Header: http.Header{}}
	for index, given := range body.Results {
		result := given.Result
		result.ResetAfter = milliseconds(given.ResetAfterMs)
		if given.RetryAfterMs != nil {
			result.RetryAfter = milliseconds(*given.RetryAfterMs)
		} else if !result.Allowed {
			result.RetryAfter = Never
		}
		if index < len(items) && items[index].Policy != "" {
			c.policies.record(items[index].Policy, result)
			c.policies.learnNumbers(items[index], result, response.Header.Get("Ratelimit-Policy"), response.Status == http.StatusOK)
		}
		decision.Results = append(decision.Results, result)
	}
	decision.Result = nearestOf(decision.Results)
	decision.WouldRefuse = slices.ContainsFunc(decision.Results, func(result Result) bool { return result.WouldRefuse })
	for name, values := range response.Header {
		if strings.HasPrefix(name, "Ratelimit") || name == "Retry-After" {
			decision.Header[name] = values
		}
	}
	return decision, nil
}

func nearestOf(results []Result) Result {
	return slices.MinFunc(results, func(a, b Result) int { return cmp.Compare(a.rank(), b.rank()) })
}

// rank puts the limit that refuses longest first, and then the one with the smallest share left. Shadows come last.
func (r Result) rank() float64 {
	share := float64(r.Remaining) / float64(max(r.Limit, 1))
	if !r.Allowed {
		return -1 - r.RetryAfter.Seconds()
	} else if r.Shadow {
		return 2 + share
	}
	return share
}

// milliseconds saturates, because a large debt can take longer than a Duration holds.
func milliseconds(count int64) time.Duration {
	return time.Duration(min(count, Never.Milliseconds())) * time.Millisecond
}
