//! Handlers that publish many messages at once: for any accounts with a result for each, and Svix's for one application.

use std::{collections::HashMap, mem::take};

use axum::{Json, extract::State, http::StatusCode};
use futures::{StreamExt, stream};
use onceward_core::{
    format::Capability,
    webhooks::{AppRef, AppSpec, CreateApp, MessageId, Name, NewMessage},
};
use onceward_http::{
    auth::Caller,
    call::{BudgetedBody, Deadline},
    json::{BoundedList, Field, Object, Validator, object, read_allowing_nulls},
    openapi::NotAppliedResponse,
    problem::{Code, Problem},
};
use onceward_services::{
    Services,
    webhooks::{
        batch::publish_in_order,
        fields::parse_app_uid,
        message::{MessageBody, create_application, parse_message},
        request::ResourceOwner,
    },
};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{
    openapi_types::{AppNotFoundResponse, AppPath, InvalidWriteResponse},
    request::WriteRequest,
};

const MESSAGES_MAX: usize = 1_000;
/// How many accounts of one call are published at once. It leaves room for other callers in the queues of the shards.
const ACCOUNTS_AT_ONCE: usize = 256;

#[derive(ToSchema)]
#[schema(as = BatchCreateMessagesIn)]
pub struct BatchBody {
    /// An account's messages are numbered in this order. None may have an `application`.
    #[schema(value_type = Vec<MessageBody>, min_items = 1, max_items = 1000)]
    messages: Field<BoundedList<Object<MessageBody>, MESSAGES_MAX>>,
}

object!(BatchBody { messages });

#[derive(Serialize, ToSchema)]
pub struct MessageResults {
    /// One for each message, in the order of the call.
    results: Vec<MessageResult>,
}

#[derive(Serialize, ToSchema)]
pub struct MessageResult {
    /// 202 if the message is stored, by this call or an earlier one. A 4xx affects no other message. After a 5xx, the
    /// account's later messages have one too: send them all again.
    status: u16,
    /// The message's id, after a 202.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// The code of the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'static str>,
    /// What is wrong and what is allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

impl From<Result<MessageId, Problem>> for MessageResult {
    fn from(result: Result<MessageId, Problem>) -> MessageResult {
        match result {
            Ok(id) => MessageResult { status: 202, id: Some(id.to_string()), code: None, detail: None },
            Err(Problem { status, code, detail, .. }) => {
                MessageResult { status: status.as_u16(), id: None, code: Some(code.as_str()), detail: Some(detail) }
            }
        }
    }
}

#[derive(Serialize, ToSchema)]
pub struct EmptyResponse {}

/// Publishes many messages, each to its `account`.
///
/// A missing application is created. With an eventId on each message, the call is safe to repeat.
#[utoipa::path(
    post, path = "/v1/messages", tag = "webhooks", request_body = BatchBody,
    responses(
        (status = 200, description = "the result of each message", body = MessageResults),
        (status = 400, description = "invalid_request: the body is no list of 1 to 1000 messages"),
        (status = 413, description = "too_large: nothing was stored"),
    )
)]
pub async fn publish_messages(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    body: BudgetedBody,
) -> Result<Json<MessageResults>, Problem> {
    let mut results = Vec::new();
    let mut accounts: HashMap<Name, (Vec<usize>, Vec<NewMessage>)> = HashMap::new();
    for (place, entry) in read_entries(&body.bytes)?.into_iter().enumerate() {
        match parse_addressed(&services, &caller, entry) {
            Ok((account, message)) => {
                let (places, messages) = accounts.entry(account).or_default();
                places.push(place);
                messages.push(message);
            }
            Err(problem) => results.push((place, Err(problem))),
        }
    }
    let (services, caller) = (&services, &caller);
    let published = stream::iter(accounts).map(|(account, (places, messages))| async move {
        places.into_iter().zip(publish_to_account(services, caller, account, &messages, deadline).await)
    });
    results.extend(published.buffer_unordered(ACCOUNTS_AT_ONCE).collect::<Vec<_>>().await.into_iter().flatten());
    results.sort_unstable_by_key(|(place, _)| *place);
    Ok(Json(MessageResults { results: results.into_iter().map(|(_, result)| result.into()).collect() }))
}

async fn publish_to_account(
    services: &Services,
    caller: &Caller,
    account: Name,
    messages: &[NewMessage],
    deadline: Instant,
) -> Vec<Result<MessageId, Problem>> {
    let app = AppRef::from(account.clone());
    let mut results = publish_in_order(services, &app, messages, None, deadline).await;
    if let Some(first) = results.iter().position(|it| it.as_ref().is_err_and(|it| it.code == Code::NotFound)) {
        let spec = AppSpec { name: account.as_str().to_owned(), rate_limit: None, metadata: Default::default() };
        let create = CreateApp { uid: Some(account), spec, get_if_exists: true };
        results.truncate(first);
        match create_application(services, caller, create, deadline).await {
            Ok(()) => results.extend(publish_in_order(services, &app, &messages[first..], None, deadline).await),
            Err(problem) => results.resize(messages.len(), Err(problem)),
        }
    }
    results
}

