//! A bucket's row has its fill and its ledger. It catches up over the shard's debits as it does over the changes of its
//! policy.

mod ban;
pub(super) mod format2;
pub(super) mod format3;
mod report;

use serde::{Deserialize, Serialize};

pub(crate) use self::ban::Ban;
use self::{format2::RowAdvance, format3::Grant};
use super::{Claim, Fill, Purpose, Subject, Succession, ledger::Ledger};
use crate::faults::{self, Fault};
use crate::format::Format;
use crate::limits::bounds::BURST_MAX;
use crate::limits::policy::{Algorithm, Allowance, PolicyChain, Terms};
use crate::limits::results::Verdict;
use crate::{codec, time::ShardTime};

/// The default bucket catches up as the bucket of this key, which can have no override.
pub(crate) const DEFAULT_KEY: &str = "";

/// See [`Bucket::without_row`] for a bucket that has no row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The revision that created the policy. If the policy was deleted and created again, the row counts as absent.
    pub(crate) created_revision: u64,
    /// The revision of the policy whose terms `fill` follows.
    revision: u64,
    /// Begins anew with each reset; what was admitted in another epoch can't be given back to this one.
    pub(crate) epoch: u64,
    /// When the row was brought up to date.
    pub(crate) as_of: ShardTime,
    pub(crate) fill: Fill,
    /// The holds of formats 2 and 3, by ascending end.
    grants: Vec<Grant>,
    #[serde(default)]
    pub(crate) advance: Option<RowAdvance>,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(crate) books: Books,
    /// The row's advance, if it is that of a former leader and is yet to be taken.
    #[serde(skip)]
    owed: Option<Owed>,
    /// All debits that are later than `as_of`.
    #[serde(skip)]
    coming: Option<Owed>,
    /// Holds in the leader's memory have set these tokens aside. They are still in `fill`.
    #[serde(skip)]
    pub(crate) held: u64,
    /// What was taken for a former leader since the row was read.
    #[serde(skip)]
    pub(crate) taken_for_former: u64,
}

/// The plan that a bucket is counted under, and what is set aside of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Books {
    /// The plan whose terms `fill` follows.
    pub(crate) plan: Option<String>,
    /// The leases of format 3, which count as spent already.
    listed: Ledger,
    #[serde(default)]
    ledger: Ledger,
    #[serde(default)]
    pub(crate) plan_state: PlanState,
    /// The switches of plans have taken this many tokens for the debits up to this time.
    #[serde(default)]
    paid_at_switches: Option<(ShardTime, u64)>,
    /// When the first claim of this epoch was made. An earlier one belongs to a row that is gone, whose epoch may have
    /// been the same.
    #[serde(default)]
    claims_since: Option<ShardTime>,
    /// Late settlements have got so many of the tokens that have refilled between these times.
    #[serde(default)]
    refilled_late: Option<(ShardTime, ShardTime, u64)>,
    /// Format 7. It ends after `as_of`.
    #[serde(default)]
    pub(crate) ban: Option<Ban>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PlanState {
    #[default]
    InUse,
    /// A change of the policy has written the row. The next command says which plan the key has had all along.
    Unknown,
    /// The key has lost this plan and is denied. The bucket goes on refilling under it.
    Withdrawn,
}

impl Books {
    /// Returns whether a result has nothing to say of them. A hold lasts too short a time to change its fields.
    fn is_plain(&self) -> bool {
        self.plan.is_none() && self.listed.is_empty() && self.ledger.reserved.total() == 0 && self.ban.is_none()
    }

