//! The command with which a slow attempt renews its lease, so that it keeps its idempotency key.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key, RecordTx,
    record::{Attempt, Lease, Record, StoredState},
};
use crate::rows::RowsError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendCommand {
    pub account: Account,
    pub key: Key,
    pub token: u64,
    /// The length of the new lease, counted from when this command is applied.
    pub lease_us: u64,
    /// The wall-clock time of the node that received the call. It is only shown to users, and decides nothing.
    pub wall_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExtendReply {
    Extended(Lease),
    /// There is no such record, or the token is not its latest, for example because another attempt has taken over.
    Fenced,
    AlreadyCompleted,
}

impl ExtendCommand {
    pub(crate) fn apply(&self, tx: &mut RecordTx<'_>) -> Result<ExtendReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        let Some((record, _)) = found.live_record().filter(|(record, _)| record.is_owned_by(self.token)) else {
            return Ok(ExtendReply::Fenced);
        };
        let Some(attempt) = record.attempt() else { return Ok(ExtendReply::AlreadyCompleted) };
        let attempt = Attempt {
            lease_ends_at: tx.now.plus_us(self.lease_us),
            lease_ends_wall_ms: self.wall_ms.saturating_add(self.lease_us / 1_000),
            ..attempt.clone()
        };
        let lease = attempt.lease(tx.now);
        // If the lease had ended and left the record indeterminate, this call proves that its owner is alive. So the
        // record is in progress again.
        let record = Record { state: StoredState::InProgress(attempt), ..record.clone() };
        tx.put(found, &record);
        Ok(ExtendReply::Extended(lease))
    }
}
