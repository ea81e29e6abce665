//! Finds the hazards of writing a gate that depend on the node or on what the cluster has stored.

use onceward_api::hazards::added;
use onceward_core::{
    gates::{GateSpec, RouteSpec},
    system::Gate,
};
use onceward_http::problem::Problem;
use tokio::time::Instant;

use super::{inboxes::list_stored_inboxes, policies::untrusted_plan_warning};
use crate::{Gateway, proxy::receiving::decrypt_secret};

/// Returns the hazards of writing `after` in place of `before`, except for those of policies.
pub async fn of_gate_write(
    gateway: &Gateway,
    before: Option<&GateSpec>,
    after: &Gate,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    let lasting = |spec: &GateSpec| [spec.credential_hazards(), of_spec(gateway, spec)].concat();
    let mut hazards = added(&before.map(lasting).unwrap_or_default(), lasting(&after.spec));
    if let Some(before) = before {
        hazards.extend(after.spec.widened_route_hazards(before));
        hazards.extend(of_stranded_events(gateway, before, after, deadline).await?);
    }
    Ok(hazards)
}

/// Returns the hazards that a gate has on this node, whatever it replaces.
pub fn of_spec(gateway: &Gateway, spec: &GateSpec) -> Vec<String> {
    let is_name = |name: &[u8]| name.iter().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'{' | b'}'));
    let is_variable =
        |sealed| decrypt_secret(&gateway.api.vault, sealed).is_ok_and(|it| it.strip_prefix(b"$").is_some_and(is_name));
    let routes = spec.receiving_routes().filter(|(_, receive)| receive.secrets.iter().any(is_variable));
    let advice = "reads like a variable, but is used as it stands; only `onceward apply` resolves ${NAME}";
    let unexpanded = routes.map(|(route, _)| format!("a secret of the route {} {advice}", route.path));
    unexpanded.chain(untrusted_plan_warning(gateway, spec)).collect()
}

/// Returns a hazard for each inbox with waiting events that neither keeps a route nor leaves its paths to another.
async fn of_stranded_events(
    gateway: &Gateway,
    before: &GateSpec,
    after: &Gate,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    let has_heir = |route: &RouteSpec| {
        after.spec.receiving_routes().any(|(heir, _)| {
            heir.path.covers_ignoring_spelling(&route.path) || route.path.covers_ignoring_spelling(&heir.path)
        })
    };
    let left = before.receiving_routes().filter(|(route, _)| !has_heir(route)).map(|(_, spec)| spec.inbox.as_str());
    let left: Vec<_> = left.filter(|inbox| after.spec.route_of_inbox(inbox).is_none()).collect();
    if left.is_empty() {
        return Ok(Vec::new());
    }
    let stored = list_stored_inboxes(&gateway.api, after.name.clone(), deadline).await?;
    let waiting = stored.iter().filter(|it| it.waiting > 0).map(|it| it.inbox.gate_and_inbox_names().1);
    let describe = |inbox| {
        format!("events wait in the inbox {inbox}, and would fail without a route; receive.inbox gives it to one")
    };
    Ok(waiting.filter(|inbox| left.contains(inbox)).map(describe).collect())
}
