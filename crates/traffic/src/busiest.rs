//! Tracks the keys with the most checks, and those with the most denials, over the last ten to twenty seconds. It uses
//! a top-k sketch, so a million keys take no more memory than a thousand.

use std::{
    collections::HashMap,
    fmt,
    hash::{BuildHasher, RandomState},
};

use heavykeeper::CuckooTopK;
use onceward_core::limits::DenialReason;
use serde::{Deserialize, Serialize};

use crate::CheckOutcome;

/// How many of the busiest keys are shown to the user.
pub const KEYS_SHOWN: usize = 100;
/// How many keys a node reports. It is more than are shown, because a key may be among the busiest of the whole cluster
/// but not of each node.
const KEYS_REPORTED: usize = 300;
/// The length of one counting window. When it ends, a new one begins, and the oldest is dropped.
const WINDOW_MS: u64 = 10_000;

/// The number of buckets in a sketch, each of [`SLOTS_PER_BUCKET`] slots. A sketch takes 80 kB, and finds every key
/// that has at least a thousandth of the checks.
const BUCKETS: usize = 1_024;
const SLOTS_PER_BUCKET: usize = 4;
const DECAY: f64 = 0.9;
const REASONS: [Option<DenialReason>; 6] = [
    Some(DenialReason::Rate),
    Some(DenialReason::Quota),
    Some(DenialReason::Slots),
    Some(DenialReason::NoPlan),
    Some(DenialReason::Banned),
    None,
];

/// A key, and how many times per second it was checked or denied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeyRate {
    pub policy: String,
    pub key: String,
    pub per_s: f64,
    /// The reason for the denials. It is set only in the list of denied keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<DenialReason>,
}

#[derive(Default)]
pub(crate) struct BusiestKeys {
    /// The current counting window and the previous one, oldest first.
    windows: Vec<SketchWindow>,
    /// A reused buffer for a sketch's item: the policy and the key, separated by a line break, which no policy name
    /// contains. For a denial, it starts with the digit of the reason.
    name: String,
}

struct SketchWindow {
    began_ms: u64,
    checked: CuckooTopK<String>,
    refused: CuckooTopK<String>,
}

impl fmt::Debug for BusiestKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Busiest").finish_non_exhaustive()
    }
}

impl SketchWindow {
    fn new(began_ms: u64) -> SketchWindow {
        // Use a random seed, so that callers can't choose keys that collide.
        let seed = RandomState::new().hash_one(began_ms);
        let sketch = || CuckooTopK::with_seed(KEYS_REPORTED, BUCKETS, SLOTS_PER_BUCKET, DECAY, seed);
        SketchWindow { began_ms, checked: sketch(), refused: sketch() }
    }
}

impl BusiestKeys {
    pub(crate) fn record(&mut self, policy: &str, key: &str, outcome: CheckOutcome, now_ms: u64) {
        // Checks may be recorded out of order, so compare the absolute difference of the times.
        let is_over = |window: &SketchWindow| now_ms.abs_diff(window.began_ms) >= WINDOW_MS;
        if self.windows.last().is_none_or(is_over) {
            self.windows.retain(|window| now_ms.abs_diff(window.began_ms) < 2 * WINDOW_MS);
            if self.windows.len() > 1 {
                self.windows.remove(0);
            }
            self.windows.push(SketchWindow::new(now_ms));
        }
        let BusiestKeys { windows, name } = self;
        let Some(window) = windows.last_mut() else { return };
        name.clear();
        name.extend([policy, "\n", key]);
        window.checked.add(name.as_str(), 1);
        if let Some(at) = REASONS.iter().position(|reason| CheckOutcome::Denied(*reason) == outcome) {
            name.insert(0, char::from(b'0' + at as u8));
            window.refused.add(name.as_str(), 1);
        }
    }

    /// Returns the rates of the most checked keys and of the most denied keys, each highest first.
    pub(crate) fn top_rates(&self, now_ms: u64) -> (Vec<KeyRate>, Vec<KeyRate>) {
        let recent = self.windows.iter().filter(|window| now_ms.abs_diff(window.began_ms) < 2 * WINDOW_MS);
        let recent: Vec<&SketchWindow> = recent.collect();
        // Divide by at least half a window, so that a burst that has just begun isn't shown as a high rate.
        let span_ms = recent.first().map_or(0, |first| now_ms.saturating_sub(first.began_ms)).max(WINDOW_MS / 2);
        let rates = |sketch: fn(&SketchWindow) -> &CuckooTopK<String>, digits: usize| {
            let mut counts: HashMap<String, u64> = HashMap::new();
            for found in recent.iter().flat_map(|window| sketch(window).list()) {
                *counts.entry(found.item).or_default() += found.count;
            }
            let rate = |(name, count): (String, u64)| {
                let (digit, name) = name.split_at(digits);
                let ((policy, key), reason) =
                    (name.split_once('\n')?, digit.parse().ok().and_then(|at: usize| REASONS[at]));
                let per_s = count as f64 * 1_000.0 / span_ms as f64;
                Some(KeyRate { policy: policy.to_owned(), key: key.to_owned(), per_s, reason })
            };
            let mut rates = counts.into_iter().filter_map(rate).collect();
            keep_top(&mut rates, KEYS_REPORTED);
            rates
        };
        (rates(|window| &window.checked, 0), rates(|window| &window.refused, 1))
    }
}