    /// Returns how many of these tokens have refilled since their lease lapsed. No refilled token stands for those of
    /// two leases.
    fn claim_refill(&mut self, terms: &Terms, lapsed: std::ops::Range<ShardTime>, unused: u64) -> u64 {
        let overlapping = self.refilled_late.filter(|(_, until, _)| lapsed.start < *until);
        let (from, claimed) = overlapping.map_or((lapsed.start, 0), |(from, _, got)| (from.min(lapsed.start), got));
        let since = |start| terms.refilled_in(lapsed.end.since_us(start));
        let own = unused.min(since(lapsed.start)).min(since(from).saturating_sub(claimed));
        if own > 0 {
            self.refilled_late = Some((from, lapsed.end, claimed + own));
        }
        own
    }

    fn leased(&self) -> u64 {
        self.listed.reserved.total().saturating_add(self.ledger.reserved.total())
    }
}

/// Tokens that a former leader may have admitted, or may admit yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Owed {
    tokens: u64,
    /// Until then they are kept back, then they are taken.
    taken_at: ShardTime,
}

impl Owed {
    /// Returns both as one, which is taken at the later time.
    fn sum(one: Option<Owed>, other: Option<Owed>) -> Option<Owed> {
        let (Some(one), Some(other)) = (one, other) else { return one.or(other) };
        Some(Owed { tokens: one.tokens.saturating_add(other.tokens), taken_at: one.taken_at.max(other.taken_at) })
    }
}

impl Bucket {
    /// Returns the bucket of a key that has no row. Without an override, it is a copy of its plan's `default` bucket.
    /// Otherwise it was full at the policy's last change, and has paid the debits since.
    pub(crate) fn without_row(
        of: &Subject<'_>,
        plan: Option<&str>,
        default: Option<Bucket>,
        succession: &Succession,
        now: ShardTime,
    ) -> Bucket {
        let (chain, counted, pays) = (&*of.chain, of.counted(plan), !faults::active(Fault::DebitOnlyRows));
        if let Some(mut bucket) = default.filter(|_| pays && !of.spec().overrides.contains_key(of.key)) {
            bucket.catch_up(chain, DEFAULT_KEY, succession, now);
            return bucket;
        }
        let paying = counted.terms().filter(|terms| pays && terms.advance() > 0);
        let since = |terms: Terms| ShardTime(now.0.saturating_sub(terms.debit_lasts_us())).max(chain.changed_at());
        let mut bucket = Bucket {
            created_revision: chain.created_revision,
            revision: chain.revision(),
            as_of: paying.map_or(now, since).min(now),
            books: Books { plan: plan.map(str::to_owned), ..Books::default() },
            ..Bucket::default()
        };
        bucket.go_on(counted, chain, succession, now);
        bucket
    }

    /// Brings the bucket to `now` and to the newest revision, piece by piece over the changes, debits and ends of
    /// claims between. Returns whether the revision is another one.
    pub(crate) fn catch_up(&mut self, chain: &PolicyChain, key: &str, succession: &Succession, now: ShardTime) -> bool {
        self.owe_row_advance(succession);
        let lagged = self.revision != chain.revision();
        if lagged {
            self.follow(chain, key, succession);
            self.revision = chain.revision();
        }
        self.go_on(chain.spec().counted(key, self.plan()), chain, succession, now);
        lagged
    }

    fn follow(&mut self, chain: &PolicyChain, key: &str, succession: &Succession) {
        let course = chain.course(key, self.plan(), self.revision);
        let mut before = course.first;
        for &(stamp, counted) in &course.then {
            // Where it isn't known what held, no token comes back, and a debit takes all.
            let loses_all = before.is_none() && succession.has_debit_within(self.as_of, stamp);
            self.go_on(before.unwrap_or(Allowance::Deny), chain, succession, stamp);
            if loses_all {
                self.take(&chain.spec().terms(), BURST_MAX);
            }
            // Full under every policy is only what nobody can have taken from.
            if matches!(before, Some(Allowance::Limit(_))) && self.is_settled() {
                self.fill.note_if_full(self.as_of);
            }
            if let Allowance::Limit(terms) = counted {
                self.convert_by_old_rules(chain, &terms);
                self.fill.change(&terms, self.as_of, self.outstanding());
            }
            before = Some(counted);
        }
    }

