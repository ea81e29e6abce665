//! A group's background tasks: one flushes applied rows, and one purges the log when it has grown or aged.
//!
//! openraft counts only entries, but entries differ a thousandfold in size, so this module also counts bytes.

use std::{io, sync::Arc, time::Duration};

use onceward_core::cluster::MemberId;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::{
    blocking::spawn_blocking_or_inline,
    config::{
        GroupConfig, KEEP_AGE, KEEP_BYTES_LOW, LAGGING_KEEP_FACTOR, LOG_IDLE_AFTER, PURGE_AGE, SMALL_STATE_BYTES,
    },
    lagging::LaggingFollowers,
    log::{LogOffset, RaftLog},
    state::{Raft, ReplicaState},
    types::member_id,
};

/// Flushes applied rows when `after` has passed since the first became dirty, or sooner if there are many. It returns
/// only on an error, which is fatal.
pub(crate) async fn flush_rows_loop(state: Arc<ReplicaState>, after: Duration) -> String {
    loop {
        state.wait_for_dirty_rows().await;
        // The rows are flushed in either case: when the overlay is full, and when the time is up.
        let _ = timeout(after, state.wait_for_flush_threshold()).await;
        let flushing = Arc::clone(&state);
        match spawn_blocking_or_inline(move || flushing.flush()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return error.to_string(),
            Err(error) => return format!("writing rows behind was cut short: {error}"),
        }
    }
}

/// A purge waits at most this long for its checkpoint. Flushing the applied rows is quick, but a member without a
/// majority applies nothing, so it gets no new checkpoint and has nothing to purge.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether the log has grown enough for another purge. `cut` is where the log ended at the last purge.
fn is_purge_due(cut: LogOffset, now: LogOffset, config: &GroupConfig) -> bool {
    now.bytes.saturating_sub(cut.bytes) >= config.snapshot_every_bytes
        || now.index.saturating_sub(cut.index) >= config.snapshot_every_entries
}

/// Waits until the log has almost stopped growing and is far larger than the rows, for example after the rows have
/// expired. A snapshot is then cheaper than the log. Returns how many bytes of the log are worth keeping.
async fn wait_until_log_outgrows_state(log: &RaftLog, state: &Arc<ReplicaState>) -> u64 {
    loop {
        let before = log.bytes();
        sleep(LOG_IDLE_AFTER).await;
        if (2 * KEEP_BYTES_LOW..before + KEEP_BYTES_LOW).contains(&log.bytes()) {
            let state = Arc::clone(state);
            let worth_bytes =
                spawn_blocking_or_inline(move || state.bytes_on_disk()).await.unwrap_or(u64::MAX).max(KEEP_BYTES_LOW);
            if log.bytes() / 2 > worth_bytes {
                return worth_bytes;
            }
        }
    }
}

/// Waits until the log has an entry of [`PURGE_AGE`].
async fn wait_until_log_is_old(log: &RaftLog) {
    let mut oldest = None;
    while !oldest.is_some_and(|stamp| log.has_age(stamp, PURGE_AGE)) {
        sleep(LOG_IDLE_AFTER).await;
        if oldest.is_none() {
            let log = log.clone();
            // The store reports its own errors.
            oldest = spawn_blocking_or_inline(move || log.first_stamp_from(0).ok()?).await.unwrap_or_default();
        }
    }
}

