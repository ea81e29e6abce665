package onceward

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"onceward/internal/transport"
)

// reservationLease is how long the slots and estimates of [Client.Reserve] outlive a dead process.
const reservationLease = 30 * time.Second

// A RateLimitedError means that a limit has refused a reservation. Nothing was taken.
type RateLimitedError struct {
	Decision Decision
}

func (e *RateLimitedError) Error() string {
	return fmt.Sprintf("onceward: the limit %s refuses the reservation: %s", e.Decision.Policy, e.Decision.Reason)
}

// A Reservation has the slots and estimates that [Client.Reserve] holds for its work.
type Reservation struct {
	Decision Decision
	// costs is a context for [SetCost], apart from that of any request around the work.
	costs context.Context
}

// SetCost replaces the estimates by the real cost of the work. If it names policies, it sets only theirs.
func (r *Reservation) SetCost(cost int64, policies ...string) error {
	return SetCost(r.costs, cost, policies...)
}

// Reserve takes slots and estimates from up to 16 limits, or from none of them, and holds them while work runs. If a limit
// refuses, the error is a [*RateLimitedError]. Otherwise it returns the error of work.
//
// However work ends, its slots are freed and its cost is settled. A cost that was set stands. Without one, work that
// succeeds pays the estimate. Work that returns an error or panics pays nothing, not even under a Final quota.
func (c *Client) Reserve(ctx context.Context, limits []Limit, work func(*Reservation) error) error {
	items, err := leasedItemsOf(limits)
	if err != nil {
		return err
	}
	call := limitsCall(transport.Check, "check", items, "", reservationLease)
	decision, charges, err := c.check(ctx, call, items, reservationLease, func() (*transport.Response, error) {
		return c.transport.Do(ctx, call, c.deadline)
	})
	if !decision.Allowed {
		charges.giveBack()
		if err == nil {
			err = &RateLimitedError{decision}
		}
		return err
	}
	var policies []string
	for _, reserved := range reservedBuckets(items) {
		policies = append(policies, reserved.name())
	}
	costsContext, costs := contextWithCosts(context.Background(), policies)
	charges.renewFor(Never)
	hasSucceeded := false
	defer func() {
		charges.settle(func(estimate chargedItem) int64 {
			if cost, isSet := costs.settle(estimate.name()); isSet || !hasSucceeded {
				return cost
			}
			return *estimate.Cost
		}, !hasSucceeded && !costs.isAnySet(), c.deadline)
	}()
	err = work(&Reservation{decision, costsContext})
	hasSucceeded = err == nil
	return err
}

// Lease reserves like [Client.Reserve], for work that another process does. A refusal is a decision, and no error. That
// process calls [Client.ExtendLease] and [Client.SettleLease] with the same requestID and limits.
func (c *Client) Lease(ctx context.Context, requestID string, lease time.Duration, limits []Limit) (Decision, error) {
	items, err := leaseItemsOf(requestID, limits)
	if err != nil {
		return Decision{}, err
	} else if lease < leaseMin {
		return Decision{}, errShortLease
	}
	response, err := c.transport.Do(ctx, limitsCall(transport.Check, "check", items, requestID, lease), c.deadline)
	if err != nil {
		return Decision{}, err
	}
	return c.decisionOf(response, items)
}

// ExtendLease makes a lease of [Client.Lease] last this long from now.
func (c *Client) ExtendLease(ctx context.Context, requestID string, lease time.Duration, limits []Limit) error {
	items, err := leaseItemsOf(requestID, limits)
	if err != nil {
		return err
	} else if lease < leaseMin {
		return errShortLease
	}
	return c.expect(ctx, limitsCall(transport.Lease, "extend", reservedBuckets(items), requestID, lease), c.deadline, nil)
}

// SettleLease ends a lease of [Client.Lease]. costs has the real cost for each policy. A policy without one costs its estimate,
// so pass 0 for work that has failed.
func (c *Client) SettleLease(ctx context.Context, requestID string, limits []Limit, costs map[string]int64) error {
	items, err := leaseItemsOf(requestID, limits)
	if err != nil {
		return err
	}
	buckets := reservedBuckets(items)
	for policy := range costs {
		if !slices.ContainsFunc(buckets, func(bucket item) bool { return bucket.name() == policy }) {
			return fmt.Errorf("onceward: nothing is reserved under the policy %q", policy)
		}
	}
	for index, bucket := range buckets {
		if cost, isSet := costs[bucket.name()]; isSet {
			buckets[index].Cost = &cost
		}
	}
	return c.expect(ctx, limitsCall(transport.Lease, "settle", buckets, requestID, 0), c.deadline, nil)
}

var errShortLease = errors.New("onceward: a lease must be at least 100 * time.Millisecond")

func leaseItemsOf(requestID string, limits []Limit) ([]item, error) {
	if requestID == "" {
		return nil, errors.New("onceward: a lease needs a requestID")
	} else if err := checkText("request_id", requestID); err != nil {
		return nil, err
	}
	return leasedItemsOf(limits)
}

// leasedItemsOf is [itemsOf] for a check with a lease.
func leasedItemsOf(limits []Limit) ([]item, error) {
	items, err := itemsOf(limits)
	if err != nil {
		return nil, err
	}
	for index, limit := range limits {
		if limit.Final {
			items[index].Reserve = new(bool)
		}
	}
	if len(reservedBuckets(items)) == 0 {
		return nil, errors.New("onceward: a reservation needs at least one limit that isn't Final")
	}
	return items, nil
}

// reservedBuckets names each bucket that a lease holds once.
func reservedBuckets(items []item) (buckets []item) {
	for _, checked := range items {
		if checked.Reserve == nil && !slices.Contains(buckets, checked.bucket()) {
			buckets = append(buckets, checked.bucket())
		}
	}
	return buckets
}
