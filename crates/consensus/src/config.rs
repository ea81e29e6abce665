//! The configuration of a Raft group (identity, timeouts and limits), from which openraft's is derived.

use std::{ops::Range, sync::Arc, time::Duration};

use onceward_core::cluster::{MemberId, REPLICATION_FACTOR, ShardId};
use openraft::{Config, SnapshotPolicy};

use crate::error::ConsensusError;

/// By default the log is purged after this many new entries, unless [`SNAPSHOT_EVERY_BYTES`] is reached first.
pub const SNAPSHOT_EVERY_ENTRIES: u64 = 50_000;
/// By default the log is purged after it has grown by this many bytes.
pub const SNAPSHOT_EVERY_BYTES: u64 = 64 << 20;
/// By default a purge keeps this many entries, for members that lag a little.
pub const KEEP_ENTRIES: u64 = 10_000;
/// By default a purge keeps this many bytes of the log if that is less than [`KEEP_ENTRIES`] entries take.
pub const KEEP_BYTES: u64 = 64 << 20;
/// A purge keeps only this many bytes of the log when the disk is nearly full.
pub(crate) const KEEP_BYTES_LOW: u64 = 1 << 20;
/// A purge keeps no entry that is older than this, even for a member that is down. Entries have the payloads of
/// messages, which must leave the disk within a week of their erasure.
pub(crate) const KEEP_AGE: Duration = Duration::from_secs(86_400);
/// A log is purged once it has an entry of this age. It is above [`KEEP_AGE`], so that such purges are a day apart.
pub(crate) const PURGE_AGE: Duration = Duration::from_secs(2 * 86_400);
/// A log counts as idle if it grows by less than [`KEEP_BYTES_LOW`] in this time.
pub(crate) const LOG_IDLE_AFTER: Duration = Duration::from_secs(20);
/// For a member that lags or is down, the leader keeps extra log up to this multiple of the bytes that a purge keeps
/// anyway. Beyond that the log is purged, and the member gets a snapshot.
pub(crate) const LAGGING_KEEP_FACTOR: u64 = 4;
/// A state of up to this many bytes is quick to send as a snapshot, so no extra log is kept to avoid sending it.
pub(crate) const SMALL_STATE_BYTES: u64 = 16 << 20;
/// The overlay of changed rows in memory is flushed when it holds this many rows. The number is small because log
/// writes wait while RocksDB writes the rows.
const FLUSH_ROWS: usize = 4096;
/// Applying entries waits for a flush when the overlay holds this multiple of the row limit. The margin is wide because
/// a single entry may change thousands of rows.
pub(crate) const FLUSH_BACKLOG_FACTOR: usize = 4;
/// The overlay of changed rows in memory is flushed when it holds this many bytes. At twice as many, applying entries
/// waits for the flush.
const FLUSH_BYTES: usize = 2 << 20;
/// A flush starts at most this long after the first row became dirty, so a row that changes often is written once per
/// interval. After a crash the entries of one interval are applied again, which takes a fraction of that time.
const FLUSH_AFTER: Duration = Duration::from_secs(2);

/// One append request carries at most this many entries. `log::READ_BYTES_MAX` also limits its bytes.
const APPEND_ENTRIES_MAX: u64 = 512;
/// openraft may merge this many entries into one write.
const WRITE_ENTRIES_MAX: u64 = 512;
/// The capacity of the queue of calls into openraft, for one group. The shard's admission control keeps the real number
/// far lower.
const QUEUED_CALLS_MAX: u64 = 4096;
/// A follower accepts no new entries while more than this many bytes are committed but not yet applied.
const UNAPPLIED_BYTES_MAX: u64 = 16 << 20;

/// The intervals and timeouts of the Raft protocol. All members should use the same values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftTiming {
    /// The leader sends a heartbeat at this interval when it has nothing else to send to a member.
    pub heartbeat: Duration,
    /// Election timeouts lie between `election_min` and `election_max`, and each voter draws from its own part of that
    /// range. A voter campaigns when it has heard from no leader for about twice its timeout, and again after each
    /// further timeout.
    pub election_min: Duration,
    pub election_max: Duration,
    /// An append that takes longer than this times out and is retried.
    pub append: Duration,
    /// The timeout for sending one snapshot chunk, after which the chunk is retried.
    pub snapshot_chunk: Duration,
    /// The initial bandwidth limit for a snapshot to a replica that is moving to another node. It can be changed at run
    /// time.
    pub move_bytes_per_s: u64,
}

impl Default for RaftTiming {
    fn default() -> Self {
        RaftTiming {
            heartbeat: Duration::from_millis(240),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_millis(700),
            append: Duration::from_secs(2),
            snapshot_chunk: Duration::from_secs(10),
            move_bytes_per_s: 32 << 20,
        }
    }
}

impl RaftTiming {
    /// Returns how long a leader still counts as the leader after a majority last acknowledged it, or after a follower
    /// last heard from it. No voter campaigns sooner, so a leader is not considered lost before the others may elect a
    /// new one. The value only decides how soon requests are refused. Safety doesn't depend on it: entries that a
    /// deposed leader still accepts are never committed, and its reads need a majority's confirmation.
    pub fn leader_lease(&self) -> Duration {
        2 * self.election_min
    }

