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
        context: PeriodContext<'_>,
        date_ms: u64,
        set_back: DateSetBack,
        zone: impl Fn() -> Result<Option<ZoneOffsets>, RowsError>,
    ) -> Result<bool, RowsError> {
        let is_upgraded = !Format::load(context.rows)?.has_undated_edits();
        if is_upgraded && self.try_upgrade_row(context) {
            return Ok(true);
        }
        if !self.renew_undated_period(context, date_ms, &zone)? {
            return Ok(false);
        }
        if is_upgraded {
            let Some(zone) = zone()? else { return Ok(false) };
            let revision = context.key_with_policy.chain.revision();
            self.history = Some(QuotaHistory { revision, set_backs: set_back.count, ..QuotaHistory::default() });
            self.init_accounting(context, context.calendar.unit, revision);
            let reached_s = self.apply_policy_edits(context, set_back, &zone);
            self.move_to_date(context, &zone, reached_s, true);
        }
        Ok(true)
    }

    fn renew_undated_period(
        &mut self,
        PeriodContext { key_with_policy, calendar, anchor, now, .. }: PeriodContext<'_>,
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
                let limit = key_with_policy.effective_limit(self.plan.as_deref()).limit();
                self.begin_period(period.number, (limit, 0), now);
            }
            (self.schedule, self.period) = (schedule, period);
        }
        Ok(true)
    }

    /// Gives a format 3 row a history, if its period fits the unit that the policy had when the shard was upgraded.
    /// Returns whether it did.
    fn try_upgrade_row(&mut self, context: PeriodContext<'_>) -> bool {
        let (PeriodContext { key_with_policy, calendar, anchor, .. }, first_edit) =
            (context, context.key_with_policy.chain.quota_edits().first());
        let unit = first_edit.map_or(calendar.unit, |edit| edit.previous_unit);
        let (own, utc) = (self.period, ZoneOffsets::fixed(0));
        let is_near = |other: Period| {
            own.start_ms.abs_diff(other.start_ms).max(own.end_ms.abs_diff(other.end_ms)) < ZONES_APART_MS
        };
        let near = unit.period_containing(&utc, anchor, own.start_ms).number;
        let fits = own.number.abs_diff(near) <= 1 && is_near(unit.period_by_number(&utc, anchor, own.number));
        self.history = fits.then(QuotaHistory::default);
        if fits {
            self.init_accounting(
                context,
                unit,
                first_edit.map_or(key_with_policy.chain.revision(), |edit| edit.revision - 1),
            );
        }
        fits
    }

    /// Starts the tally of an upgraded row, with the format 3 count as its period's first charge. The row doesn't know
    /// all leases that can still be settled, so the tally stays open for late ones.
    fn init_accounting(
        &mut self,
        PeriodContext { key_with_policy, anchor, now, .. }: PeriodContext<'_>,
        unit: PeriodUnit,
        revision: u64,
    ) {
        let (charged, limit) =
            (self.taken, key_with_policy.chain.limit_at_revision(key_with_policy.key, self.plan.as_deref(), revision));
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
