//! Statistics about recent rate-limit checks, kept in a bounded amount of memory.
//!
//! Each node records the checks that it has answered. The reports of all nodes can be merged.
//!
//! Recording a check only appends it to its thread's [`buffer`]. A thread whose buffer is full drains all buffers into
//! the statistics, unless another thread is already doing that (flat combining). Every reader drains them too, and so
//! sees all checks.
//!
//! - [`busiest`]: the keys with the most checks, and those with the most denials
//! - [`counts`]: allowed and denied checks over time
//! - [`day_count`]: the number of one key's denials in the last day
//! - [`refusals`]: the keys that were denied in the last day
//! - [`sample`]: all requests of a sample of keys in the last hour, and what another policy would have done to them

mod buffer;
mod busiest;
mod counts;
mod day_count;
mod refusals;
mod sample;

use std::collections::{BTreeMap, HashMap};

use onceward_core::limits::{DenialReason, PolicySpec};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use thread_local::ThreadLocal;

use buffer::CheckBuffer;
use busiest::BusiestKeys;
pub use busiest::{KEYS_SHOWN, KeyRate};
pub use counts::CheckCounts;
use counts::{CountsRing, Verdict};
use refusals::RefusalTable;
pub use refusals::{KeyMatch, REFUSALS_KEPT_MS, REFUSALS_SHOWN, RefusalFilter, RefusalList, RefusalSearch, RefusedKey};
use sample::KeySample;
pub use sample::{PolicyEstimate, SAMPLE_S};

const SECONDS: usize = 300;
const MINUTES: usize = 60;
/// The most policies for which the last hour is tracked. Beyond that, the least recently checked one is evicted. Each
/// takes up to 100 kB.
const POLICIES_MAX: usize = 200;
/// A thread tries to drain the buffers when its own holds this many checks, or is [`BUFFER_MS`] old.
const BUFFER_FULL: usize = 128;
const BUFFER_MS: u64 = 250;
/// When its buffer holds this many checks, a thread blocks until it can drain the buffers.
const BUFFER_MAX: usize = 4_096;

/// One node's statistics about its rate-limit checks. All times are wall-clock milliseconds, so that the time slots of
/// different nodes line up.
#[derive(Debug)]
pub struct TrafficStats {
    pending: ThreadLocal<Mutex<CheckBuffer>>,
    aggregates: Mutex<Aggregates>,
}

#[derive(Debug)]
struct Aggregates {
    busiest: BusiestKeys,
    seconds: CountsRing,
    policies: HashMap<String, PolicyStats>,
    refusals: RefusalTable,
    /// Empty buffers, which are swapped with the threads' buffers when those are drained.
    spares: Vec<CheckBuffer>,
}

#[derive(Debug)]
struct PolicyStats {
    minutes: CountsRing,
    sample: KeySample,
    checked_at_ms: u64,
}

/// A report of the current traffic: the requests per second, and the busiest and most denied keys.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LiveReport {
    /// The allowed and denied requests in each second of the last five minutes, oldest first.
    pub seconds: Vec<CheckCounts>,
    /// The keys with the most checks, busiest first.
    pub busiest: Vec<KeyRate>,
    pub refused: Vec<KeyRate>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckOutcome {
    Allowed,
    /// The check was denied. The reason is `None` if the policy failed closed while its shard was unavailable.
    Denied(Option<DenialReason>),
}

/// One item of a rate-limit check, with its outcome.
#[derive(Debug, Clone, Copy)]
pub struct CheckedItem<'c> {
    pub policy: &'c str,
    pub key: &'c str,
    pub plan: Option<&'c str>,
    /// Whether the check named its plan explicitly, so that an assignment wouldn't change it.
    pub names_plan: bool,
    pub cost: u64,
    pub outcome: CheckOutcome,
    /// Whether the policy is in shadow mode, so that a denial didn't stop the request.
    pub is_shadow: bool,
}

