//! The interface through which the webhook dispatcher uses a data shard. It reports whether this node leads and which
//! endpoints have changed, reads the rows, and records the outcomes of delivery attempts.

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
    actor::{endpoint_changes::ChangedEndpoints, slot::ReplicaSlot},
    protocol::outcome::CommandOutcome,
};

/// The webhook dispatcher's handle to this node's replica of one shard. It stays valid while replicas move onto and off
/// the node.
#[derive(Clone)]
pub struct DispatchHandle {
    id: ShardId,
    slot: Arc<ReplicaSlot>,
}

/// The result of writing a batch of delivery outcomes to the shard's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordOutcomesResult {
    /// The batch was applied. `changed` counts the outcomes that had an effect, so it excludes duplicates.
    Applied { changed: u32 },
    /// The batch was not applied, and never will be.
    NotApplied,
    /// The batch may or may not have been applied. Sending it again is safe.
    Unknown,
}

impl DispatchHandle {
    pub(crate) fn new(id: ShardId, slot: Arc<ReplicaSlot>) -> DispatchHandle {
        DispatchHandle { id, slot }
    }

    pub fn shard(&self) -> ShardId {
        self.id
    }

    /// Returns the Raft term in which this node leads the shard. Returns `None` if it doesn't lead, or hasn't applied
    /// an entry of its term yet.
    pub fn leader_term(&self) -> Option<u64> {
        let now = *self.slot.get()?.group.leadership().borrow();
        now.am_leader.then_some(now.term)
    }

    /// Returns a stream that yields [`DispatchHandle::term`] at once, and again whenever the leadership or the replica
    /// changes.
    pub fn watch_leader_term(&self) -> impl Stream<Item = Option<u64>> + use<> {
        let slot = self.slot.clone();
        let observe = move || {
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
        let (first, changed) = observe();
        let later = stream::unfold((observe, changed), |(observe, changed)| async move {
            changed.await;
            let (term, changed) = observe();
            Some((term, (observe, changed)))
        });
        stream::iter([first]).chain(later)
    }

    /// Returns whether this node leads the shard, and a majority has recently confirmed that.
    pub fn is_leader(&self) -> bool {
        self.slot.get().is_some_and(|shard| shard.check_leader().is_ok())
    }

    /// Waits until this replica has applied every write that was acknowledged before the call. Returns false if this
    /// node doesn't lead the shard, or can't reach a majority to confirm it.
    pub async fn read_barrier(&self) -> bool {
        let Some(shard) = self.slot.get() else { return false };
        shard.group.read_index().await.is_ok()
    }

    /// Returns the current shard time, or `None` if this node has no replica or doesn't know the time yet.
    pub fn now(&self) -> Option<ShardTime> {
        self.slot.get()?.group.shard_clock()
    }

    /// Calls `read` with the replica's rows, on the current thread, so it must be quick. If this node has no replica,
    /// `read` sees an empty shard.
    pub fn read<R>(&self, read: impl FnOnce(&dyn ReadRows) -> R) -> R {
        match self.slot.get() {
            Some(shard) => shard.group.read(read),
            None => read(&EmptyRows),
        }
    }

    /// Waits until webhook endpoints have changed or got due deliveries since the last call, and returns which. Only
    /// one task may call this, because each change is reported once.
    pub async fn changed_endpoints(&self) -> ChangedEndpoints {
        let (mut replicas, shard) = (self.slot.changes(), self.slot.get());
        let touched = async {
            match &shard {
                Some(shard) => shard.endpoint_changes.next().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            touched = touched => touched,
            _ = replicas.changed() => ChangedEndpoints::All,
        }
    }

    pub async fn record_outcomes(&self, report: RecordOutcomes, deadline: Instant) -> RecordOutcomesResult {
        let Some(shard) = self.slot.get() else { return RecordOutcomesResult::NotApplied };
        match shard.execute(report.into(), deadline).await.into_typed_reply::<RecordOutcomes>() {
            CommandOutcome::Applied(changed) => RecordOutcomesResult::Applied { changed },
            CommandOutcome::NotApplied(_) => RecordOutcomesResult::NotApplied,
            CommandOutcome::Unknown => RecordOutcomesResult::Unknown,
        }
    }
}

struct EmptyRows;

impl ReadRows for EmptyRows {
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
