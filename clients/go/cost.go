package onceward

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
)

const costMax = 1_000_000_000_000

// SetCost replaces the estimates of [RateLimitOptions.Reserve] by the real cost of the request. Call it before the
// handler returns. If it names policies, it sets only theirs.
//
// The cost stands even if the client hangs up or the handler panics. Without one, a response with 2xx or 101 costs the
// estimate, and any other costs nothing. A stream that panics or passes its deadline before its first byte counts as a 500.
func SetCost(ctx context.Context, cost int64, policies ...string) error {
	costs, _ := ctx.Value(costsKey{}).(*costs)
	if costs == nil {
		return errors.New("onceward: this request has passed no RateLimit with the option Reserve")
	} else if cost < 0 || cost > costMax {
		return fmt.Errorf("onceward: a cost must be from 0 to %d, not %d", int64(costMax), cost)
	}
	costs.mu.Lock()
	defer costs.mu.Unlock()
	if costs.isSettled {
		return errors.New("onceward: the cost comes too late, because its reservation is settled")
	}
	for _, policy := range policies {
		if !slices.Contains(costs.policies, policy) {
			return fmt.Errorf("onceward: nothing is reserved under the policy %q", policy)
		}
	}
	if len(policies) == 0 {
		policies = []string{anyPolicy}
	}
	for _, policy := range policies {
		costs.amounts[policy] = cost
	}
	return nil
}

type costsKey struct{}

// anyPolicy has the cost of all policies without one of their own.
const anyPolicy = ""

// costs is what a request really costs. All its limits share one.
type costs struct {
	mu sync.Mutex
	// policies are those with an estimate.
	policies  []string
	amounts   map[string]int64
	isSettled bool
}

// contextWithCosts lets the handler set the costs of these policies.
func contextWithCosts(ctx context.Context, policies []string) (context.Context, *costs) {
	known, _ := ctx.Value(costsKey{}).(*costs)
	if known == nil {
		known = &costs{amounts: map[string]int64{}}
		ctx = context.WithValue(ctx, costsKey{}, known)
	}
	known.mu.Lock()
	defer known.mu.Unlock()
	known.policies = append(known.policies, policies...)
	return ctx, known
}

// isAnySet returns whether the work has set a cost under any policy.
func (c *costs) isAnySet() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.amounts) > 0
}

// settle returns the cost under a policy, if one was set. A later one comes too late.
func (c *costs) settle(policy string) (cost int64, isSet bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isSettled = true
	if cost, isSet = c.amounts[policy]; !isSet {
		cost, isSet = c.amounts[anyPolicy]
	}
	return cost, isSet
}
