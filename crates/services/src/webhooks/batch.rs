//! Publishes many messages of one application, in their order.

use onceward_core::{
    format::Capability,
    idempotency::Key,
    sha256::Sha256,
    webhooks::{
        AppRef, BatchOutcome, MessageId, NewMessage, Publish, PublishBatch, RequestIdempotencyKey, WebhookAction,
        WebhookRefusal, WebhookReply,
        bounds::{BATCH_MESSAGES_MAX, PAYLOAD_BYTES_MAX},
    },
};
use onceward_http::problem::Problem;
use onceward_shard::WebhookWrite;
use tokio::time::Instant;

use super::problems::refusal_problem;
use crate::Services;

/// Returns a result for each message. A command is sent only once the one before it is applied, and after a failure
/// none is, so no message overtakes an earlier one. Format 9 has no batches, so there each message is a command.
pub async fn publish_in_order(
    services: &Services,
    app: &AppRef,
    messages: &[NewMessage],
    request: Option<&RequestIdempotencyKey>,
    deadline: Instant,
) -> Vec<Result<MessageId, Problem>> {
    let mut results = Vec::with_capacity(messages.len());
    while results.len() < messages.len() {
        let action = next_action(services, app, &messages[results.len()..]);
        let request = request.map(|request| key_of_part(request, results.len()));
        match submit(services, WebhookWrite { action, request }, deadline).await {
            Ok(outcomes) => results.extend(outcomes.into_iter().map(|outcome| count(services, outcome))),
            Err(problem) => results.resize(messages.len(), Err(problem)),
        }
    }
    results
}

/// Returns the action for the first of these messages.
fn next_action(services: &Services, app: &AppRef, messages: &[NewMessage]) -> WebhookAction {
    let (app, retention_us) = (app.clone(), services.webhooks.retention_us());
    if !services.node.format().supports(Capability::MessageBatches) {
        return WebhookAction::Publish(Publish { app, message: messages[0].clone(), retention_us, only: None });
    }
    let mut bytes = 0;
    let fitting = messages.iter().take(BATCH_MESSAGES_MAX).take_while(|message| {
        bytes += message.payload.len();
        bytes <= PAYLOAD_BYTES_MAX
    });
    WebhookAction::PublishBatch(PublishBatch { app, messages: fitting.cloned().collect(), retention_us })
}

/// Returns the key of the command that begins with the message at `offset`. A retry gets each command's stored reply,
/// and so divides the messages in the same way.
fn key_of_part(request: &RequestIdempotencyKey, offset: usize) -> RequestIdempotencyKey {
    if offset == 0 {
        return request.clone();
    }
    let mut hash = Sha256::default();
    hash.update(request.key.as_str());
    let digits: String = hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    let key = Key::parse(&format!("{digits}-{offset}")).expect("digits and a hyphen are a key");
    RequestIdempotencyKey { key, ..request.clone() }
}

async fn submit(services: &Services, write: WebhookWrite, deadline: Instant) -> Result<Vec<BatchOutcome>, Problem> {
    match services.node.webhook_write(write, deadline).await? {
        WebhookReply::Published { message, repeated } => Ok(vec![BatchOutcome::Published { id: message.id, repeated }]),
        WebhookReply::Refused(WebhookRefusal::EventIdTaken) => Ok(vec![BatchOutcome::EventIdTaken]),
        WebhookReply::Refused(refusal) => Err(refusal_problem(refusal)),
        reply => Ok(reply.try_into()?),
    }
}

/// Counts an outcome in the metrics, and returns it as a result.
fn count(services: &Services, outcome: BatchOutcome) -> Result<MessageId, Problem> {
    let (label, result) = match outcome {
        BatchOutcome::Published { id, repeated } => (if repeated { "repeated" } else { "published" }, Ok(id)),
        BatchOutcome::EventIdTaken => ("refused", Err(refusal_problem(WebhookRefusal::EventIdTaken))),
    };
    services.frontend.metrics.record_publish(label);
    result
}
