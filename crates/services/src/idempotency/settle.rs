//! Parses and stores the outcome that an operator gives to an indeterminate key whose work was done.

use onceward_core::{
    idempotency::{SettleRecordCommand, SettleRecordReply},
    webhooks::WebhookRefusal,
};
use onceward_http::{
    audit,
    auth::Caller,
    json::{Field, Object, Validator, object, read_object},
    problem::{Code, Problem},
};
use serde::Serialize;
use tracing::info;
use utoipa::ToSchema;

use super::{
    COMPLETED, already_completed_problem, key_not_found_problem,
    messages::{self, InlineApplication, MessagesIn, PublishedOut, check_schemas, published_body},
    parse_account, parse_key,
    response::{self, ResponseIn},
};
use crate::{Services, instant::Instant, webhooks::message::MessageBody};

#[derive(ToSchema)]
#[schema(as = SettleRequest)]
pub struct SettleBody {
    #[schema(value_type = String)]
    account: Field<String>,
    #[schema(value_type = String)]
    key: Field<String>,
    /// The response that retries will get.
    #[schema(value_type = ResponseIn)]
    response: Field<Object<ResponseIn>>,
    /// Messages to publish together with the outcome, as in `complete`.
    #[schema(value_type = Vec<MessageBody>, required = false, max_items = 16)]
    messages: Field<MessagesIn>,
}

object!(SettleBody { account, key, response, messages });

/// Parses and validates the request body. Messages are kept for `retention_us`.
pub fn parse(
    body: &[u8],
    caller: &Caller,
    retention_us: u64,
) -> Result<(SettleRecordCommand, Option<InlineApplication>), Problem> {
    let mut validator = Validator::default();
    let body: SettleBody = read_object(body, &mut validator)?;
    let account = parse_account(&mut validator, caller, body.account)?;
    let key = parse_key(&mut validator, body.key);
    let response = response::parse_response(&mut validator, body.response, None);
    let (publishing, application) = messages::parse_outbox(&mut validator, caller, body.messages, retention_us)?;
    let command = account.zip(key).zip(response);
    let ((account, key), response) = validator.finish(command)?;
    Ok((SettleRecordCommand { account, key, response, wall_ms: 0, publishing }, application))
}

#[derive(Serialize, ToSchema)]
#[schema(as = Settled)]
pub struct SettledBody {
    /// Always `completed`.
    state: &'static str,
    #[schema(value_type = String, format = "date-time")]
    completed_at: Instant,
    #[schema(value_type = String, format = "date-time")]
    expires_at: Instant,
    /// The published messages, in the order of the call.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    messages: Vec<PublishedOut>,
}

/// Records the response of an indeterminate key.
pub async fn record_outcome(
    services: &Services,
    caller: &Caller,
    (command, application): (SettleRecordCommand, Option<InlineApplication>),
    deadline: tokio::time::Instant,
) -> Result<SettledBody, Problem> {
    let (account, key) = (command.account.clone(), command.key.clone());
    audit::add_event_detail("account", account.as_str());
    audit::add_event_detail("key", &key);
    check_schemas(services, &command.publishing)?;
    let second_try = application.map(|application| (application, command.clone()));
    let mut reply = services.node.settle_record(command, deadline).await?;
    if let (SettleRecordReply::MessageRefused { refusal: WebhookRefusal::NoApp, .. }, Some((application, command))) =
        (&reply, second_try)
    {
        application.create(services, caller, &account, deadline).await?;
        reply = services.node.settle_record(command, deadline).await?;
    }
    match reply {
        SettleRecordReply::Completed { completed_wall_ms, expires_wall_ms, messages } => {
            info!(account = account.as_str(), key = key.as_str(), "idempotency key settled");
            Ok(SettledBody {
                state: COMPLETED,
                completed_at: Instant::from_wall_ms(completed_wall_ms),
                expires_at: Instant::from_wall_ms(expires_wall_ms),
                messages: messages.into_iter().map(published_body).collect(),
            })
        }
        SettleRecordReply::InProgress { lease_remaining_us } => Err(Problem {
            retry_after_ms: Some(lease_remaining_us.div_ceil(1_000)),
            ..Problem::new(
                Code::InProgress,
                "an attempt may still complete this key; only an indeterminate key can be settled",
            )
        }),
        SettleRecordReply::AlreadyCompleted => {
            Err(already_completed_problem("this key was completed with another outcome, which stays"))
        }
        SettleRecordReply::MessageRefused { index, refusal } => Err(messages::message_problem(index, &refusal)),
        SettleRecordReply::NotFound => Err(key_not_found_problem(&account, &key)),
    }
}
