//! Records the last days of quota periods that have no row, so that a list of periods can tell whether it has
//! everything that was charged.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{LimitsTx, LimitsView};
use crate::codec::keys::{self, Kind};
use crate::limits::policy::{Day, Policy, PolicyChain};
use crate::rows::{RowsError, Table, corruption_error, read};

/// A month, or one of its days.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CalendarSpan {
    pub year: u16,
    pub month: u8,
    pub day: Option<u8>,
}

/// A set of calendar days, stored as one bit mask for each month.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DaySet(BTreeMap<(u16, u8), u32>);

/// The last days of a policy's periods that have no row, and are therefore missing from lists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeriodLosses {
    /// The last days of the periods whose totals were deleted or never stored.
    pub(crate) lost: DaySet,
    /// The last days of the periods that were open while the policy kept no periods. They still get rows if it starts
    /// keeping them in time.
    pub(crate) unlisted: DaySet,
    /// Periods up to this day may have been deleted before losses were recorded.
    pub(crate) unknown_until: Option<Day>,
}

impl DaySet {
    pub(crate) fn add(&mut self, Day { year, month, day }: Day) {
        *self.0.entry((year, month)).or_default() |= 1 << (day % 32);
    }

    fn add_all(&mut self, other: &DaySet) {
        other.0.iter().for_each(|(month, days)| *self.0.entry(*month).or_default() |= days);
    }

    fn overlaps(&self, CalendarSpan { year, month, day }: CalendarSpan) -> bool {
        self.0.get(&(year, month)).is_some_and(|days| day.is_none_or(|day| days & 1 << (day % 32) != 0))
    }
}

impl PeriodLosses {
    pub(crate) fn has_lost(&self, span: CalendarSpan) -> bool {
        let first = Day { year: span.year, month: span.month, day: span.day.unwrap_or(1) };
        self.lost.overlaps(span) || self.unknown_until >= Some(first)
    }

    /// Returns whether any period that ends in the span has ever been without a row.
    pub(crate) fn overlaps(&self, span: CalendarSpan) -> bool {
        self.has_lost(span) || self.unlisted.overlaps(span)
    }
}

impl LimitsView<'_> {
    pub(crate) fn period_losses(&self, policy: &str, chain: &PolicyChain) -> Result<PeriodLosses, RowsError> {
        match read(self.rows, &keys::period_losses(policy, chain.created_revision))? {
            Some(losses) => Ok(losses),
            None => Ok(PeriodLosses {
                unknown_until: self.estimate_last_lost_day(policy, chain)?,
                ..PeriodLosses::default()
            }),
        }
    }

    /// Returns the last days of the periods that the purged policies of this name had.
    pub(crate) fn purged_policy_periods(&self, policy: &str) -> Result<PeriodLosses, RowsError> {
        Ok(read(self.rows, &keys::purged_periods(policy))?.unwrap_or_default())
    }
}

impl LimitsTx<'_> {
    /// Updates the record of a policy's lost periods. From the first call on, the record is exact instead of estimated.
    pub(crate) fn update_losses(
        &mut self,
        (policy, chain): (&str, &PolicyChain),
        change: impl FnOnce(&mut PeriodLosses),
    ) -> Result<(), RowsError> {
        if Policy::rate_from_implicit_name(policy).is_some() || self.view().lacks_loss_records()? {
            return Ok(());
        }
        let row = keys::period_losses(policy, chain.created_revision);
        let stored: Option<PeriodLosses> = read(self.rows, &row)?;
        let mut losses = stored.clone().map_or_else(|| self.view().period_losses(policy, chain), Ok)?;
        change(&mut losses);
        if stored.as_ref() != Some(&losses) {
            self.put(row, &losses);
        }
        Ok(())
    }

    /// Records the days of a policy's periods under its name, just before its rows are purged.
    pub(super) fn record_purge(&mut self, policy: &str, chain: &PolicyChain) -> Result<(), RowsError> {
        if self.view().lacks_loss_records()? {
            return Ok(());
        }
        let (own, mut purged) = (self.view().period_losses(policy, chain)?, self.view().purged_policy_periods(policy)?);
        [&own.lost, &own.unlisted].into_iter().for_each(|days| purged.lost.add_all(days));
        purged.unknown_until = purged.unknown_until.max(own.unknown_until);
        let prefix = keys::generation_key(Kind::Period, policy, chain.created_revision, &[]);
        let mut after = None;
        while let Some((row, _)) = self.rows.scan(Table::State, &prefix, after.as_deref(), 1)?.pop() {
            let day = keys::parse_period(&row)
                .ok_or_else(|| corruption_error(Table::State, &row, "not a period's key"))?
                .last_day;
            purged.lost.add(day);
            let Some(next) = day.day.checked_add(1) else { break };
            after =
                Some(keys::periods_ending_in_prefix(policy, chain.created_revision, day.year, day.month, Some(next)));
        }
        if purged != PeriodLosses::default() {
            self.put(keys::purged_periods(policy), &purged);
        }
        Ok(())
    }
}