impl CheckedItem<'_> {
    fn verdict(&self) -> Verdict {
        match self.outcome {
            CheckOutcome::Allowed => Verdict::Allowed,
            CheckOutcome::Denied(_) if self.is_shadow => Verdict::WouldRefuse,
            CheckOutcome::Denied(_) => Verdict::Refused,
        }
    }
}

/// A report of one policy's checks in the last hour.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HourReport {
    /// The allowed and denied checks in each minute, oldest first.
    pub minutes: Vec<CheckCounts>,
    sample: KeySample,
}

impl Default for TrafficStats {
    fn default() -> TrafficStats {
        let (busiest, policies, refusals, spares) = Default::default();
        let aggregates = Aggregates { busiest, seconds: CountsRing::new(SECONDS, 1_000), policies, refusals, spares };
        TrafficStats { pending: ThreadLocal::new(), aggregates: Mutex::new(aggregates) }
    }
}

impl TrafficStats {
    /// Records the outcome of each item of a request. The request counts as denied if an enforced item is.
    pub fn record<'c>(&self, items: impl IntoIterator<Item = CheckedItem<'c>>, now_ms: u64) {
        self.with_thread_buffer(now_ms, |pending| {
            let mut is_refused = false;
            for checked in items {
                is_refused |= checked.verdict() == Verdict::Refused;
                pending.push_item(checked, now_ms);
            }
            pending.push_request(if is_refused { Verdict::Refused } else { Verdict::Allowed }, now_ms);
        });
    }

    /// Records an item that was checked separately from its request, without counting another request.
    pub fn record_separate_item(&self, checked: CheckedItem<'_>, now_ms: u64) {
        self.with_thread_buffer(now_ms, |pending| pending.push_item(checked, now_ms));
    }

    fn with_thread_buffer(&self, now_ms: u64, push: impl FnOnce(&mut CheckBuffer)) {
        let own = self.pending.get_or_default();
        let mut pending = own.lock();
        // Buffers are drained whole, in the order of their first checks. That keeps all checks roughly in order only if
        // each buffer spans a short time.
        let is_old = pending.since_ms.is_some_and(|since_ms| since_ms.abs_diff(now_ms) >= BUFFER_MS);
        if is_old || pending.len() >= BUFFER_FULL {
            let must_wait = pending.len() >= BUFFER_MAX || (is_old && pending.len() < BUFFER_FULL);
            drop(pending);
            if let Some(mut aggregates) =
                if must_wait { Some(self.aggregates.lock()) } else { self.aggregates.try_lock() }
            {
                aggregates.drain_buffers(&self.pending);
            }
            pending = own.lock();
        }
        push(&mut pending);
    }

    /// Drains all buffers, and returns the locked statistics, which then include every recorded check.
    fn aggregates(&self) -> MutexGuard<'_, Aggregates> {
        let mut aggregates = self.aggregates.lock();
        aggregates.drain_buffers(&self.pending);
        aggregates
    }

    pub fn refusals(&self, search: &RefusalSearch, now_ms: u64) -> RefusalList {
        self.aggregates().refusals.find_matching(search, now_ms)
    }

    pub fn live_report(&self, now_ms: u64) -> LiveReport {
        let aggregates = self.aggregates();
        let (busiest, refused) = aggregates.busiest.top_rates(now_ms);
        LiveReport { seconds: aggregates.seconds.counts_until(now_ms), busiest, refused }
    }

    /// Returns the allowed and denied checks of each policy in the last hour, by policy name.
    pub fn policies(&self, now_ms: u64) -> BTreeMap<String, CheckCounts> {
        let total = |(name, policy_stats): (&String, &PolicyStats)| {
            (name.clone(), policy_stats.minutes.counts_until(now_ms).into_iter().sum::<CheckCounts>())
        };
        self.aggregates().policies.iter().map(total).collect()
    }

    /// Returns the report of a policy's last hour. It is empty if the policy was not checked.
    pub fn hour_report(&self, policy: &str, now_ms: u64) -> HourReport {
        let aggregates = self.aggregates();
        aggregates.policies.get(policy).map_or_else(HourReport::default, |policy_stats| HourReport {
            minutes: policy_stats.minutes.counts_until(now_ms),
            sample: policy_stats.sample.clone(),
        })
    }
}

