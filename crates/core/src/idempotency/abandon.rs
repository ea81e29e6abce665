//! The command with which an attempt reports that its work had no effect. It frees the key, so that a retry can run.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key, RecordTx,
    bounds::{RETIRED_ATTEMPTS_MAX, RETIRED_FOR_US_MAX},
    record::{EffectiveRecordState, Record, StoredState},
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
                let mut retired = record.retired.clone();
                retired.extend(record.attempt().filter(|_| self.retires).map(|attempt| attempt.id.clone()));
                retired.drain(..retired.len().saturating_sub(RETIRED_ATTEMPTS_MAX));
                if retired.is_empty() {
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
