//! The scheduler for background tasks, which run in batches: redelivery jobs, and the bulk deletion of applications and
//! endpoints.
//!
//! It is a two-level round robin. Applications take turns in a queue of the shard, and each application's tasks take
//! turns in a queue of its own. So tasks never wait for row expiry, and an application with many jobs gets no more
//! batches than one with a single job.

use bytes::Bytes;

use super::job::BATCH_SENT_MAX;
use crate::{
    codec::keys::{self, Kind},
    id::AppId,
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read},
    time::ShardTime,
    webhooks::transaction::WebhookTx,
};

/// The maximum number of batches that share one log entry if they have almost nothing to do, so that they don't use up
/// the turns of other tasks.
const SMALL_BATCHES_MAX: usize = 16;

/// The state of a background task after one batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskProgress {
    /// The batch used its whole budget, and more work remains.
    MoreWork,
    /// The task can't make progress now, and tries again at this time.
    WaitsUntil(ShardTime),
    Ended,
}

/// Returns when the next batch of any background task is due, or `None` if there are no tasks.
pub fn next_batch_due(rows: &(impl ReadRows + ?Sized)) -> Result<Option<ShardTime>, RowsError> {
    read(rows, &keys::NEXT_TURN)
}

/// A stored priority queue of row keys, ordered by due time.
struct TaskQueue {
    prefix: Bytes,
    /// The key of the row that caches the earliest due time. Without it, a scan from the beginning would have to skip
    /// all tombstones that are not compacted yet.
    head: Bytes,
}

impl TaskQueue {
    /// Returns the shard's queue of applications that have background tasks.
    fn for_shard() -> TaskQueue {
        TaskQueue { prefix: Bytes::copy_from_slice(&Kind::Turn.prefix()), head: keys::NEXT_TURN.clone() }
    }

    /// Returns an application's queue of jobs and bulk deletions.
    fn for_app(app: AppId) -> TaskQueue {
        TaskQueue { prefix: keys::app_rows_prefix(Kind::Task, app), head: keys::app_rows_prefix(Kind::NextTask, app) }
    }

    fn first_due(&self, tx: &WebhookTx<'_>) -> Result<Option<ShardTime>, RowsError> {
        read(tx.rows, &self.head)
    }

    /// Adds an item. Its due time is moved into the future if necessary, so that it comes after all items that are
    /// already due.
    fn push(&self, tx: &mut WebhookTx<'_>, item: &[u8], due: ShardTime) -> Result<(), RowsError> {
        let at = due.max(tx.now.plus_us(1));
        tx.rows.put(Table::State, keys::task_queue_entry(&self.prefix, at, item), Bytes::new());
        if self.first_due(tx)?.is_none_or(|first| at < first) {
            tx.put(self.head.clone(), &at);
        }
        Ok(())
    }

    /// Removes and returns the first item, if it is due.
    fn pop(&self, tx: &mut WebhookTx<'_>) -> Result<Option<Bytes>, RowsError> {
        let Some(first) = self.first_due(tx)?.filter(|first| *first <= tx.now) else { return Ok(None) };
        let rows =
            tx.rows.scan(Table::State, &self.prefix, Some(&keys::task_queue_entry(&self.prefix, first, &[])), 2)?;
        let parse = |key: &Bytes| {
            keys::parse_expiry_entry(&key.slice(self.prefix.len()..))
                .ok_or_else(|| corruption_error(Table::State, key, "no due time"))
        };
        let (key, _) = rows.first().ok_or_else(|| corruption_error(Table::State, &self.head, "its queue is empty"))?;
        tx.delete(key.clone());
        match rows.get(1) {
            Some((next, _)) => tx.put(self.head.clone(), &parse(next)?.0),
            None => tx.delete(self.head.clone()),
        }
        Ok(Some(parse(key)?.1))
    }
}

/// Returns the application id with which this key begins.
pub(crate) fn app_id_from_key(row: &[u8]) -> Result<AppId, RowsError> {
    keys::parse_ids(row).next().map(AppId).ok_or_else(|| corruption_error(Table::State, row, "names no application"))
}

impl WebhookTx<'_> {
    /// Queues the first batch of the job or bulk deletion whose key is `row`. An application that already has other
    /// tasks keeps its position.
    pub(crate) fn schedule_task(&mut self, app: AppId, row: &[u8]) -> Result<(), RowsError> {
        let tasks = TaskQueue::for_app(app);
        if tasks.first_due(self)?.is_none() {
            TaskQueue::for_shard().push(self, &keys::app(app), self.now)?;
        }
        tasks.push(self, row, self.now)
    }

    /// Runs the first batch that is due, and further ones as long as they do little work.
    pub(crate) fn run_due_batches(&mut self) -> Result<(), RowsError> {
        let (apps, mut left) = (TaskQueue::for_shard(), SMALL_BATCHES_MAX);
        while left > 0
            && let Some(app) = apps.pop(self)?
        {
            let tasks = TaskQueue::for_app(app_id_from_key(&app)?);
            while left > 0
                && let Some(row) = tasks.pop(self)?
            {
                let progress = self.run_batch(&row)?;
                match progress {
                    TaskProgress::MoreWork => tasks.push(self, &row, self.now)?,
                    TaskProgress::WaitsUntil(due) => tasks.push(self, &row, due)?,
                    TaskProgress::Ended => {}
                }
                let is_enough = progress == TaskProgress::MoreWork || self.work_done() >= BATCH_SENT_MAX;
                left = if is_enough { 0 } else { left - 1 };
            }
            if let Some(due) = tasks.first_due(self)? {
                apps.push(self, &app, due)?;
            }
        }
        Ok(())
    }

    fn run_batch(&mut self, row: &Bytes) -> Result<TaskProgress, RowsError> {
        let Some(value) = self.rows.get(Table::State, row)? else { return Ok(TaskProgress::Ended) };
        match Kind::from_key(row) {
            Some(Kind::Job) => self.continue_job(row, decode(row, &value)?),
            _ => self.continue_bulk_delete(row, decode(row, &value)?),
        }
    }
}
