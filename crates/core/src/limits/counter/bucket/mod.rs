//! The stored state of one key under a rate limit: its level, and the tokens that are reserved in it.
//!
//! # Problem
//!
//! A shard has millions of buckets. Time passes, policies change and leaders crash, and each of these affects all of
//! them. The shard can't rewrite every row each time.
//!
//! # Technique
//!
//! Buckets are updated lazily. A row says what the level was at the time `as_of`, under which revision of its policy.
//! When the bucket is next used, [`Bucket::catch_up`] replays in order what has happened since:
//!
//! - the refill;
//! - changes of the policy;
//! - *debits*: after a leader's crash, every bucket is charged the most that this leader could have admitted without
//!   logging it, which is the bucket's *advance*;
//! - the expiry of *claims*: reserved tokens, which the bucket lists in its *ledger*. A *lease* reserves the estimated
//!   cost of a running call until that is settled. A *hold* reserves the cost of a check that spans several shards
//!   until all have decided. An expired claim counts as spent.
//!
//! # Invariant
//!
//! Catching up late gives the same level as updating the row at each event. The exception is a very old row: a shard
//! remembers only its recent debits and policy changes, and for older ones the bucket assumes the case with the fewest
//! tokens. So laziness never admits too much.
//!
//! # Example
//!
//! Under `100/min`, a bucket refills 5 tokens in 3 s and has an advance of 12. Its row has 20 tokens at 0 s. A new
//! leader starts at 4 s, so a debit is due at 6 s. At 4.8 s, the level is 28, but 12 are withheld for the debit, so a
//! check can take 16. If the next use is at 12 s instead, the bucket refills to 30 by 6 s, pays 12, and refills to 28.

mod ban;
mod report;

use serde::{Deserialize, Serialize, Serializer};

pub(crate) use self::ban::Ban;
use super::{Claim, ClaimPurpose, FillLevel, KeyWithPolicy, LeaderChangeHistory, ledger::Ledger};
use crate::faults::{self, Fault};
use crate::format::Format;
use crate::limits::bounds::BURST_MAX;
use crate::limits::policy::{Algorithm, EffectiveLimit, EffectiveRule, PolicyChain};
use crate::limits::results::CheckVerdict;
use crate::replay::{Grant, RowAdvance};
use crate::{codec, time::ShardTime};

/// The key under which a policy's default bucket is evaluated. Keys without a row start as copies of that bucket. No
/// real key is empty, so no override applies to it.
pub(crate) const DEFAULT_KEY: &str = "";

/// The state of one key under a token bucket or a sliding window. Keys that were never used or have refilled have no
/// stored row, and [`Bucket::without_row`] builds their state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The revision at which the policy was created. If it differs from the policy's, the row belongs to a deleted
    /// policy of the same name, and is ignored.
    pub(crate) created_revision: u64,
    /// The revision of the policy that the level was last computed under. Later changes have yet to be replayed.
    revision: u64,
    /// Increases with each reset of the key. Tokens taken before a reset can't be refunded after it.
    pub(crate) epoch: u64,
    /// The time up to which the refill and all other events have been applied.
    pub(crate) as_of: ShardTime,
    pub(crate) fill: FillLevel,
    /// The tokens that [legacy holds](crate::replay::LegacyHold) have reserved, ordered by expiry time.
    pub(crate) grants: Vec<Grant>,
    #[serde(default)]
    pub(crate) advance: Option<RowAdvance>,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(crate) accounting: BucketAccounting,
    /// A deduction that has yet to be made, for what a previous leader may have admitted under this row's `advance`
    /// without logging it.
    #[serde(skip)]
    pub(crate) row_debit: Option<PendingDebit>,
    /// The sum of the deductions for crashed leaders that fall due after `as_of`. These tokens can't be admitted
    /// meanwhile.
    #[serde(skip)]
    pending_debits: Option<PendingDebit>,
    /// The tokens that undecided multi-shard checks have reserved in the leader's memory. The level still includes
    /// them.
    #[serde(skip)]
    pub(crate) held: u64,
    /// How many tokens have been deducted for crashed leaders since this row was loaded.
    #[serde(skip)]
    pub(crate) taken_by_debits: u64,
}

