//! A key's count under a calendar quota. No job resets it: a row catches up with the date and the edits when it is next
//! read.

mod balance;
mod charges;
mod credits;
mod format3;
mod format4;
mod format5;
mod format6;
mod journal;
pub(super) mod periods;
mod report;
mod shortages;
mod sources;
mod tally;
mod thresholds;

use serde::{Deserialize, Serialize};

use self::balance::{Carried, Change, Step};
pub(crate) use self::{balance::Revocation, credits::NEVER_MS, tally::Tally};
use self::{credits::Credits, format5::Withheld, journal::Journal, shortages::Shortages, sources::Source};
use super::{ShardDate, Subject, ledger::Ledger};
use crate::limits::bounds::BUCKET_RECHECK_US;
use crate::limits::policy::{Anchor, Period, PeriodUnit, UNLIMITED};
use crate::{codec, format::Format, time::ShardTime};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quota {
    pub(crate) created_revision: u64,
    /// The first epoch of the present count, which a period or a reset has begun. What comes back goes to the epoch that
    /// was charged.
    epoch: u64,
    pub(crate) plan: Option<String>,
    /// Format 3 has a hash of the unit, the zone and the anchor here.
    schedule: u64,
    period: Period,
    /// All that counts against the allowance of this period, including what is pending.
    taken: u64,
    /// What calls cost beyond their estimates and beyond the limit. Only this goes on into the next period.
    debt: u64,
    /// Bit n says that the threshold of n % was told in this period.
    told: u128,
    pub(crate) ledger: Ledger,
    /// `None` at format 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<History>,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(crate) books: QuotaBooks,
    #[serde(skip)]
    read: Reading,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    /// The row has followed the policy up to this revision.
    revision: u64,
    carried: Carried,
    /// The date had been set back this often when the row was last brought to it.
    set_backs: u32,
    /// Each threshold in `told` has the highest limit under which it was told.
    told_under: Vec<(u8, u64)>,
}

/// What outlasts a period. A row without a history has none of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuotaBooks {
    credits: Credits,
    /// The periods that are not final, the latest last.
    pub(crate) tallies: Vec<Tally>,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    prepaid: Prepaid,
}

/// What a row knows of its credits besides their units, and of how they were spent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Prepaid {
    shortages: Shortages,
    withheld: Withheld,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    journal: Journal,
}

impl QuotaBooks {
    fn present(&mut self) -> Option<&mut Tally> {
        self.tallies.last_mut().filter(|tally| !tally.has_ended)
    }

    fn tally_of(&mut self, epoch: u64) -> Option<&mut Tally> {
        self.tallies.iter_mut().find(|tally| tally.has(epoch))
    }

    pub(crate) fn has_credits(&self) -> bool {
        !self.credits.is_empty()
    }
}

/// What was known when the row was read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Reading {
    date: Option<ShardDate>,
    date_ms: u64,
    /// The shard has a date of this term, and the zone.
    is_current: bool,
    /// The policy's thresholds, as in `told`.
    thresholds: u128,
    calendar: Option<(PeriodUnit, Option<Anchor>)>,
    now: ShardTime,
    format: Format,
    /// Unlike the format, this is known even if the row could not be brought to the date.
    lacks_journals: bool,
    /// The allowance and the overage of the key under its plan.
    limit: u64,
    overage_cap: u64,
    /// The row had yet to follow some edits or a date that was set back, or to pay a debt.
    has_lagged: bool,
    /// The last of those edits was before this date.
    edited_ms: u64,
    /// These revocations have taken back more since then.
    revised: Vec<Revocation>,
}

/// Returns the overage with which each period pays a debt even if the key is not used. An allowance that is smaller than
/// the cap would take too long alone.
fn idle_overage(limit: u64, cap: u64) -> u64 {
    if limit < cap && cap < UNLIMITED { cap } else { 0 }
}

impl Reading {
    fn overage_pays_debts(&self) -> bool {
        !self.bills_roughly() && idle_overage(self.limit, self.overage_cap) > 0
    }

