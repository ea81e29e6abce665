//! How soon one piece of a job or a removal follows the other: at the rate of jobs, and in at most half of a shard's
//! time.

use std::time::Duration;

use onceward_core::webhooks::PIECE_SENT_MAX;
use tokio::time::Instant;

pub(crate) struct Pace {
    /// The least time from one piece to the next.
    every: Duration,
    under_way_since: Option<Instant>,
    rests_until: Instant,
}

impl Pace {
    /// The jobs of the shard together send up to `job_rate` messages a second.
    pub(crate) fn new(now: Instant, job_rate: u32) -> Pace {
        let every = Duration::from_secs(PIECE_SENT_MAX as u64) / job_rate.max(1);
        Pace { every, under_way_since: None, rests_until: now }
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.under_way_since.is_some()
    }

    /// How long to wait before the next piece.
    pub(crate) fn rest(&self, now: Instant) -> Duration {
        self.rests_until.saturating_duration_since(now)
    }

    pub(crate) fn begin(&mut self, now: Instant) {
        self.under_way_since = Some(now);
    }

    /// Ends the piece and returns how long to wait before the next one.
    pub(crate) fn end(&mut self, now: Instant) -> Duration {
        let took = self.under_way_since.take().map_or(Duration::ZERO, |since| now - since);
        self.rests_until = now + self.every.saturating_sub(took).max(took);
        self.rest(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_keep_their_rate_but_rest_as_long_as_they_take() {
        let now = Instant::now();
        let mut pace = Pace::new(now, 100 * PIECE_SENT_MAX as u32);
        let rests_ms = [0, 3, 70].map(|took_ms| {
            pace.begin(now);
            pace.end(now + Duration::from_millis(took_ms)).as_millis()
        });
        assert_eq!(rests_ms, [10, 7, 70]);
    }
}
