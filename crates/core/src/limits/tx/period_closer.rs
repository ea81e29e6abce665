//! Stores and closes the periods that a quota keeps. A period has a row from its first charge on, keyed by its last
//! day. The row is empty until the period is final, and then has its totals.
//!
//! Each such row has one entry in an index by the date at which it is to be closed or removed. The expiry table goes by
//! the shard clock and not by the date, so it has just one entry for all periods: the *closer*, which handles a batch
//! of the due ones each time it runs.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{LimitsTx, LimitsView};
use crate::{
    codec::keys::{self, Kind, PeriodKey},
    format::Capability,
    limits::{
        LimitEvent,
        bounds::{BUCKET_RECHECK_US, CLOSING_BATCH_MAX},
        counter::{KeyWithPolicy, PeriodTally, Quota, ShardDate},
        policy::{Day, PolicyChain, parse_range},
        results::PeriodCharges,
    },
    rows::{RowsError, Table, corruption_error, decode, read},
    time::ShardTime,
};

#[derive(Debug, Serialize, Deserialize)]
struct PeriodCloser {
    /// The time at which the closer is scheduled in the expiry table.
    due: ShardTime,
    /// The scan's cursor: the index has no entry up to this key. It saves scanning over the tombstones of deleted
    /// entries.
    after: Bytes,
}

impl KeyWithPolicy<'_> {
    pub(crate) fn period_row_key(&self, last_day: Day, epoch: u64) -> Bytes {
        keys::period(self.policy, self.chain.created_revision, last_day, self.key, epoch)
    }
}

