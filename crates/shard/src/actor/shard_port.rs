//! The dispatcher's view of a data shard on this node: whether this node leads, the applied rows, which endpoints
//! changed, and a way to record outcomes.

use std::{future::pending, sync::Arc};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use onceward_core::{
    cluster::ShardId,
    rows::{ReadRows, Row, RowsError, Table},
    time::ShardTime,
    webhooks::RecordOutcomes,
};
use tokio::time::Instant;

use crate::{
    actor::{slot::Slot, touches::Touched},
    protocol::outcome::Outcome,
};

/// A handle to whichever replica of one shard this node has. It works until the node stops.
#[derive(Clone)]
pub struct ShardPort {
    id: ShardId,
    slot: Arc<Slot>,
}

/// The outcome of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recorded {
    /// Applied; this many of its outcomes changed something.
    Applied { changed: u32 },
    /// Definitely not applied, now or later.
    NotApplied,
    /// It may be applied. Repeating a report is safe.
    Unknown,
}

impl ShardPort {
    pub(crate) fn new(id: ShardId, slot: Arc<Slot>) -> ShardPort {
        ShardPort { id, slot }
    }

    pub fn shard(&self) -> ShardId {
        self.id
    }

    /// The term in which this node leads, once it has applied the first entry of that term.
    pub fn term(&self) -> Option<u64> {
        let now = *self.slot.get()?.group.leadership().borrow();
        now.am_leader.then_some(now.term)
    }

    /// [`ShardPort::term`] now, and after each change.
    pub fn terms(&self) -> impl Stream<Item = Option<u64>> + use<> {
        let slot = self.slot.clone();
        let look = move || {
            let (mut replicas, mut leadership) = (slot.changes(), slot.get().map(|shard| shard.group.leadership()));
            let now = leadership.as_mut().map(|leadership| *leadership.borrow_and_update());
            let changed = async move {
                tokio::select! {
                    biased;
                    _ = replicas.changed() => {}
                    Some(()) = async { leadership.as_mut()?.changed().await.ok() } => {}
                }
            };
            (now.filter(|now| now.am_leader).map(|now| now.term), changed)
        };
        let (first, changed) = look();
        let later = stream::unfold((look, changed), |(look, changed)| async move {
            changed.await;
            let (term, changed) = look();
            Some((term, (look, changed)))
        });
        stream::iter([first]).chain(later)
    }

    /// Whether this node leads, and a majority confirmed that within the lease.
    pub fn leads(&self) -> bool {
        self.slot.get().is_some_and(|shard| shard.leads().is_ok())
    }

    /// Waits until the rows here include everything that was acknowledged before the call. False: this node doesn't
    /// lead, or can't find out.
    pub async fn catch_up(&self) -> bool {
        let Some(shard) = self.slot.get() else { return false };
        shard.group.read_index().await.is_ok()
    }

    /// The shard clock; `None` until it is known.
    pub fn now(&self) -> Option<ShardTime> {
        self.slot.get()?.group.shard_clock()
    }

    /// Reads the applied rows on the calling thread, so `read` must be fast. Without a replica there are none.
    pub fn read<R>(&self, read: impl FnOnce(&dyn ReadRows) -> R) -> R {
        match self.slot.get() {
            Some(shard) => shard.group.read(read),
            None => read(&NoRows),
        }
    }

    /// Waits until endpoints were touched since the last call. Only one task may call this.
    pub async fn touched(&self) -> Touched {
        let (mut replicas, shard) = (self.slot.changes(), self.slot.get());
        let touched = async {
            match &shard {
                Some(shard) => shard.touches.next().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            touched = touched => touched,
            _ = replicas.changed() => Touched::All,
        }
    }

    pub async fn record(&self, report: RecordOutcomes, deadline: Instant) -> Recorded {
        let Some(shard) = self.slot.get() else { return Recorded::NotApplied };
        match shard.execute(report.into(), deadline).await.reply_to::<RecordOutcomes>() {
            Outcome::Applied(changed) => Recorded::Applied { changed },
            Outcome::NotApplied(_) => Recorded::NotApplied,
            Outcome::Unknown => Recorded::Unknown,
        }
    }
}

struct NoRows;

impl ReadRows for NoRows {
    fn get(&self, _: Table, _: &[u8]) -> Result<Option<Bytes>, RowsError> {
        Ok(None)
    }

    fn scan(&self, _: Table, _: &[u8], _: Option<&[u8]>, _: usize) -> Result<Vec<Row>, RowsError> {
        Ok(Vec::new())
    }

    fn scan_back(&self, _: Table, _: &[u8], _: Option<&[u8]>, _: usize) -> Result<Vec<Row>, RowsError> {
        Ok(Vec::new())
    }
}
