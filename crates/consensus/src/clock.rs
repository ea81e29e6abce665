//! Maintains this member's copy of the shard clock. It also produces clock pairs: a pair records the shard time and the
//! wall-clock time of one instant, so that a restarted process can estimate how much time has passed.
//!
//! The clock is set from the timestamps of other leaders' entries and of snapshots. A leader's own entries don't set
//! it. The clock may run slow, but never fast: two timestamps in a log never differ by more than the real time between
//! them. So a clock that has fallen behind stays behind, and a member may stamp entries only with a clock that is no
//! further ahead than the last timestamp in its own log allows.

use std::sync::Arc;

use onceward_core::{
    cluster::ShardId,
    codec,
    faults::{self, Fault},
    seams::Clock,
    time::{Downtime, ShardAndWallTime, ShardClock, ShardTime, Uptime},
};
use onceward_storage::{Family, Store, WriteSet, keys};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::error::ConsensusError;

/// A clock pair is refreshed at most once in this interval, which bounds the error of the estimate after a restart.
const PAIR_EVERY_US: u64 = 1_000_000;
/// The margin that is subtracted from an estimate of the shard time, because the stored pair may be this far ahead of
/// the log. See [`PAIR_AHEAD_MAX_US`].
const PAIR_SLACK_MS: u64 = 10;
/// If the stored pair is more than this far ahead of an incoming stamp, a new pair is stored with that stamp's entry.
/// The tolerance exists because entries arrive after varying delays, and a pair for each would be wasteful. It is two
/// milliseconds less than [`PAIR_SLACK_MS`], to allow for the resolution of wall clocks.
const PAIR_AHEAD_MAX_US: u64 = 8_000;

/// The maximum age of a timestamp that is sent to a follower. An older one would set the follower's clock too far
/// behind.
const STAMP_AGE_MAX_US: u64 = 500_000;

/// A clock pair, and the machine's uptime at the same instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredClockPair {
    pub(crate) pair: ShardAndWallTime,
    uptime: Option<Uptime>,
}

impl StoredClockPair {
    pub(crate) fn read(store: &dyn Store, shard: ShardId) -> Result<Option<StoredClockPair>, ConsensusError> {
        let corrupt = |error: codec::DecodeError| ConsensusError::Corrupt {
            what: format!("the clock pair of shard {shard}"),
            detail: error.to_string(),
        };
        let Some(row) = store.get(Family::RaftMeta, &keys::clock_pair(shard))? else { return Ok(None) };
        let pair = codec::decode(&row).map_err(corrupt)?;
        let row = store.get(Family::RaftMeta, &keys::uptime(shard))?;
        let row: Option<(ShardAndWallTime, Uptime)> =
            row.map(|row| codec::decode(&row)).transpose().map_err(corrupt)?;
        Ok(Some(StoredClockPair {
            pair,
            uptime: row.filter(|(row_pair, _)| *row_pair == pair).map(|(_, uptime)| uptime),
        }))
    }

    /// Adds the pair to `set`. The uptime goes into a separate row, which older releases ignore. They overwrite only
    /// the pair's row, so the uptime row includes a copy of the pair to detect a mismatch.
    pub(crate) fn add_to_write_set(self, shard: ShardId, set: &mut WriteSet) {
        set.put(Family::RaftMeta, keys::clock_pair(shard), codec::encode(&self.pair));
        if let Some(uptime) = self.uptime {
            set.put(Family::RaftMeta, keys::uptime(shard), codec::encode(&(self.pair, uptime)));
        }
    }

    pub(crate) fn delete(shard: ShardId, set: &mut WriteSet) {
        set.delete(Family::RaftMeta, keys::clock_pair(shard));
        set.delete(Family::RaftMeta, keys::uptime(shard));
    }

    /// Estimates the current shard time from the wall-clock time since the pair was taken. If the machine has not
    /// rebooted, the elapsed uptime caps that, in case the wall clock is ahead.
    fn estimate_shard_time(self, wall_ms: u64, uptime: Option<Uptime>, last_stamp: ShardTime) -> ShardTime {
        let latest_ms = self.age_us(uptime).map_or(u64::MAX, |us| self.pair.wall_ms.saturating_add(us / 1_000));
        self.pair.estimate_shard_time(wall_ms.min(latest_ms).saturating_sub(PAIR_SLACK_MS), last_stamp)
    }

