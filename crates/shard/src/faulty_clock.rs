//! A clock for tests, whose wall-clock offset and drift can be changed while the process runs.

use std::sync::atomic::{AtomicI64, Ordering};

use onceward_core::{seams::Clock, time::Uptime};
use parking_lot::Mutex;

use crate::os_sources::SystemClock;

/// The offset and drift to inject into a [`FaultyClock`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClockFaults {
    pub wall_offset_ms: i64,
    /// How much too fast the monotonic clock runs, in parts per million. It is clamped to [`FaultyClock::RATE_PPM_MAX`]
    /// in both directions.
    pub monotonic_rate_ppm: i64,
}

/// A clock with injected faults. Its monotonic time never jumps: a new drift rate applies only from the moment at which
/// it is set.
#[derive(Debug)]
pub struct FaultyClock<C = SystemClock> {
    true_clock: C,
    wall_offset_ms: AtomicI64,
    drift: Mutex<Drift>,
}

/// The true and the reported monotonic time at the last change of the drift rate, and the rate since then.
#[derive(Debug, Clone, Copy)]
struct Drift {
    true_us: u64,
    shown_us: u64,
    rate_ppm: i64,
}

const MILLION: u64 = 1_000_000;

impl Drift {
    fn drifted_us(self, true_us: u64) -> u64 {
        let rate = MILLION.saturating_add_signed(self.rate_ppm);
        let passed = u128::from(true_us.saturating_sub(self.true_us)) * u128::from(rate) / u128::from(MILLION);
        self.shown_us.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX))
    }
}

impl<C: Clock> FaultyClock<C> {
    /// The largest drift that can be injected. The guarantees assume at most 1%, so a clock that drifts more counts as
    /// broken.
    pub const RATE_PPM_MAX: i64 = 10_000;

    pub fn new(true_clock: C) -> FaultyClock<C> {
        let true_us = true_clock.monotonic_us();
        let drift = Mutex::new(Drift { true_us, shown_us: true_us, rate_ppm: 0 });
        FaultyClock { true_clock, wall_offset_ms: AtomicI64::new(0), drift }
    }

    pub fn set(&self, faults: ClockFaults) {
        self.wall_offset_ms.store(faults.wall_offset_ms, Ordering::Relaxed);
        let rate_ppm = faults.monotonic_rate_ppm.clamp(-Self::RATE_PPM_MAX, Self::RATE_PPM_MAX);
        let mut drift = self.drift.lock();
        // Read the time under the lock. With a reading older than another thread's, the clock could go backwards.
        let true_us = self.true_clock.monotonic_us();
        *drift = Drift { true_us, shown_us: drift.drifted_us(true_us), rate_ppm };
    }
}

impl<C: Clock> Clock for FaultyClock<C> {
    fn monotonic_us(&self) -> u64 {
        let drift = self.drift.lock();
        drift.drifted_us(self.true_clock.monotonic_us())
    }

    fn wall_ms(&self) -> u64 {
        self.true_clock.wall_ms().saturating_add_signed(self.wall_offset_ms.load(Ordering::Relaxed))
    }

    /// Returns the true uptime. The injected drift ends with the process, so it must not affect a value that the next
    /// process compares with its own.
    fn uptime(&self) -> Option<Uptime> {
        self.true_clock.uptime()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::AtomicU64};

    use super::*;

    #[derive(Clone, Default)]
    struct ManualClock(Arc<AtomicU64>);

    impl Clock for ManualClock {
        fn monotonic_us(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }

        fn wall_ms(&self) -> u64 {
            5_000
        }
    }

    #[test]
    fn drift_applies_from_when_it_is_set_and_the_clock_never_goes_backwards() {
        let true_clock = ManualClock::default();
        let clock = FaultyClock::new(true_clock.clone());
        let after = |true_us: u64, monotonic_rate_ppm: i64| {
            true_clock.0.store(true_us, Ordering::Relaxed);
            clock.set(ClockFaults { monotonic_rate_ppm, ..ClockFaults::default() });
            clock.monotonic_us()
        };
        assert_eq!(after(1_000_000, 10_000), 1_000_000);
        assert_eq!(after(2_000_000, -10_000), 2_010_000);
        assert_eq!(after(3_000_000, -99_999), 3_000_000, "no rate is set that is more than the greatest");
        assert_eq!(after(4_000_000, 0), 3_990_000);
        assert_eq!(after(5_000_000, 0), 4_990_000);
    }

    #[test]
    fn wall_clock_has_the_injected_offset_but_never_precedes_the_epoch() {
        let clock = FaultyClock::new(ManualClock::default());
        let off = |wall_offset_ms| {
            clock.set(ClockFaults { wall_offset_ms, ..ClockFaults::default() });
            clock.wall_ms()
        };
        assert_eq!([off(3_600_000), off(-1_000), off(-3_600_000)], [3_605_000, 4_000, 0]);
    }
}