/// The optional parts of a bucket's row: its plan, its reservations and its ban. The row leaves them out while all have
/// their defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct BucketAccounting {
    /// The plan whose limit the level is computed under, or `None` for the policy's default limit.
    pub(crate) plan: Option<String>,
    /// The unsettled leases of old rows. Their estimates were charged at once instead of being reserved, and they are
    /// only listed here for the later correction.
    pub(crate) listed: Ledger,
    #[serde(default)]
    ledger: Ledger,
    #[serde(default)]
    pub(crate) plan_state: PlanState,
    /// The due time of a deduction for a crashed leader, and how many tokens changes of plan have charged this key for
    /// the deductions up to that one. It keeps repeated plan changes from paying twice.
    #[serde(default)]
    paid_at_switches: Option<(ShardTime, u64)>,
    /// When the first reservation was made since the row was created or reset. An older reservation belongs to a row
    /// that has expired, even if its epoch is the same, and must not be refunded here.
    #[serde(default)]
    claims_since: Option<ShardTime>,
    /// A time span, and how many of the tokens refilled in it have been attributed to leases that were settled after
    /// their expiry.
    #[serde(default)]
    refilled_late: Option<(ShardTime, ShardTime, u64)>,
    /// The key's ban, if it is still in force at `as_of`.
    #[serde(default)]
    pub(crate) ban: Option<Ban>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PlanState {
    #[default]
    InUse,
    /// The row was written by a policy change, which didn't know the key's plan. The next command that uses the row
    /// supplies the plan, or none. The key counts as having had that all along, so it isn't a change of plans.
    Unknown,
    /// The key has lost its plan, and the policy denies it now. The bucket keeps refilling under the lost plan's limit.
    Withdrawn,
}

/// Omits trailing fields that have their defaults, so that a row which uses none of them keeps the bytes that older
/// releases wrote.
impl Serialize for BucketAccounting {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let BucketAccounting { plan, listed, ledger, plan_state, paid_at_switches, claims_since, refilled_late, ban } =
            self;
        match (ledger.is_empty(), plan_state, paid_at_switches, claims_since) {
            _ if ban.is_some() => {
                (plan, listed, ledger, plan_state, paid_at_switches, claims_since, refilled_late, ban)
                    .serialize(serializer)
            }
            (true, PlanState::InUse, None, None) => (plan, listed).serialize(serializer),
            _ if refilled_late.is_none() => {
                (plan, listed, ledger, plan_state, paid_at_switches, claims_since).serialize(serializer)
            }
            _ => {
                (plan, listed, ledger, plan_state, paid_at_switches, claims_since, refilled_late).serialize(serializer)
            }
        }
    }
}

impl BucketAccounting {
    /// Returns whether the key has no plan, lease or ban, so that its results need no usage details unless it is in
    /// debt. Holds of multi-shard checks are too brief to count.
    fn has_no_plan_lease_or_ban(&self) -> bool {
        self.plan.is_none() && self.listed.is_empty() && self.ledger.reserved.total() == 0 && self.ban.is_none()
    }

    /// Returns how many `unused` tokens of an expired lease the refill has already given back during `since_expiry`, so
    /// that a late settlement doesn't refund them again. Each refilled token is attributed to at most one lease.
    fn attribute_refill_to_expired_lease(
        &mut self,
        effective_limit: &EffectiveLimit,
        since_expiry: std::ops::Range<ShardTime>,
        unused: u64,
    ) -> u64 {
        let overlapping = self.refilled_late.filter(|(_, until, _)| since_expiry.start < *until);
        let (from, claimed) =
            overlapping.map_or((since_expiry.start, 0), |(from, _, got)| (from.min(since_expiry.start), got));
        let since = |start| effective_limit.tokens_refilled_in(since_expiry.end.since_us(start));
        let own = unused.min(since(since_expiry.start)).min(since(from).saturating_sub(claimed));
        if own > 0 {
            self.refilled_late = Some((from, since_expiry.end, claimed + own));
        }
        own
    }