    /// Time passes under one allowance, and the bucket pays the debits on its way.
    pub(crate) fn go_on(
        &mut self,
        allowance: Allowance,
        chain: &PolicyChain,
        succession: &Succession,
        until: ShardTime,
    ) {
        self.coming = None;
        let debits = succession.debits_after(self.as_of);
        if let Allowance::Limit(terms) = allowance
            && !debits.is_empty()
            && let advance @ 1.. = terms.advance()
        {
            if let Some(due) = succession.forgotten_after(self.as_of)
                && !chain.had_escrow_off(self.as_of, due)
            {
                self.pass(allowance, due.min(until));
                self.take(&terms, terms.burst());
            }
            for &due in debits.iter().filter(|&&due| !chain.had_escrow_off(ShardTime(due.0.saturating_sub(1)), due)) {
                let debit = Owed { tokens: advance, taken_at: due };
                if due > until {
                    self.coming = Owed::sum(self.coming, Some(debit));
                } else {
                    self.pay_row_advance(allowance, due);
                    self.pay(&terms, debit);
                }
            }
        }
        self.pass(allowance, until);
        self.books.listed.lapse(until);
        let is_forgotten =
            faults::active(Fault::ForgetBan) && allowance.terms().is_some_and(|it| self.full_after_us(&it) == 0);
        self.books.ban.take_if(|ban| ban.until <= self.as_of || is_forgotten);
    }

    pub(crate) fn plan(&self) -> Option<&str> {
        self.books.plan.as_deref()
    }

    /// Goes over to the plan of `without_row`, which is the bucket that the key would have under that plan if it had no
    /// row. What is used stays used, as a debt if need be. The holds in the leader's memory count as spent.
    pub(crate) fn switch(&mut self, of: &Subject<'_>, without_row: &Bucket, succession: &Succession, format: Format) {
        let (from, to) = (of.terms(self.plan()), of.terms(without_row.plan()));
        let is_alike = of.counted(self.plan()) == of.counted(without_row.plan());
        (self.books.plan, self.books.plan_state) = (without_row.books.plan.clone(), PlanState::InUse);
        let held = std::mem::take(&mut self.held);
        self.charge(&from, held);
        if is_alike {
            return;
        }
        // A former leader may have admitted the advance of either plan. A key that switches to and fro pays that only
        // once.
        let debit = succession.debits_after(ShardTime::ZERO).last().copied().filter(|_| !format.has_rough_debits());
        let before = self.books.paid_at_switches.filter(|(due, _)| Some(*due) == debit).map_or(0, |(_, tokens)| tokens);
        let coming = self.coming.map_or(0, |coming| coming.tokens);
        let mut paid = self.take_up_to(&from, coming.saturating_sub(before));
        if faults::active(Fault::SwitchRefills) {
            self.fill = Fill::Full;
        }
        self.convert_by_old_rules(&of.chain, &to);
        self.fill.switch(&to, self.as_of, self.outstanding());
        paid += self.take_up_to(&to, without_row.lacks(&to).saturating_sub(before));
        self.books.paid_at_switches =
            debit.map(|due| (due, before.saturating_add(paid))).filter(|(_, tokens)| *tokens > 0);
        self.go_on(Allowance::Limit(to), &of.chain, succession, self.as_of);
    }

    /// Returns the tokens that would be left if these terms came into force now.
    pub(crate) fn left_under(&self, terms: &Terms) -> u64 {
        let mut fill = self.fill.clone();
        fill.change(terms, self.as_of, self.outstanding());
        fill.left(terms, self.as_of, self.outstanding())
    }

    /// Makes no debt, and returns how many tokens it has taken.
    fn take_up_to(&mut self, terms: &Terms, tokens: u64) -> u64 {
        let tokens = tokens.min(self.fill.left(terms, self.as_of, self.outstanding()));
        self.charge(terms, tokens);
        tokens
    }

