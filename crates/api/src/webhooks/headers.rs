//! Handlers for the custom headers that an endpoint adds to its deliveries.

use std::collections::BTreeMap;

use axum::{Json, extract::State, http::StatusCode};
use onceward_core::webhooks::{EndpointRef, Headers, WebhookQuery};
use onceward_http::{
    call::Deadline,
    json::{Validator, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Problem, RequestPart},
};
use onceward_services::{
    Services,
    webhooks::{
        fields,
        headers::{HeadersBody, HeadersOut, fetch_headers, parse_names, parse_patch, store_headers},
        problems::invalid_field_problem,
        request::{ResourceOwner, run_query},
    },
};

use super::{
    openapi_types::{AppPath, EndpointNotFoundResponse, EndpointPath, InvalidRequestResponse},
    request::{PathParam, WriteRequest},
};

/// Parses and validates the body of `PUT`.
pub fn parse(body: &[u8]) -> Result<BTreeMap<String, Option<String>>, Problem> {
    let mut validator = Validator::default();
    let body: HeadersBody = read_allowing_nulls(body, &mut validator)?;
    let headers = fields::parse_headers(&mut validator, body.headers, "headers");
    if !parse_names(&mut validator, body.delete_headers, "deleteHeaders").is_empty() {
        validator.reject("deleteHeaders", "is only for PATCH; a PUT removes the headers that it doesn't name");
    }
    validator.finish(headers.map(|headers| headers.into_iter().map(|(name, value)| (name, Some(value))).collect()))
}

/// Parses the names in the field `sensitive` of a body.
fn parse_kept_names(body: &[u8]) -> Result<Vec<String>, Problem> {
    let mut validator = Validator::default();
    let body: HeadersBody = read_allowing_nulls(body, &mut validator)?;
    let names = parse_names(&mut validator, body.sensitive, "sensitive");
    validator.finish(Some(names))
}

/// Returns the headers that an endpoint adds to its deliveries.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers", tag = "webhooks",
    operation_id = "v1.endpoint.get-headers",
    params(AppPath, EndpointPath),
    responses(
        (status = 200, description = "the headers", body = HeadersOut),
        EndpointNotFoundResponse,
        NoQuorumResponse,
    )
)]
pub async fn get_headers(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
) -> Result<Json<HeadersOut>, Problem> {
    fetch_headers(&services, owner, endpoint, deadline).await.map(Json)
}

/// Replaces all headers of an endpoint, except those that `sensitive` names.
#[utoipa::path(
    put, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers", tag = "webhooks",
    operation_id = "v1.endpoint.update-headers", request_body = HeadersBody,
    params(AppPath, EndpointPath),
    responses(
        (status = 204, description = "replaced"),
        EndpointNotFoundResponse,
        InvalidRequestResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn put_headers(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<StatusCode, Problem> {
    let (mut headers, kept) = (parse(&call.body)?, parse_kept_names(&call.body)?);
    if kept.is_empty() {
        return store_headers(&services, (owner, endpoint), false, headers, None, deadline).await;
    }
    // Send a patch that removes all other headers, so that the kept ones aren't touched.
    let query = WebhookQuery::Headers { app: owner.clone(), endpoint: endpoint.clone() };
    let mut stored: Headers = run_query(&services, query, deadline).await?;
    if let Some(name) = kept.iter().find(|name| !stored.keys().any(|it| it.eq_ignore_ascii_case(name))) {
        let message = format!("names {name:?}, which the endpoint doesn't have; give its value in headers");
        return Err(invalid_field_problem(RequestPart::Body, "sensitive", message));
    }
    stored.retain(|name, _| !kept.iter().chain(headers.keys()).any(|it| it.eq_ignore_ascii_case(name)));
    headers.extend(stored.into_keys().map(|name| (name, None)));
    store_headers(&services, (owner, endpoint), true, headers, None, deadline).await
}

/// Sets or removes the given headers of an endpoint.
#[utoipa::path(
    patch, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers", tag = "webhooks",
    operation_id = "v1.endpoint.patch-headers", request_body = HeadersBody,
    params(AppPath, EndpointPath),
    responses(
        (status = 204, description = "changed"),
        EndpointNotFoundResponse,
        InvalidRequestResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn patch_headers(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<StatusCode, Problem> {
    store_headers(&services, (owner, endpoint), true, parse_patch(&call.body)?, None, deadline).await
}
