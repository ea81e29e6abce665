//! The older rules that limits follow up to storage format 7, and the backfill of the ban index that follows the
//! upgrade.

use bytes::Bytes;

use super::{LimitsTx, LimitsView, LoadedRow};
use crate::{
    codec::keys::{self, Kind},
    format::{Capability, Format, RaiseFormat},
    limits::counter::Bucket,
    rows::{RowsError, Table, decode, read},
    time::ShardTime,
};

/// The number of buckets that one batch of the ban index's backfill reads.
const BACKFILL_ROWS: usize = 1_024;

impl LimitsView<'_> {
    /// Returns whether the older rule applies that the closer deletes the row of every open period that it visits. Only
    /// reindexing the tally restores the row, so a period that the same batch has just reindexed has no row until it is
    /// due again.
    pub(super) fn closer_deletes_open_period_rows(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(Capability::KeptPeriods))
    }

    pub(super) fn lacks_ban_index(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(Capability::ListedBans))
    }

    /// Returns whether the older rule applies that a quota's row may be deleted before the clock has passed its epochs,
    /// so that a new row may reuse them.
    pub(super) fn reuses_epochs(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(Capability::KeptPeriods))
    }
}

impl LimitsTx<'_> {
    /// Upgrades the shard's format. If the shard supported bans but had no ban index, this starts the index's backfill.
    pub(crate) fn upgrade_format(&mut self, command: &RaiseFormat) -> Result<Format, RowsError> {
        let (before, after) = (self.view().format()?, command.apply(self.rows)?);
        let gets_index = !before.supports(Capability::ListedBans) && after.supports(Capability::ListedBans);
        if gets_index && before.supports(Capability::Bans) {
            let start = LoadedRow { row: keys::BAN_BACKFILL.clone(), exists: false, value: None::<Bytes> };
            self.put_expiring(start, self.now.plus_us(1));
        }
        Ok(after)
    }

    /// Adds the bans of the next batch of buckets to the index. Returns when to continue, or `None` after the last
    /// batch.
    pub(super) fn backfill_bans(&mut self) -> Result<Option<ShardTime>, RowsError> {
        let after = read::<Option<Bytes>>(self.rows, &keys::BAN_BACKFILL)?.flatten();
        let found = self.rows.scan(Table::State, &Kind::Bucket.prefix(), after.as_deref(), BACKFILL_ROWS)?;
        for (row, value) in &found {
            if let Some(((policy, key), ban)) =
                keys::parse_bucket(row).zip(decode::<Bucket>(row, value)?.accounting.ban)
            {
                self.index_ban(policy, key, ban)?;
            }
        }
        let Some((last, _)) = found.get(BACKFILL_ROWS - 1) else { return Ok(None) };
        self.put(keys::BAN_BACKFILL.clone(), &Some(last));
        Ok(Some(self.now.plus_us(1)))
    }
}
