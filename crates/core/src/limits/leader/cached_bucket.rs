//! One rate-limit bucket in the leader's cache, with the count of tokens that the log doesn't know of yet.

use std::sync::Arc;

use crate::faults::{self, Fault};
use crate::limits::counter::{Bucket, KeyWithPolicy, LeaderChangeHistory};
use crate::limits::policy::{EffectiveLimit, EffectiveRule, PlanChoice, PolicyChain};
use crate::time::ShardTime;

/// When a check has to wait for the tokens that other checks hold, the bucket grants new holds from memory only to
/// checks that are likely to be admitted, for this long. That keeps the waiting check from starving.
const HOLDS_PAUSE_US: u64 = 1_000_000;
/// The bounds on how long a bucket's level waits in memory, once the leader has decided to write it to the log.
const FLUSH_DELAY_US_MIN: u64 = 1_000;
pub(super) const FLUSH_DELAY_US_MAX: u64 = 1_000_000;
/// Once half of a bucket's allowance of unlogged tokens is used, its level is logged within a second. If the rest would
/// last for less than this, or three quarters are used, it is logged sooner.
const URGENT_FLUSH_US: u64 = 20_000;

#[derive(Debug)]
pub(super) struct CachedBucket {
    /// The leader's own copy of the bucket. It includes every admitted check, and follows the newest version of the
    /// policy.
    pub(super) bucket: Bucket,
    pub(super) chain: Arc<PolicyChain>,
    pub(super) effective_limit: EffectiveLimit,
    /// The name of the plan that is assigned to this key, if any.
    pub(super) assigned: Option<String>,
    /// Set while a proposed log entry may move the key to another plan. Its checks go through the log meanwhile.
    pub(super) is_switching: bool,
    /// The most tokens that may be admitted or held from memory without being in the log.
    advance: u64,
    /// The tokens admitted from memory that the replicated row doesn't show, and that the refill hasn't replaced. The
    /// row's level exceeds that of `bucket` by at most this many.
    pub(super) unlogged: u64,
    /// How many of the unlogged tokens are covered by the log entry that has been proposed but not yet applied.
    pub(super) sent: u64,
    /// When the oldest token was admitted that no log entry covers yet. It gives the rate at which the key spends.
    unsent_since: ShardTime,
    /// The total cost that commands in the proposed log entry may take from this bucket. Checks from memory must leave
    /// that much, because those commands are decided only when the entry is applied.
    pub(super) undecided: u64,
    no_holds_until: ShardTime,
    /// Set while a proposed, not yet applied log entry may change this bucket. It can't be evicted then.
    pub(super) is_in_flight: bool,
    /// Set while the bucket is in the queue of those whose levels will be written to the log.
    pub(super) is_queued: bool,
    /// Set if the bucket was chosen for eviction, which must wait until its level is in the log.
    pub(super) is_evicting: bool,
    /// The reference bit of the CLOCK eviction. A check sets it, and a passing sweep clears it.
    pub(super) referenced: bool,
}

/// How urgently the cached level of a bucket must be written to the log.
#[derive(Debug, Clone, Copy)]
pub(super) enum FlushUrgency {
    No,
    /// The next log entry should carry it, but it doesn't justify an entry of its own.
    Piggyback,
    By(ShardTime),
}

impl CachedBucket {
    pub(super) fn new(
        bucket: Bucket,
        key_with_policy: KeyWithPolicy<'_>,
        effective_limit: EffectiveLimit,
        assigned: Option<String>,
    ) -> CachedBucket {
        // A successor may count the key under another plan, so the allowance for unlogged tokens must be safe for all
        // plans. A key with an override has the same limit under every plan, and needs no such cap.
        let has_override = key_with_policy.spec().overrides.contains_key(key_with_policy.key);
        let advance = effective_limit.advance_tokens().min(if has_override {
            u64::MAX
        } else {
            key_with_policy.spec().advance_max()
        });
        CachedBucket {
            advance,
            bucket,
            chain: key_with_policy.chain,
            effective_limit,
            assigned,
            is_switching: false,
            unlogged: 0,
            sent: 0,
            unsent_since: ShardTime::ZERO,
            undecided: 0,
            no_holds_until: ShardTime::ZERO,
            is_in_flight: false,
            is_queued: false,
            is_evicting: false,
            referenced: false,
        }
    }

