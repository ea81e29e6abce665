package onceward

// While all nodes are down, each process enforces its limits by itself, in a fixed window for each bucket. An inline rate
// states its own numbers. Those of a stored policy come from the RateLimit-Policy header of an earlier result, preferably
// for the same key, because plans and overrides differ.

import (
	"cmp"
	"math"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"time"

	"onceward/internal/fallback"
)

// memoryOfProcess has the remembered results and the counts of all clients.
var memoryOfProcess = fallback.NewMemory()

// bucketOf returns the same name for all spellings of a rate, as the nodes do.
func (p knownPolicies) bucketOf(i item) fallback.Bucket {
	bucket := fallback.Bucket{Cluster: p.cluster, Policy: i.Policy, Key: i.Key}
	if i.Rate != "" {
		inline, _ := parseRate(i.Rate)
		bucket.Tokens, bucket.Window = inline.tokens, inline.window
	}
	return bucket
}

// learnNumbers remembers the RateLimit-Policy header of a stored policy's result. isAdmitted is about the whole check.
func (p knownPolicies) learnNumbers(i item, result Result, header string, isAdmitted bool) {
	switch isUntouched := result.Allowed && result.Remaining >= result.Limit && result.Period == nil; {
	case isDegraded(result) || result.Shadow:
	case result.Reason == "no_plan":
		memoryOfProcess.Remember(p.bucketOf(i), fallback.Result{IsBlocked: true})
	case result.Reason == "banned":
		last := memoryOfProcess.Recall(p.bucketOf(i))
		memoryOfProcess.Remember(p.bucketOf(i), fallback.Result{Header: last.Header, BannedUntil: time.Now().Add(result.RetryAfter)})
	case isUntouched && isAdmitted:
		memoryOfProcess.Remember(p.bucketOf(i), fallback.Result{IsExempt: true})
	case !isUntouched && header != "":
		memoryOfProcess.Remember(p.bucketOf(i), fallback.Result{Header: header})
		if !result.Overridden {
			p.recordHeader(i.Policy, result.Plan, header)
		}
	}
}

var policyInHeader = regexp.MustCompile(`"([^"]+)";q=(\d+);w=(\d+)`)

// numbersOf returns the limit that the process enforces for an item, or the refusal that still holds for its key. The window
// is 0 if there is no limit, as for an exempt key, for slots, and before the first result.
func (p knownPolicies) numbersOf(i item, bucket fallback.Bucket) (_ rate, refusal Result) {
	known, last := p.get(i.Policy), memoryOfProcess.Recall(bucket)
	switch ban := time.Until(last.BannedUntil); {
	case i.Rate != "" || known.onUnavailable == "allow" || last.IsExempt:
		return rate{bucket.Tokens, bucket.Window}, Result{}
	case last.IsBlocked:
		return rate{}, Result{Reason: "no_plan", RetryAfter: Never}
	case ban > 0:
		return rate{}, Result{Reason: "banned", RetryAfter: ban}
	}
	header := cmp.Or(last.Header, p.headerOf(i), known.header)
	for _, parts := range policyInHeader.FindAllStringSubmatch(header, -1) {
		if parts[1] == i.Policy {
			tokens, _ := strconv.ParseInt(parts[2], 10, 64)
			seconds, _ := strconv.ParseInt(parts[3], 10, 32)
			return rate{tokens, time.Duration(seconds) * time.Second}, Result{}
		}
	}
	return rate{}, Result{}
}

// fallBack decides about a request in an outage, and logs how. It returns the outage if the request must get 503.
func (a *admission) fallBack(items []item, outage error) (decision Decision, err error) {
	a.isInOutage, decision.Allowed = true, true
	effect := "pass unchecked"
	if reason := a.reasonToFailClosed(items); reason != "" {
		decision, err, effect = Decision{}, outage, "get 503, because "+reason
	} else if !a.FailOpen {
		if decision = a.countLocally(items); len(a.counted) > 0 || !decision.Allowed {
			effect = "are limited by each process alone"
		}
	}
	if a.logged.outage.isDue(logEvery) {
		a.client.log().WarnContext(a.request.Context(), "onceward: no node responds, so this limit's requests "+effect, "error", outage)
	}
	if decision.Allowed {
		a.reportFailOpen(items)
	}
	return decision, err
}

// reasonToFailClosed is empty if the request may pass.
func (a *admission) reasonToFailClosed(items []item) string {
	if a.FailClosed {
		return "FailClosed is set"
	}
	for _, i := range items {
		switch known := a.client.policies.get(i.Policy); {
		case a.FailOpen || i.Policy == "":
		case known.onUnavailable == "deny":
			return "the policy " + i.Policy + " has on_unavailable: deny"
		case known.onUnavailable == "" && (slices.Contains(a.Slots, i.Policy) || slices.Contains(a.reserves, i.Policy)):
			return "the policy " + i.Policy + " is in Slots or Reserve, and has had no result yet"
		}
	}
	return ""
}

// countLocally takes the costs from all items or from none, and sets a.counted.
func (a *admission) countLocally(items []item) Decision {
	policies, results := a.client.policies, make([]Result, len(items))
	var charges []fallback.Charge
	var indexes []int
	isAnyRefused := false
	for index, i := range items {
		bucket := policies.bucketOf(i)
		numbers, result := policies.numbersOf(i, bucket)
		result.Allowed, result.Policy, result.Limit, result.Degraded = result.Reason == "", i.name(), numbers.tokens, "local"
		if results[index] = result; !result.Allowed {
			isAnyRefused = true
		} else if numbers.window > 0 {
			charges = append(charges, fallback.Charge{Bucket: bucket, Limit: numbers.tokens, Window: numbers.window, Cost: *i.Cost})
			indexes = append(indexes, index)
		}
	}
	if !isAnyRefused {
		a.counted = memoryOfProcess.Take(charges, time.Now())
	}
	for position, verdict := range a.counted {
		result, charge := &results[indexes[position]], charges[position]
		result.Allowed, result.Remaining, result.ResetAfter = verdict.Fits, verdict.Remaining, verdict.EndsIn
		if !verdict.Fits {
			if result.Reason, result.RetryAfter = "rate", verdict.EndsIn; charge.Cost < 0 || charge.Cost > charge.Limit {
				result.RetryAfter = Never
			}
		}
	}
	decision := Decision{Result: nearestOf(results), Results: results, Header: http.Header{}}
	if !decision.Allowed && decision.RetryAfter != Never {
		decision.Header.Set("Retry-After", strconv.Itoa(int(math.Ceil(decision.RetryAfter.Seconds()))))
	}
	return decision
}
