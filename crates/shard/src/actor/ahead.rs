//! Answers rate-limit checks from the leader's memory, ahead of the log. It connects the cache of buckets in `core` to
//! the Raft group's leader lease, clock and rows.
//!
//! The clock is always read while the cache is locked. So the cache sees time only move forward, and a log entry is
//! stamped later than every check that was answered before it.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use onceward_core::{
    command::{Command, EntryBatch},
    limits::{
        AppliedRowsReader, CheckItem, CheckMode, CheckReply, HoldId, LeaderBuckets, LeadershipProof, MemoryHoldReply,
        OtherShardsStatus,
    },
    rows::{ReadRows, RowsError},
};
use tokio::time::timeout;
use tracing::warn;

use crate::actor::shard_actor::{Shard, ShardMessage};

/// How long a leader tries to log its cached bucket levels before a handover. If that fails, the next leader charges
/// each bucket a few tokens, as after a crash.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

impl AppliedRowsReader for Shard {
    fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.group.get_cached(key)
    }

    fn read(&self, read: &mut dyn FnMut(&dyn ReadRows) -> Result<(), RowsError>) -> Result<(), RowsError> {
        self.group.read(read)
    }
}

impl Shard {
    /// Tries to decide a check that has no `request_id` from memory, without a log entry. Returns `None` if this node
    /// isn't the leader with a valid lease, or if the cache can't decide.
    pub(crate) fn try_check_in_memory(&self, items: &[CheckItem], mode: CheckMode) -> Option<CheckReply> {
        let reply =
            self.with_cache_if_leader(|memory, leading| memory.decide_from_memory(items, mode, leading, self))??;
        self.context.stats.checks_answered_ahead.add((mode != CheckMode::Peek).into());
        Some(reply)
    }

    /// Tries to reserve, in the leader's memory, this shard's part of a check that spans several shards.
    pub(crate) fn try_hold_in_memory(
        &self,
        id: HoldId,
        items: &[CheckItem],
        others: OtherShardsStatus,
    ) -> MemoryHoldReply {
        let held = self.with_cache_if_leader(|memory, leading| memory.reserve_hold(id, items, others, leading, self));
        let held = held.unwrap_or(MemoryHoldReply::NeedsLog);
        self.context.stats.checks_answered_ahead.add((held != MemoryHoldReply::NeedsLog).into());
        held
    }

    /// Ends a reservation in the leader's memory: it takes the tokens if `spent`, and releases them otherwise. Returns
    /// whether the reservation still existed.
    pub(crate) fn settle_memory_hold(&self, id: HoldId, spent: bool) -> bool {
        self.with_cache(|memory| self.group.shard_clock().is_some_and(|now| memory.settle_hold(id, spent, now)))
    }

    /// Builds a log entry from the commands, the cached bucket levels that must go with them, and the current shard
    /// time. Returns `None` if the shard's clock hasn't been recovered since a restart.
    pub(super) fn build_log_entry(&self, mut commands: Vec<Command>, term: u64) -> Option<EntryBatch> {
        let mut memory = self.buckets.lock();
        let stamp = memory.prepare_entry(&mut commands, term, self.group.shard_clock()?, self);
        Some(EntryBatch { stamp, commands, term })
    }

    /// Prepares a handover by logging all checks that were answered from memory, so that the next leader needn't charge
    /// the buckets for them. No check is answered from memory until the returned guard is dropped.
    pub(crate) async fn suspend_memory_checks(&self) -> SuspendMemoryChecksGuard<'_> {
        let (closing, mut applied) = (SuspendMemoryChecksGuard::begin(self), self.group.applied_index());
        let closed = async {
            while self.check_leader().is_ok() && !self.buckets.lock().is_closed() && applied.changed().await.is_ok() {}
        };
        if timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            warn!(shard = %self.id, "not all checks were logged in {CLOSE_TIMEOUT:?}, so buckets may lose a few tokens");
        }
        closing
    }

    fn with_cache_if_leader<R>(&self, act: impl FnOnce(&mut LeaderBuckets, LeadershipProof) -> R) -> Option<R> {
        if self.context.disk.is_low() || !self.leadership.borrow().am_leader || !self.has_served_format() {
            return None;
        }
        self.with_cache(|memory| self.group.leadership_proof().map(|leading| act(memory, leading)))
    }

    /// Runs `act` on the locked cache of buckets. If that moves the time at which the cache needs its next log entry,
    /// the shard's actor is woken.
    fn with_cache<R>(&self, act: impl FnOnce(&mut LeaderBuckets) -> R) -> R {
        let mut memory = self.buckets.lock();
        let due_before = memory.next_entry_deadline();
        let result = act(&mut memory);
        let has_changed = memory.next_entry_deadline() != due_before;
        #[cfg(feature = "faults")]
        crate::actor::unapplied::write_unlogged_flag(self.id, &memory);
        drop(memory);
        if has_changed {
            self.notify_actor(ShardMessage::Flush);
        }
        result
    }
}

/// A guard that keeps the shard from answering checks from memory. Several may exist at once, and answering resumes
/// when the last is dropped.
pub(crate) struct SuspendMemoryChecksGuard<'s>(&'s Shard);

impl SuspendMemoryChecksGuard<'_> {
    fn begin(shard: &Shard) -> SuspendMemoryChecksGuard<'_> {
        shard.with_cache(|memory| {
            shard.closers.fetch_add(1, Ordering::Relaxed);
            memory.set_closing(true);
        });
        SuspendMemoryChecksGuard(shard)
    }
}

impl Drop for SuspendMemoryChecksGuard<'_> {
    fn drop(&mut self) {
        self.0.with_cache(|memory| memory.set_closing(self.0.closers.fetch_sub(1, Ordering::Relaxed) > 1));
    }
}
