//! Handlers for messages, which are published to the matching endpoints of an application. A payload is stored and sent
//! byte for byte.

use axum::{
    Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use onceward_core::webhooks::{
    AppRef, AppView, CreateApp, ExpungeMessage, ListPage, MessageId, MessageRef, MessageView, Name, NewMessage,
    Publish, WebhookAction, WebhookQuery, WebhookRefusal, WebhookReply,
    bounds::{MESSAGE_CHANNELS_MAX, ORDERING_KEY_BYTES_MAX, PAYLOAD_BYTES_MAX, TAGS_MAX},
    check_channel, check_tag,
};
use onceward_http::{
    auth::Caller,
    call::Deadline,
    json::{Field, Object, RawObject, Validator, object, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Problem, RequestPart},
};
use onceward_settings::Permission;
use onceward_shard::WebhookWrite;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::Instant as Until;
use utoipa::ToSchema;

use super::{
    app,
    app::AppBody,
    fields,
    fields::SetIn,
    invalid_field_problem,
    openapi_types::{
        AppNotFoundResponse, AppPath, InvalidRequestResponse, InvalidWriteResponse, IteratorQuery, LimitQuery,
        MessagePath,
    },
    page::{ListBody, QueryParameters},
    refusal_problem,
    request::{PathParam, ResourceOwner, WriteRequest, query_page, run_query, submit_action},
};
use crate::{App, bounds::PAYLOAD_DEPTH_MAX, instant::Instant};

const DAY_HOURS: u64 = 24;
const HOUR_US: u64 = 3_600_000_000;

#[derive(ToSchema)]
#[schema(as = MessageIn)]
pub struct MessageBody {
    #[schema(value_type = String, max_length = 256, pattern = "^[a-zA-Z0-9\\-_.]+$", rename = "eventType")]
    event_type: Field<String>,
    /// Sent to endpoints byte for byte as you wrote it. At most 1 MiB, and 128 levels deep.
    #[schema(value_type = Object)]
    payload: Field<RawObject>,
    /// An alias for `payload`. Give only one of them.
    #[schema(value_type = Object, required = false)]
    data: Field<RawObject>,
    /// Your id for the message, so that a retry is safe: publishing again with the same id and content returns the
    /// first message. With other content it is a conflict.
    #[schema(
        value_type = String, required = false, max_length = 256, pattern = "^[a-zA-Z0-9\\-_.]+$", rename = "eventId"
    )]
    event_id: Field<String>,
    /// An endpoint with channels gets the message only if it lists one of these. An endpoint without channels gets
    /// every message.
    #[schema(value_type = Vec<String>, required = false, min_items = 1, max_items = 5)]
    channels: Field<SetIn<MESSAGE_CHANNELS_MAX>>,
    /// Labels by which messages can be listed.
    #[schema(value_type = Vec<String>, required = false, max_items = 8)]
    tags: Field<SetIn<TAGS_MAX>>,
    /// Endpoints with the ordering `fifo_by_key` get messages with the same key one after the other, in the order of
    /// publishing.
    #[schema(value_type = String, required = false, max_length = 255, rename = "orderingKey")]
    ordering_key: Field<String>,
    /// The number of days for which the payload is kept. It is never kept longer than the message, which is also the
    /// default.
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 90, rename = "payloadRetentionPeriod")]
    payload_retention_period: Field<u64>,
    /// The same in hours. If both are given, the hours apply.
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 2160, rename = "payloadRetentionHours")]
    payload_retention_hours: Field<u64>,
    /// Created first if the application doesn't exist. Its `uid` must be the one in the path, or the account of an
    /// idempotency key. A `rateLimit` or `metadata` in it needs the permission `webhooks`.
    #[schema(value_type = AppBody, required = false)]
    application: Field<Object<AppBody>>,
    /// Not supported: a message with this field is refused, because delivering it too early would be worse.
    #[schema(value_type = String, required = false, rename = "deliverAt")]
    deliver_at: Field<String>,
    /// Only `rawPayload` is supported: the text of a JSON object, which is sent instead of `payload`.
    #[schema(value_type = Object, required = false, rename = "transformationsParams")]
    transformations_params: Field<RawObject>,
}

object!(MessageBody {
    event_type: "eventType",
    payload,
    data,
    event_id: "eventId",
    channels,
    tags,
    ordering_key: "orderingKey",
    payload_retention_period: "payloadRetentionPeriod",
    payload_retention_hours: "payloadRetentionHours",
    application,
    deliver_at: "deliverAt",
    transformations_params: "transformationsParams",
});

