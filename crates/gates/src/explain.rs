//! A dry run that reports what a gate would do with a request. It charges no limit and doesn't forward the request.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use axum::http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header::HOST, request::Parts as Head,
};
use onceward_core::{
    gates::{CostSource, GateSpec},
    idempotency::{Account, RecordState},
    limits::CheckMode,
    system::Gate,
};
use onceward_http::{
    call::{body_too_large_problem, require_uncompressed},
    check_host,
    json::{BoundedMap, Field, Validator, object, read_object, truncate_for_error},
    problem::{Code, Problem},
};
use onceward_services::policy_warnings::policies_of_gate;
use onceward_shard::GateTable;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::{
    Gateway,
    bounds::KEYS_BODY_BYTES_MIN,
    definition::{not_found, parse_gate_name, policies, response::warnings},
    hazards,
    request::{
        connection,
        context::{RequestContext, check_limits},
        cors::CorsDecision,
        idempotency_key,
        parts::RequestAddresses,
        uncharged,
    },
};

const HEADERS_MAX: usize = 256;

#[derive(ToSchema)]
#[schema(as = ExplainRequest)]
pub struct ExplainBody {
    /// Default: GET.
    #[schema(value_type = String, required = false)]
    method: Field<String>,
    /// With the query: `/payments?dry=1`.
    #[schema(value_type = String)]
    path: Field<String>,
    /// The values by name. Repeat a name to send that header twice.
    #[schema(value_type = Object, required = false)]
    headers: Field<BoundedMap<String, HEADERS_MAX>>,
    /// Needed if a limit's key uses part of it.
    #[schema(value_type = String, required = false)]
    body: Field<String>,
    /// The address that sends the request. Default: 127.0.0.1.
    #[schema(value_type = String, required = false)]
    client: Field<String>,
}

object!(ExplainBody { method, path, headers, body, client });

