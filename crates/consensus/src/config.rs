//! What a group is told when it is opened: identity, places, times and bounds; and how openraft is set up from it.

use std::{ops::Range, path::PathBuf, sync::Arc, time::Duration};

use onceward_core::cluster::{MemberId, REPLICATION_FACTOR, ShardId};
use onceward_storage::limits::{ROUND_LOOK_EVERY, ROUND_LOOKS_MAX};
use openraft::{Config, SnapshotPolicy};

use crate::error::ConsensusError;

/// Entries after which the log is cut when bytes don't ask for it earlier.
pub const SNAPSHOT_EVERY_ENTRIES: u64 = 50_000;
/// Log bytes after which it is cut.
pub const SNAPSHOT_EVERY_BYTES: u64 = 64 << 20;
/// Entries that are always kept, for members that lag a little.
pub const KEEP_ENTRIES: u64 = 10_000;
/// Log bytes that are always kept, however few entries that is.
pub const KEEP_BYTES: u64 = 64 << 20;
/// Log bytes that are kept when the disk is nearly full.
pub(crate) const KEEP_BYTES_LOW: u64 = 1 << 20;
/// A member that lags, or is away, holds back so many times the log that is always kept. Then the log is cut, and the
/// member gets a snapshot.
pub(crate) const HELD_BACK_MAX: u64 = 4;
/// A state of up to this many bytes is sent in a moment, and is worth no log.
pub(crate) const SMALL_STATE_BYTES: u64 = 16 << 20;
/// Rows in the overlay at which they are written behind. The log waits while the engine takes them, so they are few.
const FLUSH_ROWS: usize = 4096;
/// Entries wait if so many times these rows are there: one entry alone may change thousands.
pub(crate) const FLUSHES_BEHIND_MAX: usize = 4;
/// Bytes in the overlay at which they are written behind. Entries wait if twice as many are there.
const FLUSH_BYTES: usize = 2 << 20;
/// Dirty rows are written behind this long after the first of them at the latest. A row that changes often is written once in
/// this time. After a crash, the log of this time is applied again, which takes a fraction of it.
const FLUSH_AFTER: Duration = Duration::from_secs(2);

/// Entries of one append request at the most; bytes bound it as well, see `log::READ_BYTES_MAX`.
const APPEND_ENTRIES_MAX: u64 = 512;
/// Entries that openraft may merge into one write.
const WRITE_ENTRIES_MAX: u64 = 512;
/// What openraft is asked for in one group. Admission is bounded far below, in the shard.
const CALLS_MAX: u64 = 4096;
/// What openraft's tasks have to tell its core, ticks above all. While a vote goes to the disk the core reads none of
/// it, and then adds to it: were it full by then, the core would wait for itself for ever.
const NOTICES_MAX: u64 = 1 << 16;
/// A disk that hangs ends the process before that: openraft ticks once a millisecond at most, here 33 times a second.
const _: () = assert!(NOTICES_MAX as u128 > 2 * ROUND_LOOK_EVERY.as_millis() * ROUND_LOOKS_MAX as u128);

/// The times of a group's protocol. All members should agree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// A leader's heartbeat when nothing else goes to a member.
    pub heartbeat: Duration,
    /// Election timeouts lie between the two, each voter's in a part of its own. A voter campaigns when it heard no leader
    /// for about twice its timeout, and again after one timeout more.
    pub election_min: Duration,
    pub election_max: Duration,
    /// An append that takes longer is given up and sent again.
    pub append: Duration,
    /// One piece of a snapshot, which is sent again then.
    pub snapshot_piece: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            heartbeat: Duration::from_millis(240),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_millis(700),
            append: Duration::from_secs(2),
            snapshot_piece: Duration::from_secs(10),
        }
    }
}

impl Timing {
    /// A leader that no majority acknowledged within this time, or one that wasn't heard of within it, doesn't count. No
    /// voter campaigns sooner, so a leader isn't given up before the others may look for one. It only decides how soon
    /// requests are turned away: what a deposed leader still takes in is never committed, and its reads are confirmed by
    /// a majority.
    pub fn leader_lease(&self) -> Duration {
        2 * self.election_min
    }

