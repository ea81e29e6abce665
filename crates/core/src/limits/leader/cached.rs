//! One bucket in the leader's memory.

use std::sync::Arc;

use crate::faults::{self, Fault};
use crate::limits::counter::{Bucket, Subject, Succession};
use crate::limits::policy::{Allowance, PlanChoice, PolicyChain, Terms};
use crate::time::ShardTime;

/// After a check has waited for the holds on a bucket, the bucket takes no new hold in memory for this long.
const HOLDS_PAUSE_US: u64 = 1_000_000;
/// The least and the most time from when a fill is worth logging until an entry is made for it.
const LOG_AFTER_US_MIN: u64 = 1_000;
pub(super) const LOG_AFTER_US_MAX: u64 = 1_000_000;
/// If half of an advance lasts for less than this, its entry can't wait for the third quarter.
const HURRY_US: u64 = 20_000;

#[derive(Debug)]
pub(super) struct CachedBucket {
    /// It has everything that was admitted, and follows the newest revision of `chain`.
    pub(super) bucket: Bucket,
    pub(super) chain: Arc<PolicyChain>,
    pub(super) terms: Terms,
    /// The plan in the key's assignment.
    pub(super) assigned: Option<String>,
    /// The entry in flight may change the bucket's plan, so nothing is answered meanwhile.
    pub(super) is_switching: bool,
    advance: u64,
    /// The level in the rows exceeds that of `bucket` by at most this many tokens.
    pub(super) unlogged: u64,
    /// The part of them that the entry in flight has.
    pub(super) sent: u64,
    /// When the first of the others was admitted.
    unsent_since: ShardTime,
    /// The costs of checks and holds in the entry in flight. They are decided when it is applied.
    pub(super) undecided: u64,
    no_holds_until: ShardTime,
    /// The entry in flight names the bucket.
    pub(super) is_named: bool,
    /// It is in the list of buckets whose fills are to be logged.
    pub(super) is_due: bool,
    /// It leaves the memory once its fill is logged.
    pub(super) is_leaving: bool,
    pub(super) was_asked: bool,
}

/// How soon the fill of a bucket should be logged.
#[derive(Debug, Clone, Copy)]
pub(super) enum Log {
    No,
    /// The next entry should take it along, but none is made for it.
    WithOthers,
    By(ShardTime),
}

impl CachedBucket {
    pub(super) fn new(bucket: Bucket, of: Subject<'_>, terms: Terms, assigned: Option<String>) -> CachedBucket {
        // An override is the same under every plan.
        let has_override = of.spec().overrides.contains_key(of.key);
        let advance = terms.advance().min(if has_override { u64::MAX } else { of.spec().advance_max() });
        CachedBucket {
            advance,
            bucket,
            chain: of.chain,
            terms,
            assigned,
            is_switching: false,
            unlogged: 0,
            sent: 0,
            unsent_since: ShardTime::ZERO,
            undecided: 0,
            no_holds_until: ShardTime::ZERO,
            is_named: false,
            is_due: false,
            is_leaving: false,
            was_asked: false,
        }
    }

    /// Returns whether an item with this choice is counted under the plan that the bucket has.
    pub(super) fn has_plan(&self, choice: &PlanChoice) -> bool {
        self.chain.unknown_plan(choice).is_none()
            && !choice.needs_counter()
            && self.chain.spec().plan(choice, self.assigned.as_deref()) == self.bucket.plan()
    }

    /// Brings the bucket to `now`. Unlogged tokens that had come back when the lease was `renewed` no longer count: no
    /// row can be fuller than full. A later refill may be a successor's to give away.
    pub(super) fn refresh(&mut self, succession: &Succession, renewed: ShardTime, now: ShardTime) {
        let limit = Allowance::Limit(self.terms);
        let certain = if faults::active(Fault::RefillBeyondLease) { now } else { renewed };
        if self.unlogged > 0 && !self.is_named && self.bucket.as_of <= certain {
            self.bucket.go_on(limit, &self.chain, succession, certain);
            self.unlogged = self.unlogged.min(self.bucket.lacks(&self.terms));
        }
        self.bucket.go_on(limit, &self.chain, succession, now);
    }

    /// Returns whether a cost may be admitted before it is logged.
    pub(super) fn may_admit(&self, cost: u64) -> bool {
        let at_risk = if faults::active(Fault::CountUntilSent) { self.unsent() } else { self.unlogged };
        at_risk + self.bucket.held + cost <= self.advance
            && (self.undecided == 0 || self.undecided.saturating_add(cost) <= self.bucket.left(&self.terms))
    }

    /// Takes tokens, and returns how soon the fill should be logged. An entry costs as much as fifty fills, so one is
    /// asked for as late as the bucket's pace allows, and it takes along the buckets that would need the next one.
    pub(super) fn take(&mut self, cost: u64) -> Log {
        let now = self.bucket.as_of;
        if self.unsent() == 0 {
            self.unsent_since = now;
        }
        // A hold may no longer fit when it is spent, because a settle has charged more than its estimate.
        self.bucket.charge(&self.terms, cost);
        self.unlogged += cost;
        let unsent = self.unsent();
        if unsent <= (self.advance / 4).max(1) {
            return Log::No;
        }
        let rest = self.advance.saturating_sub(self.unlogged);
        let rest_lasts_us = now.since_us(self.unsent_since).saturating_mul(rest) / unsent;
        if unsent <= self.advance / 2 {
            if rest_lasts_us < LOG_AFTER_US_MAX { Log::WithOthers } else { Log::No }
        } else if 4 * unsent > 3 * self.advance || rest_lasts_us < HURRY_US {
            Log::By(now.plus_us((rest_lasts_us / 3).clamp(LOG_AFTER_US_MIN, LOG_AFTER_US_MAX)))
        } else {
            Log::By(now.plus_us(LOG_AFTER_US_MAX))
        }
    }

    pub(super) fn unsent(&self) -> u64 {
        self.unlogged.saturating_sub(self.sent)
    }

    /// Returns whether the rows say all that there is to say of the bucket.
    pub(super) fn is_drained(&self) -> bool {
        self.unlogged == 0 && self.bucket.held == 0
    }

    /// A check waits for the holds, so no new ones may get before it.
    pub(super) fn pause_holds(&mut self) {
        self.no_holds_until = self.bucket.as_of.plus_us(HOLDS_PAUSE_US);
    }

    pub(super) fn takes_holds(&self) -> bool {
        self.bucket.as_of >= self.no_holds_until
    }
}
