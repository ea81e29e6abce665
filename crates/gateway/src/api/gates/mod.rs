//! `/v1/gates`: creates, reads and deletes gates, the reverse proxies in front of users' APIs.

pub mod account;
pub mod auth;
pub mod explain;
pub mod inboxes;
mod yaml;

use std::sync::Arc;

use axum::{
    Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use onceward_core::limits::FieldError;
use onceward_gates::{
    Gateway,
    definition::{
        body::GateBody, edit_warnings, missing_listener_warning, not_found, parse_gate, parse_gate_name, policies,
        response::GateAnswerBody, secret_masker,
    },
    hazards::{self, abandoned_ids, stranded_events},
};
use onceward_http::{
    call::{Deadline, PathSegments},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_services::hazards::{Force, refuse};
use onceward_shard::PutGateOutcome;
use serde::Serialize;
use tracing::info;
use utoipa::ToSchema;
use yaml::GateDocument;

use super::node_numbers;

#[derive(Serialize, ToSchema)]
#[schema(as = Gates)]
pub struct GatesAnswerBody {
    gates: Vec<GateAnswerBody>,
}

/// A deletion that has not reached all nodes yet.
#[derive(Serialize, ToSchema)]
#[schema(as = GateDeletion)]
pub struct GateDeletionBody {
    /// Nodes that the cluster can't reach now. They learn of the deletion as soon as it can.
    pending_nodes: Vec<u16>,
}

/// Creates or replaces a gate.
///
/// A gate defines what happens to a request before the upstream gets it: first its limits, then its idempotency key.
/// Each request that begins after the 200 or 201 uses the new gate, on any node. The `GET` response can be sent back
/// unchanged.
#[utoipa::path(
    put, path = "/v1/gates/{gate}", tag = "gates",
    request_body(content((GateBody = "application/json"), (GateBody = "application/yaml"))),
    params(
        ("gate" = String, Path, description = "[a-z0-9][a-z0-9_.-]{0,62}"),
        ("force" = Option<bool>, Query, description = "true: store it despite its hazards"),
    ),
    responses(
        (status = 200, description = "replaced", body = GateAnswerBody),
        (status = 201, description = "created", body = GateAnswerBody),
        (
            status = 202, description = "stored; the nodes in pending_nodes can't be reached, and get it later",
            body = GateAnswerBody
        ),
        (status = 400, description = "invalid_request"),
        (status = 409, description = "conflict: the write has a hazard"),
        (status = 413, description = "too_large: the body is too large, or there are too many gates"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn put_gate(
    State(gateway): State<Arc<Gateway>>,
    Deadline(deadline): Deadline,
    PathSegments(gate): PathSegments<String>,
    Force(is_forced): Force,
    GateDocument(body): GateDocument,
) -> Result<Response, Problem> {
    let name = parse_gate_name(&gate)?;
    let here = gateway.services.node.local_gates();
    let before = here.as_ref().and_then(|gates| Some(&gates.get_by_name(&gate)?.spec));
    let mut written = parse_gate(&gateway, &name, before, &body)?;
    let all_policies = gateway.services.node.list_policies(deadline).await?;
    let mut warnings = policies::validate_limits(&written.gate.spec, &all_policies)?;
    if !is_forced {
        let new = &written.gate;
        let mut all = hazards::of_gate_write(&gateway, before, new);
        all.extend(abandoned_ids::of_write(&gateway, before, &written, deadline).await?);
        if let Some(before) = before {
            all.extend(stranded_events::of_edit(&gateway, &new.name, (before, &new.spec), deadline).await?);
        }
        refuse([all, policies::newly_idle_overrides(&gateway, new, &all_policies)].concat())?;
    } else if let Some(before) = before {
        stranded_events::unlink_replaced_secrets(&gateway, &name, (before, &mut written.gate.spec), deadline).await?;
    }
    warnings.extend(policies::unmatchable_key_warnings(&gateway, &written.gate, &all_policies));
    let spec = written.gate.spec;
    warnings.extend(hazards::of_spec(&gateway, &spec));
    warnings.extend(before.into_iter().flat_map(|before| edit_warnings(&gateway, before, &spec)));
    warnings.extend(missing_listener_warning(&gateway, &spec).await);
    match gateway.services.node.put_gate(name, spec, deadline).await? {
        PutGateOutcome::Stored { gate, created, pending_nodes } => {
            info!(gate = %gate.name, revision = gate.revision, "gate stored");
            let status = match (pending_nodes.is_empty(), created) {
                (false, _) => StatusCode::ACCEPTED,
                (true, true) => StatusCode::CREATED,
                (true, false) => StatusCode::OK,
            };
            let here = gateway.services.node.local_gates();
            let mut stored = GateAnswerBody::new(&gate, secret_masker(here.as_deref()), node_numbers(pending_nodes));
            stored.warnings.extend(warnings);
            Ok((status, Json(stored)).into_response())
        }
        PutGateOutcome::HostTaken { host, gate } => Err(Problem::invalid_fields(vec![FieldError {
            field: "hosts".to_owned(),
            message: format!("must not have {host:?}, which the gate {:?} has", gate.as_str()),
        }])),
        PutGateOutcome::TooMany { max } => {
            Err(Problem::new(Code::TooLarge, format!("a cluster holds at most {max} gates; nothing was stored")))
        }
    }
}

/// Returns a gate.
#[utoipa::path(
    get, path = "/v1/gates/{gate}", tag = "gates", params(("gate" = String, Path)),
    responses(
        (status = 200, description = "the gate", body = GateAnswerBody),
        (status = 404, description = "not_found: no such gate"),
        NoQuorumResponse,
    )
)]
pub async fn get_gate(
    State(gateway): State<Arc<Gateway>>,
    Deadline(deadline): Deadline,
    PathSegments(gate): PathSegments<String>,
) -> Result<Json<GateAnswerBody>, Problem> {
    let name = parse_gate_name(&gate)?;
    let gates = gateway.services.node.list_gates(deadline).await?;
    let found = gates.iter().find(|gate| gate.name == name).ok_or_else(|| not_found(&gate))?;
    Ok(Json(GateAnswerBody::new(found, secret_masker(gateway.services.node.local_gates().as_deref()), Vec::new())))
}

/// Lists all gates by name.
#[utoipa::path(
    get, path = "/v1/gates", tag = "gates",
    responses(
        (status = 200, description = "all gates", body = GatesAnswerBody),
        NoQuorumResponse,
    )
)]
pub async fn list_gates(
    State(gateway): State<Arc<Gateway>>,
    Deadline(deadline): Deadline,
) -> Result<Json<GatesAnswerBody>, Problem> {
    let gates = gateway.services.node.list_gates(deadline).await?;
    let here = gateway.services.node.local_gates();
    Ok(Json(GatesAnswerBody {
        gates: gates.iter().map(|gate| GateAnswerBody::new(gate, secret_masker(here.as_deref()), Vec::new())).collect(),
    }))
}

