//! A key's slots under a concurrency limit. The number in use is the total cost of the key's live leases.

use serde::{Deserialize, Serialize};

use super::ledger::Ledger;
use crate::limits::bounds::RESERVATION_RETRY_US;
use crate::limits::results::{ItemResult, Usage, UsageKind};
use crate::time::ShardTime;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slots {
    pub(crate) created_revision: u64,
    /// Increases with each reset and each new row. A lease of an earlier epoch no longer has a slot.
    pub(crate) epoch: u64,
    pub(crate) plan: Option<String>,
    pub(crate) ledger: Ledger,
}

impl Slots {
    pub(crate) fn new(created_revision: u64, plan: Option<&str>, now: ShardTime) -> Slots {
        Slots { created_revision, epoch: now.0, plan: plan.map(str::to_owned), ledger: Ledger::default() }
    }

    pub(crate) fn reset(&mut self, now: ShardTime) {
        (self.epoch, self.ledger) = (now.0.max(self.epoch.saturating_add(1)), Ledger::default());
    }

    pub(crate) fn remaining(&self, limit: u64) -> u64 {
        limit.saturating_sub(self.ledger.reserved.total())
    }

    /// Builds a check's result. Most slots are freed long before their leases expire, so the retry delay is at most
    /// [`RESERVATION_RETRY_US`].
    pub(crate) fn to_item_result(&self, limit: u64, cost: u64, allowed: bool, now: ShardTime) -> ItemResult {
        let leases = &self.ledger.reserved;
        let next_free_us = leases.first_expiry().map(|end| end.since_us(now).min(RESERVATION_RETRY_US));
        let usage =
            Usage { metered: UsageKind::Slots, plan: self.plan.clone(), used: leases.total(), ..Usage::default() };
        ItemResult {
            allowed,
            limit,
            remaining: self.remaining(limit),
            retry_after_us: if allowed { Some(0) } else { next_free_us.filter(|_| cost <= limit) },
            reset_after_us: leases.last_expiry().map_or(0, |end| end.since_us(now)),
            more_after_us: next_free_us,
            usage: Some(Box::new(usage)),
            ..ItemResult::default()
        }
    }
}
