//! Handlers for event types. They form a catalogue for people to read: a message may have a type that is not in it.

use axum::{
    Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use onceward_core::webhooks::{
    EventTypeChange, EventTypePatch, EventTypeSpec, EventTypeView, ListPage, MissingObject, Name, WebhookAction,
    WebhookQuery, WebhookRefusal, WebhookReply,
};
use onceward_http::{
    audit,
    auth::Caller,
    call::Deadline,
    json::{Validator, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_services::{
    Services,
    instant::Instant,
    webhooks::{
        event_type::{
            EventTypeBody, check_schemas, parse_complete_event_type, parse_event_type_fields, parse_with_default,
        },
        fields::{self, BodyKind},
        page::{ListBody, QueryParameters},
        problems::{not_found_problem, refusal_problem},
        request::{run_query, submit_action},
    },
};
use onceward_shard::WebhookWrite;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::{
    openapi_types::{InvalidRequestResponse, InvalidWriteResponse, IteratorQuery, LimitQuery, OutcomeUnknownResponse},
    request::{EVENT_TYPE_SCOPE, PathParam, WriteRequest},
};

/// Parses and validates the body of `POST`.
pub fn parse(body: &[u8]) -> Result<(Name, EventTypeSpec), Problem> {
    let mut validator = Validator::default();
    let mut body: EventTypeBody = read_allowing_nulls(body, &mut validator)?;
    let name = fields::parse_name(&mut validator, std::mem::take(&mut body.name), "name");
    let spec = parse_complete_event_type(&mut validator, body, false);
    validator.finish(name.zip(spec))
}

/// Parses and validates the body of `PATCH`.
pub fn parse_patch(body: &[u8]) -> Result<EventTypePatch, Problem> {
    let mut validator = Validator::default();
    let body: EventTypeBody = read_allowing_nulls(body, &mut validator)?;
    let patch = parse_event_type_fields(&mut validator, body, BodyKind::Change);
    validator.finish(Some(patch))
}

/// Refuses a body that names another event type than the path does.
fn check_name_unchanged(body: &[u8], name: &Name) -> Result<(), Problem> {
    let body: EventTypeBody = read_allowing_nulls(body, &mut Validator::default())?;
    let mut validator = Validator::default();
    if validator.optional(body.name, || "name".to_owned(), "a string").is_some_and(|given| given != name.as_str()) {
        validator.reject("name", "can't be changed; create another event type");
    }
    validator.finish(Some(()))
}

/// An event type.
#[derive(Serialize, ToSchema)]
#[schema(as = EventTypeOut)]
#[serde(rename_all = "camelCase")]
pub struct EventTypeOut {
    name: String,
    description: String,
    archived: bool,
    deprecated: bool,
    #[schema(value_type = Option<Object>)]
    schemas: Option<Box<RawValue>>,
    validate_payloads: bool,
    group_name: Option<String>,
    feature_flag: Option<String>,
    feature_flags: Option<Vec<String>>,
    #[schema(value_type = String, format = "date-time")]
    created_at: Instant,
    #[schema(value_type = String, format = "date-time")]
    updated_at: Instant,
}

fn to_event_type_out(found: EventTypeView, with_content: bool) -> EventTypeOut {
    let EventTypeView { name, spec, created_wall_ms, updated_wall_ms } = found;
    let text = |name: Name| name.as_str().to_owned();
    let feature_flag = spec.feature_flag.map(text);
    let schemas = spec.schemas.filter(|_| with_content);
    EventTypeOut {
        name: text(name),
        description: spec.description,
        archived: spec.archived,
        deprecated: spec.deprecated,
        schemas: schemas.map(|text| RawValue::from_string(text).expect("it was JSON when it came in")),
        validate_payloads: spec.validates,
        group_name: spec.group_name.map(text),
        feature_flags: feature_flag.clone().map(|flag| vec![flag]),
        feature_flag,
        created_at: Instant::from_wall_ms(created_wall_ms),
        updated_at: Instant::from_wall_ms(updated_wall_ms),
    }
}

fn upsert_response((event_type, created): (EventTypeView, bool)) -> Response {
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    (status, Json(to_event_type_out(event_type, true))).into_response()
}

/// Lists event types by name.
#[utoipa::path(
    get, path = "/api/v1/event-type", tag = "webhooks", operation_id = "v1.event-type.list",
    params(
        LimitQuery,
        IteratorQuery,
        ("order" = Option<String>, Query, description = "ascending (default) or descending"),
        ("include_archived" = Option<bool>, Query, description = "include archived event types; default false"),
        ("archive_status" = Option<String>, Query, description = "active, archived or all; it replaces `include_archived`"),
        ("with_content" = Option<bool>, Query, description = "include schemas; default false")
    ),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<EventTypeOut>),
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn list_event_types(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<EventTypeOut>>, Problem> {
    let (cursor, backwards) =
        parameters.parse_cursor(|text| Name::parse(text.strip_prefix(CURSOR_ESCAPE).unwrap_or(text)).ok());
    let descending = parameters.parse_is_descending(false);
    let by_default = (true, parameters.parse_bool("include_archived", false));
    let status = parameters.parse_with("archive_status", "active, archived or all", |value| match value {
        "active" => Some((true, false)),
        "archived" => Some((false, true)),
        "all" => Some((true, true)),
        _ => None,
    });
    let (include_active, include_archived) = status.unwrap_or(by_default);
    let with_content = parameters.parse_bool("with_content", false);
    let limit = parameters.parse_limit();
    let query = WebhookQuery::EventTypes { cursor, backwards, descending, include_archived, limit };
    let mut found: ListPage<EventTypeView, Name> = run_query(&services, parameters.finish(query)?, deadline).await?;
    found.items.retain(|it| (include_active || it.spec.archived) && caller.may_see_event_type(&it.spec));
    let text = |name: Name| escape_cursor(name.as_str());
    let out = |found| to_event_type_out(found, with_content);
    Ok(Json(ListBody::new(found, backwards, text, |found| found.name.clone(), out)))
}

/// The prefix that escapes a name beginning with `-` in an iterator, where `-` means "backwards". No name contains this
/// character.
const CURSOR_ESCAPE: char = '=';

fn escape_cursor(name: &str) -> String {
    if name.starts_with('-') { format!("{CURSOR_ESCAPE}{name}") } else { name.to_owned() }
}

/// Creates an event type, or replaces an archived one.
///
/// To restore an archived one as it was, send `{"archived": false}` with `PATCH`.
#[utoipa::path(
    post, path = "/api/v1/event-type", tag = "webhooks", operation_id = "v1.event-type.create",
    request_body = EventTypeBody,
    params((
        "idempotency-key" = Option<String>, Header,
        description = "1 to 255 bytes; retrying with the same key returns the same response"
    )),
    responses(
        (status = 201, description = "created", body = EventTypeOut),
        (status = 400, description = "limit_reached: no more can be created"),
        (status = 409, description = "event_type_exists"),
        (status = 413, description = "too_large: the schemas or the body"),
        InvalidWriteResponse,
        NotAppliedResponse,
        OutcomeUnknownResponse,
    )
)]
pub async fn create_event_type(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    let (name, spec) = parse(&call.body)?;
    audit::add_event_detail("name", name.as_str());
    check_schemas(&services, spec.schemas.as_deref(), spec.validates)?;
    let request = call.request_key(EVENT_TYPE_SCOPE);
    let action = WebhookAction::EventType(EventTypeChange::Create { name, spec });
    match services.node.webhook_write(WebhookWrite { action, request }, deadline).await? {
        WebhookReply::Refused(WebhookRefusal::Taken) => {
            Err(Problem::new(Code::EventTypeExists, "an event type with this name exists already"))
        }
        WebhookReply::Refused(refusal) => Err(refusal_problem(refusal)),
        reply => {
            let (event_type, _) = reply.try_into()?;
            Ok((StatusCode::CREATED, Json(to_event_type_out(event_type, true))).into_response())
        }
    }
}

/// Returns an event type.
#[utoipa::path(
    get, path = "/api/v1/event-type/{event_type_name}", tag = "webhooks", operation_id = "v1.event-type.get",
    params(("event_type_name" = String, Path)),
    responses(
        (status = 200, description = "the event type", body = EventTypeOut),
        (status = 404, description = "not_found: no such event type"),
        NoQuorumResponse,
    )
)]
pub async fn get_event_type(
    State(services): State<Services>,
    caller: Caller,
    PathParam(name): PathParam<Name>,
    Deadline(deadline): Deadline,
) -> Result<Json<EventTypeOut>, Problem> {
    let found: EventTypeView = run_query(&services, WebhookQuery::EventType { name }, deadline).await?;
    match caller.may_see_event_type(&found.spec) {
        true => Ok(Json(to_event_type_out(found, true))),
        false => Err(not_found_problem(MissingObject::EventType)),
    }
}