impl Aggregates {
    /// Drains the buffers of all threads into the statistics. Each is locked only while it is swapped for an empty one.
    fn drain_buffers(&mut self, buffers: &ThreadLocal<Mutex<CheckBuffer>>) {
        let mut taken = std::mem::take(&mut self.spares);
        for (at, buffer) in buffers.iter().enumerate() {
            if at == taken.len() {
                taken.push(CheckBuffer::default());
            }
            std::mem::swap(&mut taken[at], &mut *buffer.lock());
        }
        taken.sort_unstable_by_key(|pending| pending.since_ms);
        for pending in &mut taken {
            pending.items().for_each(|(checked, at_ms)| self.count_item(checked, at_ms));
            pending.requests().iter().for_each(|&(verdict, at_ms)| self.seconds.record(verdict, at_ms));
            pending.clear();
        }
        self.spares = taken;
    }

    fn count_item(&mut self, checked: CheckedItem<'_>, at_ms: u64) {
        let CheckedItem { policy, key, cost, outcome, is_shadow, .. } = checked;
        self.busiest.record(policy, key, if is_shadow { CheckOutcome::Allowed } else { outcome }, at_ms);
        if let CheckOutcome::Denied(reason) = outcome {
            self.refusals.record(checked, reason, at_ms);
        }
        let policy_stats = match self.policies.get_mut(policy) {
            Some(policy_stats) => policy_stats,
            None => self.insert_policy(policy),
        };
        policy_stats.checked_at_ms = at_ms;
        policy_stats.minutes.record(checked.verdict(), at_ms);
        policy_stats.sample.record(key, cost, at_ms);
    }

    fn insert_policy(&mut self, policy: &str) -> &mut PolicyStats {
        let oldest =
            self.policies.iter().min_by_key(|(_, aggregates)| aggregates.checked_at_ms).map(|(name, _)| name.clone());
        if let Some(oldest) = oldest.filter(|_| self.policies.len() >= POLICIES_MAX) {
            self.policies.remove(&oldest);
        }
        self.policies.entry(policy.to_owned()).or_insert_with(|| PolicyStats {
            minutes: CountsRing::new(MINUTES, 60_000),
            sample: KeySample::default(),
            checked_at_ms: 0,
        })
    }
}

impl LiveReport {
    /// Merges another node's report into this one.
    pub fn merge(&mut self, other: LiveReport) {
        counts::merge_counts(&mut self.seconds, &other.seconds);
        busiest::merge_rates(&mut self.busiest, other.busiest);
        busiest::merge_rates(&mut self.refused, other.refused);
    }
}

impl HourReport {
    /// Merges another node's report into this one.
    pub fn merge(&mut self, other: HourReport) {
        counts::merge_counts(&mut self.minutes, &other.minutes);
        self.sample.merge(other.sample);
    }

    /// Returns true if the key certainly had no check in the last hour. With many keys, that is known only for a few.
    pub fn proves_unused(&self, key: &str) -> bool {
        self.sample.proves_unused(key)
    }

