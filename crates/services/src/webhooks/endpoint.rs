//! Parses, creates, changes and deletes endpoints, the URLs that receive messages.

pub mod effect;
pub mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use onceward_core::webhooks::{
    AppRef, CreateEndpoint, DeleteEndpoint, DeliveryOrder, EndpointPatch, EndpointRef, EndpointSpec, EndpointView,
    Name, PatchEndpoint, RequestIdempotencyKey, WebhookAction, WebhookQuery,
    bounds::{DESCRIPTION_BYTES_MAX, ENDPOINT_CHANNELS_MAX, FILTER_MAX, RETRIES_MAX, URL_BYTES_MAX},
    check_channel, has_authorization_header, has_credentials,
};
use onceward_dispatch::SigningKey;
use onceward_http::{
    audit,
    json::{BoundedList, Field, Object, RawObject, Validator, object, read_allowing_nulls, truncate_for_error},
    problem::{Problem, RequestPart},
};
use serde_json::value::RawValue;
use tokio::time::timeout;
use url::Url;
use utoipa::ToSchema;

use super::{
    confidential::{encrypt_headers, encrypt_signing_key, encrypt_url},
    credentials,
    fields::{self, BodyKind, HeadersIn, MetadataIn, RemovableFieldPatch, SetIn, parse_removable},
    options::{self, OAuthBody, OptionsIn},
    problems::invalid_field_problem,
    request::{ResourceOwner, run_query, submit_action},
    second_signature::{self, SecondSignatureBody},
    secret,
};
use crate::Services;

#[derive(ToSchema)]
#[schema(as = EndpointIn)]
pub struct EndpointBody {
    /// http or https, at most 2048 bytes, to an address that webhooks may reach. A user name and a password are sent as
    /// Basic authentication, so the endpoint can't also have an `Authorization` header. The password is never shown
    /// again. A polling endpoint has none.
    #[schema(value_type = String, format = "uri")]
    pub url: Field<String>,
    #[schema(value_type = String, required = false, max_length = 1024)]
    pub description: Field<String>,
    #[schema(value_type = String, required = false, max_length = 255, pattern = "^[a-zA-Z0-9\\-_.]+$")]
    pub uid: Field<String>,
    /// The maximum messages per second.
    #[schema(value_type = u16, required = false, minimum = 1, rename = "throttleRate")]
    throttle_rate: Field<u64>,
    /// The older name of `throttleRate`.
    #[schema(value_type = u16, required = false, minimum = 1, rename = "rateLimit")]
    pub rate_limit: Field<u64>,
    #[schema(value_type = bool, required = false)]
    pub disabled: Field<bool>,
    /// The event types that the endpoint gets. `user.*` stands for all that begin with `user.`, also future ones. With
    /// `webhooks.strict_event_types`, each must match one that exists. Default: all.
    #[schema(value_type = Vec<String>, required = false, min_items = 1, max_items = 100, rename = "eventTypes")]
    pub event_types: Field<SetIn<FILTER_MAX>>,
    /// The older name of `eventTypes`.
    #[schema(value_type = Vec<String>, required = false, min_items = 1, max_items = 100, rename = "filterTypes")]
    filter_types: Field<SetIn<FILTER_MAX>>,
    /// The endpoint gets only messages on one of these channels. Null or omitted: all messages. Not for operational
    /// endpoints.
    #[schema(value_type = Vec<String>, required = false, min_items = 1, max_items = 10)]
    pub channels: Field<SetIn<ENDPOINT_CHANNELS_MAX>>,
    #[schema(value_type = BTreeMap<String, String>, required = false)]
    pub metadata: Field<MetadataIn>,
    /// The secret that signs its deliveries: `whsec_` and 24 to 75 bytes in base64, or `whsk_` and an Ed25519 key.
    /// Default: a new `whsec_`. A PUT or PATCH can't change it: rotate it instead.
    #[schema(value_type = String, required = false)]
    secret: Field<String>,
    /// Headers that are added to its deliveries. A PUT or PATCH can't change them: use the endpoint's `/headers`.
    #[schema(value_type = BTreeMap<String, String>, required = false)]
    pub headers: Field<HeadersIn>,
    /// `best_effort` (default): each message is sent as soon as possible. `fifo`: each is sent after the one before it
    /// was delivered. `fifo_by_key`: the same for messages with the same `orderingKey`. A change applies to messages
    /// published later. Not for operational endpoints.
    #[schema(value_type = String, required = false)]
    pub ordering: Field<String>,
    /// The seconds between attempts, each from 1 to 604800. Without any, a message is tried once. Null or omitted: the
    /// cluster's schedule.
    #[schema(value_type = Vec<u32>, required = false, max_items = 32, rename = "retryScheduleSeconds")]
    retry_schedule: Field<BoundedList<u64, RETRIES_MAX>>,
    /// Nothing is sent, and the receiver reads its messages at `/api/v1/app/{app_id}/poller/{endpoint_id}`. It can't be
    /// changed.
    #[schema(value_type = bool, required = false)]
    polling: Field<bool>,
    /// The endpoint gets only messages whose payloads match, like `{"site": "north", "severity": {"$gte": 3}}`.
    #[schema(value_type = Object, required = false)]
    pub filter: Field<RawObject>,
    /// An object or a list that is sent instead of the payload, like `{"text": "Order {payload.id} is paid"}`.
    #[schema(value_type = serde_json::Value, required = false)]
    template: Field<Box<RawValue>>,
    /// `slack`, `discord` or `teams`: a chat message is sent instead of the payload.
    #[schema(value_type = String, required = false)]
    preset: Field<String>,
    #[schema(value_type = OAuthBody, required = false)]
    oauth: Field<Object<OAuthBody>>,
    #[schema(value_type = SecondSignatureBody, required = false, rename = "secondSignature")]
    pub second_signature: Field<Object<SecondSignatureBody>>,
    /// Svix's deprecated label, which changes no delivery. It isn't stored.
    #[schema(value_type = u16, required = false, minimum = 1)]
    version: Field<u64>,
}