impl LimitsView<'_> {
    /// Returns whether a key can be invoiced. A client's address can't, unless it has an assigned plan, an
    /// override or credits.
    fn is_customer(&self, key_with_policy: &KeyWithPolicy<'_>, quota: &Quota) -> Result<bool, RowsError> {
        Ok(!(quota.accounting.is_address || parse_range(key_with_policy.key).is_some())
            || quota.accounting.has_credits()
            || key_with_policy.spec().overrides.contains_key(key_with_policy.key)
            || self.assignment(key_with_policy)?.plan.is_some())
    }

    /// Returns the date up to which all due periods have been closed or removed. It is in the past while the closer
    /// lags.
    pub(crate) fn closed_until_ms(&self) -> Result<u64, RowsError> {
        let Some(PeriodCloser { after, .. }) = read(self.rows, &keys::CLOSER)? else { return Ok(u64::MAX) };
        Ok(self.due_periods_after(&after, 1)?.pop().map_or(u64::MAX, |(_, due_ms, _)| due_ms))
    }

    /// Returns the next entries of the index of due periods, each as its index key, its due date and the period's row
    /// key.
    fn due_periods_after(&self, after: &[u8], limit: usize) -> Result<Vec<(Bytes, u64, Bytes)>, RowsError> {
        let parse = |(scheduled, _): (Bytes, Bytes)| match keys::parse_due_period(&scheduled) {
            Some((due_ms, row)) => Ok((scheduled, due_ms, row)),
            None => Err(corruption_error(Table::State, &scheduled, "has no date")),
        };
        self.rows.scan(Table::State, &Kind::DuePeriod.prefix(), Some(after), limit)?.into_iter().map(parse).collect()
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
        let is_customer = keeps_all || self.view().is_customer(key_with_policy, quota)?;
        for tally in &mut quota.accounting.tallies {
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

    fn schedule_period_close(&mut self, due_ms: u64, row: &[u8]) -> Result<(), RowsError> {
        let scheduled = keys::due_period(due_ms, row);
        self.rows.put(Table::State, scheduled.clone(), Bytes::new());
        self.schedule_closer_by(self.shard_time_at_date(due_ms)?, Some(cursor_before_key(&scheduled)))
    }

    /// Returns the shard time at which the date `date_ms` will be reached, but at most a day from now.
    fn shard_time_at_date(&self, date_ms: u64) -> Result<ShardTime, RowsError> {
        let now_ms = ShardDate::load(self.rows)?.map_or(0, |date| date.now_ms(self.now));
        Ok(self.now.plus_us(date_ms.saturating_sub(now_ms).saturating_mul(1_000).clamp(1, BUCKET_RECHECK_US)))
    }

    /// Schedules the closer to run no later than `due`, and moves its cursor back to `after` if that is earlier.
    fn schedule_closer_by(&mut self, due: ShardTime, after: Option<Bytes>) -> Result<(), RowsError> {
        let after = after.unwrap_or_else(|| keys::due_period(u64::MAX, &[]));
        let before: Option<PeriodCloser> = read(self.rows, &keys::CLOSER)?;
        if before.as_ref().is_some_and(|it| it.due <= due && it.after <= after) {
            return Ok(());
        }
        if before.as_ref().is_none_or(|it| due < it.due) {
            before.iter().for_each(|it| self.rows.delete(Table::Expiry, keys::expiry_entry(it.due, &keys::CLOSER)));
            self.rows.put(Table::Expiry, keys::expiry_entry(due, &keys::CLOSER), Bytes::new());
        }
        let (due, after) = before.map_or((due, after.clone()), |it| (it.due.min(due), it.after.min(after)));
        self.put(keys::CLOSER.clone(), &PeriodCloser { due, after });
        Ok(())
    }

    /// Reschedules the closer after the date was set, because the next period may be due sooner.
    pub(crate) fn reschedule_closer(&mut self) -> Result<(), RowsError> {
        let Some(PeriodCloser { after, .. }) = read(self.rows, &keys::CLOSER)? else { return Ok(()) };
        let Some((due_ms, _)) = keys::parse_due_period(&after) else { return Ok(()) };
        self.schedule_closer_by(self.shard_time_at_date(due_ms)?, None)
    }

    /// Starts a background scan that refreshes all rows of a quota, also called a review. It follows an edit that
    /// changes which periods are kept, when they end, or how they pay off a debt.
    pub(crate) fn start_quota_refresh_scan(&mut self, policy: &str, chain: &PolicyChain) -> Result<(), RowsError> {
        self.put(keys::quota_refresh_scan(policy), &chain.quota_row_key(policy, ""));
        self.schedule_closer_by(self.now.plus_us(1), None)
    }

    /// Reviews the quotas of a time zone whose offsets have just arrived. A review without them has skipped every row.
    pub(crate) fn review_quotas_in(&mut self, time_zone: &str) -> Result<(), RowsError> {
        for (row, chain) in self.rows.scan(Table::State, &Kind::PolicyChain.prefix(), None, usize::MAX)? {
            let chain: PolicyChain = decode(&row, &chain)?;
            let policy = str::from_utf8(&row[1..]).map_err(|_| corruption_error(Table::State, &row, "has no name"))?;
            let has_rows = !self.rows.scan(Table::State, &chain.quota_row_key(policy, ""), None, 1)?.is_empty();
            if has_rows && chain.spec().kind.calendar().is_some_and(|calendar| calendar.time_zone == time_zone) {
                self.start_quota_refresh_scan(policy, &chain)?;
            }
        }
        Ok(())
    }

    /// Moves the refresh scan of a policy that is being deleted to a key of its own, so that the scan continues.
    pub(super) fn move_refresh_scan_to_deleted_policy(
        &mut self,
        policy: &str,
        chain: &PolicyChain,
    ) -> Result<(), RowsError> {
        if !self.view().ignores_earlier_generations()?
            && let Some(after) = self.rows.get(Table::State, &keys::quota_refresh_scan(policy))?
        {
            self.rows.delete(Table::State, keys::quota_refresh_scan(policy));
            self.rows.put(Table::State, keys::deleted_quota_refresh_scan(policy, chain.created_revision), after);
        }
        Ok(())
    }

    /// Runs the closer on one batch of due periods. Returns when it should run again, or `None` if nothing is left.
    pub(super) fn close_period_batch(&mut self) -> Result<Option<ShardTime>, RowsError> {
        let is_reviewing = self.refresh_next_quota_batch()?;
        let Some(PeriodCloser { due, after }) = read(self.rows, &keys::CLOSER)? else { return Ok(None) };
        let date_ms = ShardDate::load(self.rows)?.map_or(0, |date| date.now_ms(self.now));
        let mut batch = self.view().due_periods_after(&after, CLOSING_BATCH_MAX)?;
        batch.retain(|(_, due_ms, _)| *due_ms <= date_ms);
        if let Some((last, ..)) = batch.last() {
            self.put(keys::CLOSER.clone(), &PeriodCloser { due, after: last.clone() });
        }
        for (scheduled, _, row) in batch {
            self.rows.delete(Table::State, scheduled);
            self.process_due_period(&row, date_ms)?;
        }
        // Reload the cursor, because handling these periods may have indexed new entries before it.
        let after = read::<PeriodCloser>(self.rows, &keys::CLOSER)?.map_or(after, |closer| closer.after);
        let (due, after) = match self.view().due_periods_after(&after, 1)?.pop() {
            Some((scheduled, due_ms, _)) => (Some(self.shard_time_at_date(due_ms)?), cursor_before_key(&scheduled)),
            None => (None, keys::due_period(u64::MAX, &[])),
        };
        let due = if is_reviewing { Some(self.now.plus_us(1)) } else { due };
        Ok(due.inspect(|&due| self.put(keys::CLOSER.clone(), &PeriodCloser { due, after })))
    }

    fn process_due_period(&mut self, row: &Bytes, date_ms: u64) -> Result<(), RowsError> {
        let PeriodKey { policy, created_revision, last_day, key, epoch } =
            keys::parse_period(row).ok_or_else(|| corruption_error(Table::State, row, "not a period's key"))?;
        // The periods of a purged policy are removed together with its assignments.
        let Some(key_with_policy) = self.key_with_restorable_policy((policy, created_revision), key)? else {
            return Ok(());
        };
        match read::<Option<PeriodCharges>>(self.rows, row)?.flatten() {
            Some(count) if count.kept_until_ms(key_with_policy.spec().keep_periods()) > date_ms => {
                self.schedule_period_close(count.kept_until_ms(key_with_policy.spec().keep_periods()), row)?;
            }
            Some(_) => {
                self.rows.delete(Table::State, row.clone());
                self.rows.delete(Table::State, keys::period_by_key(policy, created_revision, key, epoch));
                self.record_last_lost_day(policy, created_revision, Some(last_day))?;
                self.update_losses((policy, &key_with_policy.chain), |losses| losses.lost.add(last_day))?;
            }
            None if self.view().closer_deletes_open_period_rows()? => {
                self.rows.delete(Table::State, row.clone());
                self.refresh_quota(&key_with_policy)?;
            }
            // An open period's row is moved or closed through its tally. That may have happened already, with another
            // period of the same key.
            None => {
                let tallies =
                    self.refresh_quota(&key_with_policy)?.map_or_else(Vec::new, |quota| quota.accounting.tallies);
                let is_open = tallies.iter().any(|tally| tally.first_epoch == epoch);
                if !is_open && !self.has_row(&keys::period_by_key(policy, created_revision, key, epoch))? {
                    self.rows.delete(Table::State, row.clone());
                    self.update_losses((policy, &key_with_policy.chain), |losses| losses.lost.add(last_day))?;
                }
            }
        }
        Ok(())
    }

    /// Refreshes the next batch of rows in a quota's refresh scan. Returns false if no scan is pending.
    fn refresh_next_quota_batch(&mut self) -> Result<bool, RowsError> {
        let Some((review, after)) = self.rows.scan(Table::State, &Kind::QuotaRefreshScan.prefix(), None, 1)?.pop()
        else {
            return Ok(false);
        };
        let (policy, deleted) = keys::parse_quota_refresh_scan(&review)
            .ok_or_else(|| corruption_error(Table::State, &review, "has no name"))?;
        let chain = match deleted {
            Some(created_revision) => self
                .key_with_policy_generation((policy, created_revision), "")?
                .map(|key_with_policy| key_with_policy.chain),
            None => self.policy_chain(policy)?,
        };
        let prefix = chain.as_ref().map_or_else(|| keys::quota(policy, ""), |it| it.quota_row_key(policy, ""));
        let after = Some(decode::<Bytes>(&review, &after)?).filter(|after| after.starts_with(&prefix));
        let found = self.rows.scan(Table::State, &prefix, after.as_deref(), CLOSING_BATCH_MAX)?;
        for (policy, key) in found.iter().filter_map(|(row, _)| keys::parse_counter(row)) {
            if let Some(chain) = chain.clone() {
                self.refresh_quota(&KeyWithPolicy { chain, policy, key })?;
            }
        }
        match found.get(CLOSING_BATCH_MAX - 1) {
            Some((last, _)) => self.put(review.clone(), last),
            None => self.rows.delete(Table::State, review.clone()),
        }
        Ok(true)
    }
}

fn cursor_before_key(row: &Bytes) -> Bytes {
    row.slice(..row.len() - 1)
}