    fn leased_tokens(&self) -> u64 {
        self.listed.reserved.total().saturating_add(self.ledger.reserved.total())
    }
}

/// A scheduled deduction from a bucket, for the tokens that a previous leader may have admitted without logging them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingDebit {
    pub(crate) tokens: u64,
    /// When the tokens are deducted. Until then they stay in the bucket, but no check may take them.
    pub(crate) taken_at: ShardTime,
}

impl PendingDebit {
    /// Merges two scheduled deductions into one, which is due at the later of their times.
    fn merge(one: Option<PendingDebit>, other: Option<PendingDebit>) -> Option<PendingDebit> {
        let (Some(one), Some(other)) = (one, other) else { return one.or(other) };
        Some(PendingDebit {
            tokens: one.tokens.saturating_add(other.tokens),
            taken_at: one.taken_at.max(other.taken_at),
        })
    }
}

impl Bucket {
    /// Builds the state of a key that has no stored row.
    ///
    /// Usually that is a copy of its plan's `default` bucket. A key with an override, or whose plan has no default
    /// bucket, was full when the policy last changed. Either way, it pays for the leaders that have crashed since.
    pub(crate) fn without_row(
        key_with_policy: &KeyWithPolicy<'_>,
        plan: Option<&str>,
        default: Option<Bucket>,
        leader_history: &LeaderChangeHistory,
        now: ShardTime,
    ) -> Bucket {
        let (chain, counted, pays) =
            (&*key_with_policy.chain, key_with_policy.counter_rule(plan), !faults::active(Fault::DebitOnlyRows));
        if let Some(mut bucket) =
            default.filter(|_| pays && !key_with_policy.spec().overrides.contains_key(key_with_policy.key))
        {
            bucket.catch_up(chain, DEFAULT_KEY, leader_history, now);
            return bucket;
        }
        let paying = counted.effective_limit().filter(|effective_limit| pays && effective_limit.advance_tokens() > 0);
        let since = |effective_limit: EffectiveLimit| {
            ShardTime(now.0.saturating_sub(effective_limit.debit_recovery_us())).max(chain.changed_at())
        };
        let mut bucket = Bucket {
            created_revision: chain.created_revision,
            revision: chain.revision(),
            as_of: paying.map_or(now, since).min(now),
            accounting: BucketAccounting { plan: plan.map(str::to_owned), ..BucketAccounting::default() },
            ..Bucket::default()
        };
        bucket.refill_and_pay_debits(counted, chain, leader_history, now);
        bucket
    }

    /// Brings the bucket up to `now`, by replaying in order the policy changes, the deductions for crashed leaders and
    /// the expiry of reservations since its last update. Returns whether the policy has changed in between.
    pub(crate) fn catch_up(
        &mut self,
        chain: &PolicyChain,
        key: &str,
        leader_history: &LeaderChangeHistory,
        now: ShardTime,
    ) -> bool {
        self.schedule_row_debit(leader_history);
        let lagged = self.revision != chain.revision();
        if lagged {
            self.replay_policy_changes(chain, key, leader_history);
            self.revision = chain.revision();
        }
        self.refill_and_pay_debits(chain.spec().counter_rule(key, self.plan()), chain, leader_history, now);
        lagged
    }

