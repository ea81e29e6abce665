package onceward

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"onceward/internal/transport"
)

const (
	// leaseRenewMax is how long a lease is renewed. After that, the slot of a response that never ends is free again.
	leaseRenewMax = time.Hour
	// These bound the settlements and refunds of unconfirmed items: those that run at once, and those that run or wait.
	// In an outage, each request leaves such items.
	unconfirmedRunningMax = 100
	unconfirmedQueuedMax  = 10_000
)

// charges are what one check has taken, until its settlement: slots and estimates under a lease, and the final costs under
// quotas.
//
// A slot must not stay taken for work that has ended, and a quota must not be charged for work that never began. So a
// settlement or a refund goes on in the background if its timeout passes.
type charges struct {
	client *Client
	// ctx has the values of the check's context, and never ends.
	ctx context.Context
	// id is the request_id of a check with a lease, and otherwise its retry_id.
	id           string
	lease        time.Duration
	items        []chargedItem
	stopRenewing func()
}

type chargedItem struct {
	item
	isLeased bool
	// An item is confirmed if its shard has admitted it. Any other may have been taken by a shard that responded too late.
	isConfirmed bool
	// isQuota is false for an unconfirmed item.
	isQuota bool
}

// check sends a check with a new id, which all its tries share. Items with only inline rates and no lease need none.
//
// It returns the charges if the check may have taken anything that needs a settlement or a refund, even if it is refused or
// has failed. Otherwise they are nil.
func (c *Client) check(ctx context.Context, call *transport.Call, items []item, lease time.Duration, send func() (*transport.Response, error)) (Decision, *charges, error) {
	id, decision := "", Decision{}
	if lease > 0 {
		id = addID(call, "request_id")
	} else if slices.ContainsFunc(items, func(i item) bool { return i.Policy != "" }) {
		id = addID(call, "retry_id")
	}
	response, err := send()
	if err == nil {
		decision, err = c.decisionOf(response, items)
	}
	isClear := response != nil && call.Tries == 1 && !slices.ContainsFunc(decision.Results, isDegraded)
	if id == "" || call.Tries == 0 || (isClear && !decision.Allowed) {
		return decision, nil, err
	}
	var taken []chargedItem
	for index, item := range items {
		charged := chargedItem{item: item, isLeased: lease > 0 && item.Reserve == nil}
		if decision.Allowed && index < len(decision.Results) && !isDegraded(decision.Results[index]) {
			charged.isConfirmed, charged.isQuota = true, decision.Results[index].Period != nil
		}
		if charged.isLeased || c.mayBeQuota(charged) {
			taken = addCharge(taken, charged)
		}
	}
	if len(taken) == 0 {
		return decision, nil, err
	}
	return decision, &charges{client: c, ctx: context.WithoutCancel(ctx), id: id, lease: lease, items: taken}, err
}

// addID adds a field with a new id to the JSON object in a call's body.
func addID(call *transport.Call, field string) string {
	id := newID()
	call.Body = slices.Concat(call.Body[:len(call.Body)-1], []byte(`,"`+field+`":"`+id+`"}`))
	return id
}

// addCharge adds up the costs of a bucket that a check names twice, as a node does.
func addCharge(taken []chargedItem, added chargedItem) []chargedItem {
	index := slices.IndexFunc(taken, func(known chargedItem) bool { return known.bucket() == added.bucket() })
	if index < 0 {
		return append(taken, added)
	}
	sum := *taken[index].Cost + *added.Cost
	taken[index].Cost = &sum
	return taken
}

func (c *Client) mayBeQuota(charged chargedItem) bool {
	return charged.isQuota || (!charged.isConfirmed && charged.Policy != "" && !c.policies.get(charged.Policy).isRate)
}

// renewFor keeps the confirmed slots and estimates until the settlement, or for this long. It goes on after a refusal,
// because each item is renewed by itself.
func (c *charges) renewFor(limit time.Duration) {
	var buckets []item
	for _, charged := range c.items {
		if charged.isLeased && charged.isConfirmed {
			buckets = append(buckets, charged.bucket())
		}
	}
	if len(buckets) == 0 {
		return
	}
	began := time.Now()
	c.stopRenewing = keepRenewing(c.ctx, c.lease, func(ctx context.Context) bool {
		if time.Since(began) > limit {
			return false
		}
		err := c.client.expect(ctx, limitsCall(transport.Lease, "extend", buckets, c.id, c.lease), c.client.deadline, nil)
		if err != nil && ctx.Err() == nil {
			c.client.log().WarnContext(ctx, "onceward: the lease of a limit was not renewed", "error", err)
		}
		return true
	})
}