/// Deletes a gate. Its hosts are unknown from then on.
#[utoipa::path(
    delete, path = "/v1/gates/{gate}", tag = "gates",
    params(
        ("gate" = String, Path),
        ("force" = Option<bool>, Query, description = "true: delete it although received events wait"),
    ),
    responses(
        (status = 204, description = "deleted"),
        (
            status = 202, description = "deleted; the nodes in pending_nodes can't be reached, and learn of it later",
            body = GateDeletionBody
        ),
        (status = 404, description = "not_found: no such gate"),
        (status = 409, description = "conflict: events that the gate has received still wait"),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: retry"),
    )
)]
pub async fn delete_gate(
    State(gateway): State<Arc<Gateway>>,
    Deadline(deadline): Deadline,
    PathSegments(gate): PathSegments<String>,
    Force(is_forced): Force,
) -> Result<Response, Problem> {
    let (name, here) = (parse_gate_name(&gate)?, gateway.services.node.local_gates());
    if let Some(stored) = here.as_ref().and_then(|gates| gates.get_by_name(&gate)).filter(|_| !is_forced) {
        let hazards = stranded_events::of_deletion(&gateway, &name, &stored.spec, deadline).await?;
        if !hazards.is_empty() {
            let hazards = hazards.join(". Also, ");
            let detail =
                format!("the gate was not deleted: {hazards}. To delete it anyway, use --force or ?force=true");
            return Err(Problem::new(Code::Conflict, detail));
        }
    }
    match gateway.services.node.delete_gate(name, deadline).await? {
        None => Err(not_found(&gate)),
        Some(pending) if pending.is_empty() => Ok(StatusCode::NO_CONTENT.into_response()),
        Some(pending) => {
            Ok((StatusCode::ACCEPTED, Json(GateDeletionBody { pending_nodes: node_numbers(pending) })).into_response())
        }
    }
}