/// What would happen to the request.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = Explanation)]
pub struct ExplanationBody {
    /// The matching route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route: Option<ExplainedRoute>,
    /// The caller's account, if the route needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The buckets that the request would count against.
    pub limits: Vec<ExplainedLimit>,
    /// The status that the gate itself would return. Absent if the upstream would respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'static str>,
    pub detail: String,
    /// Gate behaviour that is probably unintended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Serialize, ToSchema)]
pub struct ExplainedRoute {
    /// Its index in the list, from 0.
    pub number: usize,
    pub path: String,
}

#[derive(Serialize, ToSchema)]
pub struct ExplainedLimit {
    pub policy: String,
    pub key: String,
    cost: u64,
    /// The plan under which the key would be counted. Absent for the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// Where the response reports the actual cost. Then `cost` is an estimate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settle: Option<&'static str>,
    /// A response with another status costs nothing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub counts: Vec<u16>,
    /// A response with one of these statuses clears the key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resets: Vec<u16>,
    /// The request lacks these parts of the key, so the client's address stands in for them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// Another reading of the request has added this limit, or raised its cost.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub guessed: bool,
}

/// Returns what the gate would do with the request that `body` describes.
pub async fn explain_request(
    gateway: &Arc<Gateway>,
    gate: &str,
    body: &[u8],
    deadline: Instant,
) -> Result<ExplanationBody, Problem> {
    parse_gate_name(gate)?;
    let (mut head, body, client) = parse(body)?;
    let gates =
        gateway.services.node.local_gates().ok_or_else(|| Problem::unavailable("this node has no gates yet"))?;
    let gate = gates.get_by_name(gate).ok_or_else(|| not_found(gate))?;
    let mut said = ExplanationBody { warnings: warnings(&gate.spec), ..ExplanationBody::default() };
    let used = policies_of_gate(&gateway.services, gate);
    let mismatches = gate.spec.policy_mismatches(&used, |_| true);
    said.warnings.extend(mismatches.errors.iter().map(|error| format!("{} {}", error.field, error.message)));
    said.warnings.extend(mismatches.warnings);
    said.warnings.extend(policies::unmatchable_key_warnings(gateway, gate, &used));
    said.warnings.extend(hazards::of_spec(gateway, &gate.spec));
    match (DryRun { gateway, gates: &gates, gate, deadline }).simulate(&mut head, client, &body, &mut said).await {
        Ok(detail) => said.detail = detail,
        Err(problem) => {
            said.status = Some(problem.status.as_u16());
            said.code = Some(problem.code.as_str());
            said.detail = problem.detail;
        }
    }
    Ok(said)
}

fn parse(body: &[u8]) -> Result<(Head, String, IpAddr), Problem> {
    let mut validator = Validator::default();
    let body: ExplainBody = read_object(body, &mut validator)?;
    let path = |name: &'static str| move || name.to_owned();
    let method = validator.optional(body.method, path("method"), "a method like POST").unwrap_or("GET".to_owned());
    let method = Method::from_bytes(method.as_bytes()).map_err(|_| validator.reject("method", "must be a method"));
    let uri = validator.required(body.path, path("path"), "a path like \"/payments\"").unwrap_or("/".to_owned());
    let uri = uri.parse::<Uri>().ok().filter(|uri| uri.path().starts_with('/') && uri.host().is_none());
    if uri.is_none() {
        validator.reject("path", "must begin with a slash, and be encoded as in a request");
    }
    let client = validator.optional(body.client, path("client"), "an address");
    let client = client.map_or(Some(IpAddr::V4(Ipv4Addr::LOCALHOST)), |text| text.parse().ok());
    if client.is_none() {
        validator.reject("client", "must be an address like 192.0.2.1");
    }
    let headers = validator.optional(body.headers, path("headers"), "an object of strings by name").unwrap_or_default();
    let mut map = HeaderMap::new();
    if headers.count > HEADERS_MAX {
        validator.reject("headers", format!("may have at most {HEADERS_MAX} members"));
    }
    for (name, value) in headers.into_vec_if_within_limit().unwrap_or_default() {
        let at = || format!("headers[{:?}]", truncate_for_error(&name));
        let Some(value) = validator.required(value, at, "a string") else { continue };
        match (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_bytes(value.as_bytes())) {
            (Ok(name), Ok(value)) => drop(map.append(name, value)),
            _ => validator.reject(at(), "must be a header as HTTP allows it"),
        }
    }
    let text = validator.optional(body.body, path("body"), "a string").unwrap_or_default();
    let head = method.ok().zip(uri).map(|(method, uri)| {
        let mut request = Request::new(());
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = map;
        request.into_parts().0
    });
    validator.finish(head.zip(client).map(|(head, client)| (head, text, client)))
}

struct DryRun<'e> {
    gateway: &'e Arc<Gateway>,
    gates: &'e GateTable,
    gate: &'e Gate,
    deadline: Instant,
}

