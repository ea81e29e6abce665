//! Long work is done piece by piece: jobs, and the removal of deleted applications and endpoints.
//!
//! Each has one row in a queue, which says when its next piece is due. So they take turns, and none waits for rows that expire.

use bytes::Bytes;

use super::{job::PIECE_SENT_MAX, transaction::WebhookTx};
use crate::{
    codec::keys::{self, Kind},
    rows::{ReadRows, RowsError, Table, corrupt, decode, read},
    time::ShardTime,
};

/// How many pieces that have next to nothing to do share an entry, so that they don't use up the turns of others.
const SMALL_PIECES_MAX: usize = 16;

/// What a piece has left to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// It did as much as a piece may, and there is more.
    GoesOn,
    /// It could do nothing, and tries again then.
    WaitsUntil(ShardTime),
    Ended,
}

/// When the next piece is due. `None`: there is no such work.
pub fn next_piece(rows: &(impl ReadRows + ?Sized)) -> Result<Option<ShardTime>, RowsError> {
    read(rows, &keys::NEXT_PIECE)
}

impl WebhookTx<'_> {
    /// Queues the first piece of the job or removal with this row.
    pub(super) fn begin_pieces(&mut self, row: &[u8]) -> Result<(), RowsError> {
        let at = self.queue_piece(row, self.now);
        if next_piece(self.rows)?.is_none_or(|next| at < next) {
            self.put(keys::NEXT_PIECE.clone(), &at);
        }
        Ok(())
    }

    /// Returns the due time. It is later than the clock, so that the piece comes after all that are due already.
    fn queue_piece(&mut self, row: &[u8], due: ShardTime) -> ShardTime {
        let at = due.max(self.now.plus_us(1));
        self.rows.put(Table::State, keys::piece(at, row), Bytes::new());
        at
    }

    /// Runs the first piece that is due, and the next ones as long as these are small.
    pub(crate) fn run_pieces(&mut self) -> Result<(), RowsError> {
        let Some(first) = next_piece(self.rows)? else { return Ok(()) };
        // A scan from the beginning would have to skip all pieces that storage has not cleaned up yet.
        let mut next = self.piece_after(&keys::piece(first, &[]))?;
        for _ in 0..SMALL_PIECES_MAX {
            let Some((at, row)) = next.take_if(|(at, _)| *at <= self.now) else { break };
            let key = keys::piece(at, &row);
            self.delete(key.clone());
            let progress = self.run_piece(&row)?;
            match progress {
                Progress::GoesOn => _ = self.queue_piece(&row, self.now),
                Progress::WaitsUntil(due) => _ = self.queue_piece(&row, due),
                Progress::Ended => {}
            }
            next = self.piece_after(&key)?;
            if progress == Progress::GoesOn || self.work() >= PIECE_SENT_MAX {
                break;
            }
        }
        match next {
            Some((at, _)) => self.put(keys::NEXT_PIECE.clone(), &at),
            None => self.delete(keys::NEXT_PIECE.clone()),
        }
        Ok(())
    }

    fn piece_after(&self, key: &[u8]) -> Result<Option<(ShardTime, Bytes)>, RowsError> {
        let Some((key, _)) = self.rows.scan(Table::State, &Kind::Piece.prefix(), Some(key), 1)?.pop() else {
            return Ok(None);
        };
        keys::parse_piece(&key).map(Some).ok_or_else(|| corrupt(Table::State, &key, "no due time"))
    }

    fn run_piece(&mut self, row: &Bytes) -> Result<Progress, RowsError> {
        let Some(value) = self.rows.get(Table::State, row)? else { return Ok(Progress::Ended) };
        match Kind::of(row) {
            Some(Kind::Job) => self.continue_job(row, decode(row, &value)?),
            _ => self.clear_on(row, decode(row, &value)?),
        }
    }
}
