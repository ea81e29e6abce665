//! The parts of a count that may still come back. Each ends by itself, so nothing has to run for a slot to become free.

use serde::{Deserialize, Serialize};

use crate::time::ShardTime;

/// A lease ends up to this fraction of its length late.
const END_FRACTION: u64 = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pending {
    /// The costs of leases.
    pub(super) reserved: Ending,
    /// The costs of holds that have no lease.
    pub(super) held: Ending,
    /// The part of `reserved` whose holds are not settled yet.
    pub(super) held_reserved: Ending,
}

/// Amounts by ascending end. Ends are rounded, so the list stays short however many leases there are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ending(Vec<(ShardTime, u64)>);

impl Pending {
    pub(super) fn lapse(&mut self, now: ShardTime) {
        for ending in [&mut self.reserved, &mut self.held, &mut self.held_reserved] {
            ending.0.retain(|&(end, _)| end > now);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reserved.0.is_empty() && self.held.0.is_empty() && self.held_reserved.0.is_empty()
    }

    /// Returns the list for a hold with or without a lease.
    pub(super) fn holds(&mut self, is_leased: bool) -> &mut Ending {
        if is_leased { &mut self.held_reserved } else { &mut self.held }
    }

    /// Returns what comes back if all holds are aborted.
    pub(super) fn in_holds(&self) -> u64 {
        self.held.total().saturating_add(self.held_reserved.total())
    }

    /// Returns all that is not known to be spent.
    pub(super) fn total(&self) -> u64 {
        self.reserved.total().saturating_add(self.held.total())
    }
}

impl Ending {
    /// Returns the end of something that begins `now` and lasts for at least `length_us`.
    pub(super) fn end(now: ShardTime, length_us: u64) -> ShardTime {
        let step = 1 << (length_us / END_FRACTION).max(1).ilog2();
        ShardTime(now.plus_us(length_us).0.div_ceil(step).saturating_mul(step))
    }

    pub(super) fn add(&mut self, end: ShardTime, amount: u64) {
        match self.0.binary_search_by_key(&end, |&(end, _)| end) {
            Ok(at) => self.0[at].1 = self.0[at].1.saturating_add(amount),
            Err(at) => self.0.insert(at, (end, amount)),
        }
    }

    /// Removes an amount, unless it has ended.
    pub(super) fn remove(&mut self, end: ShardTime, amount: u64) {
        let Ok(at) = self.0.binary_search_by_key(&end, |&(end, _)| end) else { return };
        self.0[at].1 = self.0[at].1.saturating_sub(amount);
        if self.0[at].1 == 0 {
            self.0.remove(at);
        }
    }

    pub(super) fn total(&self) -> u64 {
        self.0.iter().fold(0, |sum, &(_, amount)| sum.saturating_add(amount))
    }

    pub(super) fn first_end(&self) -> Option<ShardTime> {
        self.0.first().map(|&(end, _)| end)
    }

    pub(super) fn last_end(&self) -> Option<ShardTime> {
        self.0.last().map(|&(end, _)| end)
    }
}
