//! The quota rules of storage format 3, and the upgrade of its rows. That format doesn't record when a policy was
//! edited, so a quota applies edits as of its next read.

use xxhash_rust::xxh3::xxh3_64;

use crate::format::Format;
use crate::limits::bounds::LATE_SETTLE_US;
use crate::limits::{DateSetBack, Period, PeriodContext, PeriodUnit, Quota, QuotaHistory, ZoneOffsets};
use crate::{codec, rows::RowsError};

/// An upper bound on how far a period's start or end differs between any two time zones.
const ZONES_APART_MS: u64 = 15 * 3_600_000;

impl Quota {
    /// Brings a format 3 row up to date, and gives it a history if the shard's format has been upgraded. Returns false
    /// if that needs the offsets of a time zone that the shard lacks.
    pub(crate) fn catch_up_undated_row(
        &mut self,
        schedule: PeriodContext<'_>,
        date_ms: u64,
        set_back: DateSetBack,
        zone: impl Fn() -> Result<Option<ZoneOffsets>, RowsError>,
    ) -> Result<bool, RowsError> {
        let is_upgraded = !Format::load(schedule.rows)?.has_undated_edits();
        if is_upgraded && self.try_upgrade_row(schedule) {
            return Ok(true);
        }
        if !self.renew_undated_period(schedule, date_ms, &zone)? {
            return Ok(false);
        }
        if is_upgraded {
            let Some(zone) = zone()? else { return Ok(false) };
            let revision = schedule.of.chain.revision();
            self.history = Some(QuotaHistory { revision, set_backs: set_back.count, ..QuotaHistory::default() });
            self.init_accounting(schedule, schedule.calendar.unit, revision);
            let reached_s = self.apply_policy_edits(schedule, set_back, &zone);
            self.move_to_date(schedule, &zone, reached_s, true);
        }
        Ok(true)
    }

    fn renew_undated_period(
        &mut self,
        PeriodContext { of, calendar, anchor, now, .. }: PeriodContext<'_>,
        date_ms: u64,
        zone: impl FnOnce() -> Result<Option<ZoneOffsets>, RowsError>,
    ) -> Result<bool, RowsError> {
        let schedule = xxh3_64(&codec::encode(&(calendar.unit, &calendar.time_zone, anchor.map(|it| it.local_s))));
        if schedule != self.schedule || date_ms >= self.period.end_ms {
            let Some(zone) = zone()? else { return Ok(false) };
            let period = calendar.unit.period_containing(&zone, anchor, date_ms);
            if schedule != self.schedule {
                self.period.number = period.number - 1;
            }
            // Newer time zone data may move the end of a period, which must not renew the count.
            if date_ms >= self.period.end_ms {
                self.begin_period(period.number, (of.effective_limit(self.plan.as_deref()).limit(), 0), now);
            }
            (self.schedule, self.period) = (schedule, period);
        }
        Ok(true)
    }

    /// Gives a format 3 row a history, if its period fits the unit that the policy had when the shard was upgraded.
    /// Returns whether it did.
    fn try_upgrade_row(&mut self, schedule: PeriodContext<'_>) -> bool {
        let (PeriodContext { of, calendar, anchor, .. }, first_edit) =
            (schedule, schedule.of.chain.quota_edits().first());
        let unit = first_edit.map_or(calendar.unit, |edit| edit.previous_unit);
        let (own, utc) = (self.period, ZoneOffsets::fixed(0));
        let is_near = |other: Period| {
            own.start_ms.abs_diff(other.start_ms).max(own.end_ms.abs_diff(other.end_ms)) < ZONES_APART_MS
        };
        let near = unit.period_containing(&utc, anchor, own.start_ms).number;
        let fits = own.number.abs_diff(near) <= 1 && is_near(unit.period_by_number(&utc, anchor, own.number));
        self.history = fits.then(QuotaHistory::default);
        if fits {
            self.init_accounting(schedule, unit, first_edit.map_or(of.chain.revision(), |edit| edit.revision - 1));
        }
        fits
    }

    /// Starts the tally of an upgraded row, with the format 3 count as its period's first charge. The row doesn't know
    /// all leases that can still be settled, so the tally stays open for late ones.
    fn init_accounting(
        &mut self,
        PeriodContext { of, anchor, now, .. }: PeriodContext<'_>,
        unit: PeriodUnit,
        revision: u64,
    ) {
        let (charged, limit) = (self.taken, of.chain.limit_at_revision(of.key, self.plan.as_deref(), revision));
        let settled_by = self.ledger.reserved.last_expiry().unwrap_or(now).plus_us(LATE_SETTLE_US);
        self.mark_published(self.published_thresholds, limit);
        self.read.calendar = Some((unit, anchor));
        if charged > 0
            && let Some(tally) = self.ensure_tally(limit)
        {
            tally.count.charged = charged;
            tally.stay_open_until(settled_by);
        }
    }
}
