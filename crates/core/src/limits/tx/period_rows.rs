//! Stores the periods that a quota keeps. A period has a row from its first charge on, keyed by its last day. The row is
//! empty until the period is final, and then has its totals.

use bytes::Bytes;

use super::{LimitsTx, LimitsView};
use crate::{
    codec::keys,
    format::Capability,
    limits::{
        LimitEvent,
        counter::{KeyWithPolicy, PeriodTally, Quota},
        policy::{Day, parse_range},
        results::PeriodCharges,
    },
    rows::{RowsError, Table, decode, read},
};

impl KeyWithPolicy<'_> {
    pub(crate) fn period_row_key(&self, last_day: Day, epoch: u64) -> Bytes {
        keys::period(self.policy, self.chain.created_revision, last_day, self.key, epoch)
    }
}

impl LimitsView<'_> {
    /// Returns whether a key has credits, an override or an assigned plan, without which an address isn't invoiced.
    fn has_terms(&self, key_with_policy: &KeyWithPolicy<'_>, quota: &Quota) -> Result<bool, RowsError> {
        Ok(quota.accounting.has_credits()
            || key_with_policy.spec().overrides.contains_key(key_with_policy.key)
            || self.assignment(key_with_policy)?.plan.is_some())
    }
}

impl LimitsTx<'_> {
    /// Updates the period rows of a quota from its tallies, and closes the periods that have become final. Returns
    /// whether that has changed the quota.
    pub(super) fn sync_period_rows(
        &mut self,
        key_with_policy: &KeyWithPolicy<'_>,
        quota: &mut Quota,
    ) -> Result<bool, RowsError> {
        let Some((date, date_ms)) = quota.date().map(|(date, date_ms)| (date.clone(), date_ms)) else {
            return Ok(false);
        };
        let (keep_periods, now, mut has_changed) = (key_with_policy.spec().keep_periods(), self.now, false);
        let is_final = |tally: &PeriodTally| tally.is_final(now);
        quota.trim_journal();
        if keep_periods == 0 && !quota.accounting.tallies.is_empty() {
            self.update_losses((key_with_policy.policy, &key_with_policy.chain), |losses| {
                for tally in &quota.accounting.tallies {
                    if is_final(tally) { &mut losses.lost } else { &mut losses.unlisted }.add(tally.last_day);
                }
            })?;
        }
        let (mut earlier_end_ms, shortest_ms) = (0, quota.shortest_period_ms());
        let keeps_all = !self.view().format()?.supports(Capability::OnlyBilledPeriods);
        let is_address = !keeps_all && (quota.accounting.is_address || parse_range(key_with_policy.key).is_some());
        let has_terms = is_address && self.view().has_terms(key_with_policy, quota)?;
        for tally in &mut quota.accounting.tallies {
            // A final period may have been exported without the address, so new terms don't reach back to it.
            let is_customer = !is_address || (has_terms && !is_final(tally));
            let is_kept = keep_periods > 0 && (keeps_all || tally.is_billed(is_customer));
            if is_kept && tally.scheduled.is_none() && !self.view().has_inexact_billing()? {
                tally.clamp_start_to_previous_end(
                    earlier_end_ms.max(self.last_final_end_ms(key_with_policy)?),
                    date_ms,
                    shortest_ms,
                );
            }
            earlier_end_ms = tally.end_ms();
            let scheduled =
                (is_kept && !is_final(tally)).then(|| (tally.last_day, tally.next_close_check_ms(now, date_ms)));
            has_changed |= is_final(tally) || scheduled != tally.scheduled;
            self.reindex_period(key_with_policy, tally, scheduled)?;
            if is_kept && is_final(tally) {
                let (row, count) = (key_with_policy.period_row_key(tally.last_day, tally.first_epoch), tally.count());
                let of_key = keys::period_by_key(
                    key_with_policy.policy,
                    key_with_policy.chain.created_revision,
                    key_with_policy.key,
                    tally.first_epoch,
                );
                self.put(of_key, &tally.last_day);
                self.put(row.clone(), &Some(&count));
                self.schedule_period_close(count.kept_until_ms(keep_periods), &row)?;
                let policy_id =
                    (!self.view().ignores_earlier_generations()?).then_some(key_with_policy.chain.created_revision);
                self.state.notices.push(date.build_limit_notice(
                    date_ms,
                    key_with_policy,
                    LimitEvent::PeriodClosed(count, policy_id),
                ));
            }
        }
        quota.accounting.tallies.retain(|tally| !is_final(tally));
        Ok(has_changed)
    }

    fn last_final_end_ms(&self, key_with_policy: &KeyWithPolicy<'_>) -> Result<u64, RowsError> {
        let prefix = keys::periods_by_key_prefix(
            key_with_policy.policy,
            key_with_policy.chain.created_revision,
            key_with_policy.key,
        );
        let Some((row, last_day)) = self.rows.scan_back(Table::State, &prefix, None, 1)?.pop() else { return Ok(0) };
        let period = key_with_policy.period_row_key(decode(&row, &last_day)?, keys::parse_epoch(&row).unwrap_or(0));
        Ok(read::<Option<PeriodCharges>>(self.rows, &period)?.flatten().map_or(0, |count| count.end_ms))
    }

    fn reindex_period(
        &mut self,
        key_with_policy: &KeyWithPolicy<'_>,
        tally: &mut PeriodTally,
        scheduled: Option<(Day, u64)>,
    ) -> Result<(), RowsError> {
        let before = std::mem::replace(&mut tally.scheduled, scheduled);
        if let Some((day, due_ms)) = before.filter(|_| before != scheduled) {
            let row = key_with_policy.period_row_key(day, tally.first_epoch);
            self.rows.delete(Table::State, keys::due_period(due_ms, &row));
            self.rows.delete(Table::State, row);
        }
        let Some((day, due_ms)) = scheduled.filter(|_| before != scheduled) else { return Ok(()) };
        let row = key_with_policy.period_row_key(day, tally.first_epoch);
        self.put(row.clone(), &None::<PeriodCharges>);
        self.schedule_period_close(due_ms, &row)
    }
}
