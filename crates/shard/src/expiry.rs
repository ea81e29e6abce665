//! How many due rows one `Expire` command handles, and how soon the next one follows.
//!
//! The longer the first due row has been waiting, the faster rows are removed, so expiry keeps up with any load. But it
//! takes at most a fifth of a shard's time, and no single entry takes long.
//!
//! Jobs go on in the same entries, a piece in each. While one runs, entries follow at the rate of jobs, and take up to half of the
//! shard's time. Each piece waits behind the rows that were due before it, so these are worked off at that pace, too.

use std::time::Duration;

use onceward_core::webhooks::PIECE_SENT_MAX;
use tokio::time::Instant;

/// Rows handled per second, plus as many again for each second that the first row is late.
const ROWS_PER_S: u32 = 240;
/// The interval of `Expire` commands while one can take all the rows that it should.
const EVERY: Duration = Duration::from_millis(100);
/// Rows of one `Expire`. This many apply within a few milliseconds, unless each needs a read from disk.
const ROWS_MAX: u32 = 1_024;
const ROWS_MIN: u32 = 24;
/// If one took longer than this to apply, the next has half as many rows, because requests wait behind it.
const APPLY_MAX: Duration = Duration::from_millis(20);
/// How much longer it rests than the last entry took.
const REST_FACTOR: u32 = 4;
/// Rows of one `Expire` at least, if a job waits behind them.
const ROWS_BEFORE_JOB: u32 = 256;
/// A job has ended if no piece comes for this much longer than the last one was late.
const JOB_SILENCE: Duration = Duration::from_secs(1);

pub(crate) struct Pace {
    rows_max: u32,
    under_way: Option<Begun>,
    rests_until: Instant,
    jobs_rest_until: Instant,
    /// The least time from one piece of a job to the next.
    piece_every: Duration,
    /// Until then, a job may wait behind the rows that are due.
    job_runs_until: Instant,
}

struct Begun {
    at: Instant,
    /// The interval until the next one.
    every: Duration,
    /// The total time that the shard had spent applying entries by then.
    applied_for: Duration,
}

impl Pace {
    /// A job sends up to `job_rate` messages a second. If expiry itself needs more entries, each may take a piece along.
    pub(crate) fn new(now: Instant, job_rate: u32) -> Pace {
        Pace {
            rows_max: ROWS_MAX,
            under_way: None,
            rests_until: now,
            jobs_rest_until: now,
            piece_every: Duration::from_secs(PIECE_SENT_MAX as u64) / job_rate.max(1),
            job_runs_until: now,
        }
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.under_way.is_some()
    }

    /// How long to wait before the next one, if it begins with a job or not.
    pub(crate) fn rest(&self, now: Instant, is_job: bool) -> Duration {
        let until = match (is_job, now < self.job_runs_until) {
            (true, _) => self.jobs_rest_until,
            (false, true) => self.jobs_rest_until.min(self.rests_until),
            (false, false) => self.rests_until,
        };
        until.saturating_duration_since(now)
    }

    /// Begins an `Expire`, whose first due row is `late` and a job or not, and returns how many rows it may handle.
    /// `applied_for` is the total time that the shard has spent applying entries.
    pub(crate) fn begin(&mut self, late: Duration, is_job: bool, now: Instant, applied_for: Duration) -> u32 {
        let rows_per_s = ROWS_PER_S * (1 + late.as_secs().min(3_600) as u32);
        let rows = (EVERY.as_millis() as u32 * rows_per_s / 1_000).min(self.rows_max);
        let every = Duration::from_secs(rows.into()) / rows_per_s;
        self.under_way = Some(Begun { at: now, every, applied_for });
        let is_before_job = !is_job && now < self.job_runs_until;
        if is_before_job { rows.max(ROWS_BEFORE_JOB).min(self.rows_max) } else { rows }
    }

    /// The `Expire` that was begun has a piece of a job, which is about this `late`.
    pub(crate) fn note_job(&mut self, late: Duration, now: Instant) {
        self.job_runs_until = now + late + JOB_SILENCE;
    }

    /// Ends the `Expire` and returns how long to wait at least before the next one.
    pub(crate) fn end(&mut self, now: Instant, applied_for: Duration) -> Duration {
        let Some(begun) = self.under_way.take() else { return EVERY };
        self.rows_max = match applied_for.saturating_sub(begun.applied_for) > APPLY_MAX {
            true => (self.rows_max / 2).max(ROWS_MIN),
            false => (self.rows_max * 2).min(ROWS_MAX),
        };
        let took = now - begun.at;
        self.rests_until = now + begun.every.saturating_sub(took).max(took * REST_FACTOR);
        self.jobs_rest_until = now + self.piece_every.saturating_sub(took).max(took);
        self.rests_until.min(self.jobs_rest_until) - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: Duration = Duration::from_millis(1);
    /// A piece every 10 ms.
    const JOB_RATE: u32 = 100 * PIECE_SENT_MAX as u32;

    #[test]
    fn the_later_expiry_is_the_more_it_does_but_it_rests_longer_than_it_works() {
        let now = Instant::now();
        for (late_s, rows_per_s) in [(0, 240), (1, 480), (40, 9_840), (99, 24_000), (999, 240_000)] {
            let mut pace = Pace::new(now, JOB_RATE);
            let rows = pace.begin(Duration::from_secs(late_s), false, now, Duration::ZERO);
            pace.end(now, Duration::ZERO);
            let rest = pace.rest(now, false);
            assert!(rows <= ROWS_MAX && rest <= EVERY, "{rows} rows every {rest:?}");
            assert_eq!((f64::from(rows) / rest.as_secs_f64()).round() as u64, rows_per_s, "{late_s} s late");
        }
        let mut pace = Pace::new(now, JOB_RATE);
        for (took_ms, rest_ms, job_rest_ms) in [(3, 97, 7), (70, 280, 70)] {
            pace.begin(Duration::ZERO, false, now, Duration::ZERO);
            let ended = now + Duration::from_millis(took_ms);
            let rests = [pace.end(ended, Duration::ZERO), pace.rest(ended, true), pace.rest(ended, false)];
            assert_eq!(rests, [job_rest_ms, job_rest_ms, rest_ms].map(Duration::from_millis));
        }
    }

    #[test]
    fn rows_before_a_job_are_worked_off_at_its_pace_until_it_has_ended() {
        let (began, late) = (Instant::now(), Duration::from_secs(2));
        let mut pace = Pace::new(began, JOB_RATE);
        pace.note_job(late, began);
        let mut rows_and_rest_ms = |now| {
            let rows = pace.begin(late, false, now, Duration::ZERO);
            pace.end(now, Duration::ZERO);
            (rows, pace.rest(now, false).as_millis())
        };
        assert_eq!(rows_and_rest_ms(began + late), (ROWS_BEFORE_JOB, 10));
        assert_eq!(rows_and_rest_ms(began + late + JOB_SILENCE), (72, 100));
    }

    #[test]
    fn entries_that_apply_slowly_shrink_and_grow_again() {
        let (now, late) = (Instant::now(), Duration::from_secs(u64::MAX / 2));
        let mut pace = Pace::new(now, JOB_RATE);
        let mut rows = |took| {
            let rows = pace.begin(late, false, now, QUICK);
            pace.end(now, QUICK + took);
            rows
        };
        assert_eq!([APPLY_MAX * 2; 8].map(&mut rows), [1_024, 512, 256, 128, 64, 32, 24, 24]);
        assert_eq!([QUICK; 7].map(&mut rows), [24, 48, 96, 192, 384, 768, 1_024]);
    }
}
