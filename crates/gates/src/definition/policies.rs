//! Validates a gate against its policies and this node's settings, when the gate is written or explained.

use std::sync::Arc;

use onceward_core::{gates::GateSpec, limits::Policy, system::Gate};
use onceward_http::problem::Problem;
use onceward_services::policy_warnings;

use crate::Gateway;

/// Fails if a limit of the gate can't work with its policy. Otherwise returns warnings about limits that probably don't
/// work as intended.
pub fn validate_limits(spec: &GateSpec, policies: &[Policy]) -> Result<Vec<String>, Problem> {
    let found = spec.policy_mismatches(policies, |_| true);
    if found.errors.is_empty() { Ok(found.warnings) } else { Err(Problem::invalid_fields(found.errors)) }
}

/// Returns warnings about exemptions and overrides in the gate's policies that no request could match once this gate is
/// stored.
pub fn unmatchable_key_warnings(gateway: &Gateway, gate: &Gate, policies: &[Policy]) -> Vec<String> {
    warnings_with_gate(gateway, gate, policies, policy_warnings::unmatchable_key_warnings)
}

/// Returns the overrides in the gate's policies that would stop applying if it were stored.
pub fn newly_idle_overrides(gateway: &Gateway, gate: &Gate, policies: &[Policy]) -> Vec<String> {
    let here = gateway.services.node.local_gates();
    let stored: Vec<&Gate> = here.iter().flat_map(|gates| gates.all()).map(Arc::as_ref).collect();
    warnings_with_gate(gateway, gate, policies, |gates, policy| {
        policy_warnings::newly_idle_overrides((&stored, Some(policy)), (gates, policy))
    })
}

/// Calls `find` for each policy of `gate`, with all gates as they are once it is stored.
fn warnings_with_gate(
    gateway: &Gateway,
    gate: &Gate,
    policies: &[Policy],
    find: impl Fn(&[&Gate], &Policy) -> Vec<String>,
) -> Vec<String> {
    let here = gateway.services.node.local_gates();
    let others = here.iter().flat_map(|gates| gates.all()).map(Arc::as_ref).filter(|other| other.name != gate.name);
    let gates: Vec<&Gate> = [gate].into_iter().chain(others).collect();
    let used = policies.iter().filter(|policy| gate.spec.uses_policy(policy.name.as_str()));
    used.flat_map(|policy| find(&gates, policy)).collect()
}

/// Returns a warning if a limit takes its plan from a header, but this node trusts no proxy to set that header.
pub(crate) fn untrusted_plan_warning(gateway: &Gateway, spec: &GateSpec) -> Option<String> {
    let mut plans = spec.routes.iter().flat_map(|route| &route.limits).filter_map(|limit| limit.options.plan.as_ref());
    let plan = plans.find(|plan| plan.headers().next().is_some())?;
    gateway.services.frontend.settings.trusted_proxies().is_empty().then(|| {
        format!("the plan {plan} is ignored, because this node trusts no proxy; name yours in http.trusted_proxies")
    })
}
