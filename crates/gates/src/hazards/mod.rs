//! Finds the hazards of writing a gate that depend on the node or on the stored gate.

pub mod abandoned_ids;
pub mod stranded_events;
mod waiting_events;

use onceward_core::{gates::GateSpec, system::Gate};
use onceward_services::hazards::added;

use crate::{Gateway, definition::policies::untrusted_plan_warning, receiving::signer::decrypt_secret};

/// Returns the hazards of writing `after` in place of `before`, except for those of policies and of waiting events.
pub fn of_gate_write(gateway: &Gateway, before: Option<&GateSpec>, after: &Gate) -> Vec<String> {
    let lasting = |spec: &GateSpec| [spec.credential_hazards(), of_spec(gateway, spec)].concat();
    let mut hazards = added(&before.map(lasting).unwrap_or_default(), lasting(&after.spec));
    if let Some(before) = before {
        hazards.extend(after.spec.widened_route_hazards(before));
    }
    hazards
}

/// Returns the hazards that a gate has on this node, whatever it replaces.
pub fn of_spec(gateway: &Gateway, spec: &GateSpec) -> Vec<String> {
    let is_name = |name: &[u8]| name.iter().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'{' | b'}'));
    let is_variable = |sealed| {
        decrypt_secret(&gateway.services.vault, sealed).is_ok_and(|it| it.strip_prefix(b"$").is_some_and(is_name))
    };
    let routes = spec.receiving_routes().filter(|(_, receive)| receive.secrets.iter().any(is_variable));
    let advice = "reads like a variable, but is used as it stands; only `onceward apply` resolves ${NAME}";
    let unexpanded = routes.map(|(route, _)| format!("a secret of the route {} {advice}", route.path));
    unexpanded.chain(untrusted_plan_warning(gateway, spec)).collect()
}
