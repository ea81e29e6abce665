//! A key's slots under a concurrency limit. The slots in use are the costs of the leases that have not ended.

use serde::{Deserialize, Serialize};

use super::{ItemResult, Metered, Usage, bounds::RETURN_RETRY_US, pending::Pending};
use crate::time::ShardTime;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Slots {
    pub(super) created_revision: u64,
    /// A reset and a new row begin another one. A lease of an earlier epoch has no slot.
    pub(super) epoch: u64,
    pub(super) plan: Option<String>,
    pub(super) pending: Pending,
}

impl Slots {
    pub(super) fn new(created_revision: u64, plan: Option<&str>, now: ShardTime) -> Slots {
        Slots { created_revision, epoch: now.0, plan: plan.map(str::to_owned), pending: Pending::default() }
    }

    pub(super) fn reset(&mut self, now: ShardTime) {
        (self.epoch, self.pending) = (now.0.max(self.epoch.saturating_add(1)), Pending::default());
    }

    pub(super) fn left(&self, limit: u64) -> u64 {
        limit.saturating_sub(self.pending.reserved.total())
    }

    /// Returns whether `cost` would fit if so many slots were freed.
    pub(super) fn fits_without(&self, limit: u64, cost: u64, freed: u64) -> bool {
        self.pending.reserved.total().saturating_sub(freed).saturating_add(cost) <= limit
    }

    /// Most slots are freed long before their leases end, so no wait is longer than [`RETURN_RETRY_US`].
    pub(super) fn report(&self, limit: u64, cost: u64, allowed: bool, now: ShardTime) -> ItemResult {
        let leases = &self.pending.reserved;
        let next_free_us = leases.first_end().map(|end| end.since_us(now).min(RETURN_RETRY_US));
        let usage =
            Usage { metered: Metered::Slots, plan: self.plan.clone(), used: leases.total(), ..Usage::default() };
        ItemResult {
            allowed,
            exempt: false,
            limit,
            remaining: self.left(limit),
            retry_after_us: if allowed { Some(0) } else { next_free_us.filter(|_| cost <= limit) },
            reset_after_us: leases.last_end().map_or(0, |end| end.since_us(now)),
            window_us: 0,
            more_after_us: next_free_us,
            usage: Some(Box::new(usage)),
        }
    }
}