/// Parses a message. `at` is its JSON path: empty, or ending in a dot. Messages are kept for `retention_us`.
pub fn parse_message(validator: &mut Validator, body: MessageBody, at: &str, retention_us: u64) -> Option<NewMessage> {
    const _: () = assert!(MESSAGE_CHANNELS_MAX == 5 && TAGS_MAX == 8);
    let path = |name: &str| format!("{at}{name}");
    if non_null_field(body.deliver_at).is_some() {
        validator.reject(path("deliverAt"), "is not supported by this version");
    }
    let event_type = fields::parse_name(validator, body.event_type, &path("eventType"));
    let payload = match non_null_field(body.transformations_params) {
        Some(params) => parse_raw_payload(validator, params, &path("transformationsParams")),
        None => match (body.payload, non_null_field(body.data)) {
            (Field::Absent | Field::Null, Some(data)) => parse_payload(validator, data, &path("data")),
            (_, Some(_)) => {
                validator.reject(path("data"), "is an alias for payload; give only one of them");
                None
            }
            (field, None) => parse_payload(validator, field, &path("payload")),
        },
    };
    let event_id = non_null_field(body.event_id).map(|field| fields::parse_name(validator, field, &path("eventId")));
    let channels = non_null_field(body.channels)
        .and_then(|field| fields::parse_label_set(validator, field, &path("channels"), check_channel));
    // An empty list of tags is allowed, unlike an empty list of channels.
    let tags = non_null_field(body.tags)
        .filter(|field| !matches!(field, Field::Given(tags) if tags.count == 0))
        .and_then(|field| fields::parse_label_set(validator, field, &path("tags"), check_tag));
    let ordering_key = non_null_field(body.ordering_key)
        .map(|field| fields::parse_text(validator, field, &path("orderingKey"), 1..=ORDERING_KEY_BYTES_MAX));
    let hours = parse_retention_hours(validator, body.payload_retention_period, body.payload_retention_hours, at);
    Some(NewMessage {
        event_type: event_type?,
        event_id: match event_id {
            None => None,
            Some(event_id) => Some(event_id?),
        },
        channels: channels.into_iter().flatten().collect(),
        tags: tags.into_iter().flatten().collect(),
        payload: payload?,
        payload_retention_us: hours.map(|hours| hours * HOUR_US).filter(|payload_us| *payload_us < retention_us),
        ordering_key: match ordering_key {
            None => None,
            Some(key) => Some(key?),
        },
        plain_digest: None,
    })
}

/// Parses a payload from `transformationsParams.rawPayload`. Svix's Java SDK sends every payload this way, along with
/// an empty `payload`.
fn parse_raw_payload(validator: &mut Validator, params: Field<RawObject>, path: &str) -> Option<Bytes> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct TransformationParams {
        #[serde(rename = "rawPayload")]
        text: String,
    }
    let params = validator.required(params, || path.to_owned(), "an object")?;
    let Ok(TransformationParams { text }) = serde_json::from_str(params.text()) else {
        validator.reject(path, "is not supported by this version, except for a string in rawPayload alone");
        return None;
    };
    let field = serde_json::from_str(&text).unwrap_or(Field::Wrong("a text that isn't JSON".into()));
    parse_payload(validator, field, &format!("{path}.rawPayload"))
}

/// Returns the field unless it is absent or `null`.
fn non_null_field<T>(field: Field<T>) -> Option<Field<T>> {
    Some(field).filter(|field| !matches!(field, Field::Absent | Field::Null))
}

/// Validates a payload that is a whole body, by the same rules as the `payload` field.
pub fn check_payload(body: &[u8]) -> Result<Bytes, String> {
    let Ok(field) = serde_json::from_slice(body) else { return Err("the body is not JSON".to_owned()) };
    let mut validator = Validator::default();
    let payload = parse_payload(&mut validator, field, "the body");
    validator.finish(payload).map_err(|problem| problem.detail)
}

pub(super) fn parse_payload(validator: &mut Validator, field: Field<RawObject>, path: &str) -> Option<Bytes> {
    const _: () = assert!(PAYLOAD_BYTES_MAX == 1_048_576 && PAYLOAD_DEPTH_MAX == 128);
    let payload = validator.required(field, || path.to_owned(), "a JSON object")?;
    let bytes = payload.text().len();
    if bytes > PAYLOAD_BYTES_MAX {
        validator.reject_too_large(path, format!("has {bytes} bytes; at most 1048576 are allowed"));
    } else if payload.depth() > PAYLOAD_DEPTH_MAX {
        validator.reject(path, "must be at most 128 levels deep");
    } else {
        return Some(payload.into_bytes());
    }
    None
}

fn parse_retention_hours(validator: &mut Validator, days: Field<u64>, hours: Field<u64>, at: &str) -> Option<u64> {
    let days = non_null_field(days).and_then(|field| {
        let path = || format!("{at}payloadRetentionPeriod");
        validator.number(field, path, 1..=90, "a whole number of days from 1 to 90")
    });
    let hours = non_null_field(hours).and_then(|field| {
        let path = || format!("{at}payloadRetentionHours");
        validator.number(field, path, 1..=90 * DAY_HOURS, "a whole number of hours from 1 to 2160")
    });
    hours.or(days.map(|days| days * DAY_HOURS))
}

