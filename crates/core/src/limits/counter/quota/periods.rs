//! Brings a quota to the date, over the edits of its policy. The result doesn't depend on when the row was last read.
//!
//! An edit keeps the count. The count is renewed whenever the policy's local time passes the start of a period for the first time,
//! by the unit and the anchor in force. So the calendar stands still after a move to the west, and skips ahead after one to the
//! east. A period pays a debt by the limit that is in force when it ends.

use super::{History, Quota, Reading};
use crate::{
    codec::keys,
    format::{Capability, Format},
    limits::{
        bounds::CARRIED_DEBTS_MAX,
        counter::{Subject, date::ShardDate},
        policy::calendar::{Anchor, Calendar, Zone},
    },
    rows::{ReadRows, RowsError, read},
    time::ShardTime,
};

/// What a quota's periods depend on, besides its own row.
#[derive(Clone, Copy)]
pub(crate) struct Schedule<'a> {
    pub(crate) of: Subject<'a>,
    pub(crate) calendar: &'a Calendar,
    pub(crate) anchor: Option<Anchor>,
    pub(crate) rows: &'a dyn ReadRows,
    pub(crate) now: ShardTime,
    pub(crate) term: u64,
}

impl Quota {
    /// Brings the quota to the shard's date, as far as that is known.
    pub(crate) fn catch_up(&mut self, schedule: Schedule<'_>) -> Result<(), RowsError> {
        self.go_on(schedule, false)
    }

    /// Goes over to another anchor. The quota must have caught up under the former one.
    pub(crate) fn move_anchor(&mut self, schedule: Schedule<'_>) -> Result<(), RowsError> {
        self.go_on(schedule, true)
    }

    fn go_on(&mut self, schedule: Schedule<'_>, has_new_anchor: bool) -> Result<(), RowsError> {
        let Schedule { calendar, rows, now, .. } = schedule;
        self.ledger.lapse(now);
        let Some(date) = ShardDate::of(rows)? else { return Ok(()) };
        let date_ms = date.now_ms(now);
        self.read = Reading { date_ms, ..Reading::default() };
        let zone = || read::<Zone>(rows, &keys::zone(&calendar.time_zone));
        if self.history.is_none() {
            let has_history = Format::of(rows)?.has(Capability::DatedQuotas);
            let is_adopted = has_history && self.adopt(schedule);
            if !is_adopted && !self.renew_undated(schedule, date_ms, zone)? {
                return Ok(());
            }
            if has_history && self.history.is_none() {
                // The next step computes the period once more, as one that follows the edits.
                self.history = Some(History { revision: schedule.of.chain.newest().revision, carried: Vec::new() });
                return self.go_on(schedule, true);
            }
        }
        let has_lagged = self.history.as_ref().is_some_and(|it| it.revision != schedule.of.chain.newest().revision);
        if self.history.is_some() && (has_lagged || has_new_anchor || date_ms >= self.period.end_ms) {
            let Some(zone) = zone()? else { return Ok(()) };
            self.follow_edits(schedule);
            self.move_to_date(schedule, &zone, date_ms, has_new_anchor);
        }
        self.read = Reading {
            is_current: date.term == schedule.term,
            date: Some(date),
            date_ms,
            thresholds: calendar.notify_at.iter().fold(0, |bits, &percent| bits | 1 << percent.min(100)),
            longest_period_ms: calendar.unit.longest_ms(),
            has_lagged,
        };
        Ok(())
    }

    fn follow_edits(&mut self, Schedule { of, calendar, anchor, now, .. }: Schedule<'_>) {
        let Some(history) = &mut self.history else { return };
        let followed = std::mem::replace(&mut history.revision, of.chain.newest().revision);
        let edits = of.chain.quota_edits();
        for (at, edit) in edits.iter().enumerate().filter(|(_, edit)| edit.revision > followed) {
            let limit = of.chain.limit_under(of.key, self.plan.as_deref(), edit.revision - 1);
            self.begin_period(edit.former_unit.number_at(anchor, edit.local_s), limit, now);
            let unit = edits.get(at + 1).map_or(calendar.unit, |next| next.former_unit);
            if unit != edit.former_unit {
                self.period.number = unit.number_at(anchor, edit.local_s);
            }
        }
    }

    /// With `keeps_count`, the period gets its number anew, and nothing is renewed.
    fn move_to_date(&mut self, schedule: Schedule<'_>, zone: &Zone, date_ms: u64, keeps_count: bool) {
        let Schedule { of, calendar: &Calendar { unit, .. }, anchor, now, .. } = schedule;
        let reached = of.chain.quota_edits().last().map(|edit| unit.number_at(anchor, edit.local_s));
        let number = unit.period(zone, anchor, date_ms).number.max(reached.unwrap_or(i64::MIN));
        if keeps_count {
            self.period.number = number;
        }
        self.begin_period(number, of.terms(self.plan.as_deref()).burst(), now);
        // Only a damaged row is further ahead than newer data on the zone can explain.
        self.period = unit.numbered(zone, anchor, self.period.number.min(number + 1));
    }

    /// Renews the count if this period is a later one. Each period that ends pays `limit` of the debt.
    pub(super) fn begin_period(&mut self, number: i64, limit: u64, now: ShardTime) {
        let Ok(passed @ 1..) = u64::try_from(number.saturating_sub(self.period.number)) else { return };
        let debt = self.debt(limit).saturating_sub(limit.saturating_mul(passed - 1));
        let (epoch, mut carried) = (self.epoch, self.history.as_ref().map(|it| it.carried.clone()).unwrap_or_default());
        self.reset(now);
        (self.taken, self.debt, self.told, self.period.number) = (debt, debt.saturating_sub(limit), 0, number);
        if let Some(history) = self.history.as_mut().filter(|_| debt > 0) {
            carried.push((epoch, debt));
            let latest = carried.iter().skip(carried.len().saturating_sub(CARRIED_DEBTS_MAX));
            history.carried = latest.map(|&(epoch, earlier)| (epoch, earlier.min(debt))).collect();
        }
    }
}
