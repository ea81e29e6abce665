//! Exports the webhook dispatchers' counters as metrics. They are read as a snapshot, so each scrape builds a new
//! registry.

use std::fmt;

use onceward_dispatch::{DispatchStats, InboxBacklog, LAG_BOUNDS_MS};
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::{
        MetricType,
        counter::{ConstCounter, Counter},
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};

/// Builds a registry of the `onceward_webhook_*` metrics from these statistics.
pub fn build_registry(stats: &DispatchStats) -> Registry {
    let mut registry = Registry::with_prefix("onceward_webhook");
    let attempts = Family::<[(&str, &str); 1], Counter>::default();
    let outcomes = [
        ("2xx", stats.attempts_2xx),
        ("3xx", stats.attempts_3xx),
        ("4xx", stats.attempts_4xx),
        ("5xx", stats.attempts_5xx),
        ("other", stats.attempts_other),
        ("timed_out", stats.attempts_timed_out),
        ("failed", stats.attempts_failed),
        ("refused", stats.attempts_refused),
        ("crashed", stats.attempts_crashed),
    ];
    for (outcome, count) in outcomes {
        attempts.get_or_create(&[("outcome", outcome)]).inc_by(count);
    }
    registry.register(
        "attempts",
        "Delivery attempts, by outcome; refused: webhooks may not reach the address",
        attempts,
    );
    let receivers = Family::<[(&str, &str); 1], Gauge>::default();
    for (outcome, count) in [("reached", stats.receivers_reached), ("failed", stats.receivers_failed)] {
        receivers.get_or_create(&[("outcome", outcome)]).set(count.cast_signed());
    }
    registry.register(
        "receivers",
        "Receivers of the last ten minutes, by their last outcome: reached (2xx or 429), or failed (a message's first \
         attempt). After ten minutes without a success, failures count until the next one, for up to six hours. \
         An application's endpoints with one origin are one receiver",
        receivers,
    );
    let counters = [
        ("reports", "Applied commands that recorded outcomes of attempts", stats.reports),
        ("outcomes_recorded", "Outcomes in those commands", stats.outcomes_recorded),
    ];
    for (name, help, value) in counters {
        registry.register(name, help, ConstCounter::new(value));
    }
    let gauges = [
        ("attempts_in_flight", "Delivery attempts in flight", stats.in_flight),
        ("busy_endpoints", "Endpoints that have a delivery due, or had one a moment ago", stats.endpoint_queues),
    ];
    for (name, help, value) in gauges {
        registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
    }
    registry.register(
        "lag_seconds",
        "Time from a message's publication to the start of its first attempt",
        LagHistogram { counts: stats.lag_counts, sum_us: stats.lag_sum_us },
    );
    registry
}

/// Builds a registry of the `onceward_inbox_*` metrics from these backlogs.
pub fn build_inbox_registry(backlogs: &[InboxBacklog]) -> Registry {
    let gauges = |value: fn(&InboxBacklog) -> u64| {
        let family = Family::<[(&str, String); 1], Gauge>::default();
        for backlog in backlogs {
            family.get_or_create(&[("inbox", backlog.inbox.to_string())]).set(value(backlog).cast_signed());
        }
        family
    };
    let mut registry = Registry::with_prefix("onceward_inbox");
    registry.register(
        "waiting_events",
        "Received events that wait for the upstream, in the inboxes whose shards this node leads",
        gauges(|backlog| backlog.events),
    );
    registry.register(
        "oldest_waiting_seconds",
        "The age of the oldest event that waits for the upstream, or 0, in the inboxes whose shards this node leads",
        gauges(|backlog| backlog.oldest_s),
    );
    registry
}

/// The histogram of delivery lag, encoded from bucket counts that the dispatchers have collected.
#[derive(Debug)]
struct LagHistogram {
    counts: [u64; LAG_BOUNDS_MS.len() + 1],
    sum_us: u64,
}

impl EncodeMetric for LagHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        let bounds_s = LAG_BOUNDS_MS.iter().map(|bound| *bound as f64 / 1e3).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds_s.zip(self.counts).collect();
        let count = self.counts.iter().sum();
        encoder.encode_histogram::<NoLabelSet>(self.sum_us as f64 / 1e6, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode_registry;

    use super::*;

    #[test]
    fn lag_histogram_has_cumulative_buckets() {
        let mut stats = DispatchStats { attempts_2xx: 3, lag_sum_us: 1_500_000, ..DispatchStats::default() };
        stats.lag_counts[0] = 2;
        stats.lag_counts[LAG_BOUNDS_MS.len()] = 1;
        let mut text = String::new();
        encode_registry(&mut text, &build_registry(&stats)).unwrap();
        for line in [
            "onceward_webhook_attempts_total{outcome=\"2xx\"} 3",
            "onceward_webhook_lag_seconds_sum 1.5",
            "onceward_webhook_lag_seconds_count 3",
            "onceward_webhook_lag_seconds_bucket{le=\"0.001\"} 2",
            "onceward_webhook_lag_seconds_bucket{le=\"30.0\"} 2",
            "onceward_webhook_lag_seconds_bucket{le=\"+Inf\"} 3",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }
}