    fn longest_period_ms(&self) -> u64 {
        self.calendar.map_or(0, |(unit, _)| unit.longest_ms())
    }
}

impl Quota {
    pub(crate) fn new(created_revision: u64, plan: Option<&str>) -> Quota {
        Quota { created_revision, plan: plan.map(str::to_owned), ..Quota::default() }
    }

    /// Returns whether the period is certain to be the present one.
    pub(crate) fn is_current(&self) -> bool {
        self.read.is_current
    }

    /// Returns the shard's date as it was when the row was read, unless the row could not be brought to it.
    pub(crate) fn date(&self) -> Option<(&ShardDate, u64)> {
        Some((self.read.date.as_ref()?, self.read.date_ms))
    }

    pub(crate) fn switch(&mut self, of: &Subject<'_>, plan: Option<&str>) {
        self.plan = plan.map(str::to_owned);
        self.read_overage(of);
    }

    fn read_overage(&mut self, of: &Subject<'_>) {
        self.read.limit = of.terms(self.plan.as_deref()).limit();
        self.read.overage_cap = self.history.as_ref().map_or(0, |_| of.spec().overage(of.key, self.plan.as_deref()));
        if !self.lacks_journal() {
            self.books.prepaid.journal.idle_overage = self.unlisted_overage(of);
        }
    }

    /// Returns the overage with which a period pays a debt although the row is not read in it. One that is kept pays
    /// only when it is read, because its overage must have a line.
    fn unlisted_overage(&self, of: &Subject<'_>) -> u64 {
        let (limit, cap) = (of.terms(self.plan.as_deref()).limit(), of.spec().overage(of.key, self.plan.as_deref()));
        if of.spec().keep_periods() == 0 { idle_overage(limit, cap) } else { 0 }
    }

    /// Thresholds that were told stay told, and credits stay as they are.
    pub(crate) fn reset(&mut self, now: ShardTime) {
        self.book(self.beginning(self.read.limit, Change::Reset, now));
    }

    /// Returns a step that begins a count.
    fn beginning(&self, limit: u64, change: Change, now: ShardTime) -> Step {
        Step { epoch: now.0.max(self.next_epoch()), ..self.step(limit, change) }
    }

    /// Returns the epoch of the latest step.
    pub(crate) fn last_epoch(&self) -> u64 {
        self.epoch.max(self.books.prepaid.journal.last_epoch)
    }

    fn next_epoch(&self) -> u64 {
        self.last_epoch().saturating_add(1)
    }

    /// Returns the epoch that a charge would have now.
    pub(crate) fn epoch_of_charge(&self) -> u64 {
        self.step(self.read.limit, Change::Charge(0)).epoch
    }

    /// Returns whether an epoch belongs to the present count.
    pub(crate) fn counts(&self, epoch: u64) -> bool {
        (self.epoch..=self.last_epoch()).contains(&epoch)
    }

    /// Returns whether the row should be written anew, so that the shard needs to remember fewer edits.
    pub(crate) fn has_lagged(&self) -> bool {
        self.read.has_lagged
    }

    fn used(&self) -> u64 {
        self.counted().saturating_sub(self.ledger.total())
    }

    /// Returns the present count, with what is reserved.
    fn counted(&self) -> u64 {
        self.taken.saturating_add(self.paid_by(|it| it != Source::Allowance))
    }

    /// Returns the time until the row is to be looked at, or `None` if the row says no more than an absent one.
    pub(crate) fn needed_for_us(&self) -> Option<u64> {
        // The closer handles a period that is kept. A look at every row at its end would close them all at once.
        if self.books.has_credits() || self.books.tallies.iter().any(|tally| tally.filed.is_some()) {
            return Some(BUCKET_RECHECK_US);
        }
        let most_us = if self.history.is_some() { BUCKET_RECHECK_US } else { u64::MAX };
        (self.taken > 0 || self.told != 0 || !self.books.tallies.is_empty()).then(|| self.until_end_us().min(most_us))
    }

    fn until_end_us(&self) -> u64 {
        self.period.end_ms.saturating_sub(self.read.date_ms).saturating_mul(1_000)
    }
}