    /// What the voter at this place draws its election timeouts from. Two that campaign within a round trip of each other
    /// split the votes and have to try again; as their timeouts lie apart, they hardly ever collide, and not twice.
    fn election_timeouts(&self, place: usize) -> Range<Duration> {
        let part = (self.election_max - self.election_min) / REPLICATION_FACTOR as u32;
        let least = self.election_min + part * place as u32;
        least..least + (part / 4).max(Duration::from_millis(1))
    }
}

/// One group on one node.
#[derive(Debug, Clone)]
pub struct GroupConfig {
    pub shard: ShardId,
    pub me: MemberId,
    /// The member's place among the group's voters, from 0: the first campaigns first.
    pub place: usize,
    /// Snapshots of all groups of the node that are being sent; file names carry the shard.
    pub snapshot_dir: PathBuf,
    pub timing: Timing,
    /// Entries after which the log is cut.
    pub snapshot_every_entries: u64,
    /// Log bytes after which it is cut.
    pub snapshot_every_bytes: u64,
    /// Entries that are kept.
    pub keep_entries: u64,
    /// Log bytes that are kept; where this is the tighter bound, it wins.
    pub keep_bytes: u64,
    /// With less than this free on the disk, the node takes nothing that grows. Snapshots, and the log that members which lag
    /// still need, leave twice as much.
    pub min_free_bytes: u64,
    /// Bounds of the overlay of rows not yet written.
    pub flush_rows: usize,
    pub flush_bytes: usize,
    pub flush_after: Duration,
}

impl GroupConfig {
    /// The defaults, which suit production.
    pub fn new(shard: ShardId, me: MemberId, snapshot_dir: PathBuf) -> GroupConfig {
        GroupConfig {
            shard,
            me,
            place: 0,
            snapshot_dir,
            timing: Timing::default(),
            snapshot_every_entries: SNAPSHOT_EVERY_ENTRIES,
            snapshot_every_bytes: SNAPSHOT_EVERY_BYTES,
            keep_entries: KEEP_ENTRIES,
            keep_bytes: KEEP_BYTES,
            min_free_bytes: 0,
            flush_rows: FLUSH_ROWS,
            flush_bytes: FLUSH_BYTES,
            flush_after: FLUSH_AFTER,
        }
    }

    /// openraft's configuration. Its defaults suit examples; each line that differs says why.
    pub(crate) fn raft(&self) -> Result<Arc<Config>, ConsensusError> {
        let timing = &self.timing;
        let election_timeouts = timing.election_timeouts(self.place);
        let config = Config {
            cluster_name: format!("shard {}", self.shard),
            heartbeat_interval: millis(timing.heartbeat),
            // A member that acknowledged an append this recently needs no heartbeat; plus the interval and a tick it
            // has to stay below the election timeout.
            heartbeat_min_interval: Some(millis(timing.heartbeat) / 2),
            election_timeout_min: millis(election_timeouts.start),
            election_timeout_max: millis(election_timeouts.end),
            max_payload_entries: APPEND_ENTRIES_MAX,
            max_append_entries: Some(WRITE_ENTRIES_MAX),
            // `maintenance` cuts the log: it knows how large entries are, and what members still need of it.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            // Only tells when a learner has caught up; `replace_member` has its own, stricter rule.
            replication_lag_threshold: self.snapshot_every_entries,
            api_channel_size: Some(CALLS_MAX),
            notification_channel_size: Some(NOTICES_MAX),
            // A member that was cut off, or restarted with an old log, must not depose a leader that works.
            enable_pre_vote: Some(true),
            // A restarted leader's state may be older than what it answered; an election makes it catch up first.
            enable_leader_restore: Some(false),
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
    fn voters_that_split_the_votes_once_do_not_try_again_at_the_same_moment() {
        let timing = Timing::default();
        let timeouts: Vec<_> = (0..REPLICATION_FACTOR).map(|place| timing.election_timeouts(place)).collect();
        assert!(
            timeouts[0].start >= timing.election_min && timeouts[REPLICATION_FACTOR - 1].end <= timing.election_max
        );
        // openraft looks whether it is time in steps of this length.
        let tick = timing.heartbeat * 13 / 64;
        assert!(timeouts.windows(2).all(|two| two[0].end + tick <= two[1].start), "{timeouts:?}");
    }
}
