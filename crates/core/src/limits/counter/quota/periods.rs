//! Brings a quota up to the shard's date, and applies the edits of its policy on the way. The result doesn't depend on
//! when the row was last read.
//!
//! An edit keeps the count. The count is renewed whenever the policy's local time first passes the start of a period,
//! by the unit and the anchor in force at that time. So the calendar stands still after the time zone moves west, and
//! skips ahead after it moves east. A period pays off a debt with the limit that is in force when it ends.

use super::QuotaReadContext;
use super::balance::{BalanceChange, JournalStep};
use crate::limits::bounds::SKIPPED_PERIODS_MAX;
use crate::limits::counter::{DateSetBack, KeyWithPolicy, Quota, ShardDate};
use crate::limits::policy::{Calendar, PeriodAnchor, PeriodUnit, ZoneOffsets};
use crate::replay;
use crate::rows::{ReadRows, RowsError, read};
use crate::{codec::keys, format::Format, time::ShardTime};

/// The inputs that determine a quota's periods, besides its own row.
#[derive(Clone, Copy)]
pub(crate) struct PeriodContext<'a> {
    pub(crate) key_with_policy: &'a KeyWithPolicy<'a>,
    pub(crate) calendar: &'a Calendar,
    pub(crate) anchor: Option<PeriodAnchor>,
    pub(crate) rows: &'a dyn ReadRows,
    pub(crate) now: ShardTime,
    pub(crate) term: u64,
}

impl Quota {
    /// Brings the quota up to the shard's date, as far as that is known. With `has_new_anchor`, it must already have
    /// caught up under the previous anchor.
    pub(crate) fn catch_up(&mut self, context: PeriodContext<'_>, has_new_anchor: bool) -> Result<(), RowsError> {
        let PeriodContext { calendar, rows, now, .. } = context;
        self.ledger.expire(now);
        self.accounting.tallies.iter_mut().for_each(|tally| tally.expire(now));
        let format = Format::load(rows)?;
        let lacks_journals = replay::lacks_journals(format);
        self.read = QuotaReadContext { now, lacks_journals, ..QuotaReadContext::default() };
        let Some(date) = ShardDate::load(rows)? else { return Ok(()) };
        let date_ms = date.now_ms(now);
        self.read.date_ms = date_ms;
        self.accounting.credits.forget_expired(date_ms);
        let zone = || read::<ZoneOffsets>(rows, &keys::time_zone(&calendar.time_zone));
        let set_back = date.set_back.unwrap_or_default();
        if self.history.is_none() && !self.catch_up_undated_row(context, date_ms, set_back, zone)? {
            return Ok(());
        }
        let newest = (context.key_with_policy.chain.revision(), set_back.count);
        let has_lagged = self.history.as_ref().is_some_and(|it| (it.revision, it.set_backs) != newest);
        if self.history.is_some() && (has_lagged || has_new_anchor || date_ms >= self.period.end_ms) {
            let Some(zone) = zone()? else { return Ok(()) };
            let reached_s = self.apply_policy_edits(context, set_back, &zone);
            self.read.format = format;
            self.move_to_date(context, &zone, reached_s, has_new_anchor);
        }
        self.read = QuotaReadContext {
            is_current: date.term == context.term,
            date: Some(date),
            date_ms,
            thresholds: calendar.notify_at.iter().fold(0, |bits, &percent| bits | 1 << percent.min(100)),
            calendar: Some((calendar.unit, context.anchor)),
            now,
            format,
            lacks_journals,
            has_lagged,
            ..QuotaReadContext::default()
        };
        self.load_limits(context.key_with_policy);
        self.accounting.prepaid.withheld.expire(now);
        self.track_unrecorded_credits();
        if self.read.overage_pays_debts() {
            self.read.has_lagged |= self.pay_debt(self.read.limit);
        }
        Ok(())
    }

