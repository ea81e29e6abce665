//! What happened to rate-limit checks lately, in a bounded amount of memory.
//!
//! Each node notes the checks that it answered. Its reports add up with those of the other nodes.
//!
//! - [`busiest`]: the keys with the most checks, and those that are refused most
//! - [`counts`]: allowed and refused checks by time
//! - [`sample`]: all requests of some keys in the last hour, and what another policy would have done to them

mod busiest;
mod counts;
mod sample;

use std::collections::{BTreeMap, HashMap};

use onceward_core::limits::{CheckItem, PolicySpec, Reason};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use busiest::Busiest;
pub use busiest::{KEYS_SHOWN, KeyRate};
use counts::Counts;
pub use counts::Tally;
use sample::Sample;
pub use sample::{Estimate, SAMPLE_S};

const SECONDS: usize = 300;
const MINUTES: usize = 60;
/// Policies whose last hour is known. Beyond that, the one that was checked longest ago is forgotten. Each takes up to
/// 100 kB.
const POLICIES_MAX: usize = 200;

/// What a node knows of its checks. All times are display time in ms, so that the nodes mean the same minutes.
#[derive(Debug)]
pub struct Traffic(Mutex<Known>);

#[derive(Debug)]
struct Known {
    busiest: Busiest,
    seconds: Counts,
    policies: HashMap<String, OfPolicy>,
}

#[derive(Debug)]
struct OfPolicy {
    minutes: Counts,
    sample: Sample,
    checked_at_ms: u64,
}

/// The last minutes and seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Now {
    /// The requests of the last five minutes by second, the oldest first.
    pub seconds: Vec<Tally>,
    /// The most frequent first.
    pub busiest: Vec<KeyRate>,
    pub refused: Vec<KeyRate>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckOutcome {
    Allowed,
    /// There is no reason if a policy denies while its shard is unavailable.
    Denied(Option<Reason>),
}

/// The last hour of one policy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Hour {
    /// By minute, the oldest first.
    pub minutes: Vec<Tally>,
    sample: Sample,
}

impl Default for Traffic {
    fn default() -> Traffic {
        let known =
            Known { busiest: Busiest::default(), seconds: Counts::new(SECONDS, 1_000), policies: HashMap::new() };
        Traffic(Mutex::new(known))
    }
}

impl Traffic {
    /// Notes the answer to each item of a request. The request is denied if any item is.
    pub fn note<'i>(&self, items: impl IntoIterator<Item = (&'i CheckItem, CheckOutcome)>, now_ms: u64) {
        let (mut known, mut is_allowed) = (self.0.lock(), true);
        for (CheckItem { policy, key, cost, .. }, answer) in items {
            is_allowed &= answer == CheckOutcome::Allowed;
            known.busiest.note(policy, key, answer, now_ms);
            let of_policy = match known.policies.get_mut(policy) {
                Some(of_policy) => of_policy,
                None => known.begin(policy),
            };
            of_policy.checked_at_ms = now_ms;
            of_policy.minutes.note(answer == CheckOutcome::Allowed, now_ms);
            of_policy.sample.note(key, *cost, now_ms);
        }
        known.seconds.note(is_allowed, now_ms);
    }

    pub fn now(&self, now_ms: u64) -> Now {
        let known = self.0.lock();
        let (busiest, refused) = known.busiest.rates(now_ms);
        Now { seconds: known.seconds.until(now_ms), busiest, refused }
    }

    /// The checks of each policy in the last hour, by its name.
    pub fn policies(&self, now_ms: u64) -> BTreeMap<String, Tally> {
        let total = |(name, of_policy): (&String, &OfPolicy)| {
            (name.clone(), of_policy.minutes.until(now_ms).into_iter().sum::<Tally>())
        };
        self.0.lock().policies.iter().map(total).collect()
    }

    /// Empty if the policy was not checked.
    pub fn hour(&self, policy: &str, now_ms: u64) -> Hour {
        let known = self.0.lock();
        known.policies.get(policy).map_or_else(Hour::default, |of_policy| Hour {
            minutes: of_policy.minutes.until(now_ms),
            sample: of_policy.sample.clone(),
        })
    }
}

