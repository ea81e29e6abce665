//! The fallback's bounded memory: for each bucket, the rule from its last result, and its count in an outage.
//!
//! When it is full, the least recently used entry goes. But a rule never pushes out a running count, so that traffic
//! between two outages gives nobody fresh tokens.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

/// The most rules and counts together.
const ENTRIES_MAX: usize = 50_000;
/// The shortest time between two searches for counts that have ended. Each visits all counts.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The tokens that a bucket has used in a fixed window.
#[derive(Clone, Copy)]
pub(super) struct Count {
    pub began: Instant,
    pub window: Duration,
    pub used: u64,
}

impl Count {
    pub(super) fn time_left(&self, now: Instant) -> Duration {
        self.window.saturating_sub(now - self.began)
    }
}

pub(super) struct KeyMemory<R> {
    rules: Lru<R>,
    counts: Lru<Count>,
    /// A counter of accesses, which orders the entries of both maps.
    uses: u64,
    swept_at: Option<Instant>,
}

/// A map that knows the order in which its entries were last used.
struct Lru<V> {
    entries: HashMap<u64, (V, u64)>,
    buckets_by_use: BTreeMap<u64, u64>,
}

impl<R> Default for KeyMemory<R> {
    fn default() -> KeyMemory<R> {
        KeyMemory { rules: Lru::new(), counts: Lru::new(), uses: 0, swept_at: None }
    }
}

impl<R: Copy> KeyMemory<R> {
    pub(super) fn rule(&mut self, bucket: u64) -> Option<R> {
        self.rules.get(bucket, &mut self.uses)
    }

    /// Returns the count of a bucket, unless its window has ended.
    pub(super) fn count(&mut self, bucket: u64, now: Instant) -> Option<Count> {
        self.counts.get(bucket, &mut self.uses).filter(|count| !count.time_left(now).is_zero())
    }

    pub(super) fn set_rule(&mut self, bucket: u64, rule: R, now: Instant) {
        self.rules.insert(bucket, rule, &mut self.uses);
        if self.is_too_large(now) {
            self.rules.remove_oldest();
        }
    }

    pub(super) fn set_count(&mut self, bucket: u64, count: Count, now: Instant) {
        self.counts.insert(bucket, count, &mut self.uses);
        if self.is_too_large(now) {
            if self.rules.oldest_use() < self.counts.oldest_use() {
                self.rules.remove_oldest();
            } else {
                self.counts.remove_oldest();
            }
        }
    }

    pub(super) fn forget_rule(&mut self, bucket: u64) {
        self.rules.remove(bucket);
    }

    pub(super) fn forget_count(&mut self, bucket: u64) {
        self.counts.remove(bucket);
    }

    fn len(&self) -> usize {
        self.rules.entries.len() + self.counts.entries.len()
    }

    /// Returns whether an entry has to go, although the counts that have ended are removed first.
    fn is_too_large(&mut self, now: Instant) -> bool {
        if self.len() > ENTRIES_MAX && self.swept_at.is_none_or(|at| now - at >= SWEEP_INTERVAL) {
            self.swept_at = Some(now);
            for (_, (_, used)) in self.counts.entries.extract_if(|_, (count, _)| count.time_left(now).is_zero()) {
                self.counts.buckets_by_use.remove(&used);
            }
        }
        self.len() > ENTRIES_MAX
    }
}

impl<V> Lru<V> {
    fn new() -> Lru<V> {
        Lru { entries: HashMap::new(), buckets_by_use: BTreeMap::new() }
    }

    fn get(&mut self, bucket: u64, uses: &mut u64) -> Option<V>
    where
        V: Copy,
    {
        let (value, _) = *self.entries.get(&bucket)?;
        self.insert(bucket, value, uses);
        Some(value)
    }

    fn insert(&mut self, bucket: u64, value: V, uses: &mut u64) {
        *uses += 1;
        if let Some((_, used)) = self.entries.insert(bucket, (value, *uses)) {
            self.buckets_by_use.remove(&used);
        }
        self.buckets_by_use.insert(*uses, bucket);
    }

    fn remove(&mut self, bucket: u64) {
        if let Some((_, used)) = self.entries.remove(&bucket) {
            self.buckets_by_use.remove(&used);
        }
    }

    fn oldest_use(&self) -> u64 {
        self.buckets_by_use.first_key_value().map_or(u64::MAX, |(used, _)| *used)
    }

    fn remove_oldest(&mut self) {
        if let Some((_, bucket)) = self.buckets_by_use.pop_first() {
            self.entries.remove(&bucket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: u64 = ENTRIES_MAX as u64;

    #[test]
    fn memory_is_bounded_and_rules_push_out_no_running_count() {
        let (mut memory, now) = (KeyMemory::default(), Instant::now());
        let count = Count { began: now, window: Duration::from_mins(1), used: 1 };
        memory.set_count(0, count, now);
        (0..=FULL).for_each(|bucket| memory.set_rule(bucket, (), now));
        assert!(memory.count(0, now).is_some() && memory.rule(1).is_none() && memory.rule(2).is_some());

        for bucket in 1..=FULL {
            memory.set_count(bucket, count, now);
            assert!(memory.count(0, now).is_some(), "a count that is in use stays");
        }
        memory.set_rule(0, (), now);
        assert!(memory.count(1, now).is_none() && memory.count(2, now).is_some() && memory.rule(0).is_none());
        let indexed = memory.rules.buckets_by_use.len() + memory.counts.buckets_by_use.len();
        assert_eq!([memory.len(), indexed], [ENTRIES_MAX; 2]);

        memory.set_rule(0, (), now + count.window);
        assert_eq!((memory.len(), memory.rule(0)), (1, Some(())), "counts that have ended make room");
    }
}
