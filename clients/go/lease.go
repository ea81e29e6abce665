package onceward

import (
	"context"
	"net/http"
	"slices"
	"time"

	"onceward/internal/transport"
)

const (
	// leaseRenewMax is how long a lease is renewed. After that, the slot of a response that never ends is free again.
	leaseRenewMax = time.Hour
	// doubtsMax bounds the leases that are given back although they may not exist. In an outage, each request has one.
	doubtsMax = 100
)

// A lease holds the slots and estimates of one check, until its settlement.
//
// A slot must not stay taken for work that has ended or never began. So a settlement goes on in the background if its
// timeout passes.
type lease struct {
	client *Client
	// ctx has the values of the request's context, and never ends.
	ctx       context.Context
	requestID string
	length    time.Duration
	// items are those of the check. The ones with Reserve false are final, and need no settlement.
	items []item
	held  []item
	// No shard has confirmed the doubtful items, but one may have taken them and responded too late.
	doubtful     []item
	stopRenewing func()
}

func (l *lease) checkCall() *transport.Call {
	return limitsCall(transport.Check, "check", l.items, l.requestID, l.length)
}

// take renews what a check has admitted, and otherwise gives back what one of its tries may have taken. decision is
// empty if the call has none.
func (l *lease) take(call *transport.Call, decision Decision) {
	isUnclear := len(decision.Results) == 0 || call.Tries > 1 || slices.ContainsFunc(decision.Results, isDegraded)
	for index, item := range l.items {
		if item.Reserve != nil {
			continue
		} else if decision.Allowed && index < len(decision.Results) && !isDegraded(decision.Results[index]) {
			l.held = append(l.held, item)
		} else if isUnclear && call.Tries > 0 {
			l.doubtful = append(l.doubtful, item)
		}
	}
	if !decision.Allowed {
		l.settleDoubtful(func(item) int64 { return 0 })
	} else if len(l.held) > 0 {
		l.renew()
	}
}

// renew goes on after a refusal, because each item is renewed by itself.
func (l *lease) renew() {
	began, buckets := time.Now(), make([]item, len(l.held))
	for index, item := range l.held {
		buckets[index] = item.bucket()
	}
	l.stopRenewing = keepRenewing(l.ctx, l.length, func(ctx context.Context) bool {
		if time.Since(began) > leaseRenewMax {
			return false
		}
		err := l.client.expect(ctx, limitsCall(transport.Lease, "extend", buckets, l.requestID, l.length), l.client.deadline, nil)
		if err != nil && ctx.Err() == nil {
			l.client.log().WarnContext(ctx, "onceward: the lease of a limit was not renewed", "error", err)
		}
		return true
	})
}

// settle waits for the settlement up to the timeout.
func (l *lease) settle(costOf func(estimate item) int64, timeout time.Duration) {
	l.settleDoubtful(costOf)
	if len(l.held) == 0 {
		return
	}
	l.stopRenewing()
	items := withCosts(l.held, costOf)
	waiting, settled := context.WithTimeout(l.ctx, timeout)
	l.client.background.start(func() {
		defer settled()
		if err := l.send(items); err != nil {
			l.client.log().ErrorContext(l.ctx, "onceward: the lease of a limit was not settled", "error", err)
		}
	})
	<-waiting.Done()
}

// settleDoubtful reports no failure, because a lease that exists expires by itself.
func (l *lease) settleDoubtful(costOf func(estimate item) int64) {
	items := withCosts(l.doubtful, costOf)
	if l.doubtful = nil; len(items) == 0 {
		return
	}
	select {
	case l.client.doubts <- struct{}{}:
	default:
		return
	}
	go func() {
		defer func() { <-l.client.doubts }()
		if refusalIn(l.send(items)).Status == http.StatusNotFound {
			// The check may still be on its way.
			time.Sleep(transport.TryMax)
			_ = l.send(items)
		}
	}()
}

func (l *lease) send(items []item) error {
	return l.client.expect(l.ctx, limitsCall(transport.Lease, "settle", items, l.requestID, 0), backgroundMax, nil)
}

func withCosts(estimates []item, costOf func(estimate item) int64) (items []item) {
	for _, estimate := range estimates {
		items = append(items, itemOf(estimate.name(), estimate.Key, costOf(estimate), ""))
	}
	return items
}
