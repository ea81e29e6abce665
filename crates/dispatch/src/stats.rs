//! Counters of a node's dispatchers, for metrics.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{backlogs::InboxBacklog, failure::AttemptFailure, sender::AttemptResponse};

/// The upper bounds, in milliseconds, of the histogram buckets for the lag of first attempts. A final bucket is
/// unbounded.
pub const LAG_BOUNDS_MS: [u64; 12] = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 5_000, 30_000];

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    pub(crate) fn sub(&self, count: u64) {
        self.0.fetch_sub(count, Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct DispatchCounters {
    attempts: [Counter; OutcomeClass::COUNT],
    pub reports: Counter,
    pub outcomes_recorded: Counter,
    pub crashed: Counter,
    pub in_flight: Counter,
    pub endpoint_queues: Counter,
    lag: [Counter; LAG_BOUNDS_MS.len() + 1],
    lag_sum_us: Counter,
    pub backlogs: Mutex<Vec<InboxBacklog>>,
}

/// The classes of outcomes that metrics distinguish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutcomeClass {
    Other,
    Success,
    Redirect,
    ClientError,
    ServerError,
    TimedOut,
    Failed,
    Blocked,
}

impl OutcomeClass {
    const COUNT: usize = OutcomeClass::Blocked as usize + 1;

    fn from_response(response: &AttemptResponse) -> OutcomeClass {
        match (&response.failure, response.status) {
            (Some(AttemptFailure::Refused(_) | AttemptFailure::RefusedName(_) | AttemptFailure::HttpsOnly), _) => {
                OutcomeClass::Blocked
            }
            (Some(AttemptFailure::NoResponse(_)), _) => OutcomeClass::TimedOut,
            (Some(_), 0) => OutcomeClass::Failed,
            (_, 200..300) => OutcomeClass::Success,
            (_, 300..400) => OutcomeClass::Redirect,
            (_, 400..500) => OutcomeClass::ClientError,
            (_, 500..600) => OutcomeClass::ServerError,
            _ => OutcomeClass::Other,
        }
    }
}

/// A snapshot of the delivery counters. Attempts are counted by outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DispatchStats {
    pub attempts_2xx: u64,
    pub attempts_3xx: u64,
    pub attempts_4xx: u64,
    pub attempts_5xx: u64,
    /// Attempts whose response had a status outside 200 to 599.
    pub attempts_other: u64,
    pub attempts_timed_out: u64,
    /// Attempts that couldn't connect, or whose connection broke.
    pub attempts_failed: u64,
    /// Attempts whose addresses or URL scheme the SSRF guard blocked.
    pub attempts_refused: u64,
    /// Attempts whose task ended without an outcome. Each one is a bug.
    pub attempts_crashed: u64,
    /// The batches of outcomes that were applied, and the number of outcomes in them.
    pub reports: u64,
    pub outcomes_recorded: u64,
    /// The attempts in flight, and the endpoints that have a queue in memory because they have pending work or had some
    /// in the last minute.
    pub in_flight: u64,
    pub endpoint_queues: u64,
    /// A histogram of the time from a message's publication to the start of its first attempt: the count for each
    /// bucket of [`LAG_BOUNDS_MS`], and the sum.
    pub lag_counts: [u64; LAG_BOUNDS_MS.len() + 1],
    pub lag_sum_us: u64,
    pub backlogs: Vec<InboxBacklog>,
    /// The receivers that got a first attempt in the last ten minutes, by the result of their last one.
    pub receivers_reached: u64,
    pub receivers_failed: u64,
}

impl DispatchCounters {
    pub(crate) fn record_attempt(&self, response: &AttemptResponse) {
        self.attempts[OutcomeClass::from_response(response) as usize].add(1);
    }

    pub(crate) fn record_lag(&self, lag: Duration) {
        let lag_ms = lag.as_millis() as u64;
        let range = LAG_BOUNDS_MS.iter().position(|bound| lag_ms < *bound).unwrap_or(LAG_BOUNDS_MS.len());
        self.lag[range].add(1);
        self.lag_sum_us.add(lag.as_micros() as u64);
    }

    pub(crate) fn snapshot(&self) -> DispatchStats {
        let attempts = |class: OutcomeClass| self.attempts[class as usize].get();
        DispatchStats {
            attempts_2xx: attempts(OutcomeClass::Success),
            attempts_3xx: attempts(OutcomeClass::Redirect),
            attempts_4xx: attempts(OutcomeClass::ClientError),
            attempts_5xx: attempts(OutcomeClass::ServerError),
            attempts_other: attempts(OutcomeClass::Other),
            attempts_timed_out: attempts(OutcomeClass::TimedOut),
            attempts_failed: attempts(OutcomeClass::Failed),
            attempts_refused: attempts(OutcomeClass::Blocked),
            attempts_crashed: self.crashed.get(),
            reports: self.reports.get(),
            outcomes_recorded: self.outcomes_recorded.get(),
            in_flight: self.in_flight.get(),
            endpoint_queues: self.endpoint_queues.get(),
            lag_counts: std::array::from_fn(|range| self.lag[range].get()),
            lag_sum_us: self.lag_sum_us.get(),
            backlogs: self.backlogs.lock().clone(),
            ..DispatchStats::default()
        }
    }
}
