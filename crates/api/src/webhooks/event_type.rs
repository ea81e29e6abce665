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
    bounds::{DESCRIPTION_BYTES_MAX, PAGE_MAX, SCHEMAS_BYTES_MAX},
};
use onceward_http::{
    audit,
    auth::Caller,
    call::Deadline,
    json::{Field, RawObject, Validator, object, read_allowing_nulls, truncate_for_error},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_shard::WebhookWrite;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::time::Instant as Until;
use utoipa::ToSchema;

use super::{
    fields,
    fields::{BodyKind, RemovableFieldPatch, SetIn, parse_removable},
    not_found_problem,
    openapi_types::{InvalidRequestResponse, InvalidWriteResponse, IteratorQuery, LimitQuery, OutcomeUnknownResponse},
    page::{ListBody, QueryParameters},
    refusal_problem,
    request::{EVENT_TYPE_SCOPE, PathParam, WriteRequest, run_query, submit_action},
};
use crate::{App, bounds::PAYLOAD_DEPTH_MAX, instant::Instant, webhooks::schemas};

#[derive(ToSchema)]
#[schema(as = EventTypeIn)]
pub struct EventTypeBody {
    /// Required by POST. It can't be changed, so otherwise it must be the name in the path.
    #[schema(value_type = String, required = false, max_length = 256, pattern = "^[a-zA-Z0-9\\-_.]+$")]
    name: Field<String>,
    #[schema(value_type = String, max_length = 1024)]
    description: Field<String>,
    #[schema(value_type = bool, required = false)]
    archived: Field<bool>,
    #[schema(value_type = bool, required = false)]
    deprecated: Field<bool>,
    /// JSON schemas by version, like `{"1": {…}}`, kept as they are. At most 64 KiB.
    #[schema(value_type = Object, required = false)]
    schemas: Field<RawObject>,
    /// Whether a message of this type must match the newest schema. A change takes effect within a moment.
    #[schema(value_type = bool, required = false, rename = "validatePayloads")]
    validate_payloads: Field<bool>,
    #[schema(value_type = String, required = false, max_length = 256, rename = "groupName")]
    group_name: Field<String>,
    #[schema(value_type = String, required = false, max_length = 256, rename = "featureFlag")]
    feature_flag: Field<String>,
    /// The newer form of `featureFlag`, with at most one flag.
    #[schema(value_type = Vec<String>, required = false, max_items = 1, rename = "featureFlags")]
    feature_flags: Field<SetIn<1>>,
}

object!(EventTypeBody {
    name,
    description,
    archived,
    deprecated,
    schemas,
    validate_payloads: "validatePayloads",
    group_name: "groupName",
    feature_flag: "featureFlag",
    feature_flags: "featureFlags",
} read_only ["createdAt", "updatedAt"]);

/// Parses the fields of an event type, except its name.
fn parse_event_type_fields(validator: &mut Validator, body: EventTypeBody, body_kind: BodyKind) -> EventTypePatch {
    let flag =
        |validator: &mut Validator, field, path: &str| validator.required(field, || path.to_owned(), "true or false");
    EventTypePatch {
        description: body_kind.parse_required(body.description, |field| {
            fields::parse_text(validator, field, "description", 0..=DESCRIPTION_BYTES_MAX)
        }),
        archived: body_kind.parse_optional(body.archived, |field| flag(validator, field, "archived")),
        deprecated: body_kind.parse_optional(body.deprecated, |field| flag(validator, field, "deprecated")),
        feature_flag: parse_feature_flag(validator, body.feature_flag, body.feature_flags),
        group_name: parse_removable(body.group_name, |field| fields::parse_name(validator, field, "groupName")),
        schemas: parse_removable(body.schemas, |field| parse_schemas(validator, field)),
        validates: body_kind.parse_optional(body.validate_payloads, |field| flag(validator, field, "validatePayloads")),
    }
}

/// Parses `featureFlags`, or its older form `featureFlag`. If both name a flag, `featureFlags` wins.
fn parse_feature_flag(
    validator: &mut Validator,
    one: Field<String>,
    list: Field<SetIn<1>>,
) -> RemovableFieldPatch<Name> {
    match (list, one) {
        (Field::Given(list), _) if list.count > 1 => {
            validator.reject("featureFlags", format!("must be a list of at most one flag, not of {}", list.count));
            None
        }
        (Field::Given(list), Field::Given(_)) if list.count == 0 => {
            validator.reject("featureFlags", "is empty, but featureFlag names a flag; give only one of them");
            None
        }
        (Field::Given(list), _) if list.count == 0 => Some(None),
        (Field::Null, Field::Absent) => Some(None),
        (Field::Absent | Field::Null, one) => {
            parse_removable(one, |field| fields::parse_name(validator, field, "featureFlag"))
        }
        (list, _) => {
            parse_removable(list, |field| fields::parse_name_set(validator, field, "featureFlags")?.pop_first())
        }
    }
}

fn parse_schemas(validator: &mut Validator, field: Field<RawObject>) -> Option<String> {
    const _: () = assert!(SCHEMAS_BYTES_MAX == 65_536 && PAYLOAD_DEPTH_MAX == 128);
    let given = validator.required(field, || "schemas".to_owned(), "a JSON object, or null")?;
    let bytes = given.text().len();
    if bytes > SCHEMAS_BYTES_MAX {
        validator.reject_too_large("schemas", format!("has {bytes} bytes; at most 65536 are allowed"));
    } else if given.depth() > PAYLOAD_DEPTH_MAX {
        validator.reject("schemas", "must be at most 128 levels deep");
    } else {
        return Some(given.text().to_owned());
    }
    None
}

/// Rejects schemas that don't compile, if they are used to validate payloads or `webhooks.strict_event_types` is set.
pub fn check_schemas(app: &App, schemas: Option<&str>, validates: bool) -> Result<(), Problem> {
    let mut validator = Validator::default();
    let checked = schemas.filter(|_| validates || app.webhooks.strict_event_types);
    for (version, error) in checked.map(schemas::compile_errors).unwrap_or_default() {
        validator
            .reject(format!("schemas[{:?}]", truncate_for_error(&version)), format!("is not a JSON schema: {error}"));
    }
    validator.finish(Some(()))
}

fn parse_complete_event_type(validator: &mut Validator, body: EventTypeBody, validates: bool) -> Option<EventTypeSpec> {
    let read = parse_event_type_fields(validator, body, BodyKind::Whole);
    Some(EventTypeSpec {
        description: read.description?,
        archived: read.archived.unwrap_or_default(),
        deprecated: read.deprecated.unwrap_or_default(),
        feature_flag: read.feature_flag.flatten(),
        group_name: read.group_name.flatten(),
        schemas: read.schemas.flatten(),
        validates: read.validates.unwrap_or(validates),
    })
}

/// Parses and validates the body of `POST`.
pub fn parse(body: &[u8]) -> Result<(Name, EventTypeSpec), Problem> {
    let mut validator = Validator::default();
    let mut body: EventTypeBody = read_allowing_nulls(body, &mut validator)?;
    let name = fields::parse_name(&mut validator, std::mem::take(&mut body.name), "name");
    let spec = parse_complete_event_type(&mut validator, body, false);
    validator.finish(name.zip(spec))
}

/// Parses and validates the body of `PUT`.
pub fn parse_put(body: &[u8]) -> Result<EventTypeSpec, Problem> {
    parse_with_default(body, false)
}

/// Parses a complete event type. `validates` is the default if the body omits `validatePayloads`.
fn parse_with_default(body: &[u8], validates: bool) -> Result<EventTypeSpec, Problem> {
    let mut validator = Validator::default();
    let body: EventTypeBody = read_allowing_nulls(body, &mut validator)?;
    let spec = parse_complete_event_type(&mut validator, body, validates);
    validator.finish(spec)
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
        ("with_content" = Option<bool>, Query, description = "include schemas; default false")
    ),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<EventTypeOut>),
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn list_event_types(
    State(app): State<App>,
    caller: Caller,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<EventTypeOut>>, Problem> {
    let (cursor, backwards) =
        parameters.parse_cursor(|text| Name::parse(text.strip_prefix(CURSOR_ESCAPE).unwrap_or(text)).ok());
    let descending = parameters.parse_is_descending(false);
    let include_archived = parameters.parse_bool("include_archived", false);
    let with_content = parameters.parse_bool("with_content", false);
    let limit = parameters.parse_limit();
    let query = WebhookQuery::EventTypes { cursor, backwards, descending, include_archived, limit };
    let mut found: ListPage<EventTypeView, Name> = run_query(&app, parameters.finish(query)?, deadline).await?;
    found.items.retain(|event_type| caller.may_see_event_type(&event_type.spec));
    let text = |name: Name| escape_cursor(name.as_str());
    let out = |found| to_event_type_out(found, with_content);
    Ok(Json(ListBody::new(found, backwards, text, |found| found.name.clone(), out)))
}

/// Applies the filter-map function `take` to every event type that isn't archived, in name order.
pub async fn collect_unarchived<T>(
    app: &App,
    take: impl FnMut(EventTypeView) -> Option<T>,
    deadline: Until,
) -> Result<Vec<T>, Problem> {
    collect_event_types(app, false, take, || deadline).await
}

/// Applies the filter-map function `take` to the event types, in name order. `deadline` is called once for each page.
pub async fn collect_event_types<T>(
    app: &App,
    include_archived: bool,
    mut take: impl FnMut(EventTypeView) -> Option<T>,
    deadline: impl Fn() -> Until,
) -> Result<Vec<T>, Problem> {
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let query =
            WebhookQuery::EventTypes { cursor, backwards: false, descending: false, include_archived, limit: PAGE_MAX };
        let page: ListPage<EventTypeView, Name> = run_query(app, query, deadline()).await?;
        all.extend(page.items.into_iter().filter_map(&mut take));
        cursor = page.cursor;
        if page.done || cursor.is_none() {
            return Ok(all);
        }
    }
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
    State(app): State<App>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    let (name, spec) = parse(&call.body)?;
    audit::add_event_detail("name", name.as_str());
    check_schemas(&app, spec.schemas.as_deref(), spec.validates)?;
    let request = call.request_key(EVENT_TYPE_SCOPE);
    let action = WebhookAction::EventType(EventTypeChange::Create { name, spec });
    match app.service.webhook_write(WebhookWrite { action, request }, deadline).await? {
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
    State(app): State<App>,
    caller: Caller,
    PathParam(name): PathParam<Name>,
    Deadline(deadline): Deadline,
) -> Result<Json<EventTypeOut>, Problem> {
    let found: EventTypeView = run_query(&app, WebhookQuery::EventType { name }, deadline).await?;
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
    State(app): State<App>,
    PathParam(name): PathParam<Name>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    check_name_unchanged(&call.body, &name)?;
    let existing: Option<EventTypeView> =
        call.fetch_existing_if_svix_sdk(&app, WebhookQuery::EventType { name: name.clone() }, deadline).await?;
    let spec = parse_with_default(&call.body, existing.is_some_and(|existing| existing.spec.validates))?;
    check_schemas(&app, spec.schemas.as_deref(), spec.validates)?;
    Ok(upsert_response(
        submit_action(&app, WebhookAction::EventType(EventTypeChange::Put { name, spec }), None, deadline).await?,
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
    State(app): State<App>,
    PathParam(name): PathParam<Name>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Response, Problem> {
    check_name_unchanged(&call.body, &name)?;
    let patch = parse_patch(&call.body)?;
    match (&patch.schemas, patch.validates) {
        (Some(schemas), Some(validates)) => check_schemas(&app, schemas.as_deref(), validates)?,
        (Some(Some(_)), None) | (None, Some(true)) => {
            let EventTypeView { spec, .. } =
                run_query(&app, WebhookQuery::EventType { name: name.clone() }, deadline).await?;
            let schemas = patch.schemas.as_ref().unwrap_or(&spec.schemas);
            check_schemas(&app, schemas.as_deref(), patch.validates.unwrap_or(spec.validates))?;
        }
        _ => {}
    }
    Ok(upsert_response(
        submit_action(&app, WebhookAction::EventType(EventTypeChange::Patch { name, patch }), None, deadline).await?,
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
    State(app): State<App>,
    PathParam(name): PathParam<Name>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<StatusCode, Problem> {
    let expunge = parameters.parse_bool("expunge", false);
    let expunge = parameters.finish(expunge)?;
    submit_action::<()>(&app, WebhookAction::EventType(EventTypeChange::Delete { name, expunge }), None, deadline)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}