    /// Returns whether a cost that was not reserved has to wait. A debit makes no debt, so the cost must not take the
    /// tokens that a former leader may admit, nor those that are held in memory.
    pub(crate) fn delays_close(&self, terms: &Terms, claim: &Claim, cost: u64) -> bool {
        !claim.is_listed
            && (self.coming.is_some() || self.held > 0)
            && cost.saturating_sub(claim.cost) > self.left(terms)
    }

    /// Time passes until a debit is due, and the bucket pays it.
    fn pay(&mut self, terms: &Terms, debit: Owed) {
        self.refill(Allowance::Limit(*terms), debit.taken_at);
        if !faults::active(Fault::ForgetAdvance) {
            self.take(terms, debit.tokens);
            self.taken_for_former = self.taken_for_former.saturating_add(debit.tokens);
        }
    }

    /// Time passes, piecewise over the ends of what is set aside.
    fn refill(&mut self, allowance: Allowance, until: ShardTime) {
        loop {
            let ends = [self.first_grant_end(), self.books.ledger.first_end()];
            let next = ends.into_iter().flatten().fold(until, ShardTime::min).max(self.as_of);
            if let Allowance::Limit(terms) = allowance {
                self.fill.refill(&terms, (self.as_of, next), self.outstanding());
            }
            self.as_of = next;
            self.lapse_grants();
            if !self.books.ledger.is_empty() {
                let before = self.books.ledger.total();
                self.books.ledger.lapse(next);
                self.fill.spend_aside(next, next, before - self.books.ledger.total());
            }
            if next >= until {
                return;
            }
        }
    }

    /// Returns the tokens that are set aside.
    fn outstanding(&self) -> u64 {
        self.granted().saturating_add(self.books.ledger.total())
    }

    /// Returns whether nothing is set aside or owed.
    fn is_settled(&self) -> bool {
        self.grants.is_empty() && self.books.ledger.total() == 0 && self.owed.is_none()
    }

    /// Tokens that are kept back for what a former leader may still admit.
    fn kept_back(&self) -> u64 {
        let owed = Owed::sum(self.owed, self.coming);
        owed.filter(|_| !faults::active(Fault::KeepNothingBack)).map_or(0, |owed| owed.tokens)
    }

    /// Whole tokens that can be taken.
    pub(crate) fn left(&self, terms: &Terms) -> u64 {
        self.left_with_held(terms).saturating_sub(self.held)
    }

    fn left_with_held(&self, terms: &Terms) -> u64 {
        let left = self.fill.left(terms, self.as_of, self.outstanding());
        left.saturating_sub(self.kept_back()).min(terms.burst())
    }

    /// Returns how many tokens the fill lacks of its capacity, rounded up.
    pub(crate) fn lacks(&self, terms: &Terms) -> u64 {
        terms.burst().saturating_sub(self.fill.left(terms, self.as_of, self.outstanding()))
    }

    pub(crate) fn verdict(&self, terms: &Terms, cost: u64) -> Verdict {
        match cost {
            _ if self.books.ban.is_some() => Verdict::Denied,
            _ if cost <= self.left(terms) => Verdict::Fits,
            _ if cost <= terms.burst() && self.fits_without_holds(terms, cost) => Verdict::AwaitsHolds,
            _ => Verdict::Denied,
        }
    }

    /// Whether `cost` would fit if every hold were given back, in the log and in memory.
    fn fits_without_holds(&self, terms: &Terms, cost: u64) -> bool {
        let cost = cost.saturating_sub(self.listed_in_holds());
        let held = self.granted().saturating_add(self.books.ledger.in_holds()).min(self.outstanding());
        if self.grants.is_empty() && held == 0 {
            return cost <= self.left_with_held(terms);
        }
        let (mut fill, reserved) = (self.fill.clone(), self.outstanding() - held);
        fill.put_back(held, reserved);
        cost <= fill.left(terms, self.as_of, reserved).saturating_sub(self.kept_back())
    }

