//! Measures how long a request was delayed on its connection, so that its timeout counts from when it was sent.
//!
//! The caller stamps its requests with its monotonic clock. The listener keeps a lower bound of that clock: it starts
//! at zero, moves up to each stamp that is ahead of it, and runs 1 % slow in between, which allows for drift. A request
//! whose stamp is behind that bound was delayed by at least the difference. No wall clock is read, and the link's
//! usual latency never counts. A peer that sends no stamps is never late.
//!
//! The bound is wrong if the caller's clock has stopped for a while, as in a paused virtual machine. So the listener
//! reports its bound whenever it sees a delay, and a caller that is behind advances to it, as a Lamport clock does.
//!
//! For example, the stamp 1000 arrives, and 3 s later the stamp 1200. The bound is 3970 by then, so the second request
//! counts as 2760 ms late, after subtracting [`DELAY_TOLERANCE`].

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{CLOCK_DRIFT_DIVISOR, DELAY_TOLERANCE};

/// The caller's clock, from which its requests get their timestamps.
#[derive(Debug)]
pub(crate) struct CallerClock {
    /// The instant at which the clock showed `time`.
    at: Instant,
    time: Duration,
    last_ms: u64,
}

impl CallerClock {
    /// Starts the clock. `dialled` must be before the handshake, so that it precedes the listener's zero.
    pub fn new(dialled: Instant) -> CallerClock {
        CallerClock { at: dialled, time: Duration::ZERO, last_ms: 0 }
    }

    fn read(&self, now: Instant) -> Duration {
        self.time.saturating_add(now - self.at)
    }

    /// Returns the timestamp for requests that are sent now, or `None` if it equals the last one. A timestamp is never
    /// 0.
    pub fn next_stamp(&mut self, now: Instant) -> Option<u64> {
        let ms = millis(self.read(now)).max(1);
        (std::mem::replace(&mut self.last_ms, ms) != ms).then_some(ms)
    }

    /// Advances the clock to the lower bound that the listener has reported, if it is behind that.
    pub fn advance_to(&mut self, bound_ms: u64, now: Instant) {
        (self.time, self.at) = (self.read(now).max(Duration::from_millis(bound_ms)), now);
    }
}

/// The listener's lower bound of the caller's clock, from which it estimates the delay of requests.
#[derive(Debug)]
pub(crate) struct DelayEstimator {
    /// A local instant at which the caller's clock showed at least `time`.
    at: Instant,
    time: Duration,
    last_stamp: Option<Duration>,
}

impl DelayEstimator {
    pub fn new(now: Instant) -> DelayEstimator {
        DelayEstimator { at: now, time: Duration::ZERO, last_stamp: None }
    }

    fn caller_clock_lower_bound(&self, now: Instant) -> Duration {
        let passed = now - self.at;
        self.time.saturating_add(passed - passed / CLOCK_DRIFT_DIVISOR)
    }

    /// Records the timestamp of the requests that follow. If it is late, returns the bound to report to the caller.
    pub fn record_stamp(&mut self, stamp_ms: u64, now: Instant) -> Option<u64> {
        let stamp = Duration::from_millis(stamp_ms);
        *self =
            DelayEstimator { at: now, time: self.caller_clock_lower_bound(now).max(stamp), last_stamp: Some(stamp) };
        (!self.delay(now).is_zero()).then(|| millis(self.time))
    }

    /// Returns a lower bound on the delay of a request that arrives now.
    pub fn delay(&self, now: Instant) -> Duration {
        self.last_stamp
            .map_or(Duration::ZERO, |stamp| self.caller_clock_lower_bound(now).saturating_sub(stamp))
            .saturating_sub(DELAY_TOLERANCE)
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn request_delay_is_how_far_its_timestamp_lags_the_estimated_caller_clock() {
        let start = Instant::now();
        let mut delays = DelayEstimator::new(start);
        assert_eq!(delays.delay(start + ms(60_000)), Duration::ZERO, "an older release sends no stamps");
        assert_eq!(delays.record_stamp(1_000, start), None);
        assert_eq!(delays.delay(start + ms(1_000)), ms(980), "its stamp has come, and the request was held up");
        assert_eq!(delays.record_stamp(1_200, start + ms(3_000)), Some(3_970));
        assert_eq!(delays.delay(start + ms(3_000)), ms(2_760));
        assert_eq!(delays.record_stamp(4_000, start + ms(3_000)), None);
    }

    #[test]
    fn delay_is_detected_on_the_first_request_of_a_connection() {
        let start = Instant::now();
        assert_eq!(DelayEstimator::new(start).record_stamp(5, start + ms(3_000)), Some(2_970));
    }

    #[test]
    fn caller_whose_clock_was_paused_appears_late_for_only_one_round_trip() {
        let start = Instant::now();
        let (mut stamps, mut delays) = (CallerClock::new(start), DelayEstimator::new(start));
        let (caller, listener) = (start + ms(100), start + ms(5_100));
        let bound_ms = delays.record_stamp(stamps.next_stamp(caller).unwrap(), listener).unwrap();
        stamps.advance_to(bound_ms, caller + ms(2));
        assert_eq!(delays.record_stamp(stamps.next_stamp(caller + ms(2)).unwrap(), listener + ms(2)), None);
    }

    proptest! {
        #[test]
        fn delay_is_never_overestimated_for_any_handshake_time_or_clock_drift(
            handshake_ms in 0..3_000_u64,
            rate in 0.991..1.01_f64,
            calls in prop::collection::vec((prop_oneof![0..3_u64, 0..100_000_000_u64], 0..5_000_u64), 1..50),
        ) {
            let start = Instant::now();
            let (mut sent, mut arrived) = (ms(handshake_ms), ms(handshake_ms));
            let (mut stamps, mut delays) = (CallerClock::new(start), DelayEstimator::new(start + arrived));
            for (pause_ms, latency_ms) in calls {
                sent += ms(pause_ms);
                arrived = arrived.max(sent + ms(latency_ms));
                if let Some(stamp_ms) = stamps.next_stamp(start + sent.mul_f64(rate)) {
                    delays.record_stamp(stamp_ms, start + arrived);
                }
                prop_assert!(delays.delay(start + arrived) <= (arrived - sent).mul_f64(rate));
            }
        }
    }
}