/// Publishes many messages to one application.
///
/// If one of them is invalid, none is published.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/msg/batch", tag = "webhooks", operation_id = "v1.message.create-batch",
    request_body = BatchBody,
    params(
        AppPath,
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key publishes no message twice"
        )
    ),
    responses(
        (status = 202, description = "the messages are stored and will be delivered", body = EmptyResponse),
        AppNotFoundResponse,
        (status = 409, description = "conflict: an eventId was used with other content; the others are stored"),
        (status = 413, description = "too_large: a payload or the body"),
        InvalidWriteResponse,
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: retry with the same eventIds or idempotency-key"),
    )
)]
pub async fn create_message_batch(
    State(services): State<Services>,
    owner: ResourceOwner,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<(StatusCode, Json<EmptyResponse>), Problem> {
    let (mut validator, mut messages) = (Validator::default(), Vec::new());
    for (place, entry) in read_entries(&call.body)?.into_iter().enumerate() {
        let path = format!("messages[{place}]");
        let body = read_entry(&mut validator, entry, &path, &format!("{path}."));
        messages.extend(body.and_then(|body| parse_entry(&services, &mut validator, body, &format!("{path}."))));
    }
    let (messages, request) = (validator.finish(Some(messages))?, call.request_key(owner.idempotency_scope()));
    // With a command for each message, a long list would pass its deadline at the same place in every retry.
    let (needed, format) = (Capability::MessageBatches.format(), services.node.format());
    if format < needed {
        return Err(Problem::needs_upgrade("this call", needed, format));
    }
    let results = publish_in_order(&services, &owner.0, &messages, request.as_ref(), deadline).await;
    let mut taken = Vec::new();
    for (place, result) in results.into_iter().enumerate() {
        match result {
            Ok(_) => {}
            Err(problem) if problem.code == Code::Conflict => taken.push(place),
            // A 503 would say that nothing was applied.
            Err(problem) if place > 0 && problem.status.is_server_error() => {
                let detail = format!("the first {place} messages are handled; retry with the same idempotency-key");
                return Err(Problem::new(Code::OutcomeUnknown, detail));
            }
            Err(problem) => return Err(problem),
        }
    }
    if !taken.is_empty() {
        let detail =
            format!("the eventIds of the messages {taken:?} were published with other content; the others are stored");
        return Err(Problem::new(Code::Conflict, detail));
    }
    Ok((StatusCode::ACCEPTED, Json(EmptyResponse {})))
}

fn read_entries(body: &[u8]) -> Result<Vec<Field<Object<MessageBody>>>, Problem> {
    let mut validator = Validator::default();
    let BatchBody { messages } = read_allowing_nulls(body, &mut validator)?;
    let entries = validator.list(messages, "messages", "a list of 1 to 1000 messages");
    validator.finish(entries)
}

/// Errors call the entry `name`, and put `at` before its fields.
fn read_entry(
    validator: &mut Validator,
    entry: Field<Object<MessageBody>>,
    name: &str,
    at: &str,
) -> Option<MessageBody> {
    let object = validator.required(entry, || name.to_owned(), "an object with eventType and payload")?;
    Some(validator.object_allowing_nulls(object, at))
}

fn parse_entry(services: &Services, validator: &mut Validator, body: MessageBody, at: &str) -> Option<NewMessage> {
    if !matches!(body.application, Field::Absent | Field::Null) {
        validator.reject(format!("{at}application"), "is not allowed in a batch");
    }
    let message = parse_message(validator, body, at, services.webhooks.retention_us())?;
    if let Err(why) = services.schemas.check(services.node.as_ref(), &message) {
        validator.reject(format!("{at}payload"), why);
    }
    Some(message)
}

/// Parses a message that names its account, and checks that the caller may publish to that.
fn parse_addressed(
    services: &Services,
    caller: &Caller,
    entry: Field<Object<MessageBody>>,
) -> Result<(Name, NewMessage), Problem> {
    let mut validator = Validator::default();
    let parsed = read_entry(&mut validator, entry, "the message", "").and_then(|mut body| {
        let account = parse_app_uid(&mut validator, take(&mut body.account), "account");
        account.zip(parse_entry(services, &mut validator, body, ""))
    });
    let (account, message) = validator.finish(parsed)?;
    caller.check_account(account.as_str())?;
    Ok((account, message))
}
