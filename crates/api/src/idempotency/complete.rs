//! `POST /v1/idempotency/complete`: stores the outcome of a key's work, once. Any messages in the request are published
//! atomically with it.

use axum::{Json, extract::State};
use bytes::Bytes;
use onceward_core::{
    idempotency::{CompleteCommand, CompleteReply},
    webhooks::WebhookRefusal,
};
use onceward_http::{
    auth::Caller,
    call::{BudgetedBody, Deadline, JsonWithRawBody},
    json::{Field, Object, Validator, object, read_object},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::Problem,
};
use onceward_services::{
    Services,
    idempotency::{
        COMPLETED, already_completed_problem,
        messages::{self, InlineApplication, MessagesIn, PublishedOut, check_schemas, published_body},
        response::{self, ResponseIn},
    },
    instant::Instant,
    webhooks::message::MessageBody,
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{OwnershipProof, fenced_problem, parse_ownership_proof};

#[derive(ToSchema)]
#[schema(as = CompleteRequest)]
pub struct CompleteBody {
    #[schema(value_type = String)]
    account: Field<String>,
    #[schema(value_type = String)]
    key: Field<String>,
    /// The fencing token from `begin`.
    #[schema(value_type = u64, minimum = 1, maximum = 9_007_199_254_740_991_u64)]
    token: Field<u64>,
    #[schema(value_type = ResponseIn)]
    response: Field<Object<ResponseIn>>,
    /// Messages to publish to the account's application. They are stored atomically with the outcome (a transactional
    /// outbox). At most 16, with at most 1 MiB of payloads in all. The API token needs the permission `publish`,
    /// too.
    #[schema(value_type = Vec<MessageBody>, required = false, max_items = 16)]
    messages: Field<MessagesIn>,
}

object!(CompleteBody { account, key, token, response, messages });

/// Parses and validates the request body. `raw` is the body of the response to store, if it was sent as raw bytes after
/// the JSON. Messages are kept for `retention_us`.
pub fn parse(
    body: &[u8],
    raw: Option<Bytes>,
    caller: &Caller,
    retention_us: u64,
) -> Result<(CompleteCommand, Option<InlineApplication>), Problem> {
    let mut validator = Validator::default();
    validate(read_object(body, &mut validator)?, validator, raw, caller, retention_us)
}

pub(super) fn validate(
    body: CompleteBody,
    mut validator: Validator,
    raw: Option<Bytes>,
    caller: &Caller,
    retention_us: u64,
) -> Result<(CompleteCommand, Option<InlineApplication>), Problem> {
    let claim = parse_ownership_proof(&mut validator, caller, body.account, body.key, body.token)?;
    let response = response::parse_response(&mut validator, body.response, raw);
    let (publishing, application) = messages::parse_outbox(&mut validator, caller, body.messages, retention_us)?;
    let command = claim.zip(response).map(|(OwnershipProof { account, key, token }, response)| CompleteCommand {
        account,
        key,
        token,
        response: response.into(),
        wall_ms: 0,
        publishing,
        trace: None,
    });
    Ok((validator.finish(command)?, application))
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

/// Stores the outcome of a key's work.
///
/// Retrying with the same fencing token and content returns the same response.
///
/// A large response is cheaper with `Content-Type: application/octet-stream`. Then send this JSON in one line without
/// `response.body`, a line break, and the body as it is. A body that is not UTF-8 is replayed in base64.
#[utoipa::path(
    post, path = "/v1/idempotency/complete", tag = "idempotency", request_body = CompleteBody,
    responses(
        (status = 200, description = "stored, now or by an earlier identical call", body = CompleteAnswerBody),
        (status = 400, description = "invalid_request; the key stays held"),
        (
            status = 404,
            description = "not_found: there are messages, but the account has no application, and they name none; \
                the key stays held"
        ),
        (
            status = 409,
            description = "fenced: the fencing token is stale; already_completed: the key has another outcome; \
                conflict: a message's eventId was used with other content, and the key stays held"
        ),
        (status = 413, description = "too_large: nothing was stored, and the key stays held"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn complete(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    JsonWithRawBody { json: BudgetedBody { bytes, budget_permit }, raw }: JsonWithRawBody,
) -> Result<Json<CompleteAnswerBody>, Problem> {
    let (command, application) = parse(&bytes, raw, &caller, services.webhooks.retention_us())?;
    drop(bytes);
    check_schemas(&services, &command.publishing)?;
    let reply = complete_with_application(&services, &caller, command, application, deadline).await?;
    // Release the large-body permit only here, because the parsed response was in memory until this point.
    drop(budget_permit);
    response_body(&services, reply).map(Json)
}

/// Completes a key. If its messages need an application and name one, it creates that.
pub(super) async fn complete_with_application(
    services: &Services,
    caller: &Caller,
    command: CompleteCommand,
    application: Option<InlineApplication>,
    deadline: tokio::time::Instant,
) -> Result<CompleteReply, Problem> {
    let second_try = application.map(|application| (application, command.clone()));
    let mut reply = services.node.complete(command, deadline).await?;
    if let (CompleteReply::MessageRefused { refusal: WebhookRefusal::NoApp, .. }, Some((application, command))) =
        (&reply, second_try)
    {
        application.create(services, caller, &command.account, deadline).await?;
        reply = services.node.complete(command, deadline).await?;
    }
    Ok(reply)
}

/// Counts a reply, and returns the body or the problem that the caller gets for it.
pub(super) fn response_body(services: &Services, reply: CompleteReply) -> Result<CompleteAnswerBody, Problem> {
    services.frontend.metrics.record_completion(outcome_label(&reply));
    match reply {
        CompleteReply::Completed { completed_wall_ms, expires_wall_ms, messages } => Ok(CompleteAnswerBody {
            state: COMPLETED,
            completed_at: Instant::from_wall_ms(completed_wall_ms),
            expires_at: Instant::from_wall_ms(expires_wall_ms),
            messages: messages.into_iter().map(published_body).collect(),
        }),
        CompleteReply::Fenced => Err(fenced_problem()),
        CompleteReply::AlreadyCompleted => {
            Err(already_completed_problem("this key was completed with another outcome, which stays"))
        }
        CompleteReply::MessageRefused { index, refusal } => Err(messages::message_problem(index, &refusal)),
    }
}

fn outcome_label(reply: &CompleteReply) -> &'static str {
    match reply {
        CompleteReply::Completed { .. } => COMPLETED,
        CompleteReply::Fenced => "fenced",
        CompleteReply::AlreadyCompleted => "already_completed",
        CompleteReply::MessageRefused { .. } => "message_refused",
    }
}
