//! The command with which an operator deletes a record, so that its key can be used as if it were new.

use serde::{Deserialize, Serialize};

use super::{Account, Key, RecordState, RecordTx};
use crate::rows::RowsError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRecordCommand {
    pub account: Account,
    pub key: Key,
    /// Whether to delete the record only if it is indeterminate. It may have been completed, or its attempt may have
    /// come back, since the operator looked at it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_indeterminate: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeleteRecordReply {
    Deleted,
    NotFound,
    /// The record stays, because it has this state.
    NotIndeterminate(RecordState),
}

impl DeleteRecordCommand {
    pub(crate) fn apply(&self, tx: &mut RecordTx<'_>) -> Result<DeleteRecordReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        let is_doubting = tx.remembers_free_keys()?;
        let state = found.live_record().and_then(|(record, _)| record.public_state(tx.now));
        let Some(state) = state.or(is_doubting.then_some(RecordState::Indeterminate)) else {
            return Ok(DeleteRecordReply::NotFound);
        };
        if self.only_indeterminate && state != RecordState::Indeterminate {
            return Ok(DeleteRecordReply::NotIndeterminate(state));
        }
        match is_doubting {
            true => tx.put_released(found, Vec::new()),
            false => tx.remove(found),
        }
        Ok(DeleteRecordReply::Deleted)
    }
}
