//! Counts of allowed and denied checks per time slot.

use std::iter::Sum;

use serde::{Deserialize, Serialize};

/// What became of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Allowed,
    Refused,
    /// A shadow would have denied the check, but let it pass.
    WouldRefuse,
}

/// The numbers of checks in one span of time. Each check is in exactly one of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckCounts {
    pub allowed: u64,
    pub refused: u64,
    /// The checks that a shadow would have denied.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub would_refuse: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl CheckCounts {
    pub fn total(self) -> u64 {
        self.allowed + self.refused + self.would_refuse
    }
}

impl Sum for CheckCounts {
    fn sum<I: Iterator<Item = CheckCounts>>(tallies: I) -> CheckCounts {
        tallies.fold(CheckCounts::default(), |sum, next| CheckCounts {
            allowed: sum.allowed + next.allowed,
            refused: sum.refused + next.refused,
            would_refuse: sum.would_refuse + next.would_refuse,
        })
    }
}

/// A ring buffer of check counts for the most recent time slots, which all have the same length.
#[derive(Debug)]
pub(crate) struct CountsRing {
    slots: Box<[CheckCounts]>,
    slot_ms: u64,
    /// The number of the newest slot, counted from the Unix epoch.
    newest: u64,
}

impl CountsRing {
    pub(crate) fn new(slots: usize, slot_ms: u64) -> CountsRing {
        CountsRing { slots: vec![CheckCounts::default(); slots].into(), slot_ms, newest: 0 }
    }

    pub(crate) fn record(&mut self, verdict: Verdict, now_ms: u64) {
        let number = now_ms / self.slot_ms;
        let len = self.slots.len() as u64;
        let passed = number.saturating_sub(self.newest).min(len);
        for skipped in 0..passed {
            self.slots[((number - skipped) % len) as usize] = CheckCounts::default();
        }
        self.newest = self.newest.max(number);
        // The clock was set back by more than the whole buffer, so all stored counts lie in the future. Discard them.
        if self.newest - number >= len {
            self.slots.fill(CheckCounts::default());
            self.newest = number;
        }
        let slot = &mut self.slots[(number % len) as usize];
        match verdict {
            Verdict::Allowed => slot.allowed += 1,
            Verdict::Refused => slot.refused += 1,
            Verdict::WouldRefuse => slot.would_refuse += 1,
        }
    }

    /// Returns the counts of all slots up to `now_ms`, oldest first.
    pub(crate) fn counts_until(&self, now_ms: u64) -> Vec<CheckCounts> {
        let (now, len) = (now_ms / self.slot_ms, self.slots.len() as u64);
        let slot = |number: u64| {
            let is_known = number <= self.newest && self.newest - number < len;
            if is_known { self.slots[(number % len) as usize] } else { CheckCounts::default() }
        };
        ((now + 1).saturating_sub(len)..=now).map(slot).collect()
    }
}

/// Adds another node's counts to `sum`, slot by slot.
pub(crate) fn merge_counts(sum: &mut Vec<CheckCounts>, other: &[CheckCounts]) {
    if sum.len() < other.len() {
        sum.resize(other.len(), CheckCounts::default());
    }
    for (sum, other) in sum.iter_mut().zip(other) {
        *sum = [*sum, *other].into_iter().sum();
    }
}

#[cfg(test)]
mod tests {
    use onceward_core::codec::{decode, encode};

    use super::*;

    #[test]
    fn counts_have_a_third_number_only_if_it_is_not_zero() {
        let counts = |would_refuse| CheckCounts { allowed: 1, refused: 2, would_refuse };
        assert_eq!([encode(&counts(4)), encode(&counts(0))], [encode(&(1, 2, 4)), encode(&(1, 2))]);
        assert_eq!(decode(&encode(&(1, 2))).ok(), Some(counts(0)));
    }

    #[test]
    fn ring_keeps_the_most_recent_slots_and_clears_old_ones() {
        let mut counts = CountsRing::new(3, 10);
        let allowed =
            |counts: &CountsRing, now| counts.counts_until(now).iter().map(|tally| tally.allowed).collect::<Vec<_>>();
        for at in [100, 105, 110, 129] {
            counts.record(Verdict::Allowed, at);
        }
        assert_eq!(allowed(&counts, 129), [2, 1, 1]);
        assert_eq!(allowed(&counts, 135), [1, 1, 0]);
        assert_eq!(allowed(&counts, 119), [0, 2, 1], "the clock of another node is a bit behind");
        counts.record(Verdict::Allowed, 150);
        assert_eq!(allowed(&counts, 150), [0, 0, 1]);
        counts.record(Verdict::Allowed, 140);
        assert_eq!(allowed(&counts, 150), [0, 1, 1]);
        assert_eq!(allowed(&counts, 1_000), [0, 0, 0]);
        counts.record(Verdict::Allowed, 55);
        assert_eq!(allowed(&counts, 55), [0, 0, 1], "the clock was wrong before");
    }
}
