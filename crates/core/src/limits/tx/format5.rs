//! The older rules that limits follow up to storage format 5. It records only the latest day whose periods a policy may
//! have lost, and nothing about purged policies. Calls can't be settled or refunded while their policy is deleted.

use super::{LimitsTx, LimitsView};
use crate::codec::keys;
use crate::format::Capability;
use crate::limits::counter::ShardDate;
use crate::limits::policy::{Day, Policy, PolicyChain, ZoneOffsets};
use crate::rows::{RowsError, read};

impl LimitsView<'_> {
    pub(crate) fn lacks_loss_records(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(Capability::PolicyGenerations))
    }

    /// Returns whether the format predates storing the overage cap in a quota's row.
    pub(crate) fn lacks_stored_overage_caps(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(Capability::Journals))
    }

    /// Returns whether the format ignores earlier generations of a policy's name, so that settlements, refunds and
    /// events only concern the live policy.
    pub(crate) fn ignores_earlier_generations(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(Capability::PolicyGenerations))
    }

    /// Returns the last day of the latest period that a policy may have lost. If that was never recorded, or the policy
    /// keeps no periods, it assumes the latest period that is too old to be kept.
    pub(super) fn estimate_last_lost_day(&self, policy: &str, chain: &PolicyChain) -> Result<Option<Day>, RowsError> {
        let (kept, noted) = (chain.spec().keep_periods(), keys::format5_lost_periods(policy, chain.created_revision));
        if let Some(noted) = read(self.rows, &noted)?.filter(|_| kept > 0) {
            return Ok(noted);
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
    pub(super) fn record_last_lost_day(
        &mut self,
        policy: &str,
        created_revision: u64,
        last_day: Option<Day>,
    ) -> Result<(), RowsError> {
        let row = keys::format5_lost_periods(policy, created_revision);
        let is_format_5 = self.view().lacks_loss_records()? && !self.view().has_inexact_billing()?;
        if is_format_5 && read::<Option<Day>>(self.rows, &row)? < Some(last_day) {
            self.put(row, &last_day);
        }
        Ok(())
    }
}