object!(EndpointBody {
    url,
    description,
    uid,
    throttle_rate: "throttleRate",
    rate_limit: "rateLimit",
    disabled,
    event_types: "eventTypes",
    filter_types: "filterTypes",
    channels,
    metadata,
    secret,
    headers,
    ordering,
    retry_schedule: "retryScheduleSeconds",
    polling,
    filter,
    template,
    preset,
    oauth,
    second_signature: "secondSignature",
    version,
} read_only ["id", "createdAt", "updatedAt", "warnings"]);

/// A complete endpoint, as parsed from a request body. Its URL has not passed the URL guard yet, and may contain a
/// password.
pub struct ParsedEndpoint {
    pub uid: Option<Name>,
    pub spec: EndpointSpec,
    pub headers: BTreeMap<String, String>,
    pub secret: Option<SigningKey>,
}

/// Parses and normalizes a URL: `HTTP://Example.com:80` becomes `http://example.com/`. Text that isn't a URL, or has
/// spaces or control characters, is left unchanged for the URL guard to reject.
pub(super) fn parse_url(
    validator: &mut Validator,
    field: Field<String>,
    path: &str,
    body_kind: BodyKind,
) -> Option<String> {
    const ALLOWED: &str = "a URL of 1 to 2048 bytes";
    let text =
        body_kind.parse_required(field, |field| validator.text(field, || path.to_owned(), URL_BYTES_MAX, ALLOWED))?;
    let is_clean = !text.contains(|char: char| char.is_control() || char.is_whitespace());
    let normal = Url::parse(&text).ok().filter(|_| is_clean).map_or(text, String::from);
    if normal.len() > URL_BYTES_MAX {
        validator.reject(path, format!("must be {ALLOWED}, also with its special characters encoded"));
        return None;
    }
    Some(normal)
}

