//! How many attempts to an endpoint may run while a job sends its messages again: as many as hardly wait for each
//! other, at the receiver or on this node. So other deliveries wait behind few. TCP Vegas sends by the same rule.

use std::{ops::RangeInclusive, time::Duration};

/// How many attempts may wait for others.
const WAITING: RangeInclusive<f64> = 2.0..=4.0;
/// After this many attempts, it finds out again how quick the receiver is when it has little to do.
const ATTEMPTS: u32 = 4_000;

#[derive(Debug)]
pub(crate) struct Pacing {
    /// The quickest attempt lately. `None`: not known yet.
    quickest: Option<Duration>,
    window: usize,
    window_max: usize,
    attempts: u32,
}

impl Pacing {
    pub(crate) fn new(window_max: usize) -> Pacing {
        Pacing { quickest: None, window: 1, window_max, attempts: 0 }
    }

    pub(crate) fn window(&self) -> usize {
        self.window
    }

    /// An attempt has ended that ran beside others. `running`: their number, with itself.
    pub(crate) fn learn(&mut self, took: Duration, running: usize) {
        self.attempts += 1;
        if self.attempts >= ATTEMPTS {
            *self = Pacing::new(self.window_max);
        }
        let quickest = self.quickest.map_or(took, |quickest| quickest.min(took));
        self.quickest = Some(quickest);
        let waiting = running as f64 * (1.0 - quickest.as_secs_f64() / took.as_secs_f64().max(1e-9));
        if waiting < *WAITING.start() {
            self.window = (self.window + 1).min(self.window_max);
        } else if waiting > *WAITING.end() {
            self.window = (self.window - 1).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounds::LANE_HEALTHY_MAX;

    /// The window after many attempts. Each takes `own_ms`, and as many as `at_once` are worked on at the same time.
    fn settled(pacing: &mut Pacing, own_ms: u64, at_once: usize) -> usize {
        for _ in 0..2 * ATTEMPTS - 100 {
            let running = pacing.window();
            let rounds = (running as f64 / at_once as f64).max(1.0);
            pacing.learn(Duration::from_millis(own_ms).mul_f64(rounds), running);
        }
        pacing.window()
    }

    #[test]
    fn a_slow_receiver_gets_many_at_once_and_one_that_is_busy_gets_few() {
        assert_eq!(settled(&mut Pacing::new(LANE_HEALTHY_MAX), 100, 1_000), LANE_HEALTHY_MAX);
        let mut busy = Pacing::new(LANE_HEALTHY_MAX);
        assert!((2..=8).contains(&settled(&mut busy, 1, 2)), "{busy:?}");
        assert_eq!(settled(&mut busy, 100, 1_000), LANE_HEALTHY_MAX, "it is slower now, and not busy any more");
    }
}