    fn replay_policy_changes(&mut self, chain: &PolicyChain, key: &str, leader_history: &LeaderChangeHistory) {
        let course = chain.rule_history(key, self.plan(), self.revision);
        let mut before = course.first;
        for &(stamp, counted) in &course.then {
            // The shard may have forgotten which limit applied in this span. Then assume the worst: nothing refilled,
            // and any leader's crash emptied the bucket.
            let loses_all = before.is_none() && leader_history.has_debit_within(self.as_of, stamp);
            self.refill_and_pay_debits(before.unwrap_or(EffectiveRule::Deny), chain, leader_history, stamp);
            if loses_all {
                self.take(&chain.spec().default_limit(), BURST_MAX);
            }
            // A full bucket stays full under the next limit, even a larger one. That is only safe if no tokens are
            // reserved and no deduction is pending.
            if matches!(before, Some(EffectiveRule::Limit(_))) && self.has_no_reservations_or_row_debit() {
                self.fill.normalize_if_full(self.as_of);
            }
            if let EffectiveRule::Limit(effective_limit) = counted {
                self.convert_algorithm_without_debt(chain, &effective_limit);
                self.fill.change_limit(&effective_limit, self.as_of, self.reserved_tokens());
            }
            before = Some(counted);
        }
    }

    /// Refills the bucket until `until` under one unchanging limit, and applies the deductions for crashed leaders that
    /// fall due on the way. Later ones are noted as pending.
    pub(crate) fn refill_and_pay_debits(
        &mut self,
        rule: EffectiveRule,
        chain: &PolicyChain,
        leader_history: &LeaderChangeHistory,
        until: ShardTime,
    ) {
        self.pending_debits = None;
        let debits = leader_history.debits_after(self.as_of);
        if let EffectiveRule::Limit(effective_limit) = rule
            && !debits.is_empty()
            && let advance @ 1.. = effective_limit.advance_tokens()
        {
            if let Some(due) = leader_history.forgotten_debit_after(self.as_of)
                && !chain.had_escrow_off(self.as_of, due)
            {
                self.refill_and_pay_row_debit(rule, due.min(until));
                self.take(&effective_limit, effective_limit.burst());
            }
            for &due in debits.iter().filter(|&&due| !chain.had_escrow_off(ShardTime(due.0.saturating_sub(1)), due)) {
                let debit = PendingDebit { tokens: advance, taken_at: due };
                if due > until {
                    self.pending_debits = PendingDebit::merge(self.pending_debits, Some(debit));
                } else {
                    self.pay_row_debit(rule, due);
                    self.pay_debit(&effective_limit, debit);
                }
            }
        }
        self.refill_and_pay_row_debit(rule, until);
        self.accounting.listed.expire(until);
        let is_forgotten =
            faults::active(Fault::ForgetBan) && rule.effective_limit().is_some_and(|it| self.full_after_us(&it) == 0);
        self.accounting.ban.take_if(|ban| ban.until <= self.as_of || is_forgotten);
    }

    pub(crate) fn plan(&self) -> Option<&str> {
        self.accounting.plan.as_deref()
    }

