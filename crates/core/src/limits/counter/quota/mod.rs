//! One key's usage of a calendar quota, and how its reservations are settled.
//!
//! # Problem
//!
//! A call's cost is often known only at its end, so a check *reserves* an estimate, and the caller later *settles* it
//! at the real cost. Meanwhile other calls are charged, and the period may end. A plain refund would be wrong: a later
//! call may have paid overage only because the estimate had taken the credits.
//!
//! # Technique
//!
//! A cost, estimated or not, is charged at once to three sources in order: the period's *allowance*, then prepaid
//! *credits* (earliest expiry first), then *overage*, which is billed afterwards and has a cap for each period. A check
//! that they can't cover is denied.
//!
//! Corrections use event sourcing. Each charge, purchase, revocation, reset or new period is a *step*, stored with the
//! limits and the date that applied. Consecutive charges under the same plan and sources share a step. The row's
//! *journal* keeps the steps since the oldest charge that may still be lowered, and the balance before them. Steps are
//! numbered by *epochs*, and a reservation remembers the epoch of its step.
//!
//! - Settling **below** the estimate lowers the cost of the reservation's own step, and replays the journal from the
//!   saved balance. Later charges then move to the sources that became free. A refund works the same way.
//! - Settling **above** it charges the excess now, in the current period. What no source can pay becomes a *debt*,
//!   which is paid before anything else is admitted.
//! - A reservation that **expires** costs its estimate, or a lower expiry cost that its check named. It can still be
//!   settled for an hour.
//!
//! A period ends lazily, when the row is next read. The allowance and the overage start afresh, credits stay, and a
//! debt counts against the new allowance. The ended period's *tally*, its billing totals, stays in the row, so a late,
//! lower settlement still corrects that period, returns its credits and lowers the debt that it passed on. Once no
//! settlement, refund or undecided check can change it, the tally is *final* and leaves the row. If the policy keeps
//! periods, it is stored and published as `limit.period.closed`.
//!
//! # Invariants
//!
//! - After a lower settlement, the balance is as if the estimate had been right. The exceptions are the charges of
//!   final periods, and the oldest ones beyond 512 steps, which keep their sources.
//! - For a key without a debt, a replay never turns an admitted call into a debt.
//!
//! # Example
//!
//! A key has used 90 of its allowance of 100, and has 30 credits and an overage cap of 20. Call A reserves 50: 10 from
//! the allowance, 30 credits and 10 overage. Call B then costs 5, all overage.
//!
//! If A settles at 20, the replay gives A 10 from the allowance and 10 credits, and B 5 credits. That leaves 15 credits
//! and no overage, even if the month has ended meanwhile.
//!
//! If A settles at 70 within the month, the extra 20 take the last 5 of overage, and 15 become a debt. The next month
//! starts with 85 of its allowance left.
//!
//! # Files
//!
//! [`balance`] applies one step, [`charges`] makes steps and gives costs back, and [`journal`] keeps and replays them.
//! [`periods`] follows the date, and [`tally`] has a period's totals. A reservation is stored as a lease
//! (`tx/leases.rs`), and as a claim in the quota's ledger. Settling it begins in `counter/mod.rs`.

mod balance;
mod charges;
mod credits;
mod journal;
mod payment_sources;
pub(super) mod periods;
mod report;
mod shortage_events;
mod tally;
mod thresholds;

use serde::{Deserialize, Serialize, Serializer};

