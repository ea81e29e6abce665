//! The command with which an operator deletes a record in any state, so that its key can be used as if it were new.

use serde::{Deserialize, Serialize};

use super::{Account, Key, RecordTx};
use crate::rows::RowsError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRecordCommand {
    pub account: Account,
    pub key: Key,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeleteRecordReply {
    Deleted,
    NotFound,
}

impl DeleteRecordCommand {
    pub(crate) fn apply(&self, tx: &mut RecordTx<'_>) -> Result<DeleteRecordReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        if found.live_record().is_none() {
            return Ok(DeleteRecordReply::NotFound);
        }
        tx.remove(found);
        Ok(DeleteRecordReply::Deleted)
    }
}
