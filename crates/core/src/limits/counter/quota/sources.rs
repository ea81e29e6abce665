//! Says what has paid for the units of a count, in the order in which they were taken. The last units come back first.
//! So an estimate that comes back leaves no overage and no spent credit behind, and it changes nothing about earlier
//! units.

use std::mem::discriminant;

use serde::{Deserialize, Serialize};

use crate::limits::bounds::SOURCES_MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Source {
    /// The allowance of this period, or as a debt that of a later one.
    Allowance,
    Credits {
        expires_ms: u64,
    },
    Overage,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sources(Vec<(Source, u64)>);

impl Sources {
    pub(super) fn push(&mut self, source: Source, units: u64) {
        match self.0.last_mut() {
            _ if units == 0 => {}
            Some((last, sum)) if *last == source => *sum = sum.saturating_add(units),
            _ => self.0.push((source, units)),
        }
        if self.0.len() > SOURCES_MAX {
            self.join_oldest();
        }
    }

    /// Joins the first two parts that have the same kind of source.
    fn join_oldest(&mut self) {
        let kind = |at: usize| discriminant(&self.0[at].0);
        let mut pairs = (1..self.0.len()).flat_map(|later| (0..later).map(move |earlier| (earlier, later)));
        let (earlier, later) = pairs.find(|&(one, other)| kind(one) == kind(other)).expect("there are three kinds");
        let (_, units) = self.0.remove(later);
        self.0[earlier].1 = self.0[earlier].1.saturating_add(units);
    }

    pub(super) fn append(&mut self, later: Sources) {
        later.0.into_iter().for_each(|(source, units)| self.push(source, units));
    }

    /// Removes the last `units` whose source is meant, and returns them.
    pub(super) fn pop(&mut self, mut units: u64, is_meant: impl Fn(Source) -> bool) -> Sources {
        let mut popped = Vec::new();
        for (source, own) in self.0.iter_mut().rev().filter(|(source, _)| is_meant(*source)) {
            let part = units.min(*own);
            (units, *own) = (units - part, *own - part);
            popped.extend((part > 0).then_some((*source, part)));
        }
        self.0.retain(|&(_, units)| units > 0);
        Sources(popped)
    }

    pub(super) fn sum(&self, is_meant: impl Fn(Source) -> bool) -> u64 {
        self.0.iter().filter(|(source, _)| is_meant(*source)).fold(0, |sum, (_, units)| sum.saturating_add(*units))
    }

    /// Returns the expiries and the units of the credits.
    pub(super) fn credits(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().filter_map(|&(source, units)| match source {
            Source::Credits { expires_ms } => Some((expires_ms, units)),
            Source::Allowance | Source::Overage => None,
        })
    }
}

impl Source {
    pub(super) fn is_any(self) -> bool {
        true
    }

    pub(super) fn is_allowance(self) -> bool {
        self == Source::Allowance
    }

    pub(super) fn is_credits(self) -> bool {
        matches!(self, Source::Credits { .. })
    }

    pub(super) fn is_overage(self) -> bool {
        self == Source::Overage
    }
}
