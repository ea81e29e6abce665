//! `/v1/envoy/domains`: manages the configurations of Envoy's rate limit service, one per domain.

use axum::{
    Json,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use onceward_gates::envoy::definition::{adds_idle_parts, local_gate_table, parse_domain_config};
use onceward_http::{
    call::{Deadline, PathSegments, TextBody},
    openapi::NotAppliedResponse,
    problem::{Code, Problem},
};
use onceward_services::{
    Services,
    hazards::{self, Force},
};
use onceward_shard::PutDomainOutcome;
use serde::Serialize;
use tracing::info;
use utoipa::ToSchema;

use super::node_numbers;

#[derive(Serialize, ToSchema)]
#[schema(as = Domains)]
pub struct DomainsBody {
    /// By name. Those in a node's own files are not among them.
    domains: Vec<String>,
}

/// A change of a domain's limits.
#[derive(Serialize, ToSchema)]
#[schema(as = DomainChange)]
pub struct DomainChangeBody {
    /// Nodes that the cluster can't reach now. They learn of the change as soon as it can.
    pending_nodes: Vec<u16>,
    /// Parts of the stored text that have no effect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

fn not_found(domain: &str) -> Problem {
    Problem::not_found(format!("there is no domain {domain:?}"))
}

/// Creates or replaces the limits of a domain for Envoy's rate limit service.
///
/// The body is a configuration of envoyproxy/ratelimit, in YAML. Each Envoy call that begins after the 200 or 201 uses
/// the new limits, on any node. A limit whose numbers have changed restarts from zero.
#[utoipa::path(
    put, path = "/v1/envoy/domains/{domain}", tag = "envoy",
    request_body(content = String, content_type = "application/yaml"),
    params(
        ("domain" = String, Path, description = "1 to 128 bytes, the same as in the body"),
        ("force" = Option<bool>, Query, description = "true: store it although parts of it have no effect"),
    ),
    responses(
        (status = 200, description = "replaced", body = DomainChangeBody),
        (status = 201, description = "created", body = DomainChangeBody),
        (status = 202, description = "stored; the nodes in pending_nodes get it later", body = DomainChangeBody),
        (status = 400, description = "invalid_request, with the line; the old limits stay"),
        (status = 409, description = "conflict: a part has no effect"),
        (status = 413, description = "too_large: the body is too large, or there are too many domains"),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: retrying is safe"),
    )
)]
pub async fn put_domain(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(domain): PathSegments<String>,
    Force(is_forced): Force,
    TextBody(text): TextBody,
) -> Result<Response, Problem> {
    let read = parse_domain_config(&domain, &text)?;
    if !is_forced && adds_idle_parts(&services, &read) {
        hazards::refuse(read.warnings.clone())?;
    }
    match services.node.put_domain(domain.clone(), text, deadline).await? {
        PutDomainOutcome::Stored { created, pending_nodes } => {
            info!(domain, "the limits of a domain are stored");
            let status = match (pending_nodes.is_empty(), created) {
                (false, _) => StatusCode::ACCEPTED,
                (true, true) => StatusCode::CREATED,
                (true, false) => StatusCode::OK,
            };
            let body = DomainChangeBody { pending_nodes: node_numbers(pending_nodes), warnings: read.warnings };
            Ok((status, Json(body)).into_response())
        }
        PutDomainOutcome::TooMany { max } => {
            Err(Problem::new(Code::TooLarge, format!("a cluster holds at most {max} domains; nothing was stored")))
        }
    }
}

/// Returns the limits of a domain as they were written.
///
/// The response shows what this node uses.
#[utoipa::path(
    get, path = "/v1/envoy/domains/{domain}", tag = "envoy", params(("domain" = String, Path)),
    responses(
        (status = 200, description = "the limits", body = String, content_type = "application/yaml"),
        (status = 404, description = "not_found: no such domain"),
    )
)]
pub async fn get_domain(
    State(services): State<Services>,
    PathSegments(domain): PathSegments<String>,
) -> Result<Response, Problem> {
    let stored = local_gate_table(&services)?;
    let found = stored.domains.iter().find(|stored| stored.name == domain).ok_or_else(|| not_found(&domain))?;
    Ok(([(header::CONTENT_TYPE, "application/yaml")], found.text.clone()).into_response())
}

/// Lists the domains of the cluster.
#[utoipa::path(
    get, path = "/v1/envoy/domains", tag = "envoy",
    responses((status = 200, description = "all domains", body = DomainsBody))
)]
pub async fn list_domains(State(services): State<Services>) -> Result<Json<DomainsBody>, Problem> {
    let domains = local_gate_table(&services)?.domains.iter().map(|domain| domain.name.clone()).collect();
    Ok(Json(DomainsBody { domains }))
}

/// Deletes the limits of a domain. All Envoy requests for it are then allowed.
#[utoipa::path(
    delete, path = "/v1/envoy/domains/{domain}", tag = "envoy", params(("domain" = String, Path)),
    responses(
        (status = 204, description = "deleted"),
        (status = 202, description = "deleted; the nodes in pending_nodes learn of it later", body = DomainChangeBody),
        (status = 404, description = "not_found: no such domain"),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: retry"),
    )
)]
pub async fn delete_domain(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(domain): PathSegments<String>,
) -> Result<Response, Problem> {
    match services.node.delete_domain(domain.clone(), deadline).await? {
        None => Err(not_found(&domain)),
        Some(pending) if pending.is_empty() => Ok(StatusCode::NO_CONTENT.into_response()),
        Some(pending) => {
            let body = DomainChangeBody { pending_nodes: node_numbers(pending), warnings: Vec::new() };
            Ok((StatusCode::ACCEPTED, Json(body)).into_response())
        }
    }
}
