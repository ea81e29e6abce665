package onceward

import (
	"context"
	"time"

	"onceward/internal/transport"
)

// Billing has the parts of a quota with credits or overage.
type Billing struct {
	// Allowance is what the plan includes in each period.
	Allowance int64 `json:"allowance"`
	// Credits are the prepaid units that are left.
	Credits int64 `json:"credits"`
	// Prepaid and Overage are the units of this period that credits have paid, and those admitted as overage.
	Prepaid int64 `json:"prepaid"`
	Overage int64 `json:"overage"`
}

// A Purchase adds prepaid units to a key.
type Purchase struct {
	// ID is like the id of a payment. Each adds credits to a key only once.
	ID     string
	Amount int64
	// ExpiresAt ends the unused credits. By default, they never expire.
	ExpiresAt time.Time
}

// A ChargedPeriod is what a key was charged in one period.
type ChargedPeriod struct {
	Period
	// Plan is that of the last charge, or empty for the default. Limit is what it included.
	Plan    string `json:"plan"`
	Limit   int64  `json:"limit"`
	Charged int64  `json:"charged"`
	// Prepaid has the credits that were spent.
	Prepaid int64 `json:"prepaid"`
	Overage int64 `json:"overage"`
	// Final is true once the numbers can't change.
	Final bool `json:"final"`
}

// AddCredits returns the credits that the key has after the purchase.
func (c *Client) AddCredits(ctx context.Context, policy, key string, purchase Purchase) (int64, error) {
	if err := checkText("id", purchase.ID); err != nil {
		return 0, err
	}
	body := map[string]any{"id": purchase.ID, "amount": purchase.Amount}
	if !purchase.ExpiresAt.IsZero() {
		body["expires_at"] = purchase.ExpiresAt.UTC().Format(time.RFC3339Nano)
	}
	var added struct {
		Credits  int64
		Warnings []string
	}
	target := keyCall(policy, key, "/credits")
	err := c.expect(ctx, post(transport.Other, target.Path, target.Topic, body), c.deadline, &added)
	c.logWarnings(ctx, added.Warnings)
	return added.Credits, err
}

// History returns what a key was charged in each of its latest 1000 periods, the newest first.
func (c *Client) History(ctx context.Context, policy, key string) ([]ChargedPeriod, error) {
	var page struct{ Data []ChargedPeriod }
	err := c.expect(ctx, keyCall(policy, key, "/periods?limit=1000"), c.deadline, &page)
	return page.Data, err
}
