//! The backfill of the ban index. Format 7 has bans, but no index of them. So when such a shard is upgraded, expiry
//! reads all its buckets once, in batches, and adds their bans.

use bytes::Bytes;

use crate::{
    codec::keys::{self, Kind},
    format::{Format, RaiseFormat},
    limits::{Bucket, LimitsTx, LoadedRow},
    replay::PastCapability,
    rows::{RowsError, Table, decode, read},
    time::ShardTime,
};

/// The number of buckets that one batch of the ban index's backfill reads.
const BACKFILL_ROWS: usize = 1_024;

impl LimitsTx<'_> {
    /// Upgrades the shard's format. If the shard supported bans but had no ban index, this starts the index's backfill.
    pub(crate) fn upgrade_format(&mut self, command: &RaiseFormat) -> Result<Format, RowsError> {
        let (before, after) = (self.view().format()?, command.apply(self.rows)?);
        let gets_index = !before.supports(PastCapability::ListedBans) && after.supports(PastCapability::ListedBans);
        if gets_index && before.supports(PastCapability::Bans) {
            let start = LoadedRow { row: keys::BAN_BACKFILL.clone(), exists: false, value: None::<Bytes> };
            self.put_expiring(start, self.now.plus_us(1));
        }
        Ok(after)
    }

    /// Adds the bans of the next batch of buckets to the index. Returns when to continue, or `None` after the last
    /// batch.
    pub(crate) fn backfill_bans(&mut self) -> Result<Option<ShardTime>, RowsError> {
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
