//! Settle: a person completes an indeterminate key, after finding out that its work was done.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key, Publishing, RecordTx, StoredResponse,
    record::{Completion, Phase, PublishedMessage, Record},
    response::Response,
};
use crate::{
    cluster::ShardId,
    id::Stamp,
    rows::RowsError,
    webhooks::{Refusal, Subscribers},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleRecordCommand {
    pub account: Account,
    pub key: Key,
    pub response: Response,
    /// Display time, set by the node that received the call.
    pub wall_ms: u64,
    /// Format 5.
    #[serde(default, skip_serializing_if = "Publishing::is_empty")]
    pub publishing: Publishing,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleRecordReply {
    /// It is completed with this response, now or before. The times are display times.
    Completed {
        completed_wall_ms: u64,
        expires_wall_ms: u64,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        messages: Vec<PublishedMessage>,
    },
    /// An attempt may still do the work.
    InProgress {
        lease_remaining_us: u64,
    },
    /// It was completed with other content.
    AlreadyCompleted,
    NotFound,
    /// The message at this index can't be published. Nothing was changed.
    MessageRefused {
        index: u32,
        refusal: Refusal,
    },
}

impl SettleRecordCommand {
    /// The record keeps its token and its fingerprint, so its late owner and all retries get the same answers as if the
    /// owner had completed it.
    pub(crate) fn apply(
        &self,
        tx: &mut RecordTx<'_>,
        shard: ShardId,
        subscribers: &mut Subscribers,
    ) -> Result<SettleRecordReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        let response = StoredResponse::from(self.response.clone());
        if let Some((record, phase)) = found.present() {
            if let Some(completion) = record.completion() {
                let is_same = self.publishing.repeats(tx, (&found, completion), &response)?;
                return Ok(if is_same { completed(record, completion) } else { SettleRecordReply::AlreadyCompleted });
            }
            if phase != Phase::Indeterminate {
                let ends_at = record.attempt().map_or(tx.now, |attempt| attempt.lease_ends_at);
                return Ok(SettleRecordReply::InProgress { lease_remaining_us: ends_at.since_us(tx.now) });
            }
        } else if !tx.doubts_unknown_keys()? {
            return Ok(SettleRecordReply::NotFound);
        }
        let stamp = Stamp { nonce: self.publishing.nonce, wall_ms: self.wall_ms, trace: None };
        let messages = match self.publishing.publish(&mut tx.webhooks(shard, subscribers), &self.account, stamp) {
            Ok(messages) => messages,
            Err(stop) => {
                return stop.refusal().map(|(index, refusal)| SettleRecordReply::MessageRefused { index, refusal });
            }
        };
        let completion = Completion::new(tx.now, self.wall_ms, self.publishing.digest(&response), &response, messages);
        let record = match found.present() {
            Some((record, _)) => record.completed(completion.clone()),
            None => Record::never_begun(completion.clone()),
        };
        tx.put_completed(found, &record, &response);
        Ok(completed(&record, &completion))
    }
}

fn completed(record: &Record, completion: &Completion) -> SettleRecordReply {
    SettleRecordReply::Completed {
        completed_wall_ms: completion.completed_wall_ms,
        expires_wall_ms: record.expires_wall_ms(completion),
        messages: completion.messages.clone(),
    }
}
