//! The shard clock: the time since the shard began. It is never a wall time.
//!
//! It may run slow but never fast. A slow clock only delays refills and expiry; a fast one would break guarantees.
//! Monotonic readings come in as arguments. Only [`utc`] is about wall times: it turns one into a calendar date.

use jiff::{SignedDuration, civil::DateTime};
use serde::{Deserialize, Serialize};

/// Microseconds of a shard's life. An entry's stamp and every due time in a shard's rows are of this type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardTime(pub u64);

impl ShardTime {
    pub const ZERO: ShardTime = ShardTime(0);

    /// This instant `us` microseconds later; stops at the end of time instead of wrapping.
    pub const fn plus_us(self, us: u64) -> ShardTime {
        ShardTime(self.0.saturating_add(us))
    }

    /// Microseconds from `earlier` to this instant, 0 when it isn't earlier.
    pub const fn since_us(self, earlier: ShardTime) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The Unix epoch, as clocks in UTC show it.
pub const UNIX_EPOCH_UTC: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Returns the date and the time in UTC for milliseconds since 1970, or `None` after the year 9999.
pub fn utc(wall_ms: u64) -> Option<DateTime> {
    UNIX_EPOCH_UTC.checked_add(SignedDuration::from_millis(wall_ms.try_into().ok()?)).ok()
}

/// The base of a replica's shard clock: a stamp, and the monotonic reading when it arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Anchor {
    stamp: ShardTime,
    monotonic_us: u64,
}

/// One replica's shard clock.
///
/// It *lives* once it has received an entry or an estimate since the process started. Before that it must not be used
/// for stamps.
#[derive(Debug, Clone, Default)]
pub struct ShardClock {
    anchor: Option<Anchor>,
}

impl ShardClock {
    /// Takes the stamp of an entry from another leader. From now on the clock is that stamp plus the monotonic time
    /// since this call. A leader doesn't pass its own entries, so that rounding errors don't add up.
    pub fn observe(&mut self, stamp: ShardTime, monotonic_us: u64) {
        self.anchor = Some(Anchor { stamp, monotonic_us });
    }

    /// The time now, or `None` while the clock doesn't live.
    pub fn now(&self, monotonic_us: u64) -> Option<ShardTime> {
        let anchor = self.anchor?;
        Some(anchor.stamp.plus_us(monotonic_us.saturating_sub(anchor.monotonic_us)))
    }
}

/// Stored now and then, to estimate the shard clock after a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockPair {
    pub stamp: ShardTime,
    pub wall_ms: u64,
}

impl ClockPair {
    /// Estimates the shard clock at `wall_now_ms`: at least `last_stamp`. A wall clock that was set back adds nothing.
    pub fn guess(self, wall_now_ms: u64, last_stamp: ShardTime) -> ShardTime {
        let passed_us = wall_now_ms.saturating_sub(self.wall_ms).saturating_mul(1000);
        self.stamp.plus_us(passed_us).max(last_stamp)
    }
}

/// The time that a replica was down, if only its wall clock can tell it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downtime {
    /// The last pair that the replica stored.
    pub since: ClockPair,
    /// Its wall clock now.
    pub until_ms: u64,
}

/// A reading of a clock that all processes of one boot of a machine share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uptime {
    pub boot: u128,
    pub us: u64,
}

impl Uptime {
    /// Returns the time since an earlier reading, or `None` if that is of another boot.
    pub fn since_us(self, earlier: Uptime) -> Option<u64> {
        self.us.checked_sub(earlier.us).filter(|_| self.boot == earlier.boot)
    }
}
