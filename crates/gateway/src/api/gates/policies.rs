//! Compares a gate with its policies and this node's settings, when it is written or explained.

use std::sync::Arc;

use onceward_api::policy_warnings;
use onceward_core::{gates::GateSpec, limits::Policy, system::Gate};
use onceward_http::problem::Problem;

use crate::Gateway;

/// Refuses limits that can't work. Returns warnings about those that probably don't work as meant.
pub fn check(spec: &GateSpec, policies: &[Policy]) -> Result<Vec<String>, Problem> {
    let found = spec.mismatches(policies, |_| true);
    if found.errors.is_empty() { Ok(found.warnings) } else { Err(Problem::invalid_fields(found.errors)) }
}

/// Names the exemptions and overrides of a gate's policies that hold for no request, once this gate is stored.
pub fn unmet_keys(gateway: &Gateway, gate: &Gate, policies: &[Policy]) -> Vec<String> {
    let here = gateway.api.service.gates_here();
    let others = here.iter().flat_map(|gates| gates.all()).map(Arc::as_ref).filter(|other| other.name != gate.name);
    let gates: Vec<&Gate> = [gate].into_iter().chain(others).collect();
    let used = policies.iter().filter(|policy| gate.spec.uses(policy.name.as_str()));
    used.flat_map(|policy| policy_warnings::unmet_keys(&gates, policy)).collect()
}

/// Warns if a plan comes from a header, and this node trusts no proxy to write it.
pub fn untrusted_plan(gateway: &Gateway, spec: &GateSpec) -> Option<String> {
    let mut plans = spec.routes.iter().flat_map(|route| &route.limits).filter_map(|limit| limit.options.plan.as_ref());
    let plan = plans.find(|plan| plan.headers().next().is_some())?;
    gateway.api.frontend.settings.trusted_proxies.0.is_empty().then(|| {
        format!("the plan {plan} is ignored, because this node trusts no proxy; name yours in http.trusted_proxies")
    })
}