    /// Applies the policy edits that the row has missed, in order, and returns the latest local time among all edits.
    /// If the date was set back, the row and the earlier edits count as no later than the time that it was set back to.
    pub(crate) fn apply_policy_edits(
        &mut self,
        context: PeriodContext<'_>,
        set_back: DateSetBack,
        zone: &ZoneOffsets,
    ) -> Option<i64> {
        let (PeriodContext { key_with_policy, calendar, anchor, now, .. }, history) = (context, self.history.as_mut()?);
        let followed = std::mem::replace(&mut history.revision, key_with_policy.chain.revision());
        let edits = key_with_policy.chain.quota_edits();
        let next_edit = edits.iter().find(|edit| edit.revision > set_back.revision);
        let back_to_s = next_edit.map_or_else(|| zone.monotonic_local_s(set_back.to_ms), |edit| edit.set_back_s);
        let unit_at = |at: usize| edits.get(at).map_or(calendar.unit, |edit| edit.previous_unit);
        let mut has_moved = std::mem::replace(&mut history.set_backs, set_back.count) != set_back.count;
        if has_moved {
            let unit = unit_at(edits.partition_point(|edit| edit.revision <= followed));
            self.period.number = self.period.number.min(unit.period_number_at(anchor, back_to_s));
        }
        // The policy chain doesn't store earlier overage caps. The row stores its own, and is revisited after each edit
        // that may change it.
        let (mut reached_s, overage) = (None, self.accounting.prepaid.journal.idle_overage);
        for (at, edit) in edits.iter().enumerate() {
            let local_s = if edit.revision <= set_back.revision { edit.local_s.min(back_to_s) } else { edit.local_s };
            let local_s = *reached_s.insert(reached_s.map_or(local_s, |before: i64| before.max(local_s)));
            if edit.revision > followed {
                if std::mem::replace(&mut has_moved, true) {
                    self.update_tally_bounds(edit.previous_unit, &ZoneOffsets::fixed(edit.previous_offset_s), anchor);
                }
                let limit = key_with_policy.chain.limit_at_revision(
                    key_with_policy.key,
                    self.plan.as_deref(),
                    edit.revision - 1,
                );
                self.begin_period(edit.previous_unit.period_number_at(anchor, local_s), (limit, overage), now);
                let edited_s = local_s.min(edit.local_s).saturating_sub(edit.previous_offset_s.into());
                self.read.edited_ms = u64::try_from(edited_s).map_or(0, |s| (s + 1).saturating_mul(1_000));
                if unit_at(at + 1) != edit.previous_unit {
                    self.period.number = unit_at(at + 1).period_number_at(anchor, local_s);
                }
            }
        }
        reached_s
    }

    /// Moves the quota to the period that contains the shard's date. With `keeps_count`, the current period is only
    /// renumbered, and the count is not renewed.
    pub(crate) fn move_to_date(
        &mut self,
        context: PeriodContext<'_>,
        zone: &ZoneOffsets,
        reached_s: Option<i64>,
        keeps_count: bool,
    ) {
        let PeriodContext { key_with_policy, calendar: &Calendar { unit, .. }, anchor, now, .. } = context;
        let reached = reached_s.map_or(i64::MIN, |local_s| unit.period_number_at(anchor, local_s));
        let number = unit.period_containing(zone, anchor, self.read.date_ms).number.max(reached);
        if keeps_count {
            self.period.number = number;
        }
        self.update_tally_bounds(unit, zone, anchor);
        self.pay_in_skipped_periods(context, zone, number);
        self.begin_period(
            number,
            (
                key_with_policy.effective_limit(self.plan.as_deref()).limit(),
                self.overage_in_unread_periods(key_with_policy),
            ),
            now,
        );
        // Cap the period number. Newer time zone data can put a row one period ahead, but only a damaged row is
        // further.
        self.period = unit.period_by_number(zone, anchor, self.period.number.min(number + 1));
    }

    /// Lets each skipped period before `present` pay off debt with its overage, on its own billing line. The period
    /// closer reads a row in every kept period, so one is skipped only if the date jumped or the cluster was down.
    fn pay_in_skipped_periods(&mut self, context: PeriodContext<'_>, zone: &ZoneOffsets, present: i64) {
        let PeriodContext { key_with_policy, calendar: &Calendar { unit, .. }, anchor, now, .. } = context;
        let limit = key_with_policy.effective_limit(self.plan.as_deref()).limit();
        if self.read.skipped_periods_pay_nothing() || key_with_policy.spec().keep_periods() == 0 {
            return;
        }
        for number in (self.period.number.saturating_add(1)..present).take(SKIPPED_PERIODS_MAX) {
            self.load_limits(key_with_policy);
            if self.debt(limit) == 0 || !self.read.overage_pays_debts() {
                return;
            }
            self.begin_period(number, (limit, 0), now);
            (self.period, self.read.calendar) = (unit.period_by_number(zone, anchor, number), Some((unit, anchor)));
            self.pay_debt(limit);
        }
    }

    /// Updates the end of the current tally to that of its period in this calendar. If an edit has moved the end into
    /// the past, the period ends at the edit.
    fn update_tally_bounds(&mut self, unit: PeriodUnit, zone: &ZoneOffsets, anchor: Option<PeriodAnchor>) {
        if let Some(tally) = self.accounting.current_tally() {
            let number = unit.clamp_to_valid_range(anchor, self.period.number);
            let mut period = unit.period_by_number(zone, anchor, number);
            period.end_ms = period.end_ms.max(self.read.edited_ms);
            tally.set_bounds((unit, period, unit.last_day(anchor, number)));
        }
    }

    /// Starts the period `number` with a fresh count, if it is later than the current one. Each skipped period pays off
    /// `limit` plus `overage_cap` of the debt.
    pub(crate) fn begin_period(&mut self, number: i64, (limit, overage_cap): (u64, u64), now: ShardTime) {
        let Ok(passed @ 1..) = u64::try_from(number.saturating_sub(self.period.number)) else { return };
        self.history.iter_mut().for_each(|history| history.published_under_limit.clear());
        self.accounting.prepaid.shortages.begin_period();
        let renewal = BalanceChange::Renewal { skipped: passed - 1, forgiven: 0 };
        self.record_step(JournalStep { overage_cap, ..self.step_starting_new_count(limit, renewal, now) });
        (self.published_thresholds, self.period.number) = (0, number);
    }
}
