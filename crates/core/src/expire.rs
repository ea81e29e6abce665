//! The `Expire` command, which processes the due entries of the expiry table. Each entry points to a row, or to several
//! idempotency records. The module that owns a row decides whether to remove it, change it or check it again later.

use bytes::Bytes;

use crate::{
    codec::keys,
    rows::{Rows, RowsError, Table, corruption_error},
    time::ShardTime,
};

/// The maximum number of rows that one `Expire` processes, so that its log entry doesn't delay the following ones.
pub const ROWS_MAX: u32 = 4_096;
/// The work budget of one `Expire`: the rows that it changes plus the KiB that it reads. A message is removed with its
/// deliveries and attempts, so removing thousands of messages in one log entry would delay the following ones.
const WORK_MAX: usize = 8_192;
/// The number of rows that one scan of the expiry table reads.
const CHUNK_ROWS: u32 = 256;

/// What to do with a row whose entry in the expiry table is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpiryAction {
    /// Keep the row, and check it again at this time.
    RecheckAt(ShardTime),
    Remove,
    /// Do nothing: the row is already gone, or it is still needed and no longer expires.
    Leave,
}

/// Processes at most `limit` rows that are due at or before `up_to`, and returns how many it processed.
/// `process_due_row` decides what happens to each row, and returns the work that it did, in the units of [`WORK_MAX`].
pub(crate) fn expire(
    rows: &mut dyn Rows,
    up_to: ShardTime,
    limit: u32,
    mut process_due_row: impl FnMut(&mut dyn Rows, &Bytes) -> Result<(ExpiryAction, usize), RowsError>,
) -> Result<u32, RowsError> {
    let limit = limit.min(ROWS_MAX);
    let (mut done, mut work) = (0, 0);
    while done < limit {
        let wanted = (limit - done).min(CHUNK_ROWS) as usize;
        let scheduled = rows.scan(Table::Expiry, &[], None, wanted)?;
        let (mut due_entries, mut count) = (Vec::new(), done as usize);
        for (key, _) in scheduled {
            let (due, due_rows) =
                keys::parse_due_rows(&key).ok_or_else(|| corruption_error(Table::Expiry, &key, "names no due rows"))?;
            if due > up_to || count >= limit as usize {
                break;
            }
            count += due_rows.len();
            due_entries.push((key, due, due_rows));
        }
        let is_last_chunk = due_entries.len() < wanted;
        rows.read_ahead(&Vec::from_iter(due_entries.iter().flat_map(|(_, _, due_rows)| due_rows).cloned()));
        for (key, due, mut due_rows) in due_entries {
            rows.delete(Table::Expiry, key);
            // The records of a group that exceed the limit are left to the next command.
            let rest = due_rows.split_off(due_rows.len().min((limit - done) as usize));
            if !rest.is_empty() {
                let rest = Vec::from_iter(rest.iter().map(|row| &row[..]));
                rows.put(Table::Expiry, keys::expiry_entry_of_records(due, &rest), Bytes::new());
            }
            for row in due_rows {
                let (action, work_done) = process_due_row(rows, &row)?;
                match action {
                    ExpiryAction::RecheckAt(at) => rows.put(Table::Expiry, keys::expiry_entry(at, &row), Bytes::new()),
                    ExpiryAction::Remove => rows.delete(Table::State, row),
                    ExpiryAction::Leave => {}
                }
                done += 1;
                work += work_done;
            }
            if work >= WORK_MAX {
                return Ok(done);
            }
        }
        if is_last_chunk {
            break;
        }
    }
    Ok(done)
}