/// Parses the fields of an endpoint, except the URL and those that only POST accepts.
fn parse_endpoint_fields(validator: &mut Validator, body: &mut EndpointBody, body_kind: BodyKind) -> EndpointPatch {
    let take = std::mem::take::<Field<String>>;
    let version = std::mem::take(&mut body.version);
    body_kind.parse_optional(version, |field| {
        validator.number(field, || "version".to_owned(), 1..=u64::from(u16::MAX), "a whole number from 1 to 65535")
    });
    let description = |validator: &mut Validator, field| {
        fields::parse_text(validator, field, "description", 0..=DESCRIPTION_BYTES_MAX)
    };
    let flag = |validator: &mut Validator, field| validator.required(field, || "disabled".to_owned(), "true or false");
    let channels =
        |validator: &mut Validator, field| fields::parse_label_set(validator, field, "channels", check_channel);
    let metadata = |validator: &mut Validator, field| fields::parse_metadata(validator, field, "metadata");
    let retry_delays =
        |validator: &mut Validator, field| fields::parse_retry_delays(validator, field, "retryScheduleSeconds");
    let options = OptionsIn {
        filter: std::mem::take(&mut body.filter),
        template: std::mem::take(&mut body.template),
        preset: take(&mut body.preset),
        oauth: std::mem::take(&mut body.oauth),
        second_signature: std::mem::take(&mut body.second_signature),
    };
    EndpointPatch {
        uid: parse_removable(take(&mut body.uid), |field| fields::parse_endpoint_uid(validator, field, "uid")),
        url: None,
        password: None,
        description: body_kind.parse_optional(take(&mut body.description), |field| description(validator, field)),
        rate_limit: fields::parse_throttle_fields(
            validator,
            std::mem::take(&mut body.throttle_rate),
            std::mem::take(&mut body.rate_limit),
            "",
        ),
        disabled: body_kind.parse_optional(std::mem::take(&mut body.disabled), |field| flag(validator, field)),
        event_types: parse_event_types(
            validator,
            std::mem::take(&mut body.event_types),
            std::mem::take(&mut body.filter_types),
        ),
        channels: parse_removable(std::mem::take(&mut body.channels), |field| channels(validator, field)),
        metadata: body_kind.parse_optional(std::mem::take(&mut body.metadata), |field| metadata(validator, field)),
        ordering: body_kind.parse_optional(take(&mut body.ordering), |field| parse_ordering(validator, field)),
        retry_schedule_s: parse_removable(std::mem::take(&mut body.retry_schedule), |field| {
            retry_delays(validator, field)
        }),
        options: options::parse_options(validator, options),
    }
}

fn parse_ordering(validator: &mut Validator, field: Field<String>) -> Option<DeliveryOrder> {
    const ALLOWED: &str = "\"best_effort\", \"fifo\" or \"fifo_by_key\"";
    let text = validator.required(field, || "ordering".to_owned(), ALLOWED)?;
    let found = ORDERINGS.into_iter().find(|(name, _)| *name == text);
    if found.is_none() {
        validator.reject("ordering", format!("must be {ALLOWED}, not {:?}", truncate_for_error(&text)));
    }
    found.map(|(_, ordering)| ordering)
}

/// The delivery orderings of an endpoint, with their names in the API.
pub(crate) const ORDERINGS: [(&str, DeliveryOrder); 3] = [
    ("best_effort", DeliveryOrder::BestEffort),
    ("fifo", DeliveryOrder::Fifo),
    ("fifo_by_key", DeliveryOrder::FifoByKey),
];

pub fn ordering_name(ordering: DeliveryOrder) -> &'static str {
    ORDERINGS.into_iter().find(|(_, named)| *named == ordering).map_or("", |(name, _)| name)
}

/// Parses `eventTypes`, or its older name `filterTypes`. If both are given, they must be equal.
fn parse_event_types(
    validator: &mut Validator,
    event_types: Field<SetIn<FILTER_MAX>>,
    filter_types: Field<SetIn<FILTER_MAX>>,
) -> RemovableFieldPatch<BTreeSet<Name>> {
    let mut read = |field, path| parse_removable(field, |field| fields::parse_type_set(validator, field, path));
    match (read(event_types, "eventTypes"), read(filter_types, "filterTypes")) {
        (Some(newer), Some(older)) if newer != older => {
            validator
                .reject("filterTypes", "is the older name of eventTypes, but has another value; give only one of them");
            None
        }
        (newer, older) => newer.or(older),
    }
}

/// Parses and validates the body of `POST` and `PUT`.
pub fn parse(body: &[u8]) -> Result<ParsedEndpoint, Problem> {
    parse_with_existing(body, None)
}

