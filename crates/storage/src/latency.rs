//! A histogram of write latencies.

use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;

const BOUNDS_S: [f64; 14] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// A histogram of latencies, in seconds. Clones record into the same histogram.
#[derive(Debug, Clone)]
pub struct LatencyHistogram(pub Histogram);

impl Default for LatencyHistogram {
    fn default() -> LatencyHistogram {
        LatencyHistogram(Histogram::new(BOUNDS_S))
    }
}

impl LatencyHistogram {
    pub fn observe(&self, took: Duration) {
        self.0.observe(took.as_secs_f64());
    }
}