use self::{balance::CarriedDebts, credits::Credits, journal::Journal, shortage_events::ShortageState};
pub(crate) use self::{
    balance::{BalanceChange, JournalStep, QuotaBalance, Revocation},
    credits::NEVER_MS,
    payment_sources::{PaymentSource, PaymentSources},
    tally::PeriodTally,
};
use super::{KeyWithPolicy, ShardDate, ledger::Ledger};
use crate::limits::bounds::BUCKET_RECHECK_US;
use crate::limits::policy::{Period, PeriodAnchor, PeriodUnit, UNLIMITED};
use crate::{codec, format::Format, replay::WithheldCredits, time::ShardTime};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quota {
    pub(crate) created_revision: u64,
    /// The first epoch of the current count, which began with a new period or a reset. A refund or a settlement goes to
    /// the epoch that was charged.
    pub(crate) epoch: u64,
    pub(crate) plan: Option<String>,
    /// Only for old rows without a `history`: a hash of the period unit, the time zone and the anchor.
    pub(crate) schedule: u64,
    pub(crate) period: Period,
    /// The units that count against this period's allowance, including reservations and debt.
    pub(crate) taken: u64,
    /// The units that calls cost beyond their estimates and beyond the limit. Only this part of the count carries over
    /// into the next period.
    pub(crate) debt: u64,
    /// A bit set of the thresholds that were published in this period. Bit n stands for n %.
    pub(crate) published_thresholds: u128,
    pub(crate) ledger: Ledger,
    /// The state that is kept across periods and policy edits. An old row lacks it until it is next read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<QuotaHistory>,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(crate) accounting: QuotaAccounting,
    #[serde(skip)]
    pub(crate) read: QuotaReadContext,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuotaHistory {
    /// The policy revision up to which edits have been applied to this row.
    pub(crate) revision: u64,
    pub(crate) carried: CarriedDebts,
    /// How often the shard's date had been set back when the row was last brought up to date.
    pub(crate) set_backs: u32,
    /// For each threshold in `published_thresholds`, the highest limit under which it was published.
    pub(crate) published_under_limit: Vec<(u8, u64)>,
}

/// The accounting state that survives the end of a period: credits, tallies and the journal. It is empty in an old row
/// without a history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct QuotaAccounting {
    pub(crate) credits: Credits,
    /// The totals of the periods that are not final yet, oldest first.
    pub(crate) tallies: Vec<PeriodTally>,
    #[serde(default)]
    pub(crate) prepaid: CreditState,
    /// Whether the last check that was charged has said that the key stands for a client's address.
    #[serde(default)]
    pub(crate) is_address: bool,
}

/// Omits trailing fields that have their defaults, so that the bytes stay those that older releases wrote.
impl Serialize for QuotaAccounting {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let QuotaAccounting { credits, tallies, prepaid, is_address } = self;
        match is_address {
            true => (credits, tallies, prepaid, is_address).serialize(serializer),
            false if codec::is_default(prepaid) => (credits, tallies).serialize(serializer),
            false => (credits, tallies, prepaid).serialize(serializer),
        }
    }
}

/// The state around a key's credits, apart from their balance: the shortage events that were published, and the record
/// of how they were spent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CreditState {
    shortages: ShortageState,
    pub(crate) withheld: WithheldCredits,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    journal: Journal,
}

impl QuotaAccounting {
    pub(crate) fn current_tally(&mut self) -> Option<&mut PeriodTally> {
        self.tallies.last_mut().filter(|tally| !tally.has_ended)
    }

    pub(crate) fn tally_for_epoch(&mut self, epoch: u64) -> Option<&mut PeriodTally> {
        self.tallies.iter_mut().find(|tally| tally.contains_epoch(epoch))
    }

    pub(crate) fn has_credits(&self) -> bool {
        !self.credits.is_empty()
    }
}

/// The date, the policy's settings and the format as of the moment when the quota's row was read. It is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct QuotaReadContext {
    date: Option<ShardDate>,
    pub(crate) date_ms: u64,
    /// Whether the shard has a date that was set in this Raft term, and the offsets of the policy's time zone.
    is_current: bool,
    /// The policy's notification thresholds as a bit set. Bit n stands for n %.
    thresholds: u128,
    pub(crate) calendar: Option<(PeriodUnit, Option<PeriodAnchor>)>,
    pub(crate) now: ShardTime,
    pub(crate) format: Format,
    /// Whether the shard's format has no journals. Unlike `format`, this is set even if the row could not be brought up
    /// to date.
    pub(crate) lacks_journals: bool,
    /// The key's allowance and overage cap under its plan.
    pub(crate) limit: u64,
    overage_cap: u64,
    /// Whether the stored row was out of date: it had yet to apply policy edits or a date that was set back, or to pay
    /// a debt.
    has_lagged: bool,
    /// A date just after the last policy edit that this read applied.
    edited_ms: u64,
    /// The revocations whose amounts a replay of the journal has changed since the row was read.
    revised: Vec<Revocation>,
}

/// Returns how much overage each period spends on a debt even if the key is idle. That is the whole cap if it is finite
/// and exceeds the allowance, which alone would take too long. Otherwise it is 0.
fn idle_overage_per_period(limit: u64, cap: u64) -> u64 {
    if limit < cap && cap < UNLIMITED { cap } else { 0 }
}

impl QuotaReadContext {
    fn overage_pays_debts(&self) -> bool {
        !self.has_inexact_billing() && idle_overage_per_period(self.limit, self.overage_cap) > 0
    }

    fn longest_period_ms(&self) -> u64 {
        self.calendar.map_or(0, |(unit, _)| unit.longest_ms())
    }
}

