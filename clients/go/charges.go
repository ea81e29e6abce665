package onceward

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"onceward/internal/transport"
)

// leaseRenewMax is how long a lease is renewed. After that, the slot of a response that never ends is free again.
const leaseRenewMax = time.Hour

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

// A settlement is a call that settles a lease or refunds a quota.
type settlement struct {
	call *transport.Call
	// items have the cost that is settled or refunded.
	items []item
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
		c.settle(func(chargedItem) int64 { return 0 }, true, 0)
	}
}

// settle replaces the estimates by their costs, and waits for that up to the timeout. With refundsQuotas, it also refunds the
// final costs under quotas.
func (c *charges) settle(costOf func(estimate chargedItem) int64, refundsQuotas bool, timeout time.Duration) {
	if c.stopRenewing != nil {
		c.stopRenewing()
	}
	for _, settlement := range c.settlements(false, costOf, refundsQuotas) {
		c.sendUnconfirmed(settlement.call)
	}
	settlements := c.settlements(true, costOf, refundsQuotas)
	if len(settlements) == 0 {
		return
	}
	waiting, settled := context.WithTimeout(c.ctx, timeout)
	c.client.inBackground(c.ctx, func(ctx context.Context) {
		defer settled()
		var all sync.WaitGroup
		for _, settlement := range settlements {
			all.Add(1)
			go func() {
				defer all.Done()
				c.sendConfirmed(ctx, settlement)
			}()
		}
		all.Wait()
	})
	<-waiting.Done()
}

// settlements returns those of the confirmed or the unconfirmed items: one for all that are leased, and one for each other
// item that is refunded.
func (c *charges) settlements(areConfirmed bool, costOf func(estimate chargedItem) int64, refundsQuotas bool) (all []settlement) {
	var leased []item
	for _, charged := range c.items {
		switch {
		case charged.isConfirmed != areConfirmed:
		case charged.isLeased:
			leased = append(leased, itemOf(charged.name(), charged.Key, costOf(charged), ""))
		case refundsQuotas && c.client.mayBeQuota(charged):
			all = append(all, settlement{refundCall(charged.item, c.id), []item{charged.item}})
		}
	}
	if len(leased) > 0 {
		all = append(all, settlement{limitsCall(transport.Lease, "settle", leased, c.id, 0), leased})
	}
	return all
}

func (c *charges) sending(call *transport.Call) step {
	return func(ctx context.Context, deadline time.Duration) error {
		return c.client.expect(ctx, call, deadline, nil)
	}
}

func (c *charges) sendConfirmed(ctx context.Context, settlement settlement) {
	send := c.sending(settlement.call)
	// The first turn doesn't queue, because a response waits for it.
	err := send(ctx, retryTurn)
	if errors.Is(err, ErrUnavailable) {
		err = c.client.results.retry(ctx, send)
	}
	if err == nil {
		return
	}
	failure := "onceward: the lease of a limit was not settled"
	if settlement.call.Path == refundPath {
		failure = "onceward: a quota was not refunded"
	}
	for _, item := range settlement.items {
		c.client.log().ErrorContext(c.ctx, failure, "policy", item.name(), "key", item.Key, "cost", *item.Cost, "error", err)
	}
}

// sendUnconfirmed reports no failure, because there may be nothing to give back. A shutdown waits only for its first try.
func (c *charges) sendUnconfirmed(call *transport.Call) {
	firstTry, tried := context.WithTimeout(c.ctx, transport.TryMax)
	backlog, send := c.client.backlog.Load(), c.sending(call)
	backlog.start(func() { <-firstTry.Done() })
	go backlog.run(c.ctx, func(ctx context.Context) {
		err := c.client.releases.retry(ctx, send)
		tried()
		// A try of the check may still be on its way. It takes nothing after a settlement, but is charged again after a refund.
		mayBeLate := refusalIn(err).Status == http.StatusNotFound || (err == nil && call.Path == refundPath)
		if mayBeLate && transport.Sleep(ctx, transport.TryMax) {
			_ = c.client.releases.retry(ctx, send)
		}
	})
}
