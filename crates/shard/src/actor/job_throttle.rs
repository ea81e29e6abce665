//! Throttles long background jobs, such as redelivering or deleting many webhook messages. They run one batch per log
//! entry, at the configured rate and in at most half of the shard's time.

use std::time::Duration;

use onceward_core::webhooks::BATCH_SENT_MAX;
use tokio::time::Instant;

pub(crate) struct JobThrottle {
    /// The shortest time between the starts of two batches of background work.
    interval: Duration,
    running_since: Option<Instant>,
    paused_until: Instant,
}

impl JobThrottle {
    /// Creates a throttle under which all background jobs of the shard together redeliver up to `job_rate` messages a
    /// second.
    pub(crate) fn new(now: Instant, job_rate: u32) -> JobThrottle {
        let interval = Duration::from_secs(BATCH_SENT_MAX as u64) / job_rate.max(1);
        JobThrottle { interval, running_since: None, paused_until: now }
    }

    pub(crate) fn is_batch_running(&self) -> bool {
        self.running_since.is_some()
    }

    /// Returns how long to wait before the next batch of background work may begin.
    pub(crate) fn time_until_next_batch(&self, now: Instant) -> Duration {
        self.paused_until.saturating_duration_since(now)
    }

    pub(crate) fn begin_batch(&mut self, now: Instant) {
        self.running_since = Some(now);
    }

    /// Ends the current batch of background work, and returns the wait before the next. That is at least as long as the
    /// batch took.
    pub(crate) fn end_batch(&mut self, now: Instant) -> Duration {
        let took = self.running_since.take().map_or(Duration::ZERO, |since| now - since);
        self.paused_until = now + self.interval.saturating_sub(took).max(took);
        self.time_until_next_batch(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_batches_keep_their_rate_but_use_at_most_half_of_the_time() {
        let now = Instant::now();
        let mut throttle = JobThrottle::new(now, 100 * BATCH_SENT_MAX as u32);
        let rests_ms = [0, 3, 70].map(|took_ms| {
            throttle.begin_batch(now);
            throttle.end_batch(now + Duration::from_millis(took_ms)).as_millis()
        });
        assert_eq!(rests_ms, [10, 7, 70]);
    }
}
