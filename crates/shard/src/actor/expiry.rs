//! Paces the deletion of expired rows, which shares a shard's log with requests.
//!
//! Expiry works in steps of one or more `Expire` commands. The longer the oldest expired row has waited, the more rows
//! a second it handles: 240 when on time, and 240 × (1 + 4)² = 6000 when 4 s late. Its share of the shard's time also
//! grows, from a fifth to a half. Deleting a row is cheaper than creating it, so half of the time is enough to keep up
//! with any load.

use std::time::Duration;

use onceward_core::{command::Command, time::ShardTime};
use tokio::time::Instant;

/// How many rows a second expiry handles when it is on time. The rate grows with the square of its lateness.
const ROWS_PER_S: u32 = 240;
/// The usual interval between two steps of expiry. It shrinks when one step can't hold enough rows for the wanted rate.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// The most rows that one `Expire` command handles. A step of expiry may have several commands.
const COMMAND_ROWS_MAX: u32 = 1_024;
const ROWS_MAX: u32 = 16 * COMMAND_ROWS_MAX;
const ROWS_MIN: u32 = 24;
/// How long applying one step of expiry should take, because requests wait behind it. If other log entries are so slow
/// that expiry wouldn't get its share of the time, a step may take up to [`STEP_TIME_MAX`].
const STEP_TIME: Duration = Duration::from_millis(20);
const STEP_TIME_MAX: Duration = Duration::from_millis(200);
/// The share of the shard's time that expiry may use when it is on time. It rises to [`SHARE_MAX`] at [`VERY_LATE`].
const SHARE_MIN: f64 = 0.2;
const SHARE_MAX: f64 = 0.5;
const VERY_LATE: Duration = Duration::from_secs(30);

/// Returns `Expire` commands that together handle up to `rows` rows that are due by `up_to`. The rows are split over
/// several commands, because the state machine limits the work of each.
pub(crate) fn expire_commands(up_to: ShardTime, rows: u32) -> Vec<Command> {
    let firsts = (0..rows).step_by(COMMAND_ROWS_MAX as usize);
    firsts.map(|first| Command::Expire { up_to, limit: (rows - first).min(COMMAND_ROWS_MAX) }).collect()
}

pub(crate) struct ExpiryThrottle {
    rows_max: u32,
    current_step: Option<ExpiryStep>,
    paused_until: Instant,
}

struct ExpiryStep {
    began: Instant,
    rows: u32,
    /// The shortest time from the start of this step of expiry to the start of the next.
    interval: Duration,
    share: f64,
    /// The shard's running total of time spent on `Expire` commands when this step began. The difference at its end is
    /// the step's cost.
    spent_before: Duration,
}

impl ExpiryThrottle {
    pub(crate) fn new(now: Instant) -> ExpiryThrottle {
        ExpiryThrottle { rows_max: COMMAND_ROWS_MAX, current_step: None, paused_until: now }
    }

    pub(crate) fn is_step_running(&self) -> bool {
        self.current_step.is_some()
    }

    /// Returns how long to wait before the next step of expiry may begin.
    pub(crate) fn time_until_next_step(&self, now: Instant) -> Duration {
        self.paused_until.saturating_duration_since(now)
    }

    /// Begins a step of expiry, and returns how many rows it may handle. `late` is how long the oldest expired row has
    /// waited, and `spent` is the shard's running total of time spent on `Expire` commands.
    pub(crate) fn begin_step(&mut self, late: Duration, now: Instant, spent: Duration) -> u32 {
        let rows_per_s = ROWS_PER_S * (1 + late.as_secs().min(1_000) as u32).pow(2);
        let rows = (rows_per_s / (1_000 / STEP_INTERVAL.as_millis() as u32)).min(self.rows_max);
        let interval = Duration::from_secs(rows.into()) / rows_per_s;
        let share = SHARE_MIN + (SHARE_MAX - SHARE_MIN) * late.div_duration_f64(VERY_LATE).min(1.0);
        self.current_step = Some(ExpiryStep { began: now, rows, interval, share, spent_before: spent });
        rows
    }

    /// Ends the current step of expiry, sizes the next one by how long this one took, and returns how long to wait
    /// before it.
    pub(crate) fn end_step(&mut self, now: Instant, spent: Duration) -> Duration {
        let Some(ExpiryStep { began, rows, interval, share, spent_before }) = self.current_step.take() else {
            return STEP_INTERVAL;
        };
        let (took, own) = (now - began, spent.saturating_sub(spent_before));
        let allowed = took.saturating_sub(own).mul_f64(share / (1.0 - share)).clamp(STEP_TIME, STEP_TIME_MAX);
        let fitting = f64::from(rows) * allowed.div_duration_f64(own);
        self.rows_max = (fitting as u32).clamp(ROWS_MIN, (2 * rows).min(ROWS_MAX));
        self.paused_until = began + interval.max(own.div_f64(share));
        self.time_until_next_step(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates ten minutes of a fully busy shard that starts with `due` expired rows. Each ordinary log entry takes
    /// `entry` to apply, and creating or deleting a row takes `row`. Returns the final lateness of expiry, its share of
    /// the time, and its longest step.
    fn simulate(mut due: f64, entry: Duration, row: Duration) -> (Duration, f64, Duration) {
        let start = Instant::now();
        let (mut throttle, mut now, mut spent, mut longest) =
            (ExpiryThrottle::new(start), start, Duration::ZERO, Duration::ZERO);
        let mut late = Duration::ZERO;
        while now - start < Duration::from_secs(600) {
            // Requests get half of the time, so a new row expires every `2 * row`. That converts the backlog into a
            // lateness.
            late = row.mul_f64(2.0 * due);
            let rows = due.min(throttle.begin_step(late, now, spent).into());
            let own = row.mul_f64(rows);
            // A step first waits for the log entry in flight, and is then applied together with another one.
            (now, spent, longest) =
                (now + 2 * entry + own, spent + own, if spent.is_zero() { longest } else { longest.max(own) });
            let delay = throttle.end_step(now, spent);
            (now, due) = (now + delay, due - rows + (2 * entry + delay).div_duration_f64(row));
        }
        (late, spent.div_duration_f64(now - start), longest)
    }

    #[test]
    fn expiry_keeps_up_with_a_shard_that_is_always_busy_and_takes_at_most_half_of_its_time() {
        for (entry_ms, row_us) in [(1, 2), (5, 30), (30, 5), (64, 1_000), (100, 100)] {
            let (late, share, _) = simulate(0.0, Duration::from_millis(entry_ms), Duration::from_micros(row_us));
            assert!(late < 2 * VERY_LATE && share <= SHARE_MAX + 0.01, "{entry_ms} ms, {row_us} µs: {late:?}, {share}");
        }
    }

    #[test]
    fn expiry_backlog_delays_fast_log_entries_only_briefly() {
        for row_us in [2, 100, 800] {
            let (_, _, longest) = simulate(1e9, Duration::from_millis(1), Duration::from_micros(row_us));
            assert!(longest <= STEP_TIME, "{row_us} µs: {longest:?}");
        }
    }

    #[test]
    fn expiry_that_is_on_time_takes_a_fifth_of_the_time_at_most() {
        let now = Instant::now();
        for (own_ms, rest_ms) in [(3, 97), (70, 280)] {
            let (mut throttle, own) = (ExpiryThrottle::new(now), Duration::from_millis(own_ms));
            assert_eq!(throttle.begin_step(Duration::ZERO, now, Duration::ZERO), 24);
            assert_eq!((throttle.end_step(now + own, own).as_secs_f64() * 1e3).round() as u64, rest_ms);
        }
    }
}
