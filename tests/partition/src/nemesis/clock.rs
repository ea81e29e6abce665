//! Clock nemeses, made with failpoints: a wall clock that jumps once or back and forth, the end of a month, and
//! monotonic clocks with different rates.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::context::{NemesisContext, NemesisReport};
use crate::{month_end::AHEAD_MS, test_cluster::SLOW_POLICY};

const HOUR_MS: i64 = 3_600_000;
/// The month ends this long after the clocks have jumped.
const MONTH_LEFT: Duration = Duration::from_secs(4);
/// The range of injected clock drift, in parts per million. It stays below the assumed maximum of 1 % (10 000 ppm),
/// because the probe that measures it needs a part of the rest.
const RATE_PPM: (u64, u64) = (5_000, 9_000);
/// How often the other nodes are asked how far the clock is off.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The cost that the clock-rate probe takes from its bucket, which then needs hours to refill.
const SPENT: u64 = 10_000;
/// How many readings are taken. The one with the shortest round trip has the most precise time.
const READINGS: usize = 5;
/// The error from rounding two readings to whole milliseconds.
const ROUNDED_MS: u64 = 2;

/// One node's wall clock is an hour off in either direction. The node may be a leader.
pub async fn wall_clock(ctx: &mut NemesisContext) -> NemesisReport {
    let _clocks = ctx.cluster.lock_wall_clocks().await;
    let node = ctx.draw_node();
    let offset_ms = if ctx.rng.below(2) == 0 { HOUR_MS } else { -HOUR_MS };
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.wall_offset_ms = offset_ms).await;
    let seen = hold_offset(ctx, node, offset_ms, ctx.time_left()).await;
    NemesisContext::report(format!("node {node} by {} min", offset_ms / 60_000), [("seen_by_others", seen)])
}

/// A month ends while one node's wall clock is a month ahead of the others.
pub async fn month_end(ctx: &mut NemesisContext) -> NemesisReport {
    let _clocks = ctx.cluster.lock_wall_clocks().await;
    let node = ctx.draw_node();
    ctx.cluster.end_month_in(MONTH_LEFT).await;
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.wall_offset_ms = AHEAD_MS).await;
    let seen = hold_offset(ctx, node, AHEAD_MS, ctx.time_left().max(MONTH_LEFT)).await;
    NemesisContext::report(format!("node {node} is a month ahead"), [("seen_by_others", seen)])
}

/// Leaves a node's wall clock wrong for the duration `lasts`, and then corrects it. Returns how often other nodes saw
/// the offset.
async fn hold_offset(ctx: &NemesisContext, node: u16, offset_ms: i64, lasts: Duration) -> u64 {
    let (until, mut seen) = (Instant::now() + lasts, 0);
    while Instant::now() < until {
        sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
        seen += u64::from(is_seen(ctx, node, offset_ms));
    }
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.wall_offset_ms = 0).await;
    ctx.record_recovery().await;
    seen
}

/// A wall clock jumps up to an hour to and fro, many times a second.
pub async fn wall_clock_strobe(ctx: &mut NemesisContext) -> NemesisReport {
    let _clocks = ctx.cluster.lock_wall_clocks().await;
    let node = ctx.draw_node();
    let mut seen = 0;
    while !ctx.time_left().is_zero() {
        let size_ms = ctx.rng.between(0, HOUR_MS.unsigned_abs()).cast_signed();
        let offset_ms = if ctx.rng.below(2) == 0 { size_ms } else { -size_ms };
        ctx.cluster.update_failpoints(node, |failpoints| failpoints.wall_offset_ms = offset_ms).await;
        let moment = ctx.draw_ms(60, 200);
        ctx.wait_at_most(moment).await;
        // Either of the two values counts.
        seen += u64::from(is_seen(ctx, node, HOUR_MS / 10) || is_seen(ctx, node, -HOUR_MS / 10));
    }
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.wall_offset_ms = 0).await;
    ctx.record_recovery().await;
    NemesisContext::report(format!("node {node} within an hour"), [("seen_by_others", seen)])
}

