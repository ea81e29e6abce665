//! The definition of a gate as its owner writes and reads it. This file parses a write against the stored gate, and
//! warns about its effects.

pub mod body;
mod edit;
mod identify;
pub mod policies;
pub mod receive;
pub mod response;
mod successors;

use onceward_core::{format::Capability, gates::SignedBy};
use onceward_core::{
    gates::{GateName, GateSpec, PathPattern},
    limits::FieldError,
    system::Gate,
};
use onceward_http::problem::Problem;
use onceward_schemes::scheme::SigningScheme;
use onceward_shard::GateTable;
use receive::{SecretContext, SecretMasker};

use crate::Gateway;

/// A gate as a write would store it.
pub struct WrittenGate {
    pub gate: Gate,
    /// The paths of the receiving routes that name no inbox.
    pub(crate) paths_without_inbox: Vec<PathPattern>,
}

pub fn parse_gate_name(text: &str) -> Result<GateName, Problem> {
    GateName::parse(text).map_err(|error| {
        Problem::invalid_fields(vec![FieldError { field: "gate".to_owned(), message: error.to_string() }])
    })
}

pub fn not_found(name: &str) -> Problem {
    Problem::not_found(format!("there is no gate {name:?}"))
}

pub fn secret_masker(gates: Option<&GateTable>) -> SecretMasker<'_> {
    SecretMasker(gates.and_then(|gates| Some(&gates.head.as_ref()?.secret)))
}

/// Parses and validates a gate from JSON. The JSON may refer to secrets of the `stored` gate by their masks.
pub fn parse_gate(
    gateway: &Gateway,
    name: &GateName,
    stored: Option<&GateSpec>,
    json: &[u8],
) -> Result<WrittenGate, Problem> {
    let here = gateway.services.node.local_gates();
    let secrets = SecretContext { vault: &gateway.services.vault, stored, masks: secret_masker(here.as_deref()) };
    let (written, format) = (body::parse(&gateway.upstreams, secrets, name, json)?, gateway.services.node.format());
    let is_special = |it: &SignedBy| SigningScheme::resolve(it).is_ok_and(|scheme| scheme.special.is_some());
    if !format.supports(Capability::MoreProviders)
        && written.gate.spec.receiving_routes().any(|(_, spec)| is_special(&spec.signed_by))
    {
        return Err(Problem::needs_upgrade("this provider", Capability::MoreProviders.format(), format));
    }
    Ok(written)
}

/// Returns warnings about the secrets that an edit of a gate adds or removes.
pub fn edit_warnings(gateway: &Gateway, before: &GateSpec, after: &GateSpec) -> Vec<String> {
    let here = gateway.services.node.local_gates();
    let secrets =
        SecretContext { vault: &gateway.services.vault, stored: Some(before), masks: secret_masker(here.as_deref()) };
    edit::unlinked_secret_warnings(secrets, before, after)
}

/// Returns a warning if the gate receives webhooks, but no reachable node has a listener for gates.
pub async fn missing_listener_warning(gateway: &Gateway, spec: &GateSpec) -> Option<String> {
    spec.receiving_routes().next().filter(|_| !gateway.has_listener())?;
    let responses = gateway.services.node.query_all_nodes(crate::HAS_GATE_PORT.into()).await;
    let warning = "no node has the setting gates.listen, so no webhook can reach this gate";
    responses.values().all(|answer| answer[..] == [0]).then(|| warning.to_owned())
}