fn keep_top(rates: &mut Vec<KeyRate>, count: usize) {
    let name = |rate: &KeyRate| (rate.policy.clone(), rate.key.clone());
    rates.sort_by(|one, other| other.per_s.total_cmp(&one.per_s).then_with(|| name(one).cmp(&name(other))));
    rates.truncate(count);
}

/// Merges another node's key rates into `sum`, adding up those of the same key.
pub(crate) fn merge_rates(sum: &mut Vec<KeyRate>, other: Vec<KeyRate>) {
    let indexes =
        sum.iter().enumerate().map(|(index, rate)| ((rate.policy.clone(), rate.key.clone(), rate.reason), index));
    let indexes: HashMap<_, usize> = indexes.collect();
    for rate in other {
        match indexes.get(&(rate.policy.clone(), rate.key.clone(), rate.reason)) {
            Some(index) => sum[*index].per_s += rate.per_s,
            None => sum.push(rate),
        }
    }
    keep_top(sum, KEYS_REPORTED);
}

#[cfg(test)]
mod tests {
    use super::*;

    const DENIED: CheckOutcome = CheckOutcome::Denied(Some(DenialReason::Rate));
    const AT: u64 = 1_800_000_000_000;

    fn names(rates: &[KeyRate]) -> Vec<&str> {
        rates.iter().map(|rate| rate.key.as_str()).collect()
    }

    #[test]
    fn frequent_keys_are_found_among_a_million() {
        let mut busiest = BusiestKeys::default();
        for n in 0..1_000_000_u64 {
            busiest.record("api", &format!("rare-{n}"), CheckOutcome::Allowed, AT);
            if n % 100 == 0 {
                busiest.record(
                    "api",
                    &format!("frequent-{}", n / 100 % 10),
                    if n % 200 == 0 { CheckOutcome::Allowed } else { DENIED },
                    AT,
                );
            }
        }
        let (checked, refused) = busiest.top_rates(AT + 5_000);
        assert!(names(&checked[..10]).iter().all(|name| name.starts_with("frequent-")), "{:?}", &checked[..10]);
        assert!((150.0..=250.0).contains(&checked[0].per_s), "1 000 in five seconds: {:?}", checked[0]);
        let mut refused = names(&refused);
        refused.sort_unstable();
        assert_eq!(refused, ["frequent-1", "frequent-3", "frequent-5", "frequent-7", "frequent-9"]);
    }

    #[test]
    fn a_key_appears_at_once_and_is_gone_twenty_seconds_after_its_last_check() {
        let mut busiest = BusiestKeys::default();
        busiest.record("api", "early", DENIED, AT);
        assert_eq!(names(&busiest.top_rates(AT).1), ["early"]);
        for later in [1, 11_000, 21_500] {
            busiest.record("api", "steady", CheckOutcome::Allowed, AT + later);
        }
        assert_eq!(names(&busiest.top_rates(AT + 21_500).0), ["steady"]);
        assert_eq!(names(&busiest.top_rates(AT + 60_000).0), [""; 0]);
        assert_eq!(names(&busiest.top_rates(AT + 21_500).1), [""; 0]);
    }

    #[test]
    fn check_recorded_out_of_order_does_not_end_the_current_window() {
        let mut busiest = BusiestKeys::default();
        busiest.record("api", "first", CheckOutcome::Allowed, AT);
        busiest.record("api", "next", CheckOutcome::Allowed, AT + WINDOW_MS);
        busiest.record("api", "late", CheckOutcome::Allowed, AT + WINDOW_MS - 1);
        assert_eq!(names(&busiest.top_rates(AT + WINDOW_MS).0), ["first", "late", "next"]);
    }

    #[test]
    fn the_rates_of_several_nodes_add_up() {
        let rate = |key: &str, per_s| KeyRate { policy: "api".to_owned(), key: key.to_owned(), per_s, reason: None };
        let mut sum = vec![rate("a", 5.0), rate("b", 3.0)];
        merge_rates(&mut sum, vec![rate("b", 4.0), rate("c", 1.0)]);
        assert_eq!(sum, [rate("b", 7.0), rate("a", 5.0), rate("c", 1.0)]);
    }
}