impl MessageBody {
    pub(crate) fn take_application(&mut self) -> Option<Field<Object<AppBody>>> {
        non_null_field(std::mem::take(&mut self.application))
    }
}

/// A parsed publish request: the message, and an application to create if it doesn't exist.
pub struct PublishRequest {
    pub message: NewMessage,
    pub application: Option<CreateApp>,
}

/// Parses and validates the body of `POST`.
pub fn parse(body: &[u8], retention_us: u64) -> Result<PublishRequest, Problem> {
    let mut validator = Validator::default();
    let mut body: MessageBody = read_allowing_nulls(body, &mut validator)?;
    let application = app::parse_inline_app(&mut validator, std::mem::take(&mut body.application), "");
    let message = parse_message(&mut validator, body, "", retention_us);
    validator.finish(message.map(|message| PublishRequest { message, application }))
}

/// A message.
#[derive(Clone, Serialize, ToSchema)]
#[schema(as = MessageOut)]
#[serde(rename_all = "camelCase")]
pub struct MessageOut {
    id: String,
    event_id: Option<String>,
    event_type: String,
    /// The payload as it was published. `{}` without content, and `{"expired":true}` if it is no longer kept.
    #[schema(value_type = Object)]
    payload: Box<RawValue>,
    channels: Option<Vec<String>>,
    tags: Option<Vec<String>>,
    ordering_key: Option<String>,
    #[schema(value_type = String, format = "date-time")]
    timestamp: Instant,
    /// Only for an event in the inbox of a gate: how often its provider redelivered it.
    #[serde(skip_serializing_if = "Option::is_none")]
    duplicates: Option<u32>,
}

impl MessageOut {
    /// Returns the payload exactly as it was published.
    pub(super) fn payload_text(&self) -> &str {
        self.payload.get()
    }
}

pub(super) fn to_message_out(message: MessageView, with_content: bool) -> MessageOut {
    let given = |list: Vec<String>| Some(list).filter(|list| !list.is_empty());
    let payload = match (with_content, &message.payload) {
        (false, _) => "{}",
        (true, None) => r#"{"expired":true}"#,
        (true, Some(payload)) => std::str::from_utf8(payload).expect("it was JSON text when it was published"),
    };
    MessageOut {
        id: message.id.to_string(),
        event_id: message.event_id.map(|id| id.as_str().to_owned()),
        event_type: message.event_type.as_str().to_owned(),
        payload: RawValue::from_string(payload.to_owned()).expect("it was JSON text when it was published"),
        channels: given(message.channels),
        tags: given(message.tags),
        ordering_key: message.ordering_key,
        timestamp: Instant::from_wall_ms(message.created_wall_ms),
        duplicates: message.arrivals.map(|arrivals| arrivals.duplicates),
    }
}

/// Publishes a message.
///
/// Publishing again with the same eventId and content returns the first message.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/msg", tag = "webhooks", operation_id = "v1.message.create",
    request_body = MessageBody,
    params(
        AppPath,
        ("with_content" = Option<bool>, Query, description = "include the payload; default true"),
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 202, description = "the message is stored and will be delivered", body = MessageOut),
        AppNotFoundResponse,
        (status = 409, description = "conflict: the eventId was used with other content"),
        (status = 413, description = "too_large: the payload or the body"),
        InvalidWriteResponse,
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: retry with the same eventId or idempotency-key"),
    )
)]
pub async fn create_message(
    State(app): State<App>,
    owner: ResourceOwner,
    caller: Caller,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
    call: WriteRequest,
) -> Result<Response, Problem> {
    let retention_us = app.webhooks.retention_us();
    let PublishRequest { message, application } = parse(&call.body, retention_us)?;
    app.schemas
        .check(app.service.as_ref(), &message)
        .map_err(|why| invalid_field_problem(RequestPart::Body, "payload", why))?;
    let with_content = parameters.parse_bool("with_content", true);
    let with_content = parameters.finish_ignoring_unknown(with_content)?;
    let request = call.request_key(owner.idempotency_scope());
    let payload = with_content.then(|| message.payload.clone());
    let named = owner.0.clone();
    let publish = Publish { app: owner.0, message, retention_us, only: None };
    let publishing = WebhookWrite { action: WebhookAction::Publish(publish), request };
    let mut reply = app.service.webhook_write(publishing.clone(), deadline).await?;
    if reply == WebhookReply::Refused(WebhookRefusal::NoApp)
        && let Some(create) = application
    {
        create_inline_application(&app, &caller, create, &named, deadline).await?;
        reply = app.service.webhook_write(publishing, deadline).await?;
    }
    app.frontend.metrics.record_publish(outcome_label(&reply));
    match reply {
        WebhookReply::Refused(refusal) => Err(refusal_problem(refusal)),
        reply => {
            let (message, _): (MessageView, bool) = reply.try_into()?;
            let message = MessageView { payload, ..message };
            Ok((StatusCode::ACCEPTED, Json(to_message_out(message, with_content))).into_response())
        }
    }
}

