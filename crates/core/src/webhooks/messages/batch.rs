//! Publishes several messages of one application in one command, so that they keep their order without a log entry for
//! each.

use serde::{Deserialize, Serialize};

use super::message::NewMessage;
use crate::{
    id::{CreationContext, MessageId},
    names::AppRef,
    webhooks::{
        bounds::BATCH_DELIVERIES_MAX,
        command::{ActionResult, WebhookRefusal, WebhookReply},
        transaction::WebhookTx,
    },
};

/// An action that publishes its first messages, as many as [`PublishBatch::taken`] says. The caller sends the others
/// again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishBatch {
    pub app: AppRef,
    pub messages: Vec<NewMessage>,
    pub retention_us: u64,
}

/// What became of one message of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchOutcome {
    /// `repeated` is true if it was published before with the same content.
    Published { id: MessageId, repeated: bool },
    /// A message with this event id was already published with different content.
    EventIdTaken,
}

impl PublishBatch {
    /// Returns how many of the messages one command publishes for an application with this many endpoints.
    pub(crate) fn taken(&self, endpoints: usize) -> usize {
        (BATCH_DELIVERIES_MAX / endpoints.max(1)).max(1).min(self.messages.len())
    }

    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let app = tx.find_app(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let mut outcomes = Vec::new();
        for message in &self.messages[..self.taken(app.row.endpoints as usize)] {
            outcomes.push(match message.publish(tx, app.id, creation, self.retention_us, None) {
                Ok((message, repeated)) => BatchOutcome::Published { id: message.id, repeated },
                // Nothing else refuses a message of an existing application.
                Err(exit) => exit.into_refusal().map(|_| BatchOutcome::EventIdTaken)?,
            });
        }
        Ok(WebhookReply::PublishedBatch(outcomes))
    }
}
