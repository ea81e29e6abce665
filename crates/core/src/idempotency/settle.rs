//! The command with which a person completes a key whose outcome was unknown, after finding out that its work was done.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key, Outbox, RecordTx, StoredResponse,
    record::{Completion, EffectiveRecordState, PublishedMessage, Record},
    response::Response,
};
use crate::{
    cluster::ShardId,
    id::CreationContext,
    rows::RowsError,
    webhooks::{EndpointCache, WebhookRefusal},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleRecordCommand {
    pub account: Account,
    pub key: Key,
    pub response: Response,
    /// The wall-clock time of the node that received the call. It becomes the shown time of the completion, and the
    /// creation time of its messages. The record's expiry doesn't depend on it.
    pub wall_ms: u64,
    /// Webhook messages to publish atomically with the completion.
    #[serde(default, skip_serializing_if = "Outbox::is_empty")]
    pub publishing: Outbox,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleRecordReply {
    /// The key is completed with this response, by this call or an earlier one. The times are wall-clock times for
    /// display.
    Completed {
        completed_wall_ms: u64,
        expires_wall_ms: u64,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        messages: Vec<PublishedMessage>,
    },
    /// The key can't be settled, because an attempt is running or a retry may still take it over.
    InProgress {
        lease_remaining_us: u64,
    },
    /// The key has already been completed with a different response or different messages.
    AlreadyCompleted,
    NotFound,
    /// The message at this index can't be published, so the key was not completed and nothing was published.
    MessageRefused {
        index: u32,
        refusal: WebhookRefusal,
    },
}

impl SettleRecordCommand {
    /// Completes the record, and keeps its fencing token and fingerprint. So the late attempt and all retries get the
    /// same replies as if that attempt had completed the key itself.
    pub(crate) fn apply(
        &self,
        tx: &mut RecordTx<'_>,
        shard: ShardId,
        endpoint_cache: &mut EndpointCache,
    ) -> Result<SettleRecordReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        let response = StoredResponse::from(self.response.clone());
        if let Some((record, phase)) = found.live_record() {
            if let Some(completion) = record.completion() {
                let is_same = self.publishing.is_retry_of(tx, (&found, completion), &response)?;
                return Ok(if is_same {
                    completed_reply(record, completion)
                } else {
                    SettleRecordReply::AlreadyCompleted
                });
            }
            if phase != EffectiveRecordState::Indeterminate {
                let ends_at = record.attempt().map_or(tx.now, |attempt| attempt.lease_ends_at);
                return Ok(SettleRecordReply::InProgress { lease_remaining_us: ends_at.since_us(tx.now) });
            }
        } else if !tx.unknown_keys_are_indeterminate()? {
            return Ok(SettleRecordReply::NotFound);
        }
        let creation = CreationContext { nonce: self.publishing.nonce, wall_ms: self.wall_ms, trace: None };
        let messages = match self.publishing.publish(&mut tx.webhook_tx(shard, endpoint_cache), &self.account, creation)
        {
            Ok(messages) => messages,
            Err(exit) => {
                return exit
                    .into_refusal()
                    .map(|(index, refusal)| SettleRecordReply::MessageRefused { index, refusal });
            }
        };
        let record = tx.put_completed(found, &response, (&self.publishing, messages), self.wall_ms)?;
        Ok(completed_reply(&record, record.completion().expect("it has just been completed")))
    }
}

fn completed_reply(record: &Record, completion: &Completion) -> SettleRecordReply {
    SettleRecordReply::Completed {
        completed_wall_ms: completion.completed_wall_ms,
        expires_wall_ms: record.expires_wall_ms(completion.completed_wall_ms),
        messages: completion.messages.clone(),
    }
}