impl DryRun<'_> {
    /// Simulates the gate's steps and records each in `said`. Returns a summary, or the error with which the gate
    /// itself would respond.
    async fn simulate(
        &self,
        head: &mut Head,
        client: IpAddr,
        body: &str,
        said: &mut ExplanationBody,
    ) -> Result<String, Problem> {
        if connection::is_grpc(&head.headers) {
            return Err(connection::grpc_problem());
        }
        // The gate is named already, so the request needs no host.
        if head.headers.contains_key(HOST) {
            check_host(&Request::from_parts(head.clone(), ()))?;
        }
        if CorsDecision::for_request(&self.gate.spec, head).preflight_headers(head).is_some() {
            said.status = Some(StatusCode::NO_CONTENT.as_u16());
            return Ok("the gate answers this preflight itself".to_owned());
        }
        connection::strip_connection_headers(&mut head.headers)?;
        if !connection::decrement_max_forwards(head) {
            said.status = Some(StatusCode::NO_CONTENT.as_u16());
            return Ok("the gate responds itself, because Max-Forwards is 0".to_owned());
        }
        let (head, bytes_max) = (&*head, self.gateway.settings.max_body_bytes as usize);
        let sender = RequestAddresses::new(&self.gateway.services.frontend.settings, client, head);
        let context = RequestContext { gateway: self.gateway, gates: self.gates, gate: self.gate, head, sender };
        let mut matched = context.match_route()?;
        matched.has_body_for_shadows = true;
        context.apply_method_field(&mut matched, body.as_bytes())?;
        let number = self.gate.spec.routes.iter().position(|route| std::ptr::eq(route, matched.route));
        said.route = number.map(|number| ExplainedRoute { number, path: matched.route.path.to_string() });
        if let Some(receive) = &matched.route.receive {
            let inbox = &receive.inbox;
            if head.method != Method::POST {
                let problem = Problem::invalid("a webhook must be a POST").with_status(StatusCode::METHOD_NOT_ALLOWED);
                let summary = "if its verify token is right, the gate responds with its challenge";
                return receive.verify_token.as_ref().map(|_| summary.to_owned()).ok_or(problem);
            }
            return Ok(format!(
                "if its signature is right, the gate stores it in the inbox {inbox}, and hands it to the API later"
            ));
        }
        if matched.reads_whole_body() && body.len() > bytes_max.max(KEYS_BODY_BYTES_MIN) {
            return Err(body_too_large_problem(bytes_max.max(KEYS_BODY_BYTES_MIN)));
        }
        if matched.reads_body() {
            require_uncompressed(&head.headers)?;
        }
        uncharged::reject_free_websocket(&matched, &head.headers)?;
        let plan = context.plan_checks(&matched, body.as_bytes()).await?;
        uncharged::reject_background_call(&matched, body.as_bytes())?;
        said.account = plan.account.as_ref().map(|account| account.as_str().to_owned());
        let options = |at: usize| plan.limits.get(at).map(|limit| &limit.options);
        let limits = plan.checks.iter().enumerate().map(|(at, check)| ExplainedLimit {
            policy: check.policy.clone(),
            key: check.key.clone(),
            cost: check.cost,
            plan: None,
            settle: options(at).and_then(|more| more.settle).map(CostSource::as_str),
            resets: options(at).filter(|_| at < plan.may_reset).map(|more| more.resets.clone()).unwrap_or_default(),
            counts: options(at)
                .filter(|more| at < plan.may_reset || more.resets.is_empty())
                .map(|more| more.counts.clone())
                .unwrap_or_default(),
            missing: plan.missing.iter().filter(|(index, _)| *index == at).map(|(_, part)| part.to_string()).collect(),
            guessed: plan.guessed.contains(&at),
        });
        said.limits = limits.collect();
        if !plan.checks.is_empty() {
            let checked = check_limits(self.gateway, CheckMode::Peek, &plan.checks, None).await;
            for (limit, result) in said.limits.iter_mut().zip(checked.iter().flat_map(|it| &it.decision.results)) {
                limit.plan = result.usage.as_ref().and_then(|usage| usage.plan.clone());
            }
            context.apply_decision(CheckMode::Peek, &plan, checked, &mut HeaderMap::new())?;
        }
        match matched.idempotency().and(plan.account) {
            Some(account) => {
                let gate = &context.gate.spec;
                self.explain_idempotency_key(gate, matched.requires_idempotency_key(), account, (head, body))
                    .await
                    .map_err(|it| idempotency_key::with_key_header_name(gate, it))
            }
            None => Ok("the API gets the request".to_owned()),
        }
    }

    async fn explain_idempotency_key(
        &self,
        gate: &GateSpec,
        is_required: bool,
        account: Account,
        (head, body): (&Head, &str),
    ) -> Result<String, Problem> {
        let header = gate.key_header();
        let Some(key) = idempotency_key::key_of(gate, &head.headers, is_required)? else {
            return Ok(format!("the API gets the request, which has no {header}"));
        };
        connection::reject_upgrade(&head.headers)?;
        if body.len() > self.gateway.settings.max_body_bytes as usize {
            return Err(body_too_large_problem(self.gateway.settings.max_body_bytes as usize));
        }
        let record = self.gateway.services.node.get_record(account, key, self.deadline).await?;
        match record.map(|record| record.state) {
            None => Ok(format!("the API gets the request, once for this {header}")),
            Some(RecordState::Completed) => {
                Ok("the stored answer is repeated, if gate, method, path and body are the same as before".to_owned())
            }
            Some(RecordState::InProgress) => {
                Ok(format!("the request waits for the first one with this {header}, and gets its answer"))
            }
            Some(RecordState::Indeterminate) => Err(Problem::new(
                Code::Indeterminate,
                "an earlier request with this Idempotency-Key ended without an answer",
            )
            .with_status(StatusCode::CONFLICT)),
        }
    }
}
