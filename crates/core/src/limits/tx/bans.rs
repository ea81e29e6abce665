//! The ban index. The ban itself is a field of its bucket's row, and an index row only says that the bucket may have
//! one. So only expiry removes an index row, and readers must check the bucket.

use bytes::Bytes;

use super::{LimitsTx, LoadedRow};
use crate::limits::bounds::BUCKET_RECHECK_US;
use crate::limits::counter::{Ban, Bucket};
use crate::rows::{RowsError, Table, corruption_error, read};
use crate::{codec::keys, time::ShardTime};

impl LimitsTx<'_> {
    /// Adds a banned key to the index, unless it is already there.
    pub(crate) fn index_ban(&mut self, policy: &str, key: &str, ban: Ban) -> Result<(), RowsError> {
        let row = keys::ban_index(policy, key);
        if !self.view().lacks_ban_index()? && !self.has_row(&row)? {
            self.put_expiring(LoadedRow { row, exists: false, value: () }, self.ban_index_expiry_check(ban));
        }
        Ok(())
    }

    pub(super) fn ban_indexed_until(&self, row: &Bytes) -> Result<Option<ShardTime>, RowsError> {
        let (policy, key) =
            keys::parse_counter(row).ok_or_else(|| corruption_error(Table::State, row, "not a ban's key"))?;
        let bucket: Option<Bucket> = read(self.rows, &keys::bucket(policy, key))?;
        Ok(bucket.and_then(|bucket| bucket.accounting.ban).map(|ban| self.ban_index_expiry_check(ban)))
    }

    /// Returns when expiry should check a ban's index row: at the ban's end, but within a day, because it may have been
    /// lifted.
    fn ban_index_expiry_check(&self, ban: Ban) -> ShardTime {
        ban.until.min(self.now.plus_us(BUCKET_RECHECK_US))
    }
}
