//! Long work is done piece by piece: jobs, and the removal of deleted applications and endpoints.
//!
//! Applications take turns in a queue of the shard, and the work of each takes turns in a queue of that application. So
//! nothing waits for rows that expire, and an application with many jobs gets no more pieces than its neighbour with
//! one.

use bytes::Bytes;

use super::job::PIECE_SENT_MAX;
use crate::{
    codec::keys::{self, Kind},
    id::AppId,
    rows::{ReadRows, RowsError, Table, corrupt, decode, read},
    time::ShardTime,
    webhooks::transaction::WebhookTx,
};

/// How many pieces that have next to nothing to do share an entry, so that they don't use up the turns of others.
const SMALL_PIECES_MAX: usize = 16;

/// What a piece has left to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It did as much as a piece may, and there is more.
    GoesOn,
    /// It could do nothing, and tries again then.
    WaitsUntil(ShardTime),
    Ended,
}

/// When the next piece is due. `None`: there is no such work.
pub fn next_piece(rows: &(impl ReadRows + ?Sized)) -> Result<Option<ShardTime>, RowsError> {
    read(rows, &keys::NEXT_TURN)
}

/// Items by their due time. Each is the key of a row.
struct Queue {
    prefix: Bytes,
    /// The row with the first due time. A scan from the beginning would have to skip all rows that storage has not
    /// cleaned up yet.
    head: Bytes,
}

impl Queue {
    /// The applications that have pieces.
    fn of_shard() -> Queue {
        Queue { prefix: Bytes::copy_from_slice(&Kind::Turn.prefix()), head: keys::NEXT_TURN.clone() }
    }

    /// The jobs and removals of an application.
    fn of_app(app: AppId) -> Queue {
        Queue { prefix: keys::rows_of_app(Kind::Piece, app), head: keys::rows_of_app(Kind::NextPiece, app) }
    }

    fn first_due(&self, tx: &WebhookTx<'_>) -> Result<Option<ShardTime>, RowsError> {
        read(tx.rows, &self.head)
    }

    /// The item is due later than the clock, so that it comes after all that are due already.
    fn push(&self, tx: &mut WebhookTx<'_>, item: &[u8], due: ShardTime) -> Result<(), RowsError> {
        let at = due.max(tx.now.plus_us(1));
        tx.rows.put(Table::State, keys::due_in(&self.prefix, at, item), Bytes::new());
        if self.first_due(tx)?.is_none_or(|first| at < first) {
            tx.put(self.head.clone(), &at);
        }
        Ok(())
    }

    /// Takes the first item, if it is due.
    fn pop(&self, tx: &mut WebhookTx<'_>) -> Result<Option<Bytes>, RowsError> {
        let Some(first) = self.first_due(tx)?.filter(|first| *first <= tx.now) else { return Ok(None) };
        let rows = tx.rows.scan(Table::State, &self.prefix, Some(&keys::due_in(&self.prefix, first, &[])), 2)?;
        let parse = |key: &Bytes| {
            keys::parse_due(&key.slice(self.prefix.len()..)).ok_or_else(|| corrupt(Table::State, key, "no due time"))
        };
        let (key, _) = rows.first().ok_or_else(|| corrupt(Table::State, &self.head, "its queue is empty"))?;
        tx.delete(key.clone());
        match rows.get(1) {
            Some((next, _)) => tx.put(self.head.clone(), &parse(next)?.0),
            None => tx.delete(self.head.clone()),
        }
        Ok(Some(parse(key)?.1))
    }
}

/// The application whose id begins this key.
pub(crate) fn app_of(row: &[u8]) -> Result<AppId, RowsError> {
    keys::ids(row).next().map(AppId).ok_or_else(|| corrupt(Table::State, row, "names no application"))
}

impl WebhookTx<'_> {
    /// Queues the first piece of the job or removal with this row. An application that has other work keeps its place.
    pub(crate) fn begin_pieces(&mut self, app: AppId, row: &[u8]) -> Result<(), RowsError> {
        let pieces = Queue::of_app(app);
        if pieces.first_due(self)?.is_none() {
            Queue::of_shard().push(self, &keys::app(app), self.now)?;
        }
        pieces.push(self, row, self.now)
    }

    /// Runs the first piece that is due, and the next ones as long as these are small.
    pub(crate) fn run_pieces(&mut self) -> Result<(), RowsError> {
        let (turns, mut left) = (Queue::of_shard(), SMALL_PIECES_MAX);
        while left > 0
            && let Some(app) = turns.pop(self)?
        {
            let pieces = Queue::of_app(app_of(&app)?);
            while left > 0
                && let Some(row) = pieces.pop(self)?
            {
                let progress = self.run_piece(&row)?;
                match progress {
                    Progress::GoesOn => pieces.push(self, &row, self.now)?,
                    Progress::WaitsUntil(due) => pieces.push(self, &row, due)?,
                    Progress::Ended => {}
                }
                let is_enough = progress == Progress::GoesOn || self.work() >= PIECE_SENT_MAX;
                left = if is_enough { 0 } else { left - 1 };
            }
            if let Some(due) = pieces.first_due(self)? {
                turns.push(self, &app, due)?;
            }
        }
        Ok(())
    }

    fn run_piece(&mut self, row: &Bytes) -> Result<Progress, RowsError> {
        let Some(value) = self.rows.get(Table::State, row)? else { return Ok(Progress::Ended) };
        match Kind::of(row) {
            Some(Kind::Job) => self.continue_job(row, decode(row, &value)?),
            _ => self.clear_on(row, decode(row, &value)?),
        }
    }
}