    /// Returns the ledger that has a claim, if that was made on this row since its last reset.
    pub(super) fn ledger_of(&mut self, claim: &Claim) -> Option<&mut Ledger> {
        let Books { listed, ledger, claims_since, .. } = &mut self.books;
        let is_of_row = claim.is_listed || claims_since.is_some_and(|since| since <= claim.taken_at);
        (claim.epoch == self.epoch && is_of_row).then_some(if claim.is_listed { listed } else { ledger })
    }

    /// Debits the cost of a claim, which the caller adds to the ledger.
    pub(super) fn set_aside(&mut self, terms: &Terms, claim: &Claim) {
        if claim.is_listed {
            return self.take(terms, claim.tokens());
        }
        self.books.claims_since.get_or_insert(self.as_of);
        self.fill.set_aside(terms, self.as_of, claim.tokens());
    }

    /// Puts the real cost in the place of a claim that the ledger no longer has.
    pub(super) fn close(&mut self, terms: &Terms, claim: &Claim, cost: u64) {
        if claim.is_listed {
            return self.close_listed(terms, claim, cost);
        }
        let (unused, reserved) = (claim.cost.saturating_sub(cost), self.outstanding());
        let is_own = self.ledger_of(claim).is_some();
        if is_own && claim.ends_at > self.as_of {
            // A hold is admitted when it is committed.
            let taken_at = if claim.purpose == Purpose::Hold { self.as_of } else { claim.taken_at };
            self.fill.spend_aside(self.as_of, taken_at, claim.cost - unused);
            self.fill.put_back(if faults::active(Fault::AbortTwice) { 2 * unused } else { unused }, reserved);
        } else if is_own {
            // It has counted as spent since it lapsed, so the key has back what has refilled since.
            let refilled = match terms.algorithm() {
                Algorithm::TokenBucket => self.books.claim_refill(terms, claim.ends_at..self.as_of, unused),
                Algorithm::SlidingWindow => 0,
            };
            self.refund(claim.epoch, claim.ends_at, unused.saturating_sub(refilled));
        }
        if let beyond @ 1.. = cost.saturating_sub(claim.cost) {
            self.fill.owe(terms, self.as_of, beyond, reserved);
        }
    }

    pub(crate) fn take(&mut self, terms: &Terms, cost: u64) {
        self.fill.take(terms, self.as_of, cost);
    }

    /// Takes a cost, and leaves a debt if it doesn't fit.
    pub(crate) fn charge(&mut self, terms: &Terms, cost: u64) {
        if cost > 0 {
            self.fill.charge(terms, self.as_of, cost);
        }
    }

    /// Gives back what was taken at `taken_at` in `epoch`, and returns how much of it arrived.
    pub(crate) fn refund(&mut self, epoch: u64, taken_at: ShardTime, cost: u64) -> u64 {
        if epoch != self.epoch {
            return 0;
        }
        self.fill.refund(self.as_of, taken_at, cost, self.outstanding())
    }

    /// Begins a new epoch, in which only grants still lack.
    pub(crate) fn reset(&mut self, terms: Terms) {
        self.epoch = self.epoch.saturating_add(1);
        self.books = Books { plan: self.books.plan.take(), plan_state: self.books.plan_state, ..Books::default() };
        self.refill_but_for_grants(&terms);
    }

    /// Full under every policy, with nothing to come: the row says no more than an absent one.
    pub(crate) fn is_full(&self, allowance: Allowance) -> bool {
        let is_at_capacity = || allowance.terms().map_or(self.fill == Fill::Full, |it| self.full_after_us(&it) == 0);
        let Books { listed, ledger, ban, .. } = &self.books;
        self.is_settled() && listed.is_empty() && ledger.is_empty() && ban.is_none() && is_at_capacity()
    }
}