/// Parses a complete endpoint. Omitted fields that Svix's API doesn't have are taken from `existing`.
pub fn parse_with_existing(body: &[u8], existing: Option<&EndpointSpec>) -> Result<ParsedEndpoint, Problem> {
    const _: () = assert!(URL_BYTES_MAX == 2_048 && FILTER_MAX == 100 && ENDPOINT_CHANNELS_MAX == 10);
    let mut validator = Validator::default();
    let mut body: EndpointBody = read_allowing_nulls(body, &mut validator)?;
    let polled = BodyKind::Whole.parse_optional(std::mem::take(&mut body.polling), |field| {
        validator.required(field, || "polling".to_owned(), "true or false")
    });
    let polled = polled.unwrap_or(existing.is_some_and(|existing| existing.polled));
    let given = std::mem::take(&mut body.url);
    let url = match polled {
        true => Some(validator.optional(given, || "url".to_owned(), "empty").unwrap_or_default()),
        false => parse_url(&mut validator, given, "url", BodyKind::Whole),
    };
    let read = parse_endpoint_fields(&mut validator, &mut body, BodyKind::Whole);
    let headers =
        BodyKind::Whole.parse_optional(body.headers, |field| fields::parse_headers(&mut validator, field, "headers"));
    check_credentials_conflict(&mut validator, url.as_deref(), headers.iter().flat_map(BTreeMap::keys));
    let secret =
        BodyKind::Whole.parse_optional(body.secret, |field| secret::parse_secret(&mut validator, field, "secret"));
    let parsed = url.map(|url| ParsedEndpoint {
        uid: read.uid.flatten(),
        spec: EndpointSpec {
            url,
            password: None,
            description: read.description.unwrap_or_default(),
            rate_limit: read.rate_limit.flatten(),
            disabled: read.disabled.unwrap_or_default(),
            event_types: read.event_types.flatten(),
            channels: read.channels.flatten(),
            metadata: read.metadata.unwrap_or_default(),
            ordering: read.ordering.or(existing.map(|existing| existing.ordering)).unwrap_or_default(),
            retry_schedule_s: read.retry_schedule_s.unwrap_or_else(|| existing?.retry_schedule_s.clone()),
            polled,
            options: read.options.apply_to(existing.map(|existing| existing.options.clone()).unwrap_or_default()),
        },
        headers: headers.unwrap_or_default(),
        secret,
    });
    validator.finish(parsed)
}

/// Parses and validates the body of `PATCH`.
pub fn parse_patch(body: &[u8]) -> Result<EndpointPatch, Problem> {
    let mut validator = Validator::default();
    let mut body: EndpointBody = read_allowing_nulls(body, &mut validator)?;
    let url = parse_url(&mut validator, std::mem::take(&mut body.url), "url", BodyKind::Change);
    let patch = parse_endpoint_fields(&mut validator, &mut body, BodyKind::Change);
    if let Field::Given(headers) = body.headers {
        check_credentials_conflict(
            &mut validator,
            url.as_deref(),
            headers.into_vec_if_within_limit().iter().flatten().map(|(name, _)| name),
        );
    }
    validator.finish(Some(EndpointPatch { url, ..patch }))
}

fn check_credentials_conflict<'n>(
    validator: &mut Validator,
    url: Option<&str>,
    headers: impl Iterator<Item = &'n String>,
) {
    if url.is_some_and(has_credentials) && has_authorization_header(headers) {
        validator.reject("url", credentials::CONFLICT);
    }
}

/// Checks that webhooks may be sent to this URL. If the DNS lookup is slow, the URL is accepted, to leave time for
/// storing the endpoint. The address is checked again before each connection anyway.
pub(super) async fn check_url_allowed(
    services: &Services,
    url: &str,
    path: &str,
    deadline: tokio::time::Instant,
) -> Result<(), Problem> {
    let wait_max = deadline.saturating_duration_since(tokio::time::Instant::now()) / 4;
    let checked = timeout(wait_max, services.url_guard.check(url)).await;
    checked.unwrap_or(Ok(())).map_err(|reason| invalid_field_problem(RequestPart::Body, path, reason))
}

/// Returns the stored endpoint, if it exists.
pub async fn find(
    services: &Services,
    owner: &AppRef,
    endpoint: &EndpointRef,
    deadline: tokio::time::Instant,
) -> Result<Option<EndpointView>, Problem> {
    let query = WebhookQuery::Endpoint { app: owner.clone(), endpoint: endpoint.clone() };
    Ok(services.node.webhook_query(query, deadline).await?.try_into().ok())
}

/// Returns the warnings for the write of a complete endpoint.
pub async fn warnings_for_spec(
    services: &Services,
    owner: &AppRef,
    spec: &EndpointSpec,
    deadline: tokio::time::Instant,
) -> Vec<String> {
    warnings::warnings_for_write(services, owner, spec.options.filter.as_deref(), spec.event_types.as_ref(), deadline)
        .await
}

