//! Compares the limits of a gate with their policies, when the gate is written.

use onceward_core::{
    gates::{GateSpec, LimitSpec},
    limits::{FieldError, Override, Policy, PolicyKind, PolicySpec},
};
use onceward_http::problem::Problem;

/// Refuses limits that can't work. Returns warnings about costs that only an override can admit.
pub fn check(spec: &GateSpec, policies: &[Policy]) -> Result<Vec<String>, Problem> {
    let (mut errors, mut warnings) = (Vec::new(), Vec::new());
    for (route, spec) in spec.routes.iter().enumerate() {
        for (at, limit) in spec.limits.iter().enumerate() {
            let (at, name) = (format!("routes[{route}].limits[{at}]"), limit.policy.as_str());
            let mut refuse = |field: &str, message| errors.push(FieldError { field: format!("{at}.{field}"), message });
            let Some(Policy { spec: policy, .. }) = policies.iter().find(|policy| policy.name == limit.policy) else {
                refuse("policy", format!("must be a policy that exists; there is no {name:?} yet"));
                continue;
            };
            if let Some(plan) = limit.options.fixed_plan().filter(|plan| !policy.plans.contains_key(*plan)) {
                refuse("plan", format!("must be a plan that exists; {name:?} has no plan {plan:?}"));
            }
            if policy.kind == PolicyKind::Slots && limit.options.awaits_answer() {
                let field = if limit.options.settle.is_some() { "settle" } else { "counts" };
                refuse(field, format!("is not for {name:?}, whose slots are freed whatever the answer is"));
            }
            warnings.extend(never_admitted(limit, policy).into_iter().map(|why| format!("{at}.cost {why}")));
        }
    }
    if errors.is_empty() { Ok(warnings) } else { Err(Problem::invalid_fields(errors)) }
}

/// Completes "the cost …" for the default and for each plan that is too small for it.
fn never_admitted(limit: &LimitSpec, policy: &PolicySpec) -> Vec<String> {
    let (name, plans) = (limit.policy.as_str(), &policy.plans);
    let fixed = limit.options.fixed_plan();
    let mut bursts = Vec::new();
    if fixed.is_none() && !policy.denies_default {
        bursts.push((if plans.is_empty() { "" } else { " without a plan" }.to_owned(), policy.burst));
    }
    for (plan, given) in plans.iter().filter(|(plan, _)| fixed.is_none_or(|fixed| fixed == *plan)) {
        if let Override::Limit { burst, .. } = given {
            bursts.push((format!(" under the plan {plan:?}"), *burst));
        }
    }
    let word = if policy.kind.is_rate() { "burst" } else { "limit" };
    let small = bursts.into_iter().filter(|(_, burst)| limit.cost > *burst);
    small.map(|(under, burst)| format!("is never admitted{under}, because {name:?} has a {word} of {burst}")).collect()
}
