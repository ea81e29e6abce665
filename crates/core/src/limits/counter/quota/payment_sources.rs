//! Tracks which source paid for each unit of a quota's count, in the order in which the units were charged.

use std::{mem::discriminant, ops::Range};

use serde::{Deserialize, Serialize};

use crate::limits::bounds::SOURCES_MAX;

/// A way to pay for a unit of a quota. The variants are ordered from the cheapest to the most expensive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum PaymentSource {
    /// The allowance of this period or, for a debt, that of a later one.
    Allowance,
    Credits {
        expires_ms: u64,
    },
    Overage,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PaymentSources(pub(crate) Vec<(PaymentSource, u64)>);

/// A marker for credits that were spent and then revoked. It counts as always expired, so giving it back returns
/// nothing to the key.
const FORFEITED: PaymentSource = PaymentSource::Credits { expires_ms: 0 };

impl FromIterator<(PaymentSource, u64)> for PaymentSources {
    fn from_iter<I: IntoIterator<Item = (PaymentSource, u64)>>(parts: I) -> PaymentSources {
        PaymentSources(parts.into_iter().collect())
    }
}

impl PaymentSources {
    /// Returns the sources of a count that consists only of a carried-over debt.
    pub(super) fn from_debt(debt: u64) -> PaymentSources {
        (debt > 0).then_some((PaymentSource::Allowance, debt)).into_iter().collect()
    }

    /// Removes the `units` with the most expensive sources, latest first, and returns them.
    pub(crate) fn pop_most_expensive(&mut self, mut units: u64) -> PaymentSources {
        let mut free = PaymentSources::default();
        while let Some(most_expensive) = self.0.iter().map(|(source, _)| *source).max().filter(|_| units > 0) {
            let part = self.pop(units, |source| source == most_expensive);
            units -= part.sum(PaymentSource::is_any);
            free.0.extend(part.0);
        }
        free
    }

    /// Adds the units of `other` without keeping their order. Unlike [`PaymentSources::append`], it never merges
    /// credits with different expiries.
    pub(super) fn merge(&mut self, other: PaymentSources) {
        for (source, units) in other.0 {
            match self.0.iter_mut().find(|(own, _)| *own == source) {
                Some((_, sum)) => *sum = sum.saturating_add(units),
                None => self.0.push((source, units)),
            }
        }
    }

    pub(crate) fn pop_latest(&mut self, units: u64) -> PaymentSources {
        self.pop(units, PaymentSource::is_any)
    }

    /// Reassigns up to `units` of the earliest overage to the source `by`, and returns how many it reassigned.
    pub(crate) fn reassign_overage(&mut self, by: PaymentSource, units: u64) -> u64 {
        let covered = self.sum(PaymentSource::is_overage).min(units);
        self.reassign_units(PaymentSource::Overage, 0..units, by);
        covered
    }

    /// Marks `units` of the spent credits with this expiry as revoked, so that they can't be given back. They are the
    /// ones just before the last `later` units.
    pub(super) fn mark_credits_revoked(&mut self, expires_ms: u64, later: u64, units: u64) {
        let credits = PaymentSource::Credits { expires_ms };
        let end = self.sum(|source| source == credits).saturating_sub(later);
        self.reassign_units(credits, end.saturating_sub(units)..end, FORFEITED);
    }

    /// Reassigns some units of the source `target` to the source `by`. `positions` counts only the units of `target`.
    fn reassign_units(&mut self, target: PaymentSource, positions: Range<u64>, by: PaymentSource) {
        let mut passed = 0_u64;
        for (source, own) in std::mem::take(&mut self.0) {
            let replaceable = if source == target { own } else { 0 };
            let [start, end] =
                [positions.start, positions.end].map(|position| position.saturating_sub(passed).min(replaceable));
            passed = passed.saturating_add(replaceable);
            self.push(source, start);
            self.push(by, end - start);
            self.push(source, own - end);
        }
    }

    pub(crate) fn push(&mut self, source: PaymentSource, units: u64) {
        match self.0.last_mut() {
            _ if units == 0 => {}
            Some((last, sum)) if *last == source => *sum = sum.saturating_add(units),
            _ => self.0.push((source, units)),
        }
        if self.0.len() > SOURCES_MAX {
            self.merge_oldest();
        }
    }

    /// Shortens the list by merging the first two entries that have the same kind of source.
    fn merge_oldest(&mut self) {
        let kind = |at: usize| (discriminant(&self.0[at].0), self.0[at].0 == FORFEITED);
        let mut pairs = (1..self.0.len()).flat_map(|later| (0..later).map(move |earlier| (earlier, later)));
        let (earlier, later) = pairs.find(|&(one, other)| kind(one) == kind(other)).expect("there are four kinds");
        let (_, units) = self.0.remove(later);
        self.0[earlier].1 = self.0[earlier].1.saturating_add(units);
    }

    pub(crate) fn append(&mut self, later: PaymentSources) {
        later.0.into_iter().for_each(|(source, units)| self.push(source, units));
    }

    /// Removes the last `units` whose source satisfies `is_selected`, and returns them.
    pub(crate) fn pop(&mut self, mut units: u64, is_selected: impl Fn(PaymentSource) -> bool) -> PaymentSources {
        let mut popped = Vec::new();
        for (source, own) in self.0.iter_mut().rev().filter(|(source, _)| is_selected(*source)) {
            let part = units.min(*own);
            (units, *own) = (units - part, *own - part);
            popped.extend((part > 0).then_some((*source, part)));
        }
        self.0.retain(|&(_, units)| units > 0);
        PaymentSources(popped)
    }

    pub(crate) fn sum(&self, is_selected: impl Fn(PaymentSource) -> bool) -> u64 {
        self.0.iter().filter(|(source, _)| is_selected(*source)).fold(0, |sum, (_, units)| sum.saturating_add(*units))
    }

    /// Returns the entries that credits paid for, as pairs of an expiry date and a number of units.
    pub(crate) fn credits(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().filter_map(|&(source, units)| match source {
            PaymentSource::Credits { expires_ms } => Some((expires_ms, units)),
            PaymentSource::Allowance | PaymentSource::Overage => None,
        })
    }
}

impl PaymentSource {
    pub(crate) fn is_any(self) -> bool {
        true
    }

    pub(crate) fn is_allowance(self) -> bool {
        self == PaymentSource::Allowance
    }

    pub(super) fn is_credits(self) -> bool {
        matches!(self, PaymentSource::Credits { .. })
    }

    /// Returns whether these are credits that the key gets back when an estimate is lowered.
    pub(super) fn is_returnable_credit(self) -> bool {
        self.is_credits() && self != FORFEITED
    }

    pub(super) fn is_overage(self) -> bool {
        self == PaymentSource::Overage
    }
}
