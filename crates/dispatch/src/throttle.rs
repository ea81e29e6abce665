//! Limits how many messages an endpoint or an application gets per second, with the same limiter as rate limits.
//!
//! The limiter is only in the leader's memory. It starts each term with no tokens, so that a leader change never lets
//! extra messages through.

use std::time::Duration;

use onceward_core::limits::{Algorithm, EffectiveLimit, LocalBucket, Rate, RateUnit};
use tokio::time::Instant;

/// A sliding-window limiter that admits at most `rate` messages in any second.
#[derive(Debug, Clone)]
pub(crate) struct Throttle {
    bucket: LocalBucket,
    since: Instant,
}

impl Throttle {
    /// Creates a limiter that has no tokens at `since`, because the traffic before that time is unknown.
    pub(crate) fn new(rate: u32, since: Instant) -> Throttle {
        Throttle { bucket: LocalBucket::new(&per_second_limit(rate), 0), since }
    }

    /// Admits one message, or returns how long to wait.
    pub(crate) fn try_acquire(&mut self, rate: u32, now: Instant) -> Result<(), Duration> {
        let now_us = now.saturating_duration_since(self.since).as_micros() as u64;
        let taken = self.bucket.take(&per_second_limit(rate), 1, now_us);
        // The window is one second, so the wait is always finite.
        let wait_us = taken.retry_after_us.unwrap_or(1_000_000).max(1_000);
        if taken.allowed { Ok(()) } else { Err(Duration::from_micros(wait_us)) }
    }
}

fn per_second_limit(rate: u32) -> EffectiveLimit {
    let rate = u64::from(rate.max(1));
    let a_second = Rate { amount: rate, every: 1, unit: RateUnit::Second };
    EffectiveLimit::new(Algorithm::SlidingWindow, a_second, rate)
}

/// Takes one token from every throttle. If any has none, it takes nothing and returns how long to wait.
pub(crate) fn try_acquire_all<'t>(
    throttles: impl IntoIterator<Item = (&'t mut Throttle, u32)>,
    now: Instant,
) -> Result<(), Duration> {
    let mut taken: Vec<(&mut Throttle, Throttle)> = Vec::with_capacity(2);
    for (throttle, rate) in throttles {
        let before = throttle.clone();
        if let Err(wait) = throttle.try_acquire(rate, now) {
            for (throttle, before) in taken {
                *throttle = before;
            }
            return Err(wait);
        }
        taken.push((throttle, before));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttle_starts_empty_and_never_exceeds_its_rate_in_any_second() {
        let start = Instant::now();
        let mut throttle = Throttle::new(5, start);
        let mut admitted: Vec<u64> = Vec::new();
        for at_ms in 0..5_000 {
            if throttle.try_acquire(5, start + Duration::from_millis(at_ms)).is_ok() {
                admitted.push(at_ms);
            }
        }
        assert!(admitted[0] >= 1_000 && admitted.len() >= 15, "{admitted:?}");
        assert!(admitted.windows(6).all(|six| six[5] - six[0] >= 1_000), "{admitted:?}");
        let now = start + Duration::from_millis(5_000);
        let wait = throttle.try_acquire(5, now).expect_err("used up");
        assert!(throttle.try_acquire(5, now + wait).is_ok(), "waiting it out succeeds");
    }

    #[test]
    fn denial_by_one_throttle_takes_no_token_from_the_other() {
        let start = Instant::now();
        let now = start + Duration::from_secs(2);
        let (mut wide, mut narrow) = (Throttle::new(2, start), Throttle::new(1, start));
        assert!(try_acquire_all([(&mut wide, 2), (&mut narrow, 1)], now).is_ok());
        assert!(try_acquire_all([(&mut wide, 2), (&mut narrow, 1)], now).is_err());
        assert!(wide.try_acquire(2, now).is_ok(), "its second one is still there");
        assert!(wide.try_acquire(2, now).is_err());
    }
}
