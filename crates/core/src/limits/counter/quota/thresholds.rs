//! Publishes an event when a key's usage reaches a percentage of its allowance. Each threshold is published once in a
//! period, and again only under a higher limit.

use super::Quota;
use crate::limits::{LimitEvent, LimitNotice, counter::KeyWithPolicy};

impl Quota {
    /// Returns the policy's thresholds that can still be published under this limit, as a bit set in which bit n stands
    /// for n %.
    fn unpublished_thresholds(&self, limit: u64) -> u128 {
        let under_less = self.history.iter().flat_map(|it| &it.published_under_limit).filter(|(_, then)| *then < limit);
        self.read.thresholds
            & under_less.fold(!self.published_thresholds, |bits, (percent, _)| bits | 1 << percent.min(&100))
    }

    /// Marks these thresholds as published under this limit.
    pub(crate) fn mark_published(&mut self, thresholds: u128, limit: u64) {
        self.published_thresholds |= thresholds;
        if let Some(history) = &mut self.history {
            history.published_under_limit.retain(|(percent, _)| thresholds & 1 << percent.min(&100) == 0);
            history.published_under_limit.extend(percentages_from_bits(thresholds).map(|percent| (percent, limit)));
        }
    }

    /// Returns whether denying `cost` has to publish an event.
    pub(crate) fn denial_needs_event(&self, limit: u64, cost: u64) -> bool {
        self.denial_reaches_threshold(limit, cost) || self.shortage_events_for_denial(cost).contains(&true)
    }

    /// Returns whether denying `cost` has to publish the threshold of 100 %.
    fn denial_reaches_threshold(&self, limit: u64, cost: u64) -> bool {
        // The denial of a cost that could never fit doesn't show that the quota is used up.
        let can_fit = cost <= limit || limit == 0 || self.history.is_none();
        can_fit
            && self.unpublished_thresholds(limit) & 1 << 100 != 0
            && !self.would_fit_after_refund(limit, cost, self.ledger.total())
    }

    /// Returns an event for each threshold that is newly reached, and marks those as published.
    pub(crate) fn take_threshold_events(
        &mut self,
        key_with_policy: &KeyWithPolicy<'_>,
        limit: u64,
        refused: Option<u64>,
    ) -> Vec<LimitNotice> {
        let is_refused = refused.is_some_and(|cost| self.denial_reaches_threshold(limit, cost));
        let (untold, used) = (self.unpublished_thresholds(limit), self.used());
        let used_percent = (u128::from(used.min(self.taken)) * 100).checked_div(limit.into()).unwrap_or(0).min(100);
        let reached = untold & (((2 << used_percent) - 1) | u128::from(is_refused) << 100);
        let Some(date) = self.read.date.clone().filter(|_| reached != 0) else { return Vec::new() };
        self.mark_published(reached, limit);
        let notice = |threshold| {
            let (plan, period) = (self.plan.clone(), self.period);
            let event = LimitEvent::ThresholdReached { plan, threshold, limit, used, period };
            date.build_limit_notice(self.read.date_ms, key_with_policy, event)
        };
        percentages_from_bits(reached).map(notice).collect()
    }
}

fn percentages_from_bits(bits: u128) -> impl Iterator<Item = u8> {
    (1..=100).filter(move |percent| bits & 1 << percent != 0)
}
