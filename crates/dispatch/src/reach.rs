//! Counts how many receivers new messages reach. Counts of attempts can't tell a failure of all deliveries from one dead
//! receiver with many messages, or from a quiet night in which only retries run.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
};

use onceward_core::webhooks::{AppId, origin};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::bounds::{REACH_OUTAGE_MAX, REACH_RECEIVERS_MAX, REACH_WINDOW};

#[derive(Debug, Default)]
pub(crate) struct ReachTracker {
    hasher: RandomState,
    state: Mutex<ReachState>,
}

#[derive(Debug, Default)]
struct ReachState {
    /// The time and the result of the last first attempt or success at each receiver, which is one application's use of
    /// one origin.
    receivers: HashMap<u64, (Instant, bool)>,
    /// The time of the last success, or else of this node's first attempt.
    last_success: Option<Instant>,
}

impl ReachTracker {
    pub(crate) fn record(&self, app: AppId, url: &str, is_reached: bool, now: Instant) {
        let (receiver, mut state) = (self.hasher.hash_one((app, origin(url))), self.state.lock());
        state.last_success = state.last_success.filter(|_| !is_reached).or(Some(now));
        if state.receivers.len() < REACH_RECEIVERS_MAX || state.receivers.contains_key(&receiver) {
            state.receivers.insert(receiver, (now, is_reached));
        }
    }

    /// Returns how many receivers were reached within [`REACH_WINDOW`], and how many were not. It forgets the others,
    /// except for failures that came a whole window after the last success: an outage doesn't end because few messages
    /// are published.
    pub(crate) fn count(&self, now: Instant) -> (u64, u64) {
        let ReachState { receivers, last_success } = &mut *self.state.lock();
        let is_in_outage = |at: Instant| last_success.is_some_and(|last| at >= last + REACH_WINDOW);
        receivers.retain(|_, (at, _)| now - *at < if is_in_outage(*at) { REACH_OUTAGE_MAX } else { REACH_WINDOW });
        let reached = receivers.values().filter(|(_, is_reached)| *is_reached).count();
        (reached as u64, (receivers.len() - reached) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receiver_counts_once_by_its_last_result_until_the_window_ends() {
        let (tracker, now) = (ReachTracker::default(), Instant::now());
        let [one, other] = [1, 2].map(|number| AppId::parse(&format!("app_{number:027}")).unwrap());
        tracker.record(one, "https://a.example/1", true, now);
        tracker.record(one, "https://a.example/2", false, now);
        tracker.record(one, "https://b.example/", false, now);
        tracker.record(other, "https://a.example/1", true, now + REACH_WINDOW / 2);
        assert_eq!(tracker.count(now + REACH_WINDOW / 2), (1, 2));
        assert_eq!(tracker.count(now + REACH_WINDOW), (1, 0));
    }

    #[test]
    fn failures_outlast_the_window_only_in_an_outage() {
        let (tracker, start) = (ReachTracker::default(), Instant::now());
        let record = |url, is_reached, at| tracker.record(AppId::OPERATIONAL, url, is_reached, at);
        record("https://a.example/", true, start);
        record("https://slow.example/", false, start + REACH_WINDOW / 2);
        assert_eq!(tracker.count(start + REACH_WINDOW * 2), (0, 0), "a batch ends with its timeouts");
        record("https://a.example/", false, start + REACH_WINDOW * 2);
        record("https://b.example/", false, start + REACH_WINDOW * 4);
        assert_eq!(tracker.count(start + REACH_WINDOW * 6), (0, 2));
        assert_eq!(tracker.count(start + REACH_WINDOW * 2 + REACH_OUTAGE_MAX), (0, 1));
        record("https://c.example/", true, start + REACH_WINDOW * 2 + REACH_OUTAGE_MAX);
        assert_eq!(tracker.count(start + REACH_WINDOW * 2 + REACH_OUTAGE_MAX), (1, 0));
    }
}