/// Replaces an event type, or creates it.
///
/// If `User-Agent` begins with `svix-libs/`, it keeps `validatePayloads` where that is omitted.
#[utoipa::path(
    put, path = "/api/v1/event-type/{event_type_name}", tag = "webhooks", operation_id = "v1.event-type.update",
    request_body = EventTypeBody, params(("event_type_name" = String, Path)),
    responses(
        (status = 200, description = "replaced", body = EventTypeOut),
        (status = 201, description = "created", body = EventTypeOut),
        (status = 400, description = "limit_reached: no more can be created"),
        (status = 413, description = "too_large: the schemas or the body"),
        InvalidRequestResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn put_event_type(
    State(services): State<Services>,
    PathParam(name): PathParam<Name>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    check_name_unchanged(&call.body, &name)?;
    let existing: Option<EventTypeView> =
        call.fetch_existing_if_svix_sdk(&services, WebhookQuery::EventType { name: name.clone() }, deadline).await?;
    let spec = parse_with_default(&call.body, existing.is_some_and(|existing| existing.spec.validates))?;
    check_schemas(&services, spec.schemas.as_deref(), spec.validates)?;
    Ok(upsert_response(
        submit_action(&services, WebhookAction::EventType(EventTypeChange::Put { name, spec }), None, deadline).await?,
    ))
}

/// Changes the given fields of an event type.
#[utoipa::path(
    patch, path = "/api/v1/event-type/{event_type_name}", tag = "webhooks", operation_id = "v1.event-type.patch",
    request_body = EventTypeBody, params(("event_type_name" = String, Path)),
    responses(
        (status = 200, description = "changed", body = EventTypeOut),
        (status = 404, description = "not_found: no such event type"),
        (status = 413, description = "too_large: the schemas or the body"),
        InvalidRequestResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn patch_event_type(
    State(services): State<Services>,
    PathParam(name): PathParam<Name>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    check_name_unchanged(&call.body, &name)?;
    let patch = parse_patch(&call.body)?;
    match (&patch.schemas, patch.validates) {
        (Some(schemas), Some(validates)) => check_schemas(&services, schemas.as_deref(), validates)?,
        (Some(Some(_)), None) | (None, Some(true)) => {
            let EventTypeView { spec, .. } =
                run_query(&services, WebhookQuery::EventType { name: name.clone() }, deadline).await?;
            let schemas = patch.schemas.as_ref().unwrap_or(&spec.schemas);
            check_schemas(&services, schemas.as_deref(), patch.validates.unwrap_or(spec.validates))?;
        }
        _ => {}
    }
    Ok(upsert_response(
        submit_action(&services, WebhookAction::EventType(EventTypeChange::Patch { name, patch }), None, deadline)
            .await?,
    ))
}

/// Archives an event type, or removes it with `expunge`.
#[utoipa::path(
    delete, path = "/api/v1/event-type/{event_type_name}", tag = "webhooks", operation_id = "v1.event-type.delete",
    params(
        ("event_type_name" = String, Path),
        ("expunge" = Option<bool>, Query, description = "remove it instead of archiving it; default false")
    ),
    responses(
        (status = 204, description = "archived or removed"),
        (status = 404, description = "not_found: no such event type"),
        InvalidRequestResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn delete_event_type(
    State(services): State<Services>,
    PathParam(name): PathParam<Name>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<StatusCode, Problem> {
    let expunge = parameters.parse_bool("expunge", false);
    let expunge = parameters.finish(expunge)?;
    submit_action::<()>(&services, WebhookAction::EventType(EventTypeChange::Delete { name, expunge }), None, deadline)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}
