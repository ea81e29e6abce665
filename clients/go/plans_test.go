package onceward_test

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"onceward"
)

type spec = map[string]any

var monthly = spec{"algorithm": "calendar", "rate": "100/month", "plans": spec{"pro": spec{"rate": "1000/month"}}}

func TestEachEndOfReservedWorkFreesItsSlotAndSettlesItsCost(t *testing.T) {
	client := newClient()
	slots, tokens, calls := newPolicy(spec{"algorithm": "concurrency", "limit": 1}), newPolicy(monthly), newPolicy(monthly)
	for steps, charged := range map[string]struct{ tokens, calls int64 }{
		"": {40, 1}, "cost": {7, 1}, "zero": {0, 1}, "error": {0, 0}, "panic": {0, 0}, "cost error": {7, 1}, "cost panic": {7, 1},
	} {
		work := func(reservation *onceward.Reservation) (err error) {
			for _, step := range strings.Fields(steps) {
				map[string]func(){
					"cost":  func() { must(0, reservation.SetCost(7)) },
					"zero":  func() { must(0, reservation.SetCost(0, tokens)) },
					"error": func() { err = io.EOF },
					"panic": func() { panic("broken") },
				}[step]()
			}
			return err
		}
		key := newName() + "/ü ?"
		limits := []onceward.Limit{{Policy: slots, Key: key}, {Policy: tokens, Key: key, Cost: 40}, {Policy: calls, Key: key, Final: true}}
		usage := func(policy string) onceward.Usage {
			return must(client.Usage(ctx, onceward.Limit{Policy: policy, Key: key}))
		}
		func() {
			defer func() { same(t, []any{strings.HasSuffix(steps, "panic")}, recover() != nil) }()
			err := client.Reserve(ctx, limits, func(reservation *onceward.Reservation) error {
				var refusal *onceward.RateLimitedError
				same(t, []any{true}, errors.As(client.Reserve(ctx, limits, nil), &refusal))
				same(t, []any{"slots", int64(40), true}, refusal.Decision.Reason, usage(tokens).Reserved, reservation.SetCost(1, calls) != nil)
				return work(reservation)
			})
			same(t, []any{strings.HasSuffix(steps, "error")}, err == io.EOF)
		}()
		same(t, []any{steps, int64(0), charged.tokens, int64(0), charged.calls}, steps, usage(slots).Used, usage(tokens).Used, usage(tokens).Reserved, usage(calls).Used)
	}
}

func TestAnotherClientExtendsAndSettlesALease(t *testing.T) {
	client, worker := newClient(), newClient()
	tokens, images := newPolicy(monthly), newPolicy(monthly)
	limits := []onceward.Limit{{Policy: tokens, Key: "ann", Cost: 40}, {Policy: images, Key: "ann", Cost: 5}}
	same(t, []any{true}, must(client.Lease(ctx, "job", time.Hour, limits)).Allowed)
	must(0, worker.ExtendLease(ctx, "job", 2*time.Hour, limits))
	same(t, []any{true, true}, worker.ExtendLease(ctx, "other", time.Hour, limits) != nil, worker.SettleLease(ctx, "job", limits, map[string]int64{"typo": 1}) != nil)
	must(0, worker.SettleLease(ctx, "job", limits, map[string]int64{tokens: 0}))
	for policy, cost := range map[string]int64{tokens: 0, images: 5} {
		usage := must(client.Usage(ctx, onceward.Limit{Policy: policy, Key: "ann"}))
		same(t, []any{cost, int64(0)}, usage.Used, usage.Reserved)
	}
}

func TestAnAssignmentChangesOnlyWhatItNames(t *testing.T) {
	client := newClient()
	quota, anchor := newPolicy(monthly), time.Date(2026, 1, 31, 9, 0, 0, 0, time.FixedZone("", 3600))
	after := func(assignment onceward.Assignment) onceward.Usage {
		assignment.Key = "ann"
		must(0, client.Assign(ctx, quota, assignment))
		return must(client.Usage(ctx, onceward.Limit{Policy: quota, Key: "ann"}))
	}
	same(t, []any{int64(1000)}, after(onceward.Assignment{Plan: "pro"}).Limit)
	usage := after(onceward.Assignment{Anchor: anchor})
	same(t, []any{"pro", true, true}, usage.Plan, usage.Assignment.Anchor.Equal(anchor), usage.ResetAfter > 0)
	usage = after(onceward.Assignment{RemovePlan: true})
	same(t, []any{int64(100), true}, usage.Limit, usage.Assignment.Anchor.Equal(anchor))
	same(t, []any{int64(1000)}, must(client.Usage(ctx, onceward.Limit{Policy: quota, Key: "bob", Plan: "pro"})).Limit)
	for _, wrong := range []onceward.Assignment{{Key: "ann"}, {Key: "ann", Plan: "pro", RemovePlan: true}, {Key: "ann", Plan: "typo"}, {Key: "\xff", Plan: "pro"}} {
		same(t, []any{wrong, true}, wrong, client.Assign(ctx, quota, wrong) != nil)
	}
}

func TestAPurchaseAddsCreditsOnceAndTheHistoryHasTheirUse(t *testing.T) {
	client := newClient()
	quota, purchase := newPolicy(monthly), onceward.Purchase{ID: "pay-1", Amount: 50, ExpiresAt: time.Now().AddDate(1, 0, 0)}
	same(t, []any{int64(50), int64(50)}, must(client.AddCredits(ctx, quota, "ann", purchase)), must(client.AddCredits(ctx, quota, "ann", purchase)))
	purchase.Amount = 60
	var refusal *onceward.Error
	_, err := client.AddCredits(ctx, quota, "ann", purchase)
	same(t, []any{true}, errors.As(err, &refusal) && refusal.Code == onceward.CodeFingerprintMismatch)

	same(t, []any{true}, must(client.CheckAll(ctx, "r", onceward.Limit{Policy: quota, Key: "ann", Cost: 120})).Allowed)
	usage, periods := must(client.Usage(ctx, onceward.Limit{Policy: quota, Key: "ann"})), must(client.History(ctx, quota, "ann"))
	same(t, []any{onceward.Billing{Allowance: 100, Credits: 30, Prepaid: 20}}, *usage.Billing)
	same(t, []any{[]onceward.ChargedPeriod{{Period: *usage.Period, Limit: 100, Charged: 120, Prepaid: 20}}}, periods)
}
