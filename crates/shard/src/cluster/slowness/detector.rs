//! Decides whether this node is far slower than the others. It has hysteresis: a node becomes slow within seconds, but
//! recovers only gradually.

use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::{
    mesh::RECOVERY_PERIOD,
    speeds::{LatencyReport, SlowComponent},
};

/// A node is far slower if its latency is at least this, and [`SLOWDOWN_FACTOR`] times that of most others. Once it is
/// slow, half of that keeps it slow.
const SLOW_MIN: Duration = Duration::from_millis(50);
const SLOWDOWN_FACTOR: u32 = 5;
/// A node becomes slow if it was far slower in this many of the last eight samples.
const SAMPLES_TO_BECOME_SLOW: u32 = 6;
/// A slow node stays slow if it was far slower in this many of the last eight samples. One isn't enough, because every
/// disk has a slow sync now and then.
const SAMPLES_TO_STAY_SLOW: u32 = 2;

/// A measurement in which this node's disk or links were far slower than those of most other nodes.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlowMeasurement {
    pub part: SlowComponent,
    pub own: Duration,
    pub others: Duration,
    at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct SlownessDetector {
    /// One bit for each of the last eight samples, which is set if this node was far slower.
    samples: u8,
    /// The latest slow measurement, for as long as the node counts as slow.
    pub slow: Option<SlowMeasurement>,
}

impl SlownessDetector {
    /// Returns whether further samples are needed even if the node is idle.
    pub(super) fn needs_samples(&self) -> bool {
        self.samples != 0 || self.slow.is_some()
    }

    /// Returns whether the node is still measurably slow, and not just waiting out its recovery period.
    pub(super) fn is_slow_now(&self) -> bool {
        self.slow.is_some() && self.samples.count_ones() >= SAMPLES_TO_STAY_SLOW
    }

    pub(super) fn record(&mut self, own: &LatencyReport, others: &[LatencyReport], now: Instant) {
        let (weight, samples_min) =
            if self.slow.is_some() { (2, SAMPLES_TO_STAY_SLOW) } else { (1, SAMPLES_TO_BECOME_SLOW) };
        let compare = |part, time: fn(&LatencyReport) -> Duration| {
            let mut times: Vec<Duration> = others.iter().map(time).collect();
            times.sort();
            let (own, others) = (time(own), *times.get(times.len() / 2)?);
            (own * weight >= SLOW_MIN.max(others.saturating_mul(SLOWDOWN_FACTOR))).then_some(SlowMeasurement {
                part,
                own,
                others,
                at: now,
            })
        };
        let found = compare(SlowComponent::Disk, |speed| speed.sync)
            .or_else(|| compare(SlowComponent::Links, |speed| speed.round_trip));
        self.samples = self.samples << 1 | u8::from(found.is_some());
        let found = found.filter(|_| self.samples.count_ones() >= samples_min);
        self.slow = found.or(self.slow).filter(|finding| now < finding.at + RECOVERY_PERIOD);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::mesh::SAMPLE_INTERVAL;

    /// Simulates two minutes, and returns the numbers of the samples at which the node becomes slow or recovers. The
    /// inputs are sync latencies in milliseconds.
    fn changes(own: impl Fn(u32) -> u64, others: &[u64]) -> Vec<u32> {
        let speed = |ms| LatencyReport { sync: Duration::from_millis(ms), ..LatencyReport::default() };
        let (mut detector, began, others) =
            (SlownessDetector::default(), Instant::now(), Vec::from_iter(others.iter().copied().map(speed)));
        let changes = |sample: &u32| {
            let was_slow = detector.slow.is_some();
            detector.record(&speed(own(*sample)), &others, began + SAMPLE_INTERVAL * *sample);
            detector.slow.is_some() != was_slow
        };
        (1..=240).filter(changes).collect()
    }

    #[test]
    fn a_node_is_slow_only_if_most_others_are_far_faster() {
        for others in [&[2, 2][..], &[2], &[2, 2, 300, 60]] {
            assert_eq!(changes(|_| 300, others), [6], "{others:?}");
        }
        for others in [&[300, 300][..], &[2, 300], &[70, 70], &[]] {
            assert!(changes(|_| 300, others).is_empty(), "{others:?}");
        }
        assert!(changes(|_| 40, &[1, 1]).is_empty());
    }

    #[test]
    fn short_stalls_neither_make_a_node_slow_nor_keep_it_so() {
        assert!(changes(|sample| if sample % 10 < 4 { 2_000 } else { 2 }, &[2, 2]).is_empty());
        assert_eq!(changes(|sample| if sample <= 10 || sample % 20 == 0 { 300 } else { 2 }, &[2, 2]), [6, 70]);
    }

    #[test]
    fn intermittently_slow_or_borderline_disk_does_not_flap() {
        assert_eq!(changes(|sample| if sample % 50 < 10 { 300 } else { 2 }, &[2, 2]), [6]);
        assert_eq!(changes(|sample| if sample % 100 < 10 { 55 } else { 45 }, &[2, 2]), [6]);
    }
}