    /// Returns whether a check that asks for `choice` uses the plan that this bucket is cached under. If not, the check
    /// must go through the log.
    pub(super) fn has_plan(&self, choice: &PlanChoice) -> bool {
        self.chain.unknown_plan(choice).is_none()
            && !choice.needs_counter()
            && self.chain.spec().resolve_plan(choice, self.assigned.as_deref()) == self.bucket.plan()
    }

    /// Refills the bucket until `now`, and stops counting tokens as unlogged once the refill has replaced them.
    ///
    /// For example, a full bucket that admits 3 tokens and refills again agrees with its stored row, so it needs no log
    /// entry. Only the refill until the leader lease was last `renewed` counts for this, because a new leader may be
    /// spending any later refill.
    pub(super) fn refresh(&mut self, leader_history: &LeaderChangeHistory, renewed: ShardTime, now: ShardTime) {
        let limit = EffectiveRule::Limit(self.effective_limit);
        let certain = if faults::active(Fault::RefillBeyondLease) { now } else { renewed };
        if self.unlogged > 0 && !self.is_in_flight && self.bucket.as_of <= certain {
            self.bucket.refill_and_pay_debits(limit, &self.chain, leader_history, certain);
            self.unlogged = self.unlogged.min(self.bucket.deficit(&self.effective_limit));
        }
        self.bucket.refill_and_pay_debits(limit, &self.chain, leader_history, now);
    }

    /// Returns whether `cost` may be admitted from memory. It must keep the tokens that a crash could lose within the
    /// bucket's allowance, and leave enough for the commands that are already on their way through the log.
    pub(super) fn may_admit(&self, cost: u64) -> bool {
        let at_risk = if faults::active(Fault::CountUntilSent) { self.unsent_tokens() } else { self.unlogged };
        at_risk + self.bucket.held + cost <= self.advance
            && (self.undecided == 0
                || self.undecided.saturating_add(cost) <= self.bucket.remaining(&self.effective_limit))
    }

    /// Takes an admitted cost, and returns how soon the bucket's level should be written to the log.
    ///
    /// Making a log entry is about fifty times as expensive as adding one more bucket's level to it. So a bucket asks
    /// for an entry as late as its rate of spending allows, and joins other buckets' entries if it would soon need its
    /// own.
    pub(super) fn take(&mut self, cost: u64) -> FlushUrgency {
        let now = self.bucket.as_of;
        if self.unsent_tokens() == 0 {
            self.unsent_since = now;
        }
        // This may leave a debt: held tokens can be gone by the time they are committed, if a lease was settled above
        // its estimate.
        self.bucket.charge(&self.effective_limit, cost);
        self.unlogged += cost;
        let unsent = self.unsent_tokens();
        if unsent <= (self.advance / 4).max(1) {
            return FlushUrgency::No;
        }
        let rest = self.advance.saturating_sub(self.unlogged);
        let rest_lasts_us = now.since_us(self.unsent_since).saturating_mul(rest) / unsent;
        if unsent <= self.advance / 2 {
            if rest_lasts_us < FLUSH_DELAY_US_MAX { FlushUrgency::Piggyback } else { FlushUrgency::No }
        } else if 4 * unsent > 3 * self.advance || rest_lasts_us < URGENT_FLUSH_US {
            FlushUrgency::By(now.plus_us((rest_lasts_us / 3).clamp(FLUSH_DELAY_US_MIN, FLUSH_DELAY_US_MAX)))
        } else {
            FlushUrgency::By(now.plus_us(FLUSH_DELAY_US_MAX))
        }
    }

    pub(super) fn unsent_tokens(&self) -> u64 {
        self.unlogged.saturating_sub(self.sent)
    }

    /// Returns whether the replicated row is up to date, with no tokens admitted or held only in memory.
    pub(super) fn is_fully_logged(&self) -> bool {
        self.unlogged == 0 && self.bucket.held == 0
    }

    /// Restricts new holds from memory for a while, so that they don't starve a check that waits for the current ones
    /// to end.
    pub(super) fn pause_holds(&mut self) {
        self.no_holds_until = self.bucket.as_of.plus_us(HOLDS_PAUSE_US);
    }

    pub(super) fn accepts_holds(&self) -> bool {
        self.bucket.as_of >= self.no_holds_until
    }
}
