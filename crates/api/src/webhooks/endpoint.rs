//! Handlers for endpoints, the URLs that receive messages. An endpoint belongs to an application or, if it is an
//! operational one, to the cluster.

use std::collections::{BTreeMap, BTreeSet};

use axum::{
    Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use onceward_core::webhooks::{
    EndpointId, EndpointRef, EndpointView, ListPage, Name, PutEndpoint, WebhookAction, WebhookQuery,
};
use onceward_http::{
    auth::Caller,
    call::Deadline,
    json::{Field, Validator, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem, RequestPart},
};
use onceward_services::{
    Services,
    instant::Instant,
    webhooks::{
        confidential::{decrypt_secret_path, encrypt_signing_key},
        endpoint::{
            EndpointBody, ParsedEndpoint, check_and_encrypt, create, delete, effect, find, ordering_name, parse,
            parse_patch, parse_with_existing, patch, warnings, warnings_for_spec,
        },
        fields,
        options::OptionsOut,
        page::{ListBody, QueryParameters},
        problems::invalid_field_problem,
        request::{ResourceOwner, run_query, submit_action},
        secret,
    },
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    openapi_types::{
        AppNotFoundResponse, AppPath, EndpointNotFoundResponse, EndpointPath, InvalidRequestResponse, IteratorQuery,
        LimitQuery, OutcomeUnknownResponse,
    },
    request::{FromPathParam, PathParam, WriteRequest},
};

/// An endpoint, without its secret.
#[derive(Serialize, ToSchema)]
#[schema(as = EndpointOut)]
#[serde(rename_all = "camelCase")]
pub struct EndpointOut {
    id: String,
    metadata: BTreeMap<String, String>,
    #[serde(flatten)]
    common: EndpointCommonOut,
    #[serde(flatten)]
    options: OptionsOut,
    /// Only in the response to a write: what in it is probably a mistake.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// The fields of an endpoint that are also shown with its deliveries.
#[derive(Serialize, ToSchema)]
#[schema(as = EndpointOutCommon)]
#[serde(rename_all = "camelCase")]
pub struct EndpointCommonOut {
    url: String,
    description: String,
    uid: Option<String>,
    throttle_rate: Option<u32>,
    /// The older name of `throttleRate`.
    rate_limit: Option<u32>,
    /// Always 1.
    version: u16,
    disabled: bool,
    event_types: Option<Vec<String>>,
    /// The older name of `eventTypes`.
    filter_types: Option<Vec<String>>,
    channels: Option<Vec<String>>,
    /// `best_effort`, `fifo` or `fifo_by_key`.
    ordering: &'static str,
    /// Null: the cluster's schedule.
    retry_schedule_seconds: Option<Vec<u32>>,
    /// Nothing is sent: the receiver reads its messages.
    polling: bool,
    #[schema(value_type = String, format = "date-time")]
    created_at: Instant,
    #[schema(value_type = String, format = "date-time")]
    updated_at: Instant,
}

pub(super) fn to_common_out(endpoint: EndpointView) -> EndpointCommonOut {
    let types = |types: &BTreeSet<Name>| types.iter().map(|name| name.as_str().to_owned()).collect::<Vec<_>>();
    let event_types = endpoint.spec.event_types.as_ref().map(types);
    EndpointCommonOut {
        url: endpoint.spec.url,
        description: endpoint.spec.description,
        uid: endpoint.uid.map(|uid| uid.as_str().to_owned()),
        throttle_rate: endpoint.spec.rate_limit,
        rate_limit: endpoint.spec.rate_limit,
        version: 1,
        disabled: endpoint.spec.disabled,
        filter_types: event_types.clone(),
        event_types,
        channels: endpoint.spec.channels.map(|channels| channels.into_iter().collect()),
        ordering: ordering_name(endpoint.spec.ordering),
        retry_schedule_seconds: endpoint.spec.retry_schedule_s,
        polling: endpoint.spec.polled,
        created_at: Instant::from_wall_ms(endpoint.created_wall_ms),
        updated_at: Instant::from_wall_ms(endpoint.updated_wall_ms),
    }
}

fn has_second_signature_field(body: &[u8]) -> Result<bool, Problem> {
    Ok(!matches!(read_allowing_nulls::<EndpointBody>(body, &mut Validator::default())?.second_signature, Field::Absent))
}

fn check_permissions(caller: &Caller, body: &[u8]) -> Result<(), Problem> {
    if caller.portal_token_id().is_some() && has_second_signature_field(body)? {
        return Err(Problem::new(Code::Forbidden, "a portal's token can't change secondSignature"));
    }
    Ok(())
}

fn to_endpoint_out(services: &Services, caller: &Caller, mut endpoint: EndpointView) -> EndpointOut {
    decrypt_secret_path(services, &mut endpoint.spec);
    endpoint.spec.options.second_signature.take_if(|_| caller.portal_token_id().is_some());
    EndpointOut {
        id: endpoint.id.to_string(),
        metadata: std::mem::take(&mut endpoint.spec.metadata),
        options: std::mem::take(&mut endpoint.spec.options).into(),
        common: to_common_out(endpoint),
        warnings: Vec::new(),
    }
}

fn upsert_response(
    services: &Services,
    caller: &Caller,
    (endpoint, created): (EndpointView, bool),
    warnings: Vec<String>,
) -> Response {
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    (status, Json(EndpointOut { warnings, ..to_endpoint_out(services, caller, endpoint) })).into_response()
}

/// Lists endpoints, newest first.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/endpoint", tag = "webhooks", operation_id = "v1.endpoint.list",
    params(
        AppPath,
        LimitQuery,
        IteratorQuery,
        ("order" = Option<String>, Query, description = "ascending or descending (default)")
    ),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<EndpointOut>),
        AppNotFoundResponse,
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn list_endpoints(
    State(services): State<Services>,
    caller: Caller,
    ResourceOwner(owner): ResourceOwner,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<EndpointOut>>, Problem> {
    let descending = parameters.parse_is_descending(true);
    let page = parameters.parse_page_request(descending, |text| EndpointId::parse(text).map(|id| id.0));
    let page = parameters.finish(page)?;
    let found: ListPage<EndpointView> =
        run_query(&services, WebhookQuery::Endpoints { app: owner, page }, deadline).await?;
    let text = |id| EndpointId(id).to_string();
    Ok(Json(ListBody::new(
        found,
        page.backwards,
        text,
        |endpoint| endpoint.id.0,
        |it| to_endpoint_out(&services, &caller, it),
    )))
}

/// Creates an endpoint.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/endpoint", tag = "webhooks", operation_id = "v1.endpoint.create",
    request_body = EndpointBody,
    params(
        AppPath,
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 201, description = "created", body = EndpointOut),
        (status = 400, description = "limit_reached: no more can be created"),
        AppNotFoundResponse,
        (status = 409, description = "conflict: the uid is taken"),
        (
            status = 422,
            description = "invalid_request, also for a URL that webhooks may not reach; fingerprint_mismatch"
        ),
        NotAppliedResponse,
        OutcomeUnknownResponse,
    )
)]
pub async fn create_endpoint(
    State(services): State<Services>,
    caller: Caller,
    owner: ResourceOwner,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    check_permissions(&caller, &call.body)?;
    let parsed = parse(&call.body)?;
    fields::check_overruled_rate(&call.body, None)?;
    fields::check_id(&call.body, None::<EndpointId>)?;
    let request = call.request_key(owner.idempotency_scope());
    let result = create(&services, ResourceOwner(owner.0.clone()), parsed, request, deadline).await?;
    let warnings = warnings_for_spec(&services, &owner.0, &result.0.spec, deadline).await;
    Ok(upsert_response(&services, &caller, result, warnings))
}

