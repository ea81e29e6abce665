//! The parts of a count that may still come back. Each ends by itself, so nothing has to run for a slot to become free.

use serde::{Deserialize, Serialize};

use crate::time::ShardTime;

/// A lease ends up to this fraction of its length late.
const END_FRACTION: u64 = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The costs of leases.
    pub(crate) reserved: Ending,
    /// The costs of holds that have no lease.
    pub(crate) held: Ending,
    /// The part of `reserved` whose holds are not settled yet.
    pub(crate) held_reserved: Ending,
}

/// Amounts by ascending end. Ends are rounded, so the list stays short however many leases there are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ending(Vec<(ShardTime, u64)>);

impl Ledger {
    pub(crate) fn lapse(&mut self, now: ShardTime) {
        for ending in [&mut self.reserved, &mut self.held, &mut self.held_reserved] {
            ending.0.retain(|&(end, _)| end > now);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.reserved.0.is_empty() && self.held.0.is_empty() && self.held_reserved.0.is_empty()
    }

    /// Returns the list for a hold with or without a lease.
    pub(crate) fn holds(&mut self, is_leased: bool) -> &mut Ending {
        if is_leased { &mut self.held_reserved } else { &mut self.held }
    }

    /// Returns what comes back if all holds are aborted.
    pub(crate) fn in_holds(&self) -> u64 {
        self.held.total().saturating_add(self.held_reserved.total())
    }

    /// Returns all that is not known to be spent.
    pub(crate) fn total(&self) -> u64 {
        self.reserved.total().saturating_add(self.held.total())
    }
}

impl Ending {
    /// Returns the end of something that begins `now` and lasts for at least `length_us`.
    pub(crate) fn end(now: ShardTime, length_us: u64) -> ShardTime {
        let step = 1 << (length_us / END_FRACTION).max(1).ilog2();
        ShardTime(now.plus_us(length_us).0.div_ceil(step).saturating_mul(step))
    }

    pub(crate) fn add(&mut self, end: ShardTime, amount: u64) {
        match self.0.binary_search_by_key(&end, |&(end, _)| end) {
            Ok(at) => self.0[at].1 = self.0[at].1.saturating_add(amount),
            Err(at) => self.0.insert(at, (end, amount)),
        }
    }

    /// Removes an amount, unless it has ended.
    pub(crate) fn remove(&mut self, end: ShardTime, amount: u64) {
        let Ok(at) = self.0.binary_search_by_key(&end, |&(end, _)| end) else { return };
        self.0[at].1 = self.0[at].1.saturating_sub(amount);
        if self.0[at].1 == 0 {
            self.0.remove(at);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.iter().fold(0, |sum, &(_, amount)| sum.saturating_add(amount))
    }

    pub(crate) fn first_end(&self) -> Option<ShardTime> {
        self.0.first().map(|&(end, _)| end)
    }

    pub(crate) fn last_end(&self) -> Option<ShardTime> {
        self.0.last().map(|&(end, _)| end)
    }
}
