//! Computes what a check's result tells its caller about a bucket: the remaining tokens, the waits and the usage.

use super::PendingDebit;
use crate::format::Format;
use crate::limits::bounds::RESERVATION_RETRY_US;
use crate::limits::counter::Bucket;
use crate::limits::policy::{EffectiveLimit, EffectiveRule};
use crate::limits::results::{BanOrShadowStatus, ItemResult, Usage};

impl Bucket {
    /// Returns the microseconds until the bucket has `tokens`, if nothing else takes any. Returns `None` if it never
    /// will.
    ///
    /// Tokens that multi-shard checks have reserved count as spent now, because nearly all of those checks end within
    /// milliseconds.
    pub(crate) fn wait_us(&self, effective_limit: &EffectiveLimit, tokens: u64) -> Option<u64> {
        if self.held > 0 {
            let mut spent = Bucket { held: 0, ..self.clone() };
            spent.take(effective_limit, self.held);
            return spent.wait_us(effective_limit, tokens);
        }
        let Some(owed) = PendingDebit::merge(self.row_debit, self.pending_debits) else {
            return self.wait_ignoring_debits_us(effective_limit, tokens);
        };
        let before = self.wait_ignoring_debits_us(effective_limit, tokens.saturating_add(owed.tokens));
        before.filter(|&wait_us| self.as_of.plus_us(wait_us) < owed.taken_at).or_else(|| {
            let mut later = Bucket { row_debit: Some(owed), ..self.clone() };
            later.refill_and_pay_row_debit(EffectiveRule::Limit(*effective_limit), owed.taken_at);
            Some(
                later
                    .as_of
                    .since_us(self.as_of)
                    .saturating_add(later.wait_ignoring_debits_us(effective_limit, tokens)?),
            )
        })
    }

    fn wait_ignoring_debits_us(&self, effective_limit: &EffectiveLimit, tokens: u64) -> Option<u64> {
        let reserved = self.reserved_tokens();
        let leased = self.accounting.ledger.reserved.total();
        // Leases usually last a while, so assume that they stay reserved, if the tokens can fit beside them. Otherwise
        // assume that all reservations are spent now.
        if leased > 0 && tokens.saturating_add(reserved) <= effective_limit.burst() {
            return self.fill.wait_us(effective_limit, self.as_of, tokens, reserved);
        }
        let mut spent = self.fill.clone();
        if reserved > 0 {
            spent.spend_reserved(self.as_of, self.as_of, reserved);
        }
        spent.wait_us(effective_limit, self.as_of, tokens, 0)
    }

    /// Returns the `Retry-After` of a denied check, in microseconds. If the cost can only fit after open leases are
    /// settled, which may happen at any time, it is at least a second.
    fn retry_after_us(&self, effective_limit: &EffectiveLimit, cost: u64) -> Option<u64> {
        let needs_settlement = cost.saturating_add(self.accounting.ledger.reserved.total()) > effective_limit.burst();
        self.wait_us(effective_limit, cost).map(|us| if needs_settlement { us.max(RESERVATION_RETRY_US) } else { us })
    }

    /// Returns the microseconds until the bucket is full again, or `u64::MAX` if it never refills.
    pub(crate) fn full_after_us(&self, effective_limit: &EffectiveLimit) -> u64 {
        self.wait_us(effective_limit, effective_limit.burst()).unwrap_or(u64::MAX)
    }

    /// Builds a check's result from the bucket's current state. If the check is not `allowed`, the result says when
    /// `cost` will fit.
    pub(crate) fn to_item_result(
        &self,
        effective_limit: &EffectiveLimit,
        cost: u64,
        allowed: bool,
        format: Format,
    ) -> ItemResult {
        let remaining = self.remaining(effective_limit);
        let has_usage = !format.omits_usage_in_results();
        let result = ItemResult {
            allowed,
            exempt: false,
            limit: effective_limit.burst(),
            remaining,
            retry_after_us: if allowed { Some(0) } else { self.retry_after_us(effective_limit, cost) },
            reset_after_us: self.full_after_us(effective_limit),
            window_us: effective_limit.time_to_fill_us(),
            more_after_us: if has_usage { self.wait_us(effective_limit, remaining + 1) } else { None },
            usage: if has_usage { self.usage(effective_limit, remaining, (!allowed).then_some(cost)) } else { None },
            ban_or_shadow: BanOrShadowStatus::None,
        };
        match self.ban_left_us() {
            Some(left_us) => result.with_ban(left_us),
            None => result,
        }
    }

    fn usage(&self, effective_limit: &EffectiveLimit, remaining: u64, denied: Option<u64>) -> Option<Box<Usage>> {
        let (debt, reserved) = (self.fill.debt(self.as_of, self.reserved_tokens()), self.accounting.leased_tokens());
        if self.accounting.has_no_plan_lease_or_ban() && debt == 0 {
            return None;
        }
        let used = (effective_limit.burst() - remaining).saturating_add(debt).saturating_sub(reserved);
        let is_denied_by_reservations = self.accounting.ban.is_none()
            && denied.is_some_and(|cost| used.saturating_add(cost) <= effective_limit.burst());
        let plan = self.accounting.plan.clone();
        Some(Box::new(Usage { plan, used, reserved, debt, is_denied_by_reservations, ..Usage::default() }))
    }
}
