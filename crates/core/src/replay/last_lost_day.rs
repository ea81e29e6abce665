//! The record of lost quota periods up to format 5. That format records only the latest day whose periods a policy may
//! have lost, and nothing about purged policies. Earlier formats record nothing, so the day is estimated.

use crate::codec::keys;
use crate::limits::{Day, LimitsTx, LimitsView, Policy, PolicyChain, ShardDate, ZoneOffsets};
use crate::rows::{RowsError, read};

impl LimitsView<'_> {
    /// Returns the last day of the latest period that a policy may have lost. If that was never recorded, or the policy
    /// keeps no periods, it assumes the latest period that is too old to be kept.
    pub(crate) fn estimate_last_lost_day(&self, policy: &str, chain: &PolicyChain) -> Result<Option<Day>, RowsError> {
        let (kept, recorded) = (chain.spec().keep_periods(), keys::last_lost_day(policy, chain.created_revision));
        if let Some(recorded) = read(self.rows, &recorded)?.filter(|_| kept > 0) {
            return Ok(recorded);
        }
        let (Some(calendar), Some(date)) = (chain.spec().kind.calendar(), ShardDate::load(self.rows)?) else {
            return Ok(None);
        };
        let (unit, zone) = (calendar.unit, read::<ZoneOffsets>(self.rows, &keys::time_zone(&calendar.time_zone))?);
        let kept_since_ms = date.now_ms(self.now).checked_sub(unit.longest_ms() * u64::from(kept));
        Ok(zone
            .zip(kept_since_ms)
            .map(|(zone, ms)| unit.last_day(None, unit.period_containing(&zone, None, ms).number - 1)))
    }
}

impl LimitsTx<'_> {
    /// Records which periods a policy may have lost so far, before an edit makes it keep more of them.
    pub(crate) fn record_losses_before_edit(
        &mut self,
        next: &Policy,
        earlier: Option<&PolicyChain>,
    ) -> Result<(), RowsError> {
        let name = next.name.as_str();
        if next.spec.keep_periods() <= earlier.map_or(0, |chain| chain.spec().keep_periods()) {
            return Ok(());
        }
        let lost = earlier.map(|chain| self.view().estimate_last_lost_day(name, chain)).transpose()?.flatten();
        self.record_last_lost_day(name, next.created_revision, lost)
    }

    /// Records that the periods up to this day may be lost. `None` means that none is lost so far.
    pub(crate) fn record_last_lost_day(
        &mut self,
        policy: &str,
        created_revision: u64,
        last_day: Option<Day>,
    ) -> Result<(), RowsError> {
        let row = keys::last_lost_day(policy, created_revision);
        let is_format_5 = self.view().lacks_loss_records()? && !self.view().has_inexact_billing()?;
        if is_format_5 && read::<Option<Day>>(self.rows, &row)? < Some(last_day) {
            self.put(row, &last_day);
        }
        Ok(())
    }
}