fn outcome_label(reply: &WebhookReply) -> &'static str {
    match reply {
        WebhookReply::Published { repeated: false, .. } => "published",
        WebhookReply::Published { repeated: true, .. } => "repeated",
        _ => "refused",
    }
}

/// Creates the application that is included in a request, if it doesn't exist. It must be the one that the path names.
pub(super) async fn create_inline_application(
    app: &App,
    caller: &Caller,
    create: CreateApp,
    named: &AppRef,
    deadline: Until,
) -> Result<(), Problem> {
    if create.uid.clone().map(AppRef::from).as_ref() != Some(named) {
        return Err(invalid_field_problem(RequestPart::Body, "application.uid", "must be the uid in the path"));
    }
    create_application(app, caller, create, deadline).await
}

/// Creates an application if it doesn't exist. Whoever may publish may create an empty one, as a gate does, so that
/// the first event of a new account isn't lost.
pub(crate) async fn create_application(
    app: &App,
    caller: &Caller,
    create: CreateApp,
    deadline: Until,
) -> Result<(), Problem> {
    let is_empty = create.spec.rate_limit.is_none() && create.spec.metadata.is_empty();
    caller.check_permission(if is_empty { Permission::Publish } else { Permission::Webhooks })?;
    caller.check_account(create.uid.as_ref().map_or("", Name::as_str))?;
    submit_action::<(AppView, bool)>(app, WebhookAction::CreateApp(create), None, deadline).await.map(drop)
}

/// Lists messages, newest first.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/msg", tag = "webhooks", operation_id = "v1.message.list",
    params(
        AppPath,
        LimitQuery,
        IteratorQuery,
        ("event_types" = Option<String>, Query, description = "only these types or groups (`a.*`), with commas"),
        ("channel" = Option<String>, Query, description = "only messages on this channel"),
        ("tag" = Option<String>, Query, description = "only messages with this tag"),
        ("before" = Option<String>, Query, description = "only messages published before this instant (RFC 3339)"),
        ("after" = Option<String>, Query, description = "only messages published at or after this instant (RFC 3339)"),
        ("with_content" = Option<bool>, Query, description = "include payloads; default true")
    ),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<MessageOut>),
        AppNotFoundResponse,
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn list_messages(
    State(app): State<App>,
    ResourceOwner(owner): ResourceOwner,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<MessageOut>>, Problem> {
    let page = parameters.parse_page_request(true, |text| MessageId::parse(text).map(|id| id.0));
    let filter = parameters.parse_message_filter();
    let with_payload = parameters.parse_bool("with_content", true);
    let (filter, with_payload) = parameters.finish((filter, with_payload))?;
    let query = |page| WebhookQuery::Messages { app: owner.clone(), filter: filter.clone(), with_payload, page };
    let found: ListPage<MessageView> = query_page(&app, page, query, deadline).await?;
    let text = |id| MessageId(id).to_string();
    let out = |message| to_message_out(message, with_payload);
    Ok(Json(ListBody::new(found, page.backwards, text, |message| message.id.0, out)))
}

/// Returns a message.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/msg/{msg_id}", tag = "webhooks", operation_id = "v1.message.get",
    params(
        AppPath,
        MessagePath,
        ("with_content" = Option<bool>, Query, description = "include the payload; default true")
    ),
    responses(
        (status = 200, description = "the message", body = MessageOut),
        (status = 404, description = "not_found: no such application or message"),
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn get_message(
    State(app): State<App>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<MessageOut>, Problem> {
    let with_payload = parameters.parse_bool("with_content", true);
    let with_payload = parameters.finish_ignoring_unknown(with_payload)?;
    let found = run_query(&app, WebhookQuery::Message { app: owner, message, with_payload }, deadline).await?;
    Ok(Json(to_message_out(found, with_payload)))
}

/// Removes the payload of a message.
///
/// Pending deliveries are abandoned.
#[utoipa::path(
    delete, path = "/api/v1/app/{app_id}/msg/{msg_id}/content", tag = "webhooks",
    operation_id = "v1.message.expunge-content",
    params(AppPath, MessagePath),
    responses(
        (status = 204, description = "removed"),
        (status = 404, description = "not_found: no such application or message"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn expunge_message(
    State(app): State<App>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    let expunge = ExpungeMessage { app: owner, message };
    submit_action::<()>(&app, WebhookAction::ExpungeMessage(expunge), None, deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
