package onceward

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"onceward/internal/transport"
)

// An Assignment has the plan of a key, and the anchor of its quota.
type Assignment struct {
	Key  string `json:"key"`
	Plan string `json:"plan"`
	// Anchor is the day and the time at which the key's periods begin.
	Anchor time.Time `json:"anchor"`
	// In [Client.Assign], an empty Plan or Anchor stays as it is, unless one of these removes it.
	RemovePlan   bool `json:"-"`
	RemoveAnchor bool `json:"-"`
}

// Usage is what a key has used of its limit.
type Usage struct {
	// Algorithm is "token_bucket", "sliding_window", "calendar" or "concurrency".
	Algorithm string `json:"algorithm"`
	// Plan is empty for the default.
	Plan string `json:"plan"`
	// Exempt is true if the key is never counted.
	Exempt bool  `json:"exempt"`
	Limit  int64 `json:"limit"`
	// Used is what is spent and still counts, or the slots in use.
	Used      int64 `json:"used"`
	Remaining int64 `json:"remaining"`
	// Reserved has the estimates that are not settled yet.
	Reserved int64 `json:"reserved"`
	// Debt has to be paid off before the next admission.
	Debt int64 `json:"debt"`
	// ResetAfter is the time until the bucket is full, or the quota is renewed.
	ResetAfter time.Duration `json:"-"`
	// Period is nil unless the policy is a quota.
	Period     *Period     `json:"period"`
	Assignment *Assignment `json:"assignment"`
	// Billing is nil unless the quota has credits or overage.
	Billing *Billing `json:"billing"`
}

// Assign changes the plans or anchors of up to 1000 keys. If one has no effect, the node's warning is logged.
func (c *Client) Assign(ctx context.Context, policy string, assignments ...Assignment) error {
	changes := make([]map[string]any, len(assignments))
	for index, assignment := range assignments {
		var err error
		if changes[index], err = assignment.change(); err != nil {
			return err
		}
	}
	var stored struct{ Warnings []string }
	err := c.Call(ctx, http.MethodPost, "/v1/policies/"+url.PathEscape(policy)+"/assignments", map[string]any{"assignments": changes}, &stored)
	c.logWarnings(ctx, stored.Warnings)
	return err
}

// change returns the assignment as the API takes it, where null removes a field.
func (a Assignment) change() (map[string]any, error) {
	change := map[string]any{"key": a.Key}
	if a.RemovePlan {
		change["plan"] = nil
	} else if a.Plan != "" {
		change["plan"] = a.Plan
	}
	if a.RemoveAnchor {
		change["anchor"] = nil
	} else if !a.Anchor.IsZero() {
		change["anchor"] = a.Anchor
	}
	if len(change) == 1 || (a.RemovePlan && a.Plan != "") || (a.RemoveAnchor && !a.Anchor.IsZero()) {
		return nil, fmt.Errorf("onceward: the assignment of %q must either set or remove its Plan, its Anchor or both", a.Key)
	}
	return change, checkText("key", a.Key)
}

// Usage reads what a key has used, and takes nothing. The limit's Plan works as in a check, and its Cost must be 0.
func (c *Client) Usage(ctx context.Context, limit Limit) (Usage, error) {
	if limit.Cost != 0 {
		return Usage{}, fmt.Errorf("onceward: Usage takes no Cost, but has got %d", limit.Cost)
	}
	call := keyCall(limit.Policy, limit.Key, "")
	if limit.Plan != "" {
		call.Path += "?plan=" + url.QueryEscape(limit.Plan)
	}
	var body struct {
		Usage
		ResetAfterMs int64 `json:"reset_after_ms"`
	}
	err := c.expect(ctx, call, c.deadline, &body)
	body.ResetAfter = milliseconds(body.ResetAfterMs)
	return body.Usage, err
}

// keyCall returns a GET of a path below that of a limit's key.
func keyCall(policy, key, below string) *transport.Call {
	path := "/v1/limits/" + url.PathEscape(policy) + "/" + url.PathEscape(key) + below
	return &transport.Call{Method: http.MethodGet, Path: path, Topic: policy + "\n" + key}
}

func (c *Client) logWarnings(ctx context.Context, warnings []string) {
	for _, warning := range warnings {
		c.log().WarnContext(ctx, "onceward: a node warns about a call", "warning", warning)
	}
}