/// Whether another node sees the clock off in this direction, by at least half of the offset.
fn is_seen(ctx: &NemesisContext, node: u16, offset_ms: i64) -> bool {
    let seen_ms = ctx.cluster.observed(|observed| observed.wall_clock_offsets_ms.get(&node).copied()).unwrap_or(0);
    seen_ms.signum() == offset_ms.signum() && seen_ms.abs() >= offset_ms.abs() / 2
}

/// Every node's monotonic clock runs at its own rate, within the assumed drift.
pub async fn clock_rate(ctx: &mut NemesisContext) -> NemesisReport {
    let mut rates = Vec::new();
    for node in ctx.cluster.nodes() {
        let ppm = ctx.rng.between(RATE_PPM.0, RATE_PPM.1).cast_signed();
        let ppm = if ctx.rng.below(2) == 0 { ppm } else { -ppm };
        rates.push((node, ppm));
        ctx.cluster.update_failpoints(node, |failpoints| failpoints.monotonic_rate_ppm = ppm).await;
    }
    let key = format!("{:x}", ctx.step.seed);
    ctx.cluster.reset_after_ms(SLOW_POLICY, &key, SPENT).await;
    let first = ClockReading::take(ctx, &key).await;
    ctx.wait_until_end().await;
    let last = ClockReading::take(ctx, &key).await;
    let off_ms = first.zip(last).map_or(0, |(first, last)| first.off_ms(&last));
    for node in ctx.cluster.nodes() {
        ctx.cluster.update_failpoints(node, |failpoints| failpoints.monotonic_rate_ppm = 0).await;
    }
    ctx.record_recovery().await;
    let told: Vec<String> = rates.iter().map(|(node, ppm)| format!("node {node} {ppm:+} ppm")).collect();
    NemesisContext::report(told.join(", "), [("shard_clock_off_ms", off_ms)])
}

/// A reading of a shard's clock: how long a bucket needs to be full. It was true at some time between the request and
/// its response.
struct ClockReading {
    full_after_ms: u64,
    asked: Instant,
    answered: Instant,
}

impl ClockReading {
    async fn take(ctx: &NemesisContext, key: &str) -> Option<ClockReading> {
        let mut readings = Vec::new();
        for _ in 0..READINGS {
            let asked = Instant::now();
            if let Some(full_after_ms) = ctx.cluster.reset_after_ms(SLOW_POLICY, key, 0).await {
                readings.push(ClockReading { full_after_ms, asked, answered: Instant::now() });
            }
        }
        readings.into_iter().min_by_key(|reading| reading.answered - reading.asked)
    }

    /// By how much the shard's clock certainly differed from real time between two readings.
    fn off_ms(&self, later: &ClockReading) -> u64 {
        let passed_ms = self.full_after_ms.saturating_sub(later.full_after_ms);
        let between = |from: Instant, to: Instant| to.saturating_duration_since(from).as_millis() as u64;
        let (least_ms, most_ms) = (between(self.answered, later.asked), between(self.asked, later.answered));
        passed_ms.abs_diff(passed_ms.clamp(least_ms, most_ms)).saturating_sub(ROUNDED_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measured_clock_error_excludes_the_round_trip_time() {
        let start = Instant::now();
        let reading = |full_after_ms, asked_ms, answered_ms| {
            let at = |ms| start + Duration::from_millis(ms);
            ClockReading { full_after_ms, asked: at(asked_ms), answered: at(answered_ms) }
        };
        let first = reading(100_000, 0, 10);
        assert_eq!(first.off_ms(&reading(90_000, 9_990, 10_040)), 0);
        assert_eq!(first.off_ms(&reading(90_080, 10_010, 10_020)), 80 - ROUNDED_MS);
        assert_eq!(first.off_ms(&reading(89_900, 10_010, 10_020)), 80 - ROUNDED_MS);
    }
}
