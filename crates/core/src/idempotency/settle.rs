//! Settle: a person completes an indeterminate key, after finding out that its work was done.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key, RecordTx, StoredResponse,
    record::{Completion, Phase, Record},
    response::Response,
};
use crate::rows::RowsError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleRecordCommand {
    pub account: Account,
    pub key: Key,
    pub response: Response,
    /// Display time, set by the node that received the call.
    pub wall_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleRecordReply {
    /// It is completed with this response, now or before. The times are display times.
    Completed {
        completed_wall_ms: u64,
        expires_wall_ms: u64,
    },
    /// An attempt may still do the work.
    InProgress {
        lease_remaining_us: u64,
    },
    /// It was completed with other content.
    AlreadyCompleted,
    NotFound,
}

impl SettleRecordCommand {
    /// The record keeps its token and its fingerprint, so its late owner and all retries get the same answers as if the
    /// owner had completed it.
    pub(crate) fn apply(&self, tx: &mut RecordTx<'_>) -> Result<SettleRecordReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        let response = StoredResponse::from(self.response.clone());
        let digest = response.digest();
        let completion = Completion::new(tx.now, self.wall_ms, digest, &response, Vec::new());
        let Some((record, phase)) = found.present() else {
            if !tx.doubts_unknown_keys()? {
                return Ok(SettleRecordReply::NotFound);
            }
            let record = Record::never_begun(completion.clone());
            tx.put_completed(found, &record, &response);
            let expires_wall_ms = record.expires_wall_ms(&completion);
            return Ok(SettleRecordReply::Completed { completed_wall_ms: self.wall_ms, expires_wall_ms });
        };
        if let Some(completion) = record.completion() {
            return Ok(match completion.digest == digest {
                true => SettleRecordReply::Completed {
                    completed_wall_ms: completion.completed_wall_ms,
                    expires_wall_ms: record.expires_wall_ms(completion),
                },
                false => SettleRecordReply::AlreadyCompleted,
            });
        }
        if phase != Phase::Indeterminate {
            let ends_at = record.attempt().map_or(tx.now, |attempt| attempt.lease_ends_at);
            return Ok(SettleRecordReply::InProgress { lease_remaining_us: ends_at.since_us(tx.now) });
        }
        let expires_wall_ms = record.expires_wall_ms(&completion);
        let record = record.completed(completion);
        tx.put_completed(found, &record, &response);
        Ok(SettleRecordReply::Completed { completed_wall_ms: self.wall_ms, expires_wall_ms })
    }
}
