//! The commands with which an attempt reports that its work had no effect. They free the key, so that a retry can run.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key, RecordTx,
    bounds::{RETIRED_ATTEMPTS_MAX, RETIRED_FOR_US_MAX},
    record::{AttemptId, EffectiveRecordState, Record, StoredState},
};
use crate::rows::RowsError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonCommand {
    pub account: Account,
    pub key: Key,
    pub token: u64,
    /// Whether to retire the attempt's id, which the caller will not use again. A later `begin` with that id is a
    /// delayed duplicate and must not acquire the key, because no caller would do the work or free the key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retires: bool,
}

/// Ends an attempt that never got its fencing token, and so doesn't know whether its `begin` has taken the key, or
/// still will. It takes effect once, however often it is applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonAttemptCommand {
    pub account: Account,
    pub key: Key,
    pub attempt_id: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AbandonReply {
    Abandoned,
    /// There is no such record, or the token is not its latest, for example because another attempt has taken over.
    Fenced,
    AlreadyCompleted,
}

impl AbandonCommand {
    pub(crate) fn apply(&self, tx: &mut RecordTx<'_>) -> Result<AbandonReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        match found.live_record() {
            Some((record, _)) if !record.is_owned_by(self.token) => Ok(AbandonReply::Fenced),
            None => Ok(AbandonReply::Fenced),
            Some((_, EffectiveRecordState::Completed)) => Ok(AbandonReply::AlreadyCompleted),
            Some((record, _)) => {
                let retired =
                    retire(&record.retired, record.attempt().filter(|_| self.retires).map(|it| it.id.clone()));
                if tx.remembers_free_keys()? {
                    tx.put_released(found, retired);
                } else if retired.is_empty() {
                    tx.remove(found);
                } else {
                    let state = StoredState::Freed(tx.now.plus_us(record.ttl_us.min(RETIRED_FOR_US_MAX)));
                    let freed = Record { state, retired, ..record.clone() };
                    tx.put(found, &freed);
                }
                Ok(AbandonReply::Abandoned)
            }
        }
    }
}

impl AbandonAttemptCommand {
    /// Retires the attempt's id, and frees the key unless another attempt has it.
    pub(crate) fn apply(&self, tx: &mut RecordTx<'_>) -> Result<AbandonReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        let id = AttemptId::Given(self.attempt_id.clone());
        let retired =
            retire(found.retired_attempts(), Some(id.clone()).filter(|id| !found.retired_attempts().contains(id)));
        let record = match found.live_record() {
            Some((_, EffectiveRecordState::Completed)) => return Ok(AbandonReply::AlreadyCompleted),
            Some((record, _)) if record.attempt().is_some_and(|attempt| attempt.id != id) => {
                Record { retired, ..record.clone() }
            }
            own if (own.is_some() || found.is_released()) && tx.remembers_free_keys()? => {
                tx.put_released(found, retired);
                return Ok(AbandonReply::Abandoned);
            }
            _ => Record::freed(tx.now.plus_us(RETIRED_FOR_US_MAX), retired),
        };
        tx.put(found, &record);
        Ok(AbandonReply::Abandoned)
    }
}

/// Returns the ids that a key remembers after `id` is added to the `earlier` ones.
fn retire(earlier: &[AttemptId], id: Option<AttemptId>) -> Vec<AttemptId> {
    let mut retired: Vec<AttemptId> = earlier.iter().cloned().chain(id).collect();
    retired.drain(..retired.len().saturating_sub(RETIRED_ATTEMPTS_MAX));
    retired
}