    /// Returns the downtime that the estimate assumes from the wall clock alone, or `None` if the machine's uptime
    /// bounds the estimate.
    fn assumed_downtime(self, wall_ms: u64, uptime: Option<Uptime>) -> Option<Downtime> {
        let until_ms = wall_ms.saturating_sub(PAIR_SLACK_MS);
        self.age_us(uptime).is_none().then_some(Downtime { since: self.pair, until_ms })
    }

    /// Returns the time since the pair was taken, or `None` if the machine may have rebooted since.
    fn age_us(self, uptime: Option<Uptime>) -> Option<u64> {
        uptime?.since_us(self.uptime?)
    }
}

pub(crate) struct GroupClock {
    clock: Arc<dyn Clock>,
    state: Mutex<ClockState>,
    stamp_requested: Notify,
}

#[derive(Default)]
struct ClockState {
    running: ShardClock,
    /// The last pair that was stored, by this process or the previous one.
    pair: Option<StoredClockPair>,
    pair_taken_us: Option<u64>,
    /// The greatest timestamp that is known to be in the log or in the state.
    last_stamp: ShardTime,
    /// The pair from before this member began to catch up. It is kept until a leader sends a timestamp of its own,
    /// because old timestamps don't show how much time has passed since they were made.
    pair_before_catching_up: Option<StoredClockPair>,
}

impl ClockState {
    fn pair_for_estimate(&self, now_us: u64) -> Option<StoredClockPair> {
        match self.running.now(now_us) {
            Some(_) => self.pair_before_catching_up,
            None => self.pair,
        }
    }
}

impl GroupClock {
    pub(crate) fn new(clock: Arc<dyn Clock>, pair: Option<StoredClockPair>) -> GroupClock {
        GroupClock {
            clock,
            stamp_requested: Notify::new(),
            state: Mutex::new(ClockState { pair, ..ClockState::default() }),
        }
    }

    /// Sets the clock from the timestamp of another leader's entry or of a snapshot. Any delay between the timestamp's
    /// arrival and this call puts the clock behind.
    pub(crate) fn set_from_stamp(&self, stamp: ShardTime) {
        let now_us = self.monotonic_us();
        let mut state = self.lock();
        let state = &mut *state;
        if let (Some(StoredClockPair { pair, .. }), Some(taken_us)) = (state.pair, state.pair_taken_us) {
            let pair_time = pair.stamp.plus_us(now_us.saturating_sub(taken_us));
            // If the stored pair is ahead of the log, a restarted process would estimate too late a time. So store a
            // new pair at once in that case, and also if the pair is far behind.
            let fits = pair_time.since_us(stamp) <= PAIR_AHEAD_MAX_US && stamp.since_us(pair_time) <= STAMP_AGE_MAX_US;
            state.pair_taken_us = state.pair_taken_us.filter(|_| fits);
        }
        state.running.sync_to_entry(stamp, now_us);
        state.last_stamp = state.last_stamp.max(stamp);
    }

    /// Records whether this member is catching up, which means that the next timestamps were made by earlier leaders
    /// than the one that sends them.
    pub(crate) fn set_catching_up(&self, is_catching_up: bool) {
        let mut state = self.lock();
        state.pair_before_catching_up = state.pair_before_catching_up.or(state.pair).filter(|_| is_catching_up);
    }

    /// Returns whether `stamp` is the log's last timestamp, and too old to set a follower's clock from.
    pub(crate) fn is_stamp_outdated(&self, stamp: ShardTime) -> bool {
        let (now_us, state) = (self.monotonic_us(), self.lock());
        stamp >= state.last_stamp && state.running.now(now_us).is_some_and(|now| now.since_us(stamp) > STAMP_AGE_MAX_US)
    }

    pub(crate) fn request_stamp(&self) {
        self.stamp_requested.notify_one();
    }

    pub(crate) async fn stamp_requested(&self) {
        self.stamp_requested.notified().await;
    }

    /// Records a timestamp that is in the log or in the state, from any leader. This does not set the running clock.
    pub(crate) fn record_stamp(&self, stamp: ShardTime) {
        let mut state = self.lock();
        state.last_stamp = state.last_stamp.max(stamp);
    }

    /// Starts the clock from the estimate that the members agreed on. If an entry has started the clock in the
    /// meantime, the estimate is ignored, because that entry's timestamp may be earlier.
    pub(crate) fn start_from_estimate(&self, stamp: ShardTime) {
        let now_us = self.monotonic_us();
        let mut state = self.lock();
        if state.running.now(now_us).is_none() {
            let stamp = stamp.max(state.last_stamp);
            state.running.sync_to_entry(stamp, now_us);
        }
    }

