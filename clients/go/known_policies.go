package onceward

import (
	"cmp"
	"sync"
)

// knownPoliciesMax bounds the policies that are remembered, and their plans. Policies that fail closed are the last to be
// forgotten.
const knownPoliciesMax = 10_000

// knownPolicies is what the results of checks have told this process about the stored policies of one cluster. It stands in
// for the nodes when they don't respond. All clients with the same nodes share it.
type knownPolicies struct {
	cluster string
}

type policyID struct {
	cluster, name string
	// With isPlan, the id is that of the results that have this plan, or none.
	isPlan bool
	plan   string
}

type knownPolicy struct {
	// onUnavailable is "allow", "deny" or "local", and empty before the first result. A shadow allows.
	onUnavailable string
	isRate        bool
	// header is the RateLimit-Policy header of the last result that has counted something without an override.
	header string
}

var policiesOfProcess = struct {
	sync.RWMutex
	byID map[policyID]knownPolicy
}{byID: map[policyID]knownPolicy{}}

func (p knownPolicies) get(name string) knownPolicy {
	return policyID{cluster: p.cluster, name: name}.get()
}

func (p knownPolicies) record(name string, result Result) {
	// A quota's result has no period either if it is degraded, or if its key is exempt or has no plan.
	hasCounted := !isDegraded(result) && result.Allowed && result.Remaining < result.Limit
	policyID{cluster: p.cluster, name: name}.update(func(known knownPolicy) knownPolicy {
		if known.onUnavailable = cmp.Or(result.OnUnavailable, "local"); result.Shadow {
			known.onUnavailable = "allow"
		}
		known.isRate = result.Period == nil && (hasCounted || known.isRate)
		return known
	})
}

// headerOf returns the last header for the item's policy under the plan that it asks for.
func (p knownPolicies) headerOf(i item) string {
	return policyID{p.cluster, i.Policy, true, i.Plan}.get().header
}

func (p knownPolicies) recordHeader(name, plan, header string) {
	for _, id := range [...]policyID{{cluster: p.cluster, name: name}, {p.cluster, name, true, plan}} {
		id.update(func(known knownPolicy) knownPolicy {
			known.header = header
			return known
		})
	}
}

func (id policyID) get() knownPolicy {
	policiesOfProcess.RLock()
	defer policiesOfProcess.RUnlock()
	return policiesOfProcess.byID[id]
}

func (id policyID) update(change func(knownPolicy) knownPolicy) {
	if before := id.get(); change(before) == before {
		return
	}
	policiesOfProcess.Lock()
	defer policiesOfProcess.Unlock()
	byID := policiesOfProcess.byID
	if _, isKnown := byID[id]; !isKnown && len(byID) >= knownPoliciesMax {
		var forgotten policyID
		for forgotten = range byID {
			if byID[forgotten].onUnavailable != "deny" {
				break
			}
		}
		delete(byID, forgotten)
	}
	byID[id] = change(byID[id])
}
