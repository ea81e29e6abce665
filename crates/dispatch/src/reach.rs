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

/// The time and the result of the last first attempt or success at each receiver, which is one application's use of one
/// origin.
#[derive(Debug, Default)]
pub(crate) struct ReachTracker {
    hasher: RandomState,
    receivers: Mutex<HashMap<u64, (Instant, bool)>>,
}

impl ReachTracker {
    pub(crate) fn record(&self, app: AppId, url: &str, is_reached: bool, now: Instant) {
        let (receiver, mut receivers) = (self.hasher.hash_one((app, origin(url))), self.receivers.lock());
        if receivers.len() < REACH_RECEIVERS_MAX || receivers.contains_key(&receiver) {
            receivers.insert(receiver, (now, is_reached));
        }
    }

    /// Returns how many receivers were reached within [`REACH_WINDOW`], and how many were not. It forgets the others,
    /// except for failures that no success has followed: an outage doesn't end because few messages are published.
    pub(crate) fn count(&self, now: Instant) -> (u64, u64) {
        let mut receivers = self.receivers.lock();
        let last_success = receivers.values().filter(|(_, is_reached)| *is_reached).map(|(at, _)| *at).max();
        receivers
            .retain(|_, (at, _)| now - *at < if Some(*at) > last_success { REACH_OUTAGE_MAX } else { REACH_WINDOW });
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
        tracker.record(one, "https://b.example/", false, now + REACH_WINDOW);
        assert_eq!(tracker.count(now + REACH_WINDOW * 3), (0, 1), "no success has followed");
        assert_eq!(tracker.count(now + REACH_WINDOW + REACH_OUTAGE_MAX), (0, 0));
    }
}
