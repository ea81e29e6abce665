//! Records all requests of a sample of keys, in order to estimate what another policy would have done.
//!
//! A key is in the sample if its hash is below a threshold. So all nodes choose the same keys, and together they know
//! every request of each.

use std::{collections::BTreeMap, mem::size_of};

use onceward_core::limits::{EffectiveLimit, EffectiveRule, LocalBucket, PolicySpec};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// How many seconds of the past a sample covers.
pub const SAMPLE_S: u64 = 3_600;
/// The memory budget of one sample. A key that is checked in every second of the hour fits into it.
const BYTES_MAX: usize = 96 << 10;
/// The most steps in which one second of a key's checks is simulated. If it had more checks, each step takes several.
const STEPS_MAX: u64 = 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeySample {
    /// The requests of the sampled keys, by the hash of the key.
    keys: BTreeMap<u64, KeyRequests>,
    /// The sampling threshold. Keys with a greater hash are left out.
    up_to: u64,
    bytes: usize,
    /// When the threshold was last lowered, in seconds since the Unix epoch.
    cut_at_s: u64,
}

/// The recorded requests of one sampled key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct KeyRequests {
    key: String,
    /// The checks in each second that had any, oldest first.
    seconds: Vec<SecondTotals>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct SecondTotals {
    at_s: u64,
    checks: u32,
    cost: u64,
}

/// An estimate of what a policy would have done to the requests of a sample.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PolicyEstimate {
    /// The number of keys in the sample. `keys_in_all` is the estimated number of all keys.
    pub keys: u64,
    pub keys_in_all: u64,
    pub checks: u64,
    pub refused: u64,
}

impl Default for KeySample {
    fn default() -> KeySample {
        KeySample { keys: BTreeMap::new(), up_to: u64::MAX, bytes: 0, cut_at_s: 0 }
    }
}

impl KeyRequests {
    fn bytes(&self) -> usize {
        size_of::<KeyRequests>() + self.key.len() + self.seconds.len() * size_of::<SecondTotals>()
    }
}

impl KeySample {
    pub(crate) fn record(&mut self, key: &str, cost: u64, now_ms: u64) {
        let (hash, now_s) = (xxh3_64(key.as_bytes()), now_ms / 1_000);
        // Reset the threshold once the requests that filled the sample have expired.
        if self.up_to < u64::MAX && now_s.saturating_sub(self.cut_at_s) > SAMPLE_S {
            self.up_to = u64::MAX;
        }
        if hash > self.up_to {
            return;
        }
        let requests =
            self.keys.entry(hash).or_insert_with(|| KeyRequests { key: key.to_owned(), seconds: Vec::new() });
        match requests.seconds.last_mut() {
            // Add to the last second, even if the clock went back a little.
            Some(last) if last.at_s >= now_s => {
                last.checks = last.checks.saturating_add(1);
                last.cost = last.cost.saturating_add(cost);
            }
            _ => {
                let is_new = requests.seconds.is_empty();
                requests.seconds.push(SecondTotals { at_s: now_s, checks: 1, cost });
                self.bytes += if is_new { requests.bytes() } else { size_of::<SecondTotals>() };
                if self.bytes > BYTES_MAX {
                    self.shrink(now_s);
                }
            }
        }
    }

    /// Shrinks the sample by dropping expired requests. If that isn't enough, it lowers the threshold and drops the
    /// keys above it.
    fn shrink(&mut self, now_s: u64) {
        for requests in self.keys.values_mut() {
            requests.seconds.retain(|second| second.at_s + SAMPLE_S > now_s);
        }
        self.keys.retain(|_, requests| !requests.seconds.is_empty());
        self.bytes = self.keys.values().map(KeyRequests::bytes).sum();
        while self.bytes > BYTES_MAX / 4 * 3 && self.keys.len() > 1 {
            let Some((hash, requests)) = self.keys.pop_last() else { return };
            self.bytes -= requests.bytes();
            (self.up_to, self.cut_at_s) = (hash - 1, now_s);
        }
    }

    /// Returns whether the sample would have this key's requests, and has none.
    pub(crate) fn proves_unused(&self, key: &str) -> bool {
        let hash = xxh3_64(key.as_bytes());
        hash <= self.up_to && !self.keys.contains_key(&hash)
    }

    /// Merges another node's sample into this one.
    pub(crate) fn merge(&mut self, other: KeySample) {
        self.up_to = self.up_to.min(other.up_to);
        for (hash, requests) in other.keys {
            let known = self.keys.entry(hash).or_insert_with(|| KeyRequests { key: requests.key, seconds: Vec::new() });
            known.seconds.extend(requests.seconds);
            known.seconds.sort_by_key(|second| second.at_s);
        }
        self.keys.retain(|hash, _| *hash <= self.up_to);
    }

