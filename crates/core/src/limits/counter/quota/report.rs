//! Builds a check's result for a quota: the remaining units, the waits and the usage.

use super::{Quota, payment_sources::PaymentSource};
use crate::limits::bounds::{BURST_MAX, RESERVATION_RETRY_US};
use crate::limits::results::{ItemResult, QuotaBreakdown, Usage, UsageKind};

impl Quota {
    /// Returns the microseconds after which `cost` fits into a later period, together with the remaining debt. `None`
    /// means never.
    fn until_cost_fits_us(&self, limit: u64, cost: u64) -> Option<u64> {
        let fresh = limit.saturating_add(self.read.overage_cap);
        let wait_us = |credits: u64| {
            let available = fresh.saturating_add(credits).checked_sub(cost)?;
            let lacking = self.debt(limit).saturating_sub(available);
            let paid = if self.read.overage_pays_debts() { fresh } else { limit };
            let further = if lacking == 0 { 0 } else { (paid > 0).then(|| lacking.div_ceil(paid))? };
            Some(
                self.until_period_end_us()
                    .saturating_add(further.saturating_mul(self.read.longest_period_ms() * 1_000)),
            )
        };
        // Count the credits only if none of them expires before then.
        let then_ms = self.read.date_ms.saturating_add(wait_us(self.credits())? / 1_000);
        if self.accounting.credits.balance(then_ms) == self.credits() { wait_us(self.credits()) } else { wait_us(0) }
    }

    /// Returns the split into allowance, credits and overage, or `None` for a plain quota that has only an allowance.
    fn breakdown(&self, limit: u64) -> Option<QuotaBreakdown> {
        let (prepaid, overage) =
            (self.units_paid_by(PaymentSource::is_credits), self.units_paid_by(PaymentSource::is_overage));
        let beyond = QuotaBreakdown {
            allowance: Some(limit),
            credits: self.credits(),
            prepaid,
            overage,
            overage_cap: self.read.overage_cap,
        };
        Some(beyond)
            .filter(|it| limit == 0 || *it != QuotaBreakdown { allowance: Some(limit), ..QuotaBreakdown::default() })
    }

    pub(crate) fn to_item_result(&self, limit: u64, cost: u64, allowed: bool) -> ItemResult {
        let is_denied_by_reservations = !allowed && self.would_fit_after_refund(limit, cost, self.ledger.total());
        let retry_after_us = match allowed {
            true => Some(0),
            false if is_denied_by_reservations => Some(
                self.until_cost_fits_us(limit, cost).map_or(RESERVATION_RETRY_US, |us| us.min(RESERVATION_RETRY_US)),
            ),
            false => self.until_cost_fits_us(limit, cost),
        };
        let beyond = self.breakdown(limit);
        let parts = beyond.iter().flat_map(|it| [it.credits, it.prepaid, it.overage.max(it.overage_cap)]);
        let capacity = parts.fold(limit, u64::saturating_add).min(BURST_MAX);
        let usage = Usage {
            metered: UsageKind::Quota(self.period),
            plan: self.plan.clone(),
            used: self.used(),
            reserved: self.ledger.total(),
            debt: self.debt(limit),
            is_denied_by_reservations,
            owes_notice: !allowed && self.denial_needs_event(limit, cost),
            beyond,
        };
        let renewed_us = self.until_cost_fits_us(limit, if self.history.is_some() { 1 } else { limit });
        ItemResult {
            allowed,
            exempt: false,
            limit: capacity,
            remaining: self.remaining(limit).min(capacity),
            retry_after_us,
            reset_after_us: renewed_us.unwrap_or_else(|| self.until_period_end_us()),
            window_us: self.period.end_ms.saturating_sub(self.period.start_ms).saturating_mul(1_000),
            more_after_us: self.until_cost_fits_us(limit, 1),
            usage: Some(Box::new(usage)),
            ..ItemResult::default()
        }
    }
}