/// Validates and stores a new endpoint.
pub async fn create(
    services: &Services,
    owner: ResourceOwner,
    ParsedEndpoint { uid, mut spec, headers, secret }: ParsedEndpoint,
    request: Option<RequestIdempotencyKey>,
    deadline: tokio::time::Instant,
) -> Result<(EndpointView, bool), Problem> {
    if spec.polled && !headers.is_empty() {
        return Err(invalid_field_problem(RequestPart::Body, "headers", effect::POLLS));
    }
    effect::check_spec(services, &owner.0, &spec, None, deadline).await?;
    check_and_encrypt(services, &owner, (&mut spec, None), deadline).await?;
    let (headers, secret) =
        (encrypt_headers(services, headers), encrypt_signing_key(services, &secret.unwrap_or_else(secret::generate)));
    let retention_us = services.webhooks.retention_us();
    let create = CreateEndpoint { app: owner.0, uid, spec, headers, secret, retention_us };
    let result: (EndpointView, bool) =
        submit_action(services, WebhookAction::CreateEndpoint(create), request, deadline).await?;
    audit::add_event_detail("endpoint", result.0.id);
    Ok(result)
}

/// Prepares an endpoint for storing in place of `stored`: runs the checks that need the network, and encrypts its URL.
pub async fn check_and_encrypt(
    services: &Services,
    owner: &ResourceOwner,
    (spec, stored): (&mut EndpointSpec, Option<&EndpointSpec>),
    deadline: tokio::time::Instant,
) -> Result<(), Problem> {
    if owner.0 == AppRef::Operational && spec.polled {
        return Err(invalid_field_problem(
            RequestPart::Body,
            "polling",
            "is only for applications; give a url instead",
        ));
    }
    if !spec.polled {
        check_url_allowed(services, &spec.url, "url", deadline).await?;
    }
    encrypt_url(services, spec, stored);
    second_signature::check_and_encrypt_signature(services, &owner.0, spec.options.second_signature.as_deref_mut())?;
    options::check_and_encrypt_oauth(services, spec.options.oauth.as_deref_mut(), deadline).await
}

/// Validates and stores changes to an endpoint.
pub async fn patch(
    services: &Services,
    owner: ResourceOwner,
    endpoint: EndpointRef,
    mut patch: EndpointPatch,
    request: Option<RequestIdempotencyKey>,
    deadline: tokio::time::Instant,
) -> Result<(EndpointView, bool), Problem> {
    if let Some(url) = &patch.url {
        check_url_allowed(services, url, "url", deadline).await?;
    }
    let query = WebhookQuery::Endpoint { app: owner.0.clone(), endpoint: endpoint.clone() };
    let stored: EndpointView = run_query(services, query, deadline).await?;
    effect::check_patch(services, &owner.0, &patch, &stored.spec, deadline).await?;
    encrypt_patched_url(services, &mut patch, &stored.spec);
    second_signature::check_and_encrypt_signature(
        services,
        &owner.0,
        patch.options.second_signature.as_mut().and_then(Option::as_deref_mut),
    )?;
    options::check_and_encrypt_oauth(services, patch.options.oauth.as_mut().and_then(Option::as_deref_mut), deadline)
        .await?;
    let patch = PatchEndpoint { app: owner.0, endpoint, patch, retention_us: services.webhooks.retention_us() };
    submit_action(services, WebhookAction::PatchEndpoint(patch), request, deadline).await
}

/// Encrypts the URL that a patch sets, or else the stored one if that is still whole.
fn encrypt_patched_url(services: &Services, patch: &mut EndpointPatch, stored: &EndpointSpec) {
    let Some(url) = patch.url.clone().or_else(|| stored.sealed_path().is_none().then(|| stored.url.clone())) else {
        return;
    };
    let options = patch.options.clone().apply_to(stored.options.clone());
    let mut after = EndpointSpec { url, password: None, options, ..stored.clone() };
    encrypt_url(services, &mut after, Some(stored));
    if patch.url.is_some() || after.password.is_some() {
        (patch.url, patch.password) = (Some(after.url), after.password);
    }
}

pub async fn delete(
    services: &Services,
    owner: AppRef,
    endpoint: EndpointRef,
    deadline: tokio::time::Instant,
) -> Result<(), Problem> {
    let delete = DeleteEndpoint { app: owner, endpoint, retention_us: services.webhooks.retention_us() };
    submit_action(services, WebhookAction::DeleteEndpoint(delete), None, deadline).await
}