impl Quota {
    pub(crate) fn new(created_revision: u64, plan: Option<&str>) -> Quota {
        Quota { created_revision, plan: plan.map(str::to_owned), ..Quota::default() }
    }

    /// Returns whether the row's period is certain to be the current one.
    pub(crate) fn is_current(&self) -> bool {
        self.read.is_current
    }

    /// Returns the shard's date record and the date in ms as of the read, or `None` if the row could not be brought up
    /// to date.
    pub(crate) fn date(&self) -> Option<(&ShardDate, u64)> {
        Some((self.read.date.as_ref()?, self.read.date_ms))
    }

    pub(crate) fn switch_plan(&mut self, key_with_policy: &KeyWithPolicy<'_>, plan: Option<&str>) {
        self.plan = plan.map(str::to_owned);
        self.load_limits(key_with_policy);
    }

    fn load_limits(&mut self, key_with_policy: &KeyWithPolicy<'_>) {
        self.read.limit = key_with_policy.effective_limit(self.plan.as_deref()).limit();
        self.read.overage_cap = self
            .history
            .as_ref()
            .map_or(0, |_| key_with_policy.spec().overage(key_with_policy.key, self.plan.as_deref()));
        if !self.lacks_journal() {
            self.accounting.prepaid.journal.idle_overage = self.overage_in_unread_periods(key_with_policy);
        }
    }

    /// Returns how much overage pays off a debt in each period in which the row is never read. It is 0 if the policy
    /// keeps periods, because that overage must appear on the period's own billing line.
    fn overage_in_unread_periods(&self, key_with_policy: &KeyWithPolicy<'_>) -> u64 {
        let (limit, cap) = (
            key_with_policy.effective_limit(self.plan.as_deref()).limit(),
            key_with_policy.spec().overage(key_with_policy.key, self.plan.as_deref()),
        );
        if key_with_policy.spec().keep_periods() == 0 { idle_overage_per_period(limit, cap) } else { 0 }
    }

    /// Starts a new count with nothing used. Credits stay, and thresholds that were published are not published again.
    pub(crate) fn reset(&mut self, now: ShardTime) {
        self.record_step(self.step_starting_new_count(self.read.limit, BalanceChange::Reset, now));
    }

    /// Returns a step that starts a new count, for a reset or a new period.
    fn step_starting_new_count(&self, limit: u64, change: BalanceChange, now: ShardTime) -> JournalStep {
        JournalStep { epoch: now.0.max(self.next_epoch()), ..self.build_journal_step(limit, change) }
    }

    /// Returns the epoch of the latest step.
    pub(crate) fn last_epoch(&self) -> u64 {
        self.epoch.max(self.accounting.prepaid.journal.last_epoch)
    }

    fn next_epoch(&self) -> u64 {
        self.last_epoch().saturating_add(1)
    }

    /// Returns the epoch that a charge would have now.
    pub(crate) fn next_charge_epoch(&self) -> u64 {
        self.build_journal_step(self.read.limit, BalanceChange::Charge(0)).epoch
    }

    /// Returns whether an epoch belongs to the current count, which began with the last reset or new period.
    pub(crate) fn is_in_current_count(&self, epoch: u64) -> bool {
        (self.epoch..=self.last_epoch()).contains(&epoch)
    }

    /// Returns whether the stored row was out of date. It should then be rewritten, so that the shard has fewer policy
    /// edits to remember.
    pub(crate) fn has_lagged(&self) -> bool {
        self.read.has_lagged
    }

    fn used(&self) -> u64 {
        self.total_charged().saturating_sub(self.ledger.total())
    }

    /// Returns the units of the current count from all sources, including reservations.
    fn total_charged(&self) -> u64 {
        self.taken.saturating_add(self.units_paid_by(|it| it != PaymentSource::Allowance))
    }

    /// Returns the time until expiry should next check the row, or `None` if deleting it would lose nothing.
    pub(crate) fn until_expiry_check_us(&self) -> Option<u64> {
        // The period closer handles kept periods in batches. Checking every row at its period's end would close them
        // all at once.
        if self.accounting.has_credits() || self.accounting.tallies.iter().any(|tally| tally.scheduled.is_some()) {
            return Some(BUCKET_RECHECK_US);
        }
        let most_us = if self.history.is_some() { BUCKET_RECHECK_US } else { u64::MAX };
        (self.taken > 0 || self.published_thresholds != 0 || !self.accounting.tallies.is_empty())
            .then(|| self.until_period_end_us().min(most_us))
    }

    fn until_period_end_us(&self) -> u64 {
        self.period.end_ms.saturating_sub(self.read.date_ms).saturating_mul(1_000)
    }
}
