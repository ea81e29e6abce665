//! Reads and changes the custom headers that an endpoint adds to its deliveries.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use onceward_core::webhooks::{
    AppRef, EndpointRef, Headers, RequestIdempotencyKey, SetHeaders, WebhookAction, WebhookQuery, bounds::HEADERS_MAX,
};
use onceward_http::{
    json::{BoundedList, Field, Validator, object, read_allowing_nulls},
    problem::Problem,
};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{
    confidential::{decrypt_header, encrypt_headers},
    endpoint::effect,
    fields::{self, HeadersIn},
    request::{run_query, submit_action},
};
use crate::Services;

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
    pub headers: Field<HeadersIn>,
    /// Only for PATCH: the names of headers to remove.
    #[schema(value_type = Vec<String>, required = false, rename = "deleteHeaders")]
    pub delete_headers: Field<BoundedList<String, HEADERS_MAX>>,
    /// Only for PUT: the names of headers that keep their values, as a GET returns them.
    #[schema(value_type = Vec<String>, required = false)]
    pub sensitive: Field<BoundedList<String, HEADERS_MAX>>,
}

object!(HeadersBody { headers, delete_headers: "deleteHeaders", sensitive });

/// Parses and validates the body of `PATCH`.
pub fn parse_patch(body: &[u8]) -> Result<BTreeMap<String, Option<String>>, Problem> {
    let mut validator = Validator::default();
    let body: HeadersBody = read_allowing_nulls(body, &mut validator)?;
    let headers = fields::parse_headers_patch(&mut validator, body.headers, "headers");
    let removed = parse_names(&mut validator, body.delete_headers, "deleteHeaders");
    validator.finish(headers.map(|set| set.into_iter().chain(removed.into_iter().map(|name| (name, None))).collect()))
}

pub fn parse_names(
    validator: &mut Validator,
    field: Field<BoundedList<String, HEADERS_MAX>>,
    path: &str,
) -> Vec<String> {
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
    services: &Services,
    owner: AppRef,
    endpoint: EndpointRef,
    deadline: Instant,
) -> Result<HeadersOut, Problem> {
    let headers: Headers = run_query(services, WebhookQuery::Headers { app: owner, endpoint }, deadline).await?;
    let is_sensitive = |name: &str| SENSITIVE.iter().any(|sensitive| name.eq_ignore_ascii_case(sensitive));
    let (sensitive, headers): (Headers, Headers) = headers.into_iter().partition(|(name, _)| is_sensitive(name));
    let headers = headers.into_iter().map(|(name, value)| Ok((name, decrypt_header(services, &value)?)));
    Ok(HeadersOut { headers: headers.collect::<Result<_, Problem>>()?, sensitive: sensitive.into_keys().collect() })
}

/// Sets the headers that have a value, and removes those that are `None`. Unless `patch` is true, all other stored
/// headers are removed too.
pub async fn store_headers(
    services: &Services,
    (owner, endpoint): (AppRef, EndpointRef),
    patch: bool,
    headers: BTreeMap<String, Option<String>>,
    request: Option<RequestIdempotencyKey>,
    deadline: Instant,
) -> Result<StatusCode, Problem> {
    let (given, removed): (BTreeMap<_, _>, BTreeMap<_, _>) =
        headers.into_iter().partition(|(_, value)| value.is_some());
    let given = given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    effect::check_headers(services, (&owner, &endpoint), &given, deadline).await?;
    let given = encrypt_headers(services, given).into_iter().map(|(name, value)| (name, Some(value)));
    let headers = removed.into_keys().map(|name| (name, None)).chain(given).collect();
    let set = SetHeaders { app: owner, endpoint, patch, headers };
    submit_action::<()>(services, WebhookAction::SetHeaders(set), request, deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
