//! The shard clock: the time since the shard was created. It is never a wall-clock time.
//!
//! It may run slow but never fast. A slow clock only delays refills and expiry; a fast one would break guarantees.
//! Readings of the monotonic clock are passed in as arguments. Only [`utc_from_unix_ms`] deals with wall-clock time: it
//! converts one to a calendar date.

use jiff::{SignedDuration, civil::DateTime};
use serde::{Deserialize, Serialize};

/// A time on the shard clock, in microseconds since the shard was created. Log entry timestamps and all deadlines in a
/// shard's rows have this type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardTime(pub u64);

impl ShardTime {
    pub const ZERO: ShardTime = ShardTime(0);

    /// Returns the instant `us` microseconds later, saturating instead of wrapping.
    pub const fn plus_us(self, us: u64) -> ShardTime {
        ShardTime(self.0.saturating_add(us))
    }

    /// Returns the microseconds from `earlier` to this instant, or 0 if `earlier` is later.
    pub const fn since_us(self, earlier: ShardTime) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The Unix epoch as a civil date and time in UTC.
pub const UNIX_EPOCH_UTC: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Returns the date and the time in UTC for milliseconds since 1970, or `None` after the year 9999.
pub fn utc_from_unix_ms(wall_ms: u64) -> Option<DateTime> {
    UNIX_EPOCH_UTC.checked_add(SignedDuration::from_millis(wall_ms.try_into().ok()?)).ok()
}

/// The reference point of a replica's shard clock: an entry's timestamp, and the monotonic clock's reading when the
/// entry arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ClockAnchor {
    stamp: ShardTime,
    monotonic_us: u64,
}

/// One replica's shard clock.
///
/// The clock is unset until it has received an entry or an estimate since the process started. Until then it must not
/// be used to timestamp entries.
#[derive(Debug, Clone, Default)]
pub struct ShardClock {
    anchor: Option<ClockAnchor>,
}

impl ShardClock {
    /// Sets the clock to the timestamp of an entry from another leader. From then on it reads that timestamp plus the
    /// monotonic time since this call. A leader doesn't pass its own entries, so that rounding errors don't add up.
    pub fn sync_to_entry(&mut self, stamp: ShardTime, monotonic_us: u64) {
        self.anchor = Some(ClockAnchor { stamp, monotonic_us });
    }

    /// Returns the current shard time, or `None` if the clock has not been set yet.
    pub fn now(&self, monotonic_us: u64) -> Option<ShardTime> {
        let anchor = self.anchor?;
        Some(anchor.stamp.plus_us(monotonic_us.saturating_sub(anchor.monotonic_us)))
    }
}

/// A shard time and the wall-clock time of the same moment. It is stored periodically, to estimate the shard clock
/// after a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardAndWallTime {
    pub stamp: ShardTime,
    pub wall_ms: u64,
}

impl ShardAndWallTime {
    /// Estimates the shard clock at `wall_now_ms`. The result is at least `last_stamp`, and no time is added if the
    /// wall clock was set back.
    pub fn estimate_shard_time(self, wall_now_ms: u64, last_stamp: ShardTime) -> ShardTime {
        let passed_us = wall_now_ms.saturating_sub(self.wall_ms).saturating_mul(1000);
        self.stamp.plus_us(passed_us).max(last_stamp)
    }
}

/// The interval in which a replica was down, for the case that only its wall clock can measure it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downtime {
    /// The last clock readings that the replica stored before it went down.
    pub since: ShardAndWallTime,
    /// The replica's current wall-clock time, in Unix milliseconds.
    pub until_ms: u64,
}

/// The time since a machine booted, with the id of that boot. Readings from different processes of the same boot are
/// comparable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uptime {
    pub boot: u128,
    pub us: u64,
}

impl Uptime {
    /// Returns the microseconds since an earlier reading, or `None` if that reading is from another boot.
    pub fn since_us(self, earlier: Uptime) -> Option<u64> {
        self.us.checked_sub(earlier.us).filter(|_| self.boot == earlier.boot)
    }
}