    pub(crate) fn now(&self) -> Option<ShardTime> {
        self.lock().running.now(self.monotonic_us())
    }

    /// Converts a reading of this machine's monotonic clock to shard time.
    pub(crate) fn shard_time_at(&self, monotonic_us: u64) -> Option<ShardTime> {
        if faults::active(Fault::ClockFollowsWall) { self.now() } else { self.lock().running.now(monotonic_us) }
    }

    /// Returns the shard time if the clock is running and was set from a leader's own timestamp. Otherwise it estimates
    /// the time from a stored pair.
    pub(crate) fn estimate_shard_time(&self) -> ShardTime {
        let (now_us, wall_ms, uptime) = (self.monotonic_us(), self.clock.wall_ms(), self.clock.uptime());
        let state = self.lock();
        let least = state.running.now(now_us).unwrap_or_default().max(state.last_stamp);
        state.pair_for_estimate(now_us).map_or(least, |pair| pair.estimate_shard_time(wall_ms, uptime, least))
    }

    /// Returns the downtime that [`GroupClock::estimate_shard_time`] assumes, if only the wall clock supports it.
    pub(crate) fn assumed_downtime(&self) -> Option<Downtime> {
        let (now_us, wall_ms, uptime) = (self.monotonic_us(), self.clock.wall_ms(), self.clock.uptime());
        self.lock().pair_for_estimate(now_us)?.assumed_downtime(wall_ms, uptime)
    }

    /// Returns a new pair to store, unless the last one is still fresh.
    pub(crate) fn new_clock_pair_if_due(&self) -> Option<StoredClockPair> {
        let now_us = self.monotonic_us();
        let fresh = |taken_us: u64| now_us.saturating_sub(taken_us) < PAIR_EVERY_US;
        if self.lock().pair_taken_us.is_some_and(fresh) { None } else { self.new_clock_pair() }
    }

    /// Discards the clock pair in memory. The caller deletes the stored copy.
    pub(crate) fn discard_clock_pair(&self) {
        let mut state = self.lock();
        (state.pair, state.pair_taken_us) = (None, None);
    }

    /// Returns a new pair to store now, or `None` if the clock is not running.
    pub(crate) fn new_clock_pair(&self) -> Option<StoredClockPair> {
        let (now_us, wall_ms, uptime) = (self.monotonic_us(), self.clock.wall_ms(), self.clock.uptime());
        let mut state = self.lock();
        let pair = StoredClockPair { pair: ShardAndWallTime { stamp: state.running.now(now_us)?, wall_ms }, uptime };
        state.pair = Some(pair);
        state.pair_taken_us = Some(now_us);
        Some(pair)
    }

