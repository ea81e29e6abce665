//! Handlers for applications, which are the accounts that own endpoints and messages.

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use onceward_core::webhooks::{
    AppId, AppPatch, AppRef, AppSpec, AppView, CreateApp, Name, PatchApp, PutApp, WebhookAction, WebhookAnswer,
    WebhookQuery,
};
use onceward_http::{
    audit,
    auth::Caller,
    call::Deadline,
    json::{Validator, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Problem, RequestPart},
};
use onceward_services::{
    Services,
    instant::Instant,
    webhooks::{
        app::{AppBody, parse_app_fields, parse_complete_app},
        fields::{self, BodyKind},
        page::{ListBody, QueryParameters},
        problems::invalid_field_problem,
        request::{ResourceOwner, run_query, submit_action},
    },
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    app_filter::AppExclusions,
    openapi_types::{
        AppNotFoundResponse, AppPath, InvalidRequestResponse, InvalidWriteResponse, IteratorQuery, LimitQuery,
        OutcomeUnknownResponse,
    },
    request::WriteRequest,
};

/// Checks the fields that may only have the values of the stored application.
async fn check_unchanged_fields(
    services: &Services,
    named: &AppRef,
    body: &[u8],
    deadline: tokio::time::Instant,
) -> Result<(), Problem> {
    if fields::overruled_rate(body).is_none() && !fields::has_id(body) {
        return Ok(());
    }
    let stored = match services.node.webhook_query(WebhookQuery::App { app: named.clone() }, deadline).await? {
        WebhookAnswer::App(stored) => Some(stored),
        _ => None,
    };
    fields::check_id(body, stored.as_ref().map(|it| it.id))?;
    fields::check_overruled_rate(body, stored.and_then(|it| it.spec.rate_limit))
}

/// Parses and validates the body of `POST` and `PUT`.
pub fn parse(body: &[u8]) -> Result<(Option<Name>, AppSpec), Problem> {
    let mut validator = Validator::default();
    let body: AppBody = read_allowing_nulls(body, &mut validator)?;
    let app = parse_complete_app(&mut validator, body, "");
    validator.finish(app)
}

/// Parses and validates the body of `PATCH`.
pub fn parse_patch(body: &[u8]) -> Result<AppPatch, Problem> {
    let mut validator = Validator::default();
    let body: AppBody = read_allowing_nulls(body, &mut validator)?;
    let patch = parse_app_fields(&mut validator, body, BodyKind::Change, "");
    validator.finish(Some(patch))
}

/// An application.
#[derive(Serialize, ToSchema)]
#[schema(as = ApplicationOut)]
#[serde(rename_all = "camelCase")]
pub struct AppOut {
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    uid: Option<String>,
    name: String,
    throttle_rate: Option<u32>,
    /// The older name of `throttleRate`.
    rate_limit: Option<u32>,
    metadata: BTreeMap<String, String>,
    #[schema(value_type = String, format = "date-time")]
    created_at: Instant,
    #[schema(value_type = String, format = "date-time")]
    updated_at: Instant,
}

fn to_app_out(app: AppView) -> AppOut {
    AppOut {
        id: app.id.to_string(),
        uid: app.uid.map(|uid| uid.as_str().to_owned()),
        name: app.spec.name,
        throttle_rate: app.spec.rate_limit,
        rate_limit: app.spec.rate_limit,
        metadata: app.spec.metadata,
        created_at: Instant::from_wall_ms(app.created_wall_ms),
        updated_at: Instant::from_wall_ms(app.updated_wall_ms),
    }
}

fn upsert_response((app, created): (AppView, bool)) -> Response {
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    (status, Json(to_app_out(app))).into_response()
}

