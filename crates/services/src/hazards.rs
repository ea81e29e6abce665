//! Refuses the writes that are valid, but would probably lose an event, bill wrongly or leave a route unprotected,
//! because of what else the cluster has. Only their sender can know better, and says so with `force`.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, Query},
    http::request::Parts,
};
use onceward_core::{
    limits::{Policy, PolicySpec},
    system::Gate,
};
use onceward_http::{
    audit,
    bounds::FIELD_ERRORS_MAX,
    json::truncate_for_error,
    problem::{Code, Problem},
};
use tokio::time::Instant;

use crate::{Services, deleted_policies, policy_warnings};

/// An extractor for the query parameter `force`.
#[derive(Clone, Copy)]
pub struct Force(pub bool);

impl<S: Send + Sync> FromRequestParts<S> for Force {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Force, Problem> {
        let Query(parameters) = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri).unwrap_or_default();
        match parameters.iter().find(|(name, _)| name == "force").map(|(_, value)| value.as_str()) {
            None | Some("false") => Ok(Force(false)),
            Some("true") => {
                audit::add_event_detail("force", "true");
                Ok(Force(true))
            }
            Some(other) => {
                Err(Problem::invalid(format!("force must be true or false, not {:?}", truncate_for_error(other))))
            }
        }
    }
}

/// Fails with 409 if a write has any hazard.
pub fn refuse(mut hazards: Vec<String>) -> Result<(), Problem> {
    if hazards.is_empty() {
        return Ok(());
    }
    hazards.truncate(FIELD_ERRORS_MAX);
    let detail = format!(
        "nothing was stored: {}. If you mean it, write it with --force or ?force=true",
        hazards.join(". Also, ")
    );
    Err(Problem::new(Code::Conflict, detail))
}

/// Returns the hazards that a write adds. Those that are there already don't stop other edits.
pub fn added(before: &[String], mut after: Vec<String>) -> Vec<String> {
    after.retain(|hazard| !before.contains(hazard));
    after
}

/// Returns the hazards of writing a policy while the gates stay as they are.
pub fn of_policy_at_gates(services: &Services, before: Option<&Policy>, after: &Policy) -> Vec<String> {
    let here = services.node.local_gates();
    let gates: Vec<&Gate> = here.iter().flat_map(|gates| gates.all()).map(Arc::as_ref).collect();
    let broken = |policy| {
        Vec::from_iter(gates.iter().flat_map(|gate| policy_warnings::gate_mismatches(services, gate, policy).0))
    };
    let of_gates = added(&before.map(broken).unwrap_or_default(), broken(after));
    let idle = policy_warnings::newly_idle_overrides((&gates, before), (&gates, after));
    [of_gates, idle].concat()
}

/// Returns how writing a policy would take plans or credits from the keys that have them.
pub async fn of_keys(
    services: &Services,
    before: Option<&Policy>,
    after: &Policy,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    match before {
        Some(before) => of_removed_plans(services, before, &after.spec, deadline).await,
        None => Ok(Vec::from_iter(deleted_policies::reused_name_warning(services, &after.name, deadline).await?)),
    }
}

async fn of_removed_plans(
    services: &Services,
    before: &Policy,
    after: &PolicySpec,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    let mut removed: Vec<_> = before.spec.plans.keys().filter(|plan| !after.plans.contains_key(*plan)).collect();
    if removed.is_empty() {
        return Ok(Vec::new());
    }
    let holdings = services.node.policy_data_summary(before.name.clone(), deadline).await?;
    removed.retain(|plan| holdings.is_partial || holdings.plans.contains(*plan));
    let fate = if after.denies_default { "are denied" } else { "get the default limit" };
    let describe = |plan: &String| {
        let have = if holdings.plans.contains(plan) { "have" } else { "may have" };
        format!("this removes the plan {plan:?}, which keys {have}; they {fate} unless you assign them another")
    };
    Ok(removed.into_iter().map(describe).collect())
}