/// Returns an endpoint.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}", tag = "webhooks", operation_id = "v1.endpoint.get",
    params(AppPath, EndpointPath),
    responses(
        (status = 200, description = "the endpoint", body = EndpointOut),
        EndpointNotFoundResponse,
        NoQuorumResponse,
    )
)]
pub async fn get_endpoint(
    State(services): State<Services>,
    caller: Caller,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
) -> Result<Json<EndpointOut>, Problem> {
    Ok(Json(to_endpoint_out(
        &services,
        &caller,
        run_query(&services, WebhookQuery::Endpoint { app: owner, endpoint }, deadline).await?,
    )))
}

/// Replaces an endpoint, or creates it if the path names a new uid.
///
/// An existing endpoint keeps its `secret`, `headers` and `secondSignature` where they are omitted. If `User-Agent`
/// begins with `svix-libs/`, it also keeps `ordering`, `retryScheduleSeconds`, `polling`, `filter`, `template`, `preset`
/// and `oauth` where they are omitted.
#[utoipa::path(
    put, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}", tag = "webhooks", operation_id = "v1.endpoint.update",
    request_body = EndpointBody,
    params(AppPath, EndpointPath),
    responses(
        (status = 200, description = "replaced", body = EndpointOut),
        (status = 201, description = "created", body = EndpointOut),
        (status = 400, description = "limit_reached: no more can be created"),
        (status = 404, description = "not_found: no such application, or no endpoint with this id"),
        (status = 409, description = "conflict: the uid is taken"),
        (status = 422, description = "invalid_request, also for a URL that webhooks may not reach"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn put_endpoint(
    State(services): State<Services>,
    caller: Caller,
    owner: ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    check_permissions(&caller, &call.body)?;
    let stored = find(&services, &owner.0, &endpoint, deadline).await?;
    let before = stored.as_ref().map(|stored| &stored.spec);
    let mut parsed = parse_with_existing(&call.body, before.filter(|_| call.is_from_svix_sdk))?;
    fields::check_overruled_rate(&call.body, before.and_then(|before| before.rate_limit))?;
    fields::check_id(&call.body, stored.as_ref().map(|stored| stored.id))?;
    if let (None, EndpointRef::Uid(named), Some(uid)) = (&stored, &endpoint, &parsed.uid)
        && uid != named
    {
        return Err(invalid_field_problem(RequestPart::Body, "uid", "must be the uid in the path, or left out"));
    }
    if let EndpointRef::Uid(named) = &endpoint
        && let Err(error) = Name::parse_uid(named.as_str())
    {
        return Err(invalid_field_problem(RequestPart::Path, EndpointRef::NAME, error.to_string()));
    }
    // Only the command that creates an endpoint can store its headers with it.
    if let (None, EndpointRef::Uid(named), false) = (&stored, &endpoint, parsed.headers.is_empty()) {
        parsed.uid.get_or_insert_with(|| named.clone());
        let result = create(&services, ResourceOwner(owner.0.clone()), parsed, None, deadline).await?;
        let warnings = warnings_for_spec(&services, &owner.0, &result.0.spec, deadline).await;
        return Ok(upsert_response(&services, &caller, result, warnings));
    }
    let ParsedEndpoint { uid, mut spec, secret, .. } = parsed;
    if let Some(stored) = &stored {
        effect::check_creation_fields(&services, &owner.0, &call.body, stored, deadline).await?;
    }
    effect::check_spec(&services, &owner.0, &spec, before, deadline).await?;
    check_and_encrypt(&services, &owner, (&mut spec, before), deadline).await?;
    if let Some(before) = before
        && !has_second_signature_field(&call.body)?
    {
        spec.options.second_signature.clone_from(&before.options.second_signature);
    }
    let (secret, retention_us) =
        (encrypt_signing_key(&services, &secret.unwrap_or_else(secret::generate)), services.webhooks.retention_us());
    let put = PutEndpoint { app: owner.0.clone(), endpoint, uid, spec, secret, retention_us };
    let result: (EndpointView, bool) =
        submit_action(&services, WebhookAction::PutEndpoint(put), None, deadline).await?;
    let warnings = warnings_for_spec(&services, &owner.0, &result.0.spec, deadline).await;
    Ok(upsert_response(&services, &caller, result, warnings))
}

/// Changes the given fields of an endpoint.
#[utoipa::path(
    patch, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}", tag = "webhooks", operation_id = "v1.endpoint.patch",
    request_body = EndpointBody,
    params(AppPath, EndpointPath),
    responses(
        (status = 200, description = "changed", body = EndpointOut),
        EndpointNotFoundResponse,
        (status = 409, description = "conflict: the uid is taken"),
        (status = 422, description = "invalid_request, also for a URL that webhooks may not reach"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn patch_endpoint(
    State(services): State<Services>,
    caller: Caller,
    owner: ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    check_permissions(&caller, &call.body)?;
    let changes = parse_patch(&call.body)?;
    if let Some(stored) = find(&services, &owner.0, &endpoint, deadline).await? {
        fields::check_overruled_rate(&call.body, stored.spec.rate_limit)?;
        fields::check_id(&call.body, Some(stored.id))?;
        effect::check_creation_fields(&services, &owner.0, &call.body, &stored, deadline).await?;
    }
    let (filter, types) = (changes.options.filter.clone().flatten(), changes.event_types.clone().flatten());
    let result = patch(&services, ResourceOwner(owner.0.clone()), endpoint, changes, None, deadline).await?;
    let warnings = warnings::warnings_for_write(&services, &owner.0, filter.as_deref(), types.as_ref(), deadline).await;
    Ok(upsert_response(&services, &caller, result, warnings))
}

/// Deletes an endpoint and its pending deliveries.
#[utoipa::path(
    delete, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}", tag = "webhooks", operation_id = "v1.endpoint.delete",
    params(AppPath, EndpointPath),
    responses(
        (status = 204, description = "deleted"),
        EndpointNotFoundResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn delete_endpoint(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    delete(&services, owner, endpoint, deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