    /// Estimates, from a sample of the keys, what `policy` would have done to the requests of the last hour.
    pub fn simulate_policy(&self, policy: &PolicySpec, now_ms: u64) -> PolicyEstimate {
        self.sample.simulate_policy(policy, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(crate) fn checked<'c>(policy: &'c str, key: &'c str, outcome: CheckOutcome) -> CheckedItem<'c> {
        CheckedItem { policy, key, plan: None, names_plan: false, cost: 1, outcome, is_shadow: false }
    }

    #[test]
    fn checks_recorded_while_the_statistics_are_locked_are_not_lost() {
        let (traffic, at) = (TrafficStats::default(), 1_800_000_000_000);
        let note = |count: usize| {
            std::thread::scope(|scope| {
                for _ in 0..4 {
                    scope.spawn(|| {
                        (0..count).for_each(|_| traffic.record([checked("a", "k", CheckOutcome::Allowed)], at))
                    });
                }
            });
        };
        let reader = traffic.aggregates.lock();
        // A new thread may inherit the buffer of one that has exited.
        note(BUFFER_MAX / 4);
        drop(reader);
        note(10_000);
        assert_eq!(traffic.policies(at)["a"].allowed, BUFFER_MAX as u64 + 40_000);
    }

    #[test]
    fn a_check_is_counted_for_its_key_its_second_and_its_policy() {
        let (one, other) = (TrafficStats::default(), TrafficStats::default());
        let at = 1_800_000_000_000;
        one.record([checked("api", "a/b", CheckOutcome::Allowed)], at);
        one.record([checked("api", "a/b", CheckOutcome::Denied(Some(DenialReason::Quota)))], at + 1);
        other.record([checked("api", "a/b", CheckOutcome::Denied(Some(DenialReason::Quota)))], at + 500);
        other.record([checked("login", "x", CheckOutcome::Allowed)], at + 1_000);
        let mut now = one.live_report(at + 1_000);
        now.merge(other.live_report(at + 1_000));
        let refused: Vec<_> = now.refused.iter().map(|rate| (rate.policy.as_str(), rate.key.as_str())).collect();
        assert_eq!(refused, [("api", "a/b")]);
        assert_eq!(now.busiest.len(), 2);
        assert_eq!(
            now.seconds[SECONDS - 2..],
            [
                CheckCounts { allowed: 1, refused: 2, would_refuse: 0 },
                CheckCounts { allowed: 1, refused: 0, would_refuse: 0 }
            ]
        );
        assert_eq!(other.policies(at + 1_000)["login"], CheckCounts { allowed: 1, refused: 0, would_refuse: 0 });
        let mut hour = one.hour_report("api", at);
        hour.merge(other.hour_report("api", at));
        assert_eq!(
            hour.minutes.iter().copied().sum::<CheckCounts>(),
            CheckCounts { allowed: 1, refused: 2, would_refuse: 0 }
        );
        assert_eq!(one.hour_report("unknown", at), HourReport::default());
    }

    #[test]
    fn a_request_counts_once_and_is_denied_by_any_of_its_limits() {
        let (traffic, items) = (TrafficStats::default(), ["a", "b", "c", "d"]);
        let answers = [
            CheckOutcome::Allowed,
            CheckOutcome::Denied(Some(DenialReason::Slots)),
            CheckOutcome::Denied(None),
            CheckOutcome::Allowed,
        ];
        traffic.record(items.into_iter().zip(answers).map(|(policy, it)| checked(policy, "k", it)), 1_000_000);
        let now = traffic.live_report(1_000_000);
        assert_eq!(
            now.seconds.into_iter().sum::<CheckCounts>(),
            CheckCounts { allowed: 0, refused: 1, would_refuse: 0 }
        );
        assert_eq!(
            now.refused.iter().map(|it| (&*it.policy, it.reason)).collect::<Vec<_>>(),
            [("b", Some(DenialReason::Slots)), ("c", None)]
        );
    }

    #[test]
    fn least_recently_checked_policy_is_evicted_at_the_limit() {
        let traffic = TrafficStats::default();
        (0..=POLICIES_MAX as u64)
            .for_each(|n| traffic.record([checked(&n.to_string(), "k", CheckOutcome::Allowed)], n));
        let policies = traffic.policies(300);
        assert_eq!(
            (policies.len(), policies.contains_key("0"), policies.contains_key("1")),
            (POLICIES_MAX, false, true)
        );
    }
}