impl Known {
    fn begin(&mut self, policy: &str) -> &mut OfPolicy {
        let oldest = self.policies.iter().min_by_key(|(_, known)| known.checked_at_ms).map(|(name, _)| name.clone());
        if let Some(oldest) = oldest.filter(|_| self.policies.len() >= POLICIES_MAX) {
            self.policies.remove(&oldest);
        }
        self.policies.entry(policy.to_owned()).or_insert_with(|| OfPolicy {
            minutes: Counts::new(MINUTES, 60_000),
            sample: Sample::default(),
            checked_at_ms: 0,
        })
    }
}

impl Now {
    /// Adds what another node reports.
    pub fn add(&mut self, other: Now) {
        counts::add(&mut self.seconds, &other.seconds);
        busiest::add(&mut self.busiest, other.busiest);
        busiest::add(&mut self.refused, other.refused);
    }
}

impl Hour {
    /// Adds what another node reports.
    pub fn add(&mut self, other: Hour) {
        counts::add(&mut self.minutes, &other.minutes);
        self.sample.add(other.sample);
    }

    /// What this policy would have done to the requests of the last hour, judged by a sample of the keys.
    pub fn estimate(&self, policy: &PolicySpec, now_ms: u64) -> Estimate {
        self.sample.estimate(policy, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_is_counted_for_its_key_its_second_and_its_policy() {
        let (one, other) = (Traffic::default(), Traffic::default());
        let at = 1_800_000_000_000;
        one.note([(&CheckItem::new("api", "a/b", 1), CheckOutcome::Allowed)], at);
        one.note([(&CheckItem::new("api", "a/b", 1), CheckOutcome::Denied(Some(Reason::Quota)))], at + 1);
        other.note([(&CheckItem::new("api", "a/b", 1), CheckOutcome::Denied(Some(Reason::Quota)))], at + 500);
        other.note([(&CheckItem::new("login", "x", 1), CheckOutcome::Allowed)], at + 1_000);
        let mut now = one.now(at + 1_000);
        now.add(other.now(at + 1_000));
        let refused: Vec<_> = now.refused.iter().map(|rate| (rate.policy.as_str(), rate.key.as_str())).collect();
        assert_eq!(refused, [("api", "a/b")]);
        assert_eq!(now.busiest.len(), 2);
        assert_eq!(now.seconds[SECONDS - 2..], [Tally { allowed: 1, refused: 2 }, Tally { allowed: 1, refused: 0 }]);
        assert_eq!(other.policies(at + 1_000)["login"], Tally { allowed: 1, refused: 0 });
        let mut hour = one.hour("api", at);
        hour.add(other.hour("api", at));
        assert_eq!(hour.minutes.iter().copied().sum::<Tally>(), Tally { allowed: 1, refused: 2 });
        assert_eq!(one.hour("unknown", at), Hour::default());
    }

    #[test]
    fn a_request_counts_once_and_is_denied_by_any_of_its_limits() {
        let (traffic, items) = (Traffic::default(), ["a", "b", "c", "d"].map(|policy| CheckItem::new(policy, "k", 1)));
        let answers = [
            CheckOutcome::Allowed,
            CheckOutcome::Denied(Some(Reason::Slots)),
            CheckOutcome::Denied(None),
            CheckOutcome::Allowed,
        ];
        traffic.note(items.iter().zip(answers), 1_000_000);
        let now = traffic.now(1_000_000);
        assert_eq!(now.seconds.into_iter().sum::<Tally>(), Tally { allowed: 0, refused: 1 });
        assert_eq!(
            now.refused.iter().map(|it| (&*it.policy, it.reason)).collect::<Vec<_>>(),
            [("b", Some(Reason::Slots)), ("c", None)]
        );
    }

    #[test]
    fn the_policies_that_were_checked_last_are_known() {
        let traffic = Traffic::default();
        (0..=POLICIES_MAX as u64)
            .for_each(|n| traffic.note([(&CheckItem::new(n.to_string(), "k", 1), CheckOutcome::Allowed)], n));
        let known = traffic.policies(300);
        assert_eq!((known.len(), known.contains_key("0"), known.contains_key("1")), (POLICIES_MAX, false, true));
    }
}