    pub(crate) fn simulate_policy(&self, policy: &PolicySpec, now_ms: u64) -> PolicyEstimate {
        let mut estimate = PolicyEstimate::default();
        for requests in self.keys.values() {
            let recent = requests.seconds.iter().filter(|second| second.at_s + SAMPLE_S > now_ms / 1_000);
            let recent: Vec<SecondTotals> = recent.copied().collect();
            let checks = recent.iter().map(|second| u64::from(second.checks)).sum::<u64>();
            estimate.keys += u64::from(checks > 0);
            estimate.checks += checks;
            estimate.refused += match policy.resolve_rule(&requests.key, None) {
                EffectiveRule::Exempt => 0,
                EffectiveRule::Deny => checks,
                EffectiveRule::Limit(effective_limit) => simulate_denials(&effective_limit, &recent),
            };
        }
        let part = self.up_to as f64 / u64::MAX as f64;
        estimate.keys_in_all = (estimate.keys as f64 / part).round() as u64;
        estimate
    }
}

/// Simulates these requests against a bucket that starts full, and returns how many it would have denied.
fn simulate_denials(effective_limit: &EffectiveLimit, seconds: &[SecondTotals]) -> u64 {
    let Some(first) = seconds.first() else { return 0 };
    let mut bucket = LocalBucket::new(effective_limit, 0);
    // A new bucket starts empty, so begin the simulation after it has had time to fill.
    let full_at_us = effective_limit.time_to_fill_us().saturating_mul(2);
    let mut refused = 0;
    for second in seconds {
        let (checks, cost) = (u64::from(second.checks), (second.cost / u64::from(second.checks)).max(1));
        let steps = checks.min(STEPS_MAX);
        for step in 0..steps {
            let now_us = full_at_us + (second.at_s - first.at_s) * 1_000_000 + step * 1_000_000 / steps;
            let asked = checks * (step + 1) / steps - checks * step / steps;
            let allowed = asked.min(bucket.peek(effective_limit, cost, now_us).remaining / cost);
            if allowed > 0 {
                bucket.take(effective_limit, allowed * cost, now_us);
            }
            refused += asked - allowed;
        }
    }
    refused
}

#[cfg(test)]
mod tests {
    use onceward_core::limits::PolicyDraft;

    use super::*;

    const AT: u64 = 1_800_000_000_000;

    fn policy(rate: &str, burst: u64) -> PolicySpec {
        let draft = PolicyDraft { rate: Some(rate.to_owned()), burst: Some(burst), ..PolicyDraft::default() };
        draft.validate().expect("a policy")
    }

    #[test]
    fn estimate_replays_the_requests_of_the_last_hour_against_a_policy() {
        let mut sample = KeySample::default();
        // One key makes ten requests per second for a minute, and another makes a single request.
        (0..600).for_each(|n| sample.record("busy", 1, AT + n * 100));
        sample.record("calm", 1, AT);
        let now = AT + 60_000;
        let refused = |rate, burst| sample.simulate_policy(&policy(rate, burst), now).refused;
        assert_eq!((refused("10/s", 10), refused("1000/s", 1_000)), (0, 0));
        // The burst admits 5 at first, and then the rate admits 5 per second.
        assert!((290..=300).contains(&refused("5/s", 5)), "{}", refused("5/s", 5));
        assert_eq!(refused("1/d", 100), 500);
        let estimate = sample.simulate_policy(&policy("5/s", 5), now);
        assert_eq!((estimate.keys, estimate.keys_in_all, estimate.checks), (2, 2, 601));
        assert_eq!(sample.simulate_policy(&policy("5/s", 5), now + 3_600_000), PolicyEstimate::default());
    }

    #[test]
    fn a_sample_has_a_bounded_size_and_all_nodes_choose_the_same_keys() {
        let (mut all, mut one, mut other) = (KeySample::default(), KeySample::default(), KeySample::default());
        for n in 0..100_000_u64 {
            let (key, at) = (format!("key-{}", n % 20_000), AT + n * 20);
            all.record(&key, 1, at);
            if n % 3 == 0 { one.record(&key, 1, at) } else { other.record(&key, 1, at) }
        }
        assert!([&all, &one, &other].iter().all(|sample| sample.bytes <= BYTES_MAX && sample.keys.len() > 100));
        one.merge(other);
        let now = AT + 100_000 * 20;
        let limit = policy("1/h", 2);
        let (together, alone) = (one.simulate_policy(&limit, now), all.simulate_policy(&limit, now));
        for estimate in [together, alone] {
            assert!((15_000..=25_000).contains(&estimate.keys_in_all), "{estimate:?}");
            let refused = estimate.refused as f64 / estimate.checks as f64;
            assert!((0.55..=0.6).contains(&refused), "three of five: {estimate:?}");
        }
    }

    #[test]
    fn constantly_active_key_stays_in_the_sample_and_new_keys_are_sampled_later() {
        let mut sample = KeySample::default();
        for second in 0..SAMPLE_S * 2 {
            (0..3).for_each(|key| sample.record(&format!("key-{key}"), 1, AT + second * 1_000));
        }
        let now = AT + SAMPLE_S * 2_000;
        assert!(sample.simulate_policy(&policy("1/s", 1), now).checks >= SAMPLE_S - 1);
        sample.record("later", 1, now + 2 * SAMPLE_S * 1_000);
        assert!(sample.keys.values().any(|requests| requests.key == "later"));
    }
}