    /// Reads the local clock that advances the shard clock.
    fn monotonic_us(&self) -> u64 {
        match faults::active(Fault::ClockFollowsWall) {
            true => self.clock.wall_ms() * 1_000,
            false => self.clock.monotonic_us(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ClockState> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[derive(Default)]
    struct ManualClock {
        monotonic_us: AtomicU64,
        wall_ms: AtomicU64,
    }

    impl Clock for ManualClock {
        fn monotonic_us(&self) -> u64 {
            self.monotonic_us.load(Ordering::Relaxed)
        }

        fn wall_ms(&self) -> u64 {
            self.wall_ms.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn clock_follows_received_timestamps_and_ignores_wall_clock_jumps() {
        let manual_clock = Arc::new(ManualClock::default());
        let clock = GroupClock::new(manual_clock.clone(), None);
        assert_eq!(clock.now(), None);
        clock.set_from_stamp(ShardTime(500));
        manual_clock.monotonic_us.store(40, Ordering::Relaxed);
        manual_clock.wall_ms.store(3_600_000, Ordering::Relaxed);
        assert_eq!(clock.now(), Some(ShardTime(540)));
        assert_eq!(clock.estimate_shard_time(), ShardTime(540));
    }

    #[test]
    fn restart_estimates_time_from_the_clock_pair_but_never_below_the_last_timestamp() {
        let manual_clock = Arc::new(ManualClock::default());
        manual_clock.wall_ms.store(10_000, Ordering::Relaxed);
        let pair = ShardAndWallTime { stamp: ShardTime(1_000_000), wall_ms: 9_000 };
        let clock = GroupClock::new(manual_clock.clone(), Some(StoredClockPair { pair, uptime: None }));
        assert_eq!(clock.now(), None);
        assert_eq!(clock.estimate_shard_time(), ShardTime(2_000_000 - PAIR_SLACK_MS * 1_000));
        assert_eq!(clock.assumed_downtime(), Some(Downtime { since: pair, until_ms: 10_000 - PAIR_SLACK_MS }));
        manual_clock.wall_ms.store(0, Ordering::Relaxed);
        clock.record_stamp(ShardTime(1_500_000));
        assert_eq!(clock.estimate_shard_time(), ShardTime(1_500_000), "a wall clock set back adds nothing");
        clock.start_from_estimate(ShardTime(1_500_000));
        assert_eq!(clock.assumed_downtime(), None);
    }

    #[test]
    fn uptime_caps_the_time_estimate_only_if_the_machine_has_not_rebooted() {
        let pair = ShardAndWallTime { stamp: ShardTime(1_000_000), wall_ms: 9_000 };
        let stored = StoredClockPair { pair, uptime: Some(Uptime { boot: 1, us: 5_000_000 }) };
        let passed_ms = |wall_ms, boot, us| {
            stored.estimate_shard_time(wall_ms, Some(Uptime { boot, us }), ShardTime::ZERO).since_us(pair.stamp) / 1_000
                + PAIR_SLACK_MS
        };
        assert_eq!(passed_ms(69_000, 1, 7_000_000), 2_000);
        assert_eq!(passed_ms(10_000, 1, 7_000_000), 1_000, "the smaller one counts");
        assert_eq!(passed_ms(69_000, 2, 7_000_000), 60_000, "the machine has booted");
        assert_eq!(passed_ms(69_000, 1, 4_000_000), 60_000, "this is another clock");
        let has_downtime = |boot| stored.assumed_downtime(69_000, Some(Uptime { boot, us: 7_000_000 })).is_some();
        assert_eq!([1, 2].map(has_downtime), [false, true]);
    }

    #[test]
    fn stored_uptime_is_ignored_if_it_belongs_to_another_clock_pair() {
        let (store, shard) = (onceward_storage::MemoryStore::new(), ShardId(1));
        let stored =
            |wall_ms, uptime| StoredClockPair { pair: ShardAndWallTime { stamp: ShardTime(5), wall_ms }, uptime };
        for pair in [stored(1, Some(Uptime { boot: 1, us: 2 })), stored(2, None)] {
            let mut set = WriteSet::new();
            pair.add_to_write_set(shard, &mut set);
            store.write(&set).unwrap();
            assert_eq!(StoredClockPair::read(&store, shard).unwrap(), Some(pair));
        }
    }

    #[test]
    fn clock_pairs_are_taken_once_a_second_while_the_clock_runs() {
        let manual_clock = Arc::new(ManualClock::default());
        let clock = GroupClock::new(manual_clock.clone(), None);
        assert_eq!(clock.new_clock_pair_if_due(), None);
        clock.start_from_estimate(ShardTime(7));
        assert!(clock.new_clock_pair_if_due().is_some());
        manual_clock.monotonic_us.store(PAIR_EVERY_US - 1, Ordering::Relaxed);
        assert_eq!(clock.new_clock_pair_if_due(), None);
        manual_clock.monotonic_us.store(PAIR_EVERY_US, Ordering::Relaxed);
        assert_eq!(
            clock.new_clock_pair_if_due().map(|it| it.pair),
            Some(ShardAndWallTime { stamp: ShardTime(7 + PAIR_EVERY_US), wall_ms: 0 })
        );
    }

    #[test]
    fn clock_pair_that_is_ahead_of_a_received_timestamp_is_replaced() {
        let manual_clock = Arc::new(ManualClock::default());
        let clock = GroupClock::new(manual_clock.clone(), None);
        clock.set_from_stamp(ShardTime(3_600_000_000));
        assert!(clock.new_clock_pair_if_due().is_some());
        clock.set_from_stamp(ShardTime(3_600_000_000 - PAIR_AHEAD_MAX_US));
        assert_eq!(clock.new_clock_pair_if_due(), None, "delays vary");
        clock.set_from_stamp(ShardTime(5));
        assert_eq!(
            clock.new_clock_pair_if_due().map(|it| it.pair),
            Some(ShardAndWallTime { stamp: ShardTime(5), wall_ms: 0 })
        );
    }

    #[test]
    fn time_estimate_is_ignored_once_an_entry_has_started_the_clock() {
        let clock = GroupClock::new(Arc::new(ManualClock::default()), None);
        clock.set_from_stamp(ShardTime(5));
        clock.start_from_estimate(ShardTime(3_600_000_000));
        assert_eq!(clock.now(), Some(ShardTime(5)));
    }
}
