//! Files the records of one log entry in the expiry table. Those that come due at the same time share an entry there.
//!
//! The key of such an entry lists its records. So two entries with the same key are equal, and writing one never has to
//! read the table.

use bytes::Bytes;

use crate::{
    codec::keys,
    format::Format,
    rows::{Rows, RowsError, Table},
    time::ShardTime,
};

/// The most records in one entry of the expiry table. A record's row key has up to 512 bytes.
const GROUP_RECORDS_MAX: usize = 32;

/// The row keys of records that are still to be filed, each with its due time.
#[derive(Debug, Default)]
pub(crate) struct DueRecords(Vec<(ShardTime, Bytes)>);

impl DueRecords {
    pub(super) fn add(&mut self, due: ShardTime, row: Bytes) {
        self.0.push((due, row));
    }

    pub(crate) fn write(&mut self, rows: &mut dyn Rows) -> Result<(), RowsError> {
        let may_share = self.0.len() > 1 && Format::load(rows)?.shares_expiry_entries();
        let group_max = if may_share { GROUP_RECORDS_MAX } else { 1 };
        self.0.sort_by_key(|(due, _)| *due);
        for group in self.0.chunk_by(|(a, _), (b, _)| a == b).flat_map(|same| same.chunks(group_max)) {
            let records = Vec::from_iter(group.iter().map(|(_, row)| &row[..]));
            rows.put(Table::Expiry, keys::expiry_entry_of_records(group[0].0, &records), Bytes::new());
        }
        self.0.clear();
        Ok(())
    }
}