    /// Moves the bucket to another plan. `without_row` is the state that an unused key has under that plan.
    ///
    /// The tokens already used stay used, and any that exceed the new capacity become a debt. Tokens reserved in the
    /// leader's memory count as used.
    pub(crate) fn switch_plan(
        &mut self,
        key_with_policy: &KeyWithPolicy<'_>,
        without_row: &Bucket,
        leader_history: &LeaderChangeHistory,
        format: Format,
    ) {
        let (from, to) =
            (key_with_policy.effective_limit(self.plan()), key_with_policy.effective_limit(without_row.plan()));
        let is_alike = key_with_policy.counter_rule(self.plan()) == key_with_policy.counter_rule(without_row.plan());
        (self.accounting.plan, self.accounting.plan_state) = (without_row.accounting.plan.clone(), PlanState::InUse);
        let held = std::mem::take(&mut self.held);
        self.charge(&from, held);
        if is_alike {
            return;
        }
        // A crashed leader may have admitted unlogged tokens under either plan, so the key pays the deduction of both.
        // What it has paid is recorded, so that switching back and forth doesn't charge it again.
        let debit =
            leader_history.debits_after(ShardTime::ZERO).last().copied().filter(|_| !format.has_inexact_debits());
        let before =
            self.accounting.paid_at_switches.filter(|(due, _)| Some(*due) == debit).map_or(0, |(_, tokens)| tokens);
        let pending_debits = self.pending_debits.map_or(0, |pending_debits| pending_debits.tokens);
        let mut paid = self.take_up_to(&from, pending_debits.saturating_sub(before));
        if faults::active(Fault::SwitchRefills) {
            self.fill = FillLevel::Full;
        }
        self.convert_algorithm_without_debt(&key_with_policy.chain, &to);
        self.fill.switch_plan(&to, self.as_of, self.reserved_tokens());
        paid += self.take_up_to(&to, without_row.deficit(&to).saturating_sub(before));
        self.accounting.paid_at_switches =
            debit.map(|due| (due, before.saturating_add(paid))).filter(|(_, tokens)| *tokens > 0);
        self.refill_and_pay_debits(EffectiveRule::Limit(to), &key_with_policy.chain, leader_history, self.as_of);
    }

    /// Returns how many tokens the bucket would have if its limit changed to `effective_limit` now.
    pub(crate) fn remaining_under_limit(&self, effective_limit: &EffectiveLimit) -> u64 {
        let mut fill = self.fill.clone();
        fill.change_limit(effective_limit, self.as_of, self.reserved_tokens());
        fill.remaining(effective_limit, self.as_of, self.reserved_tokens())
    }

    /// Takes at most `tokens`, but no more than the bucket has. Returns how many it took.
    fn take_up_to(&mut self, effective_limit: &EffectiveLimit, tokens: u64) -> u64 {
        let tokens = tokens.min(self.fill.remaining(effective_limit, self.as_of, self.reserved_tokens()));
        self.charge(effective_limit, tokens);
        tokens
    }

    /// Returns whether settling a lease at `cost` must wait, because the part above its estimate would use tokens that
    /// a previous leader or an undecided check may still admit. The deduction for a previous leader stops at zero, so
    /// the key would escape part of its debt.
    pub(crate) fn must_delay_settlement(&self, effective_limit: &EffectiveLimit, claim: &Claim, cost: u64) -> bool {
        !claim.is_listed
            && (self.pending_debits.is_some() || self.held > 0)
            && cost.saturating_sub(claim.cost) > self.remaining(effective_limit)
    }

    /// Refills the bucket until a deduction for a crashed leader is due, and then deducts it.
    pub(crate) fn pay_debit(&mut self, effective_limit: &EffectiveLimit, debit: PendingDebit) {
        self.refill(EffectiveRule::Limit(*effective_limit), debit.taken_at);
        if !faults::active(Fault::ForgetAdvance) {
            self.take(effective_limit, debit.tokens);
            self.taken_by_debits = self.taken_by_debits.saturating_add(debit.tokens);
        }
    }

    /// Refills the bucket until `until`. It stops at each reservation's expiry, because reserved tokens lower the level
    /// that a refill can reach, and count as spent once they expire.
    pub(crate) fn refill(&mut self, rule: EffectiveRule, until: ShardTime) {
        loop {
            let ends = [self.earliest_grant_expiry(), self.accounting.ledger.first_expiry()];
            let next = ends.into_iter().flatten().fold(until, ShardTime::min).max(self.as_of);
            if let EffectiveRule::Limit(effective_limit) = rule {
                self.fill.refill(&effective_limit, (self.as_of, next), self.reserved_tokens());
            }
            self.as_of = next;
            self.expire_grants();
            if !self.accounting.ledger.is_empty() {
                let before = self.accounting.ledger.total();
                self.accounting.ledger.expire(next);
                self.fill.spend_reserved(next, next, before - self.accounting.ledger.total());
            }
            if next >= until {
                return;
            }
        }
    }

