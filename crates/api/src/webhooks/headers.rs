//! Handlers for the custom headers that an endpoint adds to its deliveries.

use std::collections::BTreeMap;

use axum::{Json, extract::State, http::StatusCode};
use onceward_core::webhooks::{
    AppRef, EndpointRef, Headers, RequestIdempotencyKey, SetHeaders, WebhookAction, WebhookQuery, bounds::HEADERS_MAX,
};
use onceward_http::{
    call::Deadline,
    json::{BoundedList, Field, Validator, object, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Problem, RequestPart},
};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{
    confidential::{decrypt_header, encrypt_headers},
    endpoint::effect,
    fields,
    fields::HeadersIn,
    invalid_field_problem,
    openapi_types::{AppPath, EndpointNotFoundResponse, EndpointPath, InvalidRequestResponse},
    request::{PathParam, ResourceOwner, WriteRequest, run_query, submit_action},
};
use crate::App;

/// Headers whose values are never shown.
const SENSITIVE: [&str; 7] = [
    "authorization",
    "cookie",
    "proxy-authenticate",
    "proxy-authorization",
    "www-authenticate",
    "x-api-key",
    "x-auth-token",
];

#[derive(ToSchema)]
#[schema(as = EndpointHeadersIn)]
pub struct HeadersBody {
    /// At most 32 headers, and 4 KiB of names and values in all. In a PATCH, null removes a header. `Authorization` is
    /// refused if the endpoint's URL has credentials.
    #[schema(value_type = BTreeMap<String, String>)]
    headers: Field<HeadersIn>,
    /// Only for PATCH: the names of headers to remove.
    #[schema(value_type = Vec<String>, required = false, rename = "deleteHeaders")]
    delete_headers: Field<BoundedList<String, HEADERS_MAX>>,
    /// Only for PUT: the names of headers that keep their values, as a GET returns them.
    #[schema(value_type = Vec<String>, required = false)]
    sensitive: Field<BoundedList<String, HEADERS_MAX>>,
}

object!(HeadersBody { headers, delete_headers: "deleteHeaders", sensitive });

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

/// Parses and validates the body of `PATCH`.
pub fn parse_patch(body: &[u8]) -> Result<BTreeMap<String, Option<String>>, Problem> {
    let mut validator = Validator::default();
    let body: HeadersBody = read_allowing_nulls(body, &mut validator)?;
    let headers = fields::parse_headers_patch(&mut validator, body.headers, "headers");
    let removed = parse_names(&mut validator, body.delete_headers, "deleteHeaders");
    validator.finish(headers.map(|set| set.into_iter().chain(removed.into_iter().map(|name| (name, None))).collect()))
}

/// Parses the names in the field `sensitive` of a body.
fn parse_kept_names(body: &[u8]) -> Result<Vec<String>, Problem> {
    let mut validator = Validator::default();
    let body: HeadersBody = read_allowing_nulls(body, &mut validator)?;
    let names = parse_names(&mut validator, body.sensitive, "sensitive");
    validator.finish(Some(names))
}

fn parse_names(validator: &mut Validator, field: Field<BoundedList<String, HEADERS_MAX>>, path: &str) -> Vec<String> {
    let names = validator.optional(field, || path.to_owned(), "a list of names").unwrap_or_default();
    let count = names.count;
    let names = names.into_vec_if_within_limit().unwrap_or_else(|| {
        validator.reject(path, format!("must be at most {HEADERS_MAX} names, not {count}"));
        Vec::new()
    });
    let parse = |(at, name)| validator.text(name, || format!("{path}[{at}]"), 256, "a string of 1 to 256 bytes");
    names.into_iter().enumerate().filter_map(parse).collect()
}

#[derive(Serialize, ToSchema)]
#[schema(as = EndpointHeadersOut)]
pub struct HeadersOut {
    pub headers: BTreeMap<String, String>,
    /// The names of headers whose values are not shown, because they are credentials.
    pub sensitive: Vec<String>,
}

/// Returns the headers of an endpoint, without the values of credentials.
pub async fn fetch_headers(
    app: &App,
    owner: AppRef,
    endpoint: EndpointRef,
    deadline: Instant,
) -> Result<HeadersOut, Problem> {
    let headers: Headers = run_query(app, WebhookQuery::Headers { app: owner, endpoint }, deadline).await?;
    let is_sensitive = |name: &str| SENSITIVE.iter().any(|sensitive| name.eq_ignore_ascii_case(sensitive));
    let (sensitive, headers): (Headers, Headers) = headers.into_iter().partition(|(name, _)| is_sensitive(name));
    let headers = headers.into_iter().map(|(name, value)| Ok((name, decrypt_header(app, &value)?)));
    Ok(HeadersOut { headers: headers.collect::<Result<_, Problem>>()?, sensitive: sensitive.into_keys().collect() })
}

/// Sets the headers that have a value, and removes those that are `None`. Unless `patch` is true, all other stored
/// headers are removed too.
pub async fn store_headers(
    app: &App,
    (owner, endpoint): (AppRef, EndpointRef),
    patch: bool,
    headers: BTreeMap<String, Option<String>>,
    request: Option<RequestIdempotencyKey>,
    deadline: Instant,
) -> Result<StatusCode, Problem> {
    let (given, removed): (BTreeMap<_, _>, BTreeMap<_, _>) =
        headers.into_iter().partition(|(_, value)| value.is_some());
    let given = given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    effect::check_headers(app, (&owner, &endpoint), &given, deadline).await?;
    let given = encrypt_headers(app, given).into_iter().map(|(name, value)| (name, Some(value)));
    let headers = removed.into_keys().map(|name| (name, None)).chain(given).collect();
    let set = SetHeaders { app: owner, endpoint, patch, headers };
    submit_action::<()>(app, WebhookAction::SetHeaders(set), request, deadline).await?;
    Ok(StatusCode::NO_CONTENT)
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
    State(app): State<App>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
) -> Result<Json<HeadersOut>, Problem> {
    fetch_headers(&app, owner, endpoint, deadline).await.map(Json)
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
    State(app): State<App>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<StatusCode, Problem> {
    let (mut headers, kept) = (parse(&call.body)?, parse_kept_names(&call.body)?);
    if kept.is_empty() {
        return store_headers(&app, (owner, endpoint), false, headers, None, deadline).await;
    }
    // Send a patch that removes all other headers, so that the kept ones aren't touched.
    let query = WebhookQuery::Headers { app: owner.clone(), endpoint: endpoint.clone() };
    let mut stored: Headers = run_query(&app, query, deadline).await?;
    if let Some(name) = kept.iter().find(|name| !stored.keys().any(|it| it.eq_ignore_ascii_case(name))) {
        let message = format!("names {name:?}, which the endpoint doesn't have; give its value in headers");
        return Err(invalid_field_problem(RequestPart::Body, "sensitive", message));
    }
    stored.retain(|name, _| !kept.iter().chain(headers.keys()).any(|it| it.eq_ignore_ascii_case(name)));
    headers.extend(stored.into_keys().map(|name| (name, None)));
    store_headers(&app, (owner, endpoint), true, headers, None, deadline).await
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
    State(app): State<App>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<StatusCode, Problem> {
    store_headers(&app, (owner, endpoint), true, parse_patch(&call.body)?, None, deadline).await
}