/// Lists all applications by age.
///
/// With a filter, a page may be short or empty even if more follow.
#[utoipa::path(
    get, path = "/api/v1/app", tag = "webhooks", operation_id = "v1.application.list",
    params(
        LimitQuery,
        IteratorQuery,
        ("order" = Option<String>, Query, description = "ascending (default) or descending"),
        (
            "exclude_apps_with_no_endpoints" = Option<bool>, Query,
            description = "exclude applications without endpoints; default false"
        ),
        (
            "exclude_apps_with_disabled_endpoints" = Option<bool>, Query,
            description = "exclude applications that have endpoints, all of them disabled; default false"
        ),
        (
            "exclude_apps_with_svix_play_endpoints" = Option<bool>, Query,
            description = "exclude applications that have endpoints, all of them at Svix Play; default false"
        )
    ),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<AppOut>),
        InvalidRequestResponse,
        (status = 503, description = "unavailable: a shard has no quorum to read from"),
    )
)]
pub async fn list_apps(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<AppOut>>, Problem> {
    let descending = parameters.parse_is_descending(false);
    let page = parameters.parse_page_request(descending, |text| AppId::parse(text).map(|id| id.0));
    let excluded = AppExclusions::from_query(&mut parameters);
    let page = parameters.finish(page)?;
    let found = services.node.list_apps(page, deadline).await?;
    let mut excluded =
        excluded.excludes_each(&services, found.items.iter().map(|app| app.id).collect(), deadline).await?.into_iter();
    let mut list = ListBody::new(found, page.backwards, |id| AppId(id).to_string(), |app| app.id.0, to_app_out);
    list.data.retain(|_| excluded.next() == Some(false));
    Ok(Json(list))
}

/// Creates an application.
///
/// If the uid is taken, the response is 409. With `get_if_exists` it is the existing application, unchanged, with 200.
#[utoipa::path(
    post, path = "/api/v1/app", tag = "webhooks", operation_id = "v1.application.create", request_body = AppBody,
    params(
        (
            "get_if_exists" = Option<bool>, Query,
            description = "return the existing application if the uid is taken; default false"
        ),
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 200, description = "the application existed already", body = AppOut),
        (status = 201, description = "created", body = AppOut),
        (status = 409, description = "conflict: the uid is taken"),
        InvalidWriteResponse,
        NotAppliedResponse,
        OutcomeUnknownResponse,
    )
)]
pub async fn create_app(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
    call: WriteRequest,
) -> Result<Response, Problem> {
    let parsed = parse(&call.body);
    // Check the permission first: an API token that is bound to an account may create only that account's application.
    let named = parsed.as_ref().ok().and_then(|(uid, _)| uid.as_ref().map(Name::as_str)).unwrap_or_default();
    if !named.is_empty() {
        audit::add_event_detail("uid", named);
    }
    caller.check_account(named)?;
    let (uid, spec) = parsed?;
    fields::check_overruled_rate(&call.body, None)?;
    fields::check_id(&call.body, None::<AppId>)?;
    let get_if_exists = parameters.parse_bool("get_if_exists", false);
    let get_if_exists = parameters.finish_ignoring_unknown(get_if_exists)?;
    let request = call.request_key(uid.as_ref().map_or("", Name::as_str));
    let action = WebhookAction::CreateApp(CreateApp { uid, spec, get_if_exists });
    let created: (AppView, bool) = submit_action(&services, action, request, deadline).await?;
    audit::add_event_detail("application", created.0.id);
    Ok(upsert_response(created))
}

/// Returns an application.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}", tag = "webhooks", operation_id = "v1.application.get",
    params(AppPath),
    responses(
        (status = 200, description = "the application", body = AppOut),
        AppNotFoundResponse,
        NoQuorumResponse,
    )
)]
pub async fn get_app(
    State(services): State<Services>,
    ResourceOwner(named): ResourceOwner,
    Deadline(deadline): Deadline,
) -> Result<Json<AppOut>, Problem> {
    Ok(Json(to_app_out(run_query(&services, WebhookQuery::App { app: named }, deadline).await?)))
}

/// Replaces an application, or creates it if the path names a new uid.
#[utoipa::path(
    put, path = "/api/v1/app/{app_id}", tag = "webhooks", operation_id = "v1.application.update", request_body = AppBody,
    params(AppPath),
    responses(
        (status = 200, description = "replaced", body = AppOut),
        (status = 201, description = "created", body = AppOut),
        (status = 404, description = "not_found: no application with this id"),
        (status = 422, description = "invalid_request, also if the body has another uid"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn put_app(
    State(services): State<Services>,
    ResourceOwner(named): ResourceOwner,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    let (uid, spec) = parse(&call.body)?;
    check_unchanged_fields(&services, &named, &call.body, deadline).await?;
    if let AppRef::Uid(named) = &named
        && let Err(error) = Name::parse_app_uid(named.as_str())
    {
        return Err(invalid_field_problem(RequestPart::Path, ResourceOwner::SEGMENT, error.to_string()));
    }
    Ok(upsert_response(
        submit_action(&services, WebhookAction::PutApp(PutApp { app: named, uid, spec }), None, deadline).await?,
    ))
}

/// Changes the given fields of an application.
#[utoipa::path(
    patch, path = "/api/v1/app/{app_id}", tag = "webhooks", operation_id = "v1.application.patch",
    request_body = AppBody,
    params(AppPath),
    responses(
        (status = 200, description = "changed", body = AppOut),
        AppNotFoundResponse,
        (status = 422, description = "invalid_request, also if the body has another uid"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn patch_app(
    State(services): State<Services>,
    ResourceOwner(named): ResourceOwner,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    let patch = parse_patch(&call.body)?;
    check_unchanged_fields(&services, &named, &call.body, deadline).await?;
    Ok(upsert_response(
        submit_action(&services, WebhookAction::PatchApp(PatchApp { app: named, patch }), None, deadline).await?,
    ))
}

/// Deletes an application with its endpoints and messages.
///
/// The idempotency keys of the account stay.
#[utoipa::path(
    delete, path = "/api/v1/app/{app_id}", tag = "webhooks", operation_id = "v1.application.delete",
    params(AppPath),
    responses(
        (status = 204, description = "deleted"),
        AppNotFoundResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn delete_app(
    State(services): State<Services>,
    ResourceOwner(named): ResourceOwner,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    submit_action::<()>(&services, WebhookAction::DeleteApp { app: named }, None, deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
