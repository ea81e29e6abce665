//! `POST /v1/idempotency/complete`: stores the outcome of a key's work, once. Messages that come with it are published
//! in the same step: both or neither.

use axum::{Json, extract::State};
use onceward_core::{
    idempotency::{CompleteCommand, CompleteReply, PublishedMessage, Publishing},
    limits::FieldError,
    webhooks::{
        NewMessage, Refusal,
        bounds::{COMPLETION_MESSAGES_MAX, COMPLETION_PAYLOAD_BYTES_MAX},
    },
};
use onceward_http::{
    auth::Caller,
    call::{CountedBody, Deadline},
    json::{Elements, Field, Object, Validator, object, read_object},
    openapi::{NotApplied, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_settings::Right;
use serde::Serialize;
use utoipa::ToSchema;

use super::{COMPLETED, Claim, already_completed, claim, fenced, response, response::ResponseIn};
use crate::{
    App,
    instant::Instant,
    webhooks::{message, message::MessageBody},
};

#[derive(ToSchema)]
#[schema(as = CompleteRequest)]
pub struct CompleteBody {
    #[schema(value_type = String)]
    account: Field<String>,
    #[schema(value_type = String)]
    key: Field<String>,
    /// The token that `begin` returned.
    #[schema(value_type = u64, minimum = 1, maximum = 9_007_199_254_740_991_u64)]
    token: Field<u64>,
    #[schema(value_type = ResponseIn)]
    response: Field<Object<ResponseIn>>,
    /// Messages to publish to the account's application. They are stored together with the outcome: both or neither. At
    /// most 16, with at most 1 MiB of payloads in all. Unknown fields inside a message are ignored. The token needs
    /// the right `publish`, too.
    #[schema(value_type = Vec<MessageBody>, required = false, max_items = 16)]
    messages: Field<MessagesIn>,
}

type MessagesIn = Elements<Object<MessageBody>, COMPLETION_MESSAGES_MAX>;

object!(CompleteBody { account, key, token, response, messages });

/// Reads and checks the body. Messages are kept for `retention_us`.
pub fn parse(body: &[u8], caller: &Caller, retention_us: u64) -> Result<CompleteCommand, Problem> {
    let mut validator = Validator::default();
    let body: CompleteBody = read_object(body, &mut validator)?;
    let claim = claim(&mut validator, caller, body.account, body.key, body.token)?;
    let response = response::read(&mut validator, body.response);
    if matches!(&body.messages, Field::Given(messages) if messages.count > 0) {
        caller.check_right(Right::Publish)?;
    }
    let messages = messages(&mut validator, body.messages, retention_us);
    let command = claim.zip(response).map(|(Claim { account, key, token }, response)| CompleteCommand {
        account,
        key,
        token,
        response: response.into(),
        wall_ms: 0,
        publishing: Publishing { messages, retention_us, ..Publishing::default() },
        trace: None,
    });
    validator.finish(command)
}

fn messages(validator: &mut Validator, field: Field<MessagesIn>, retention_us: u64) -> Vec<NewMessage> {
    const _: () = assert!(COMPLETION_MESSAGES_MAX == 16 && COMPLETION_PAYLOAD_BYTES_MAX == 1_048_576);
    let allowed = "a list of at most 16 messages";
    let list = validator.optional(field, || "messages".to_owned(), allowed).unwrap_or_default();
    let count = list.count;
    let Some(list) = list.all() else {
        validator.refuse("messages", format!("must be {allowed}, not of {count}"));
        return Vec::new();
    };
    let mut messages = Vec::with_capacity(list.len());
    for (at, message) in list.into_iter().enumerate() {
        let path = format!("messages[{at}]");
        let Some(message) = validator.required(message, || path.clone(), "an object with eventType and payload") else {
            continue;
        };
        let at = format!("{path}.");
        let message = validator.tolerant_object(message, &at);
        messages.extend(message::read(validator, message, &at, retention_us));
    }
    let bytes: usize = messages.iter().map(|message| message.payload.len()).sum();
    if bytes > COMPLETION_PAYLOAD_BYTES_MAX {
        validator
            .refuse_size("messages", format!("have payloads of {bytes} bytes in all; at most 1048576 are allowed"));
    }
    messages
}

#[derive(Serialize, ToSchema)]
#[schema(as = CompleteAnswer)]
pub struct CompleteAnswerBody {
    /// Always `completed`.
    state: &'static str,
    #[schema(value_type = String, format = "date-time")]
    completed_at: Instant,
    #[schema(value_type = String, format = "date-time")]
    expires_at: Instant,
    /// The published messages, in the order of the call.
    messages: Vec<PublishedOut>,
}

/// A message that was published by this call, now or when it was made before.
#[derive(Serialize, ToSchema)]
#[schema(as = PublishedMessage)]
#[serde(rename_all = "camelCase")]
pub struct PublishedOut {
    id: String,
    event_id: Option<String>,
}

fn published(message: PublishedMessage) -> PublishedOut {
    PublishedOut { id: message.id.to_string(), event_id: message.event_id.map(|id| id.as_str().to_owned()) }
}

/// Stores the outcome of a key's work.
///
/// Repeating the call with the same token and content returns the same answer.
#[utoipa::path(
    post, path = "/v1/idempotency/complete", tag = "idempotency", request_body = CompleteBody,
    responses(
        (status = 200, description = "stored, now or when the same call was made before", body = CompleteAnswerBody),
        (status = 400, description = "invalid_request; the key stays held"),
        (
            status = 404,
            description = "not_found: there are messages, but the account has no application; the key stays held"
        ),
        (
            status = 409,
            description = "fenced: the token is not the newest; already_completed: the key has another outcome; \
                conflict: a message's eventId was used with other content, and the key stays held"
        ),
        (status = 413, description = "too_large: nothing was stored, and the key stays held"),
        NotApplied,
        SafeToRepeat,
    )
)]
pub async fn complete(
    State(app): State<App>,
    caller: Caller,
    Deadline(deadline): Deadline,
    CountedBody { bytes, room }: CountedBody,
) -> Result<Json<CompleteAnswerBody>, Problem> {
    let command = parse(&bytes, &caller, app.webhooks.retention_us())?;
    drop(bytes);
    for (at, message) in command.publishing.messages.iter().enumerate() {
        let wrong = |why| FieldError { field: format!("messages[{at}].payload"), message: why };
        app.schemas.check(app.service.as_ref(), message).map_err(|why| Problem::invalid_fields(vec![wrong(why)]))?;
    }
    let reply = app.service.complete(command, deadline).await?;
    // The response that was parsed from the body is in memory until here.
    drop(room);
    app.frontend.metrics.completed(outcome(&reply));
    match reply {
        CompleteReply::Completed { completed_wall_ms, expires_wall_ms, messages } => Ok(Json(CompleteAnswerBody {
            state: COMPLETED,
            completed_at: Instant::of_wall_ms(completed_wall_ms),
            expires_at: Instant::of_wall_ms(expires_wall_ms),
            messages: messages.into_iter().map(published).collect(),
        })),
        CompleteReply::Fenced => Err(fenced()),
        CompleteReply::AlreadyCompleted => {
            Err(already_completed("this key was completed with another outcome, which stays"))
        }
        CompleteReply::MessageRefused { index, refusal } => Err(message_refused(index, &refusal)),
    }
}

fn message_refused(index: u32, refusal: &Refusal) -> Problem {
    let (code, why) = match refusal {
        Refusal::NoApp => (Code::NotFound, "the account has no application"),
        Refusal::EventIdTaken => (Code::Conflict, "its eventId was published with other content"),
        Refusal::TooManyDeliveries { .. } => (
            Code::Conflict,
            "all messages together would go to more than 4000 endpoints; publish some of them separately",
        ),
        _ => (Code::Conflict, "it cannot be published"),
    };
    Problem::new(code, format!("messages[{index}]: {why}; nothing was done, and the key stays held"))
}

fn outcome(reply: &CompleteReply) -> &'static str {
    match reply {
        CompleteReply::Completed { .. } => COMPLETED,
        CompleteReply::Fenced => "fenced",
        CompleteReply::AlreadyCompleted => "already_completed",
        CompleteReply::MessageRefused { .. } => "message_refused",
    }
}