    /// Returns the total of the tokens that the row reserves for leases and undecided checks.
    pub(crate) fn reserved_tokens(&self) -> u64 {
        self.granted().saturating_add(self.accounting.ledger.total())
    }

    /// Returns whether the row has no reserved tokens, and no pending deduction of its own `advance`.
    fn has_no_reservations_or_row_debit(&self) -> bool {
        self.grants.is_empty() && self.accounting.ledger.total() == 0 && self.row_debit.is_none()
    }

    /// Returns the tokens that no check may take, because a previous leader may have admitted them without logging.
    fn tokens_withheld_for_debits(&self) -> u64 {
        let owed = PendingDebit::merge(self.row_debit, self.pending_debits);
        owed.filter(|_| !faults::active(Fault::KeepNothingBack)).map_or(0, |owed| owed.tokens)
    }

    /// Returns how many whole tokens are available as of the bucket's last update. It ignores a ban.
    pub(crate) fn remaining(&self, effective_limit: &EffectiveLimit) -> u64 {
        self.remaining_including_held(effective_limit).saturating_sub(self.held)
    }

    fn remaining_including_held(&self, effective_limit: &EffectiveLimit) -> u64 {
        let left = self.fill.remaining(effective_limit, self.as_of, self.reserved_tokens());
        left.saturating_sub(self.tokens_withheld_for_debits()).min(effective_limit.burst())
    }

    /// Returns how far the level is below the bucket's capacity, rounded up to whole tokens.
    pub(crate) fn deficit(&self, effective_limit: &EffectiveLimit) -> u64 {
        effective_limit.burst().saturating_sub(self.fill.remaining(effective_limit, self.as_of, self.reserved_tokens()))
    }

    pub(crate) fn verdict(&self, effective_limit: &EffectiveLimit, cost: u64) -> CheckVerdict {
        match cost {
            _ if self.accounting.ban.is_some() => CheckVerdict::Denied,
            _ if cost <= self.remaining(effective_limit) => CheckVerdict::Fits,
            _ if cost <= effective_limit.burst() && self.fits_without_holds(effective_limit, cost) => {
                CheckVerdict::AwaitsHolds
            }
            _ => CheckVerdict::Denied,
        }
    }

    /// Returns whether `cost` would fit if all undecided multi-shard checks released their reservations.
    fn fits_without_holds(&self, effective_limit: &EffectiveLimit, cost: u64) -> bool {
        let cost = cost.saturating_sub(self.tokens_precharged_by_holds());
        let held = self.granted().saturating_add(self.accounting.ledger.tokens_in_holds()).min(self.reserved_tokens());
        if self.grants.is_empty() && held == 0 {
            return cost <= self.remaining_including_held(effective_limit);
        }
        let (mut fill, reserved) = (self.fill.clone(), self.reserved_tokens() - held);
        fill.release_reserved(held, reserved);
        cost <= fill.remaining(effective_limit, self.as_of, reserved).saturating_sub(self.tokens_withheld_for_debits())
    }

    /// Returns the list of reservations that `claim` belongs in, or `None` if the key was reset or its row expired
    /// after the claim was made.
    pub(super) fn ledger_for(&mut self, claim: &Claim) -> Option<&mut Ledger> {
        let BucketAccounting { listed, ledger, claims_since, .. } = &mut self.accounting;
        let is_of_row = claim.is_listed || claims_since.is_some_and(|since| since <= claim.taken_at);
        (claim.epoch == self.epoch && is_of_row).then_some(if claim.is_listed { listed } else { ledger })
    }

    /// Takes a new reservation's tokens out of the available level. The caller adds the reservation to the ledger.
    pub(super) fn reserve(&mut self, effective_limit: &EffectiveLimit, claim: &Claim) {
        if claim.is_listed {
            return self.take(effective_limit, claim.tokens());
        }
        self.accounting.claims_since.get_or_insert(self.as_of);
        self.fill.reserve(effective_limit, self.as_of, claim.tokens());
    }

