//! An adaptive concurrency limit for an endpoint during a redelivery job, in the style of TCP Vegas. It estimates from
//! latency how many attempts are queueing, at the receiver or on this node, and keeps that number small, so that other
//! deliveries are hardly delayed.

use std::{ops::RangeInclusive, time::Duration};

/// The target range for the estimated number of queueing attempts.
const QUEUED_TARGET: RangeInclusive<f64> = 2.0..=4.0;
/// After this many attempts, the limit is reset, to measure the receiver's unloaded latency again.
const RESET_AFTER_ATTEMPTS: u32 = 4_000;

#[derive(Debug)]
pub(crate) struct AdaptiveConcurrency {
    /// The lowest latency since the last reset, or `None` before the first attempt.
    quickest: Option<Duration>,
    window: usize,
    window_max: usize,
    attempts: u32,
}

impl AdaptiveConcurrency {
    pub(crate) fn new(window_max: usize) -> AdaptiveConcurrency {
        AdaptiveConcurrency { quickest: None, window: 1, window_max, attempts: 0 }
    }

    pub(crate) fn window(&self) -> usize {
        self.window
    }

    /// Adjusts the limit after an attempt. `running` is the number of attempts that were in flight, including this one.
    pub(crate) fn record_latency(&mut self, took: Duration, running: usize) {
        self.attempts += 1;
        if self.attempts >= RESET_AFTER_ATTEMPTS {
            *self = AdaptiveConcurrency::new(self.window_max);
        }
        let quickest = self.quickest.map_or(took, |quickest| quickest.min(took));
        self.quickest = Some(quickest);
        let waiting = running as f64 * (1.0 - quickest.as_secs_f64() / took.as_secs_f64().max(1e-9));
        if waiting < *QUEUED_TARGET.start() {
            self.window = (self.window + 1).min(self.window_max);
        } else if waiting > *QUEUED_TARGET.end() {
            self.window = (self.window - 1).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounds::HEALTHY_CONCURRENCY_MAX;

    /// Simulates many attempts, and returns the resulting limit. The receiver takes `own_ms` for each, and handles
    /// `at_once` in parallel.
    fn steady_state_limit(limiter: &mut AdaptiveConcurrency, own_ms: u64, at_once: usize) -> usize {
        for _ in 0..2 * RESET_AFTER_ATTEMPTS - 100 {
            let running = limiter.window();
            let rounds = (running as f64 / at_once as f64).max(1.0);
            limiter.record_latency(Duration::from_millis(own_ms).mul_f64(rounds), running);
        }
        limiter.window()
    }

    #[test]
    fn slow_receiver_gets_high_concurrency_and_saturated_receiver_gets_low() {
        assert_eq!(
            steady_state_limit(&mut AdaptiveConcurrency::new(HEALTHY_CONCURRENCY_MAX), 100, 1_000),
            HEALTHY_CONCURRENCY_MAX
        );
        let mut busy = AdaptiveConcurrency::new(HEALTHY_CONCURRENCY_MAX);
        assert!((2..=8).contains(&steady_state_limit(&mut busy, 1, 2)), "{busy:?}");
        assert_eq!(
            steady_state_limit(&mut busy, 100, 1_000),
            HEALTHY_CONCURRENCY_MAX,
            "it is slower now, and not busy any more"
        );
    }
}