    /// Returns the range from which the voter with `voter_index` draws its election timeouts. Two voters that campaign
    /// within a round trip of each other split the vote and have to try again. Because their ranges don't overlap, they
    /// hardly ever collide, and never twice in a row.
    fn election_timeouts(&self, voter_index: usize) -> Range<Duration> {
        let part = (self.election_max - self.election_min) / REPLICATION_FACTOR as u32;
        let least = self.election_min + part * voter_index as u32;
        least..least + (part / 4).max(Duration::from_millis(1))
    }
}

/// The configuration of one shard's Raft group on one node.
#[derive(Debug, Clone)]
pub struct GroupConfig {
    pub shard: ShardId,
    /// The number of data shards in the cluster.
    pub data_shards: u16,
    pub me: MemberId,
    /// This member's index among the group's voters, from 0. The voter with the lowest index campaigns first.
    pub voter_index: usize,
    pub timing: RaftTiming,
    /// The log is purged after this many new entries.
    pub snapshot_every_entries: u64,
    /// The log is purged after it has grown by this many bytes.
    pub snapshot_every_bytes: u64,
    /// A purge keeps this many entries.
    pub keep_entries: u64,
    /// A purge keeps at most this many bytes of the log. Of this limit and `keep_entries`, the one that keeps less
    /// applies.
    pub keep_bytes: u64,
    /// With less free disk space than this, the node refuses requests that make its data grow. An incoming snapshot
    /// must leave twice as much free.
    pub min_free_bytes: u64,
    /// The number of applied but unwritten rows that triggers a flush. `flush_bytes` and `flush_after` do the same by
    /// size and by age.
    pub flush_rows: usize,
    pub flush_bytes: usize,
    pub flush_after: Duration,
    pub unapplied_bytes_max: u64,
    /// Whether the member keeps running after it finds that it has lost entries that it had acknowledged.
    pub accepts_log_loss: bool,
}

impl GroupConfig {
    /// Returns the default configuration, which suits production.
    pub fn new(shard: ShardId, me: MemberId) -> GroupConfig {
        GroupConfig {
            shard,
            data_shards: 1,
            me,
            voter_index: 0,
            timing: RaftTiming::default(),
            snapshot_every_entries: SNAPSHOT_EVERY_ENTRIES,
            snapshot_every_bytes: SNAPSHOT_EVERY_BYTES,
            keep_entries: KEEP_ENTRIES,
            keep_bytes: KEEP_BYTES,
            min_free_bytes: 0,
            flush_rows: FLUSH_ROWS,
            flush_bytes: FLUSH_BYTES,
            flush_after: FLUSH_AFTER,
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            accepts_log_loss: false,
        }
    }

    /// Builds openraft's configuration. Its defaults suit examples, so the comments below say why a setting differs.
    pub(crate) fn to_openraft_config(&self) -> Result<Arc<Config>, ConsensusError> {
        let timing = &self.timing;
        let election_timeouts = timing.election_timeouts(self.voter_index);
        let config = Config {
            cluster_name: format!("shard {}", self.shard),
            heartbeat_interval: millis(timing.heartbeat),
            // A member that acknowledged an append within this interval needs no heartbeat. The sum of this value and
            // the heartbeat interval must stay below the election timeout.
            heartbeat_min_interval: Some(millis(timing.heartbeat) / 2),
            election_timeout_min: millis(election_timeouts.start),
            election_timeout_max: millis(election_timeouts.end),
            max_payload_entries: APPEND_ENTRIES_MAX,
            max_append_entries: Some(WRITE_ENTRIES_MAX),
            // `maintenance` purges the log instead, because it knows how large entries are and which ones members still
            // need.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            // openraft uses this only to tell when a learner has caught up. `replace_member` has its own, stricter
            // rule.
            replication_lag_threshold: self.snapshot_every_entries,
            api_channel_size: Some(QUEUED_CALLS_MAX),
            // A member that was partitioned, or restarted with an old log, must not depose a working leader.
            enable_pre_vote: Some(true),
            // A restarted leader would campaign without a pre-vote, and so could depose its successor.
            enable_leader_restore: Some(false),
            // A follower that has lost entries decides itself whether to keep running. Its leader always keeps running.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        config.validate().map(Arc::new).map_err(|error| ConsensusError::Config(error.to_string()))
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_timeout_ranges_of_voters_are_at_least_a_round_trip_apart() {
        let timing = RaftTiming::default();
        let timeouts: Vec<_> =
            (0..REPLICATION_FACTOR).map(|voter_index| timing.election_timeouts(voter_index)).collect();
        assert!(
            timeouts[0].start >= timing.election_min && timeouts[REPLICATION_FACTOR - 1].end <= timing.election_max
        );
        let round_trip = Duration::from_millis(40);
        assert!(timeouts.windows(2).all(|two| two[0].end + round_trip <= two[1].start), "{timeouts:?}");
    }
}