    /// Settles a reservation at its real `cost`: unused tokens return to the bucket, and any excess is charged. The
    /// caller has already removed the reservation from the ledger.
    pub(super) fn settle(&mut self, effective_limit: &EffectiveLimit, claim: &Claim, cost: u64) {
        if claim.is_listed {
            return self.settle_listed_lease(effective_limit, claim, cost);
        }
        let (unused, reserved) = (claim.cost.saturating_sub(cost), self.reserved_tokens());
        let is_own = self.ledger_for(claim).is_some();
        if is_own && claim.ends_at > self.as_of {
            // A sliding window needs the time of spending. A multi-shard check spends when it commits, and a lease when
            // it began.
            let taken_at = if claim.purpose == ClaimPurpose::Hold { self.as_of } else { claim.taken_at };
            self.fill.spend_reserved(self.as_of, taken_at, claim.cost - unused);
            self.fill.release_reserved(if faults::active(Fault::AbortTwice) { 2 * unused } else { unused }, reserved);
        } else if is_own {
            // The reservation has expired and has counted as spent since. Refund only the unused tokens that the refill
            // hasn't replaced yet.
            let refilled = match effective_limit.algorithm() {
                Algorithm::TokenBucket => self.accounting.attribute_refill_to_expired_lease(
                    effective_limit,
                    claim.ends_at..self.as_of,
                    unused,
                ),
                Algorithm::SlidingWindow => 0,
            };
            self.refund(claim.epoch, claim.ends_at, unused.saturating_sub(refilled));
        }
        if let beyond @ 1.. = cost.saturating_sub(claim.cost) {
            self.fill.charge_with_debt(effective_limit, self.as_of, beyond, reserved);
        }
    }

    pub(crate) fn take(&mut self, effective_limit: &EffectiveLimit, cost: u64) {
        self.fill.take(effective_limit, self.as_of, cost);
    }

    /// Takes `cost` even if the bucket has fewer tokens. The shortfall becomes a debt, which later refills pay off.
    pub(crate) fn charge(&mut self, effective_limit: &EffectiveLimit, cost: u64) {
        if cost > 0 {
            self.fill.charge(effective_limit, self.as_of, cost);
        }
    }

    /// Refunds tokens that were taken at `taken_at`, and returns how many the bucket accepted. That is none if the key
    /// has been reset since, which `epoch` tells.
    pub(crate) fn refund(&mut self, epoch: u64, taken_at: ShardTime, cost: u64) -> u64 {
        if epoch != self.epoch {
            return 0;
        }
        self.fill.refund(self.as_of, taken_at, cost, self.reserved_tokens())
    }

    /// Fills the bucket, and drops its reservations and its ban. The plan stays, and so do the tokens that legacy holds
    /// have reserved as grants.
    pub(crate) fn reset(&mut self, effective_limit: EffectiveLimit) {
        self.epoch = self.epoch.saturating_add(1);
        self.accounting = BucketAccounting {
            plan: self.accounting.plan.take(),
            plan_state: self.accounting.plan_state,
            ..BucketAccounting::default()
        };
        self.refill_except_grants(&effective_limit);
    }

    /// Returns whether the bucket is at capacity, without reservations or a ban. Its row can then be deleted, because
    /// the state of a key without a row can be rebuilt.
    pub(crate) fn is_full(&self, rule: EffectiveRule) -> bool {
        let is_at_capacity =
            || rule.effective_limit().map_or(self.fill == FillLevel::Full, |it| self.full_after_us(&it) == 0);
        let BucketAccounting { listed, ledger, ban, .. } = &self.accounting;
        self.has_no_reservations_or_row_debit()
            && listed.is_empty()
            && ledger.is_empty()
            && ban.is_none()
            && is_at_capacity()
    }
}
