//! Expire: handles the due rows of the expiry table. The row's module decides whether the row is removed, changed, or
//! checked again later.

use bytes::Bytes;

use crate::{
    codec::keys,
    rows::{Rows, RowsError, Table, corrupt},
    time::ShardTime,
};

/// The most rows that one `Expire` may handle, so that its entry doesn't delay the next ones.
pub const ROWS_MAX: u32 = 4_096;
/// A limit for the rows that one `Expire` changes, plus the KiB that it reads. A message is removed with its deliveries
/// and attempts, so thousands of messages in one entry would delay the next ones.
const WORK_MAX: usize = 8_192;
/// Rows of the expiry table read at a time.
const CHUNK_ROWS: u32 = 256;

/// What happens to a row that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It is still needed, and is due again at this time.
    FileAt(ShardTime),
    Remove,
    /// Nothing: the row is gone, or it is needed and has no due time any more.
    Leave,
}

/// Handles the rows that are due at `up_to`, at most `limit`. `look_again` decides about each row and returns how much
/// work that was, in the units of [`WORK_MAX`]. Returns how many rows were handled.
pub(crate) fn expire(
    rows: &mut dyn Rows,
    up_to: ShardTime,
    limit: u32,
    mut look_again: impl FnMut(&mut dyn Rows, &Bytes) -> Result<(Verdict, usize), RowsError>,
) -> Result<u32, RowsError> {
    let limit = limit.min(ROWS_MAX);
    let (mut done, mut work) = (0, 0);
    while done < limit {
        let wanted = (limit - done).min(CHUNK_ROWS) as usize;
        let filed = rows.scan(Table::Expiry, &[], None, wanted)?;
        let last_chunk = filed.len() < wanted;
        let due = filed.iter().map_while(|(key, _)| keys::parse_due(key).filter(|(due, _)| *due <= up_to));
        rows.read_ahead(&Vec::from_iter(due.map(|(_, row)| row)));
        for (key, _) in filed {
            let (due, row) = keys::parse_due(&key).ok_or_else(|| corrupt(Table::Expiry, &key, "no due time"))?;
            if due > up_to {
                return Ok(done);
            }
            rows.delete(Table::Expiry, key);
            let (verdict, did) = look_again(rows, &row)?;
            match verdict {
                Verdict::FileAt(at) => rows.put(Table::Expiry, keys::due(at, &row), Bytes::new()),
                Verdict::Remove => rows.delete(Table::State, row),
                Verdict::Leave => {}
            }
            done += 1;
            work += did;
            if work >= WORK_MAX {
                return Ok(done);
            }
        }
        if last_chunk {
            break;
        }
    }
    Ok(done)
}