// giveBack frees and refunds in the background what a check that was not admitted may have taken.
func (c *charges) giveBack() {
	if c != nil {
		c.settle(func(item) int64 { return 0 }, true, 0)
	}
}

// settle replaces the estimates by their costs, and waits for that up to the timeout. With refundsQuotas, nothing is
// charged under any quota, with a lease or without.
func (c *charges) settle(costOf func(estimate item) int64, refundsQuotas bool, timeout time.Duration) {
	if c.stopRenewing != nil {
		c.stopRenewing()
	}
	for _, call := range c.settlements(false, costOf, refundsQuotas) {
		c.sendUnconfirmed(call)
	}
	calls := c.settlements(true, costOf, refundsQuotas)
	if len(calls) == 0 {
		return
	}
	waiting, settled := context.WithTimeout(c.ctx, timeout)
	c.client.background.start(func() {
		defer settled()
		var all sync.WaitGroup
		for _, call := range calls {
			all.Add(1)
			go func() {
				defer all.Done()
				c.sendConfirmed(call)
			}()
		}
		all.Wait()
	})
	<-waiting.Done()
}

// settlements returns the calls for the confirmed or the unconfirmed items: one for all that are leased, and one for each
// other item that is refunded.
func (c *charges) settlements(areConfirmed bool, costOf func(estimate item) int64, refundsQuotas bool) (calls []*transport.Call) {
	var leased []item
	for _, charged := range c.items {
		switch isRefunded := refundsQuotas && c.client.mayBeQuota(charged); {
		case charged.isConfirmed != areConfirmed:
		case charged.isLeased && isRefunded:
			leased = append(leased, itemOf(charged.name(), charged.Key, 0, ""))
		case charged.isLeased:
			leased = append(leased, itemOf(charged.name(), charged.Key, costOf(charged.item), ""))
		case isRefunded:
			calls = append(calls, refundCall(charged.item, c.id))
		}
	}
	if len(leased) > 0 {
		calls = append(calls, limitsCall(transport.Lease, "settle", leased, c.id, 0))
	}
	return calls
}

func (c *charges) sendConfirmed(call *transport.Call) {
	if err := c.client.expect(c.ctx, call, backgroundMax, nil); err != nil && call.Path == refundPath {
		c.client.log().ErrorContext(c.ctx, "onceward: a quota was not refunded", "error", err)
	} else if err != nil {
		c.client.log().ErrorContext(c.ctx, "onceward: the lease of a limit was not settled", "error", err)
	}
}

// sendUnconfirmed reports no failure, because there may be nothing to give back. A shutdown waits only for its first try.
func (c *charges) sendUnconfirmed(call *transport.Call) {
	select {
	case c.client.unconfirmedQueued <- struct{}{}:
	default:
		return
	}
	firstTry, tried := context.WithTimeout(c.ctx, transport.TryMax)
	c.client.background.start(func() { <-firstTry.Done() })
	go func() {
		defer func() { <-c.client.unconfirmedQueued }()
		err := c.sendInTurn(call)
		tried()
		// A try of the check may still be on its way. It takes nothing after a settlement, but is charged again after a refund.
		if refusalIn(err).Status == http.StatusNotFound || (err == nil && call.Path == refundPath) {
			time.Sleep(transport.TryMax)
			_ = c.sendInTurn(call)
		}
	}()
}

func (c *charges) sendInTurn(call *transport.Call) error {
	waiting, cancel := context.WithTimeout(c.ctx, backgroundMax)
	defer cancel()
	select {
	case c.client.unconfirmedRunning <- struct{}{}:
		defer func() { <-c.client.unconfirmedRunning }()
		return c.client.expect(c.ctx, call, backgroundMax, nil)
	case <-waiting.Done():
		return waiting.Err()
	}
}
