//! Handlers for messages, which are published to the matching endpoints of an application. A payload is stored and sent
//! byte for byte.

use axum::{
    Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use onceward_core::webhooks::{
    AppRef, CreateApp, ExpungeMessage, ListPage, MessageId, MessageRef, MessageView, NewMessage, Publish,
    WebhookAction, WebhookQuery, WebhookRefusal, WebhookReply,
};
use onceward_http::{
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
        app,
        message::{MessageBody, create_application, parse_message},
        page::{ListBody, QueryParameters},
        problems::{invalid_field_problem, refusal_problem},
        request::{ResourceOwner, query_page, run_query, submit_action},
    },
};
use onceward_shard::WebhookWrite;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::time::Instant as Until;
use utoipa::ToSchema;

use super::{
    openapi_types::{
        AppNotFoundResponse, AppPath, InvalidRequestResponse, InvalidWriteResponse, IteratorQuery, LimitQuery,
        MessagePath,
    },
    request::{PathParam, WriteRequest},
};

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
    State(services): State<Services>,
    owner: ResourceOwner,
    caller: Caller,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
    call: WriteRequest,
) -> Result<Response, Problem> {
    let retention_us = services.webhooks.retention_us();
    let PublishRequest { message, application } = parse(&call.body, retention_us)?;
    services
        .schemas
        .check(services.node.as_ref(), &message)
        .map_err(|why| invalid_field_problem(RequestPart::Body, "payload", why))?;
    let with_content = parameters.parse_bool("with_content", true);
    let with_content = parameters.finish_ignoring_unknown(with_content)?;
    let request = call.request_key(owner.idempotency_scope());
    let payload = with_content.then(|| message.payload.clone());
    let named = owner.0.clone();
    let publish = Publish { app: owner.0, message, retention_us, only: None };
    let publishing = WebhookWrite { action: WebhookAction::Publish(publish), request };
    let mut reply = services.node.webhook_write(publishing.clone(), deadline).await?;
    if reply == WebhookReply::Refused(WebhookRefusal::NoApp)
        && let Some(create) = application
    {
        create_inline_application(&services, &caller, create, &named, deadline).await?;
        reply = services.node.webhook_write(publishing, deadline).await?;
    }
    services.frontend.metrics.record_publish(outcome_label(&reply));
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
    services: &Services,
    caller: &Caller,
    create: CreateApp,
    named: &AppRef,
    deadline: Until,
) -> Result<(), Problem> {
    if create.uid.clone().map(AppRef::from).as_ref() != Some(named) {
        return Err(invalid_field_problem(RequestPart::Body, "application.uid", "must be the uid in the path"));
    }
    create_application(services, caller, create, deadline).await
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
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<MessageOut>>, Problem> {
    let page = parameters.parse_page_request(true, |text| MessageId::parse(text).map(|id| id.0));
    let filter = parameters.parse_message_filter();
    let with_payload = parameters.parse_bool("with_content", true);
    let (filter, with_payload) = parameters.finish((filter, with_payload))?;
    let query = |page| WebhookQuery::Messages { app: owner.clone(), filter: filter.clone(), with_payload, page };
    let found: ListPage<MessageView> = query_page(&services, page, query, deadline).await?;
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
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<MessageOut>, Problem> {
    let with_payload = parameters.parse_bool("with_content", true);
    let with_payload = parameters.finish_ignoring_unknown(with_payload)?;
    let found = run_query(&services, WebhookQuery::Message { app: owner, message, with_payload }, deadline).await?;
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
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    let expunge = ExpungeMessage { app: owner, message };
    submit_action::<()>(&services, WebhookAction::ExpungeMessage(expunge), None, deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
