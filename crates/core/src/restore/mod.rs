//! Restoring: creating a new cluster from an old cluster's rows. Whatever the old cluster did after those rows were
//! saved is unknown.
//!
//! [`rewrite`] changes the rows once, before any node runs on them. Afterwards each shard has a [`RestoreRecord`],
//! which says which activities stay suspended until an operator sends [`ResumeAfterRestore`].

mod rewrite;
pub mod salvage;

pub use rewrite::{DataShardRewriter, HighestSyncedRevisions, SystemConfig, rewrite_system_shard};
use serde::{Deserialize, Serialize};

pub use crate::restore_record::RestoreRecord;
use crate::{
    codec::keys,
    idempotency::bounds::TOKEN_MAX,
    rows::{Rows, RowsError},
};

const _: () = assert!(RestoreRecord::WALL_MS_MAX == TOKEN_MAX / 2 / 1_000);

/// A command that lifts one of the restrictions of a restored shard. Sending it again has no further effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResumeAfterRestore {
    Deliveries,
    UnknownKeys,
}

impl ResumeAfterRestore {
    /// Returns the updated restore record. Resuming deliveries adds that record's key to `changed_keys`, which wakes
    /// the dispatcher.
    pub(crate) fn apply(
        self,
        rows: &mut dyn Rows,
        changed_keys: &mut Vec<bytes::Bytes>,
    ) -> Result<Option<RestoreRecord>, RowsError> {
        let Some(mut restored) = RestoreRecord::load(rows)? else { return Ok(None) };
        match self {
            ResumeAfterRestore::Deliveries if std::mem::take(&mut restored.holds_deliveries) => {
                changed_keys.push(keys::RESTORE_RECORD.clone())
            }
            ResumeAfterRestore::Deliveries => {}
            ResumeAfterRestore::UnknownKeys => restored.doubts_keys = false,
        }
        restored.store(rows);
        Ok(Some(restored))
    }
}