/// Purges the log whenever it has grown enough, is far larger than the rows, is old, or `requested` is notified.
/// Returns `None` when the group stops, or an error, which is fatal.
pub(crate) async fn purge_log_loop(
    raft: Raft,
    log: RaftLog,
    state: Arc<ReplicaState>,
    lagging: Arc<LaggingFollowers>,
    requested: Arc<Notify>,
    config: GroupConfig,
) -> Option<String> {
    let mut grown = log.watch_end();
    let mut cut = log.start_offset();
    loop {
        let mut keep_bytes = config.keep_bytes;
        tokio::select! {
            now = grown.wait_for(|now| is_purge_due(cut, *now, &config)) => cut = *now.ok()?,
            () = requested.notified() => {}
            () = wait_until_log_is_old(&log) => {}
            worth_bytes = wait_until_log_outgrows_state(&log, &state) => keep_bytes = keep_bytes.min(worth_bytes),
        }
        // openraft purges only what a snapshot covers. Building a snapshot here merely flushes the applied rows.
        let mut metrics = raft.metrics();
        let before = metrics.borrow_watched().snapshot;
        raft.trigger().snapshot().await.ok()?;
        let written = async {
            while metrics.borrow_watched().snapshot == before {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        if let Ok(ended) = timeout(CHECKPOINT_TIMEOUT, written).await {
            ended?;
        }
        let Some((written, matched)) = replication_positions(&raft, config.me) else { continue };
        let through = {
            let (log, state) = (log.clone(), Arc::clone(&state));
            let (lagging, config) = (Arc::clone(&lagging), config.clone());
            spawn_blocking_or_inline(move || {
                last_purgeable_index(&log, &state, &lagging, &config, keep_bytes, written, &matched)
            })
            .await
        };
        match through {
            Ok(Ok(Some(through))) => raft.trigger().purge_log(through).await.ok()?,
            Ok(Ok(None)) => {}
            Ok(Err(error)) => return Some(error.to_string()),
            Err(error) => return Some(format!("cutting the log was cut short: {error}")),
        }
    }
}

/// Returns the index up to which this member's rows are flushed. On a leader it also returns the index up to which each
/// other member is known to have the log.
fn replication_positions(raft: &Raft, me: MemberId) -> Option<(u64, Vec<(MemberId, u64)>)> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let others = metrics.replication.iter().flatten().filter(|(id, _)| **id != me.to_u64());
    let matched = others.map(|(id, matched)| (member_id(*id), matched.map_or(0, |id| id.index))).collect();
    Some((metrics.snapshot?.index, matched))
}

/// Returns the last index that can be purged: its rows are flushed here, and every other member either has the entry or
/// has been waited for long enough.
fn last_purgeable_index(
    log: &RaftLog,
    state: &ReplicaState,
    lagging: &LaggingFollowers,
    config: &GroupConfig,
    keep_bytes: u64,
    written: u64,
    matched: &[(MemberId, u64)],
) -> io::Result<Option<u64>> {
    let disk_space = state.disk_space();
    let keep_bytes = if disk_space.is_low() { keep_bytes.min(KEEP_BYTES_LOW) } else { keep_bytes };
    let by_entries = written.checked_sub(config.keep_entries);
    let by_age = log.last_index_of_age(written, KEEP_AGE)?;
    let Some(wanted) = by_entries.max(by_age).max(log.index_bytes_before(written, keep_bytes)?) else {
        return Ok(None);
    };
    let purged = log.purged().map_or(0, |id| id.index);
    let through = lagging.purge_cutoff(purged, wanted, matched, |needed| {
        let held_back = log.total_bytes_through(Some(wanted))?.saturating_sub(log.total_bytes_through(Some(needed))?);
        // Sending a snapshot costs as many bytes as the state takes, so it pays to keep as much log to avoid one. About
        // as much new log may also arrive while a snapshot is being sent.
        let state_bytes = Some(state.bytes_on_disk()).filter(|bytes| *bytes > SMALL_STATE_BYTES).unwrap_or_default();
        let bound = config.keep_bytes.saturating_mul(LAGGING_KEEP_FACTOR).max(state_bytes);
        Ok::<_, io::Error>(held_back <= bound && Some(needed) >= by_age && !disk_space.is_low())
    })?;
    Ok(Some(through))
}

#[cfg(test)]
mod tests {
    use onceward_core::cluster::{Generation, MemberId, NodeId, ShardId};

    use super::*;

    #[test]
    fn log_purge_is_due_at_the_byte_limit_or_the_entry_limit() {
        let member = MemberId::new(NodeId(1), Generation(0));
        let mut config = GroupConfig::new(ShardId(1), member);
        (config.snapshot_every_bytes, config.snapshot_every_entries) = (1_000, 10);
        let enough =
            |bytes, index| is_purge_due(LogOffset { bytes: 500, index: 5 }, LogOffset { bytes, index }, &config);
        assert!(!enough(1_499, 14));
        assert!(enough(1_500, 14) && enough(1_499, 15));
    }
}
