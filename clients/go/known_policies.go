package onceward

import "sync"

// knownPoliciesMax bounds the policies that are remembered. Those that fail closed are the last to be forgotten.
const knownPoliciesMax = 10_000

// knownPolicies is what the results of checks have told this process about the stored policies of one cluster. It stands in
// for the nodes when they don't respond. All clients with the same nodes share it.
type knownPolicies struct {
	cluster string
}

type policyID struct {
	cluster, name string
}

type knownPolicy struct {
	failsClosed, isRate bool
}

var policiesOfProcess = struct {
	sync.RWMutex
	byID map[policyID]knownPolicy
}{byID: map[policyID]knownPolicy{}}

func (p knownPolicies) get(name string) knownPolicy {
	policiesOfProcess.RLock()
	defer policiesOfProcess.RUnlock()
	return policiesOfProcess.byID[policyID{p.cluster, name}]
}

func (p knownPolicies) record(name string, result Result) {
	before := p.get(name)
	// A quota's result has no period either if it is degraded, or if its key is exempt or has no plan.
	hasCounted := !isDegraded(result) && result.Allowed && result.Remaining < result.Limit
	known := knownPolicy{result.OnUnavailable == "deny", result.Period == nil && (hasCounted || before.isRate)}
	if known == before {
		return
	}
	policiesOfProcess.Lock()
	defer policiesOfProcess.Unlock()
	byID, id := policiesOfProcess.byID, policyID{p.cluster, name}
	if _, isKnown := byID[id]; !isKnown && len(byID) >= knownPoliciesMax {
		var forgotten policyID
		for forgotten = range byID {
			if !byID[forgotten].failsClosed {
				break
			}
		}
		delete(byID, forgotten)
	}
	byID[id] = known
}
