//! Closes and removes the periods that a quota keeps.
//!
//! Each period's row has one entry in an index by the date at which it is to be closed or removed. The expiry table goes by
//! the shard clock and not by the date, so it has just one entry for all periods: the *closer*, which handles a batch
//! of the due ones each time it runs. While more are due, it stays overdue in that table, so that expiry speeds up.

use bytes::Bytes;

use super::{
    LimitsTx,
    due_periods::{PeriodCloser, cursor_before_key, due_periods_after},
};
use crate::{
    codec::keys::{self, Kind, PeriodKey},
    format::Capability,
    limits::{
        bounds::{BUCKET_RECHECK_US, CLOSER_LATE_US_MAX, CLOSING_BATCH_MIN, ROWS_PER_PERIOD},
        counter::{KeyWithPolicy, ShardDate},
        policy::PolicyChain,
        results::PeriodCharges,
    },
    rows::{RowsError, Table, corruption_error, decode, read},
    time::ShardTime,
};

impl LimitsTx<'_> {
    pub(super) fn schedule_period_close(&mut self, due_ms: u64, row: &[u8]) -> Result<(), RowsError> {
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
        let closer = match before {
            Some(it) => PeriodCloser { due: it.due.min(due), after: it.after.min(after), ..it },
            None => PeriodCloser { due, after, backlog: Default::default() },
        };
        self.put(keys::CLOSER.clone(), &closer);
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

    /// Starts a background scan that removes the final periods sooner, after a policy has lowered `keep_periods`.
    pub(crate) fn start_trimming(&mut self) -> Result<(), RowsError> {
        let Some(mut closer) = read::<PeriodCloser>(self.rows, &keys::CLOSER)? else { return Ok(()) };
        closer.backlog.trimmed_until = Some(closer.after.clone());
        self.put(keys::CLOSER.clone(), &closer);
        self.schedule_closer_by(self.now.plus_us(1), None)
    }

    /// Handles those of the next entries in the index whose periods are kept longer than their policies say.
    fn trim_next_batch(&mut self, size: usize, date_ms: u64) -> Result<(), RowsError> {
        let Some(mut closer) = read::<PeriodCloser>(self.rows, &keys::CLOSER)? else { return Ok(()) };
        let Some(after) = closer.backlog.trimmed_until else { return Ok(()) };
        let batch = due_periods_after(self.rows, &Kind::DuePeriod.prefix(), &after, size)?;
        closer.backlog.trimmed_until = batch.get(size - 1).map(|(last, ..)| last.clone());
        self.put(keys::CLOSER.clone(), &closer);
        for (scheduled, due_ms, row) in batch {
            if let Some(count) = read::<Option<PeriodCharges>>(self.rows, &row)?.flatten()
                && let Some(PeriodKey { policy, created_revision, key, .. }) = keys::parse_period(&row)
                && let Some(owner) = self.key_with_restorable_policy((policy, created_revision), key)?
                && count.kept_until_ms(owner.spec().keep_periods()) < due_ms
            {
                self.rows.delete(Table::State, scheduled);
                self.process_due_period(&row, date_ms)?;
            }
        }
        Ok(())
    }

    /// Runs the closer on one batch of due periods, in an `Expire` that may handle `rows_max` rows. Returns when it
    /// should run again, which may be in the past, or `None` if nothing is left.
    pub(super) fn close_period_batch(&mut self, rows_max: usize) -> Result<Option<ShardTime>, RowsError> {
        let is_paced = self.view().format()?.supports(Capability::PacedClosing);
        let size = if is_paced { (rows_max / ROWS_PER_PERIOD).max(CLOSING_BATCH_MIN) } else { CLOSING_BATCH_MIN };
        let is_reviewing = self.refresh_next_quota_batch(size)?;
        let date_ms = ShardDate::load(self.rows)?.map_or(0, |date| date.now_ms(self.now));
        self.trim_next_batch(size, date_ms)?;
        let Some(mut closer) = read::<PeriodCloser>(self.rows, &keys::CLOSER)? else { return Ok(None) };
        let take = if is_paced { PeriodCloser::take_in_turns } else { PeriodCloser::take_in_order };
        let batch = take(&mut closer, self.rows, date_ms, size)?;
        self.put(keys::CLOSER.clone(), &closer);
        for (scheduled, _, row) in batch {
            self.rows.delete(Table::State, scheduled);
            self.process_due_period(&row, date_ms)?;
        }
        // Reload the cursor, because handling these periods may have indexed new entries before it.
        let PeriodCloser { due, after, backlog } = read(self.rows, &keys::CLOSER)?.unwrap_or(closer);
        let (next_ms, after) = match due_periods_after(self.rows, &Kind::DuePeriod.prefix(), &after, 1)?.pop() {
            Some((scheduled, due_ms, _)) => (Some(due_ms), cursor_before_key(&scheduled)),
            None => (None, keys::due_period(u64::MAX, &[])),
        };
        let has_backlog = is_reviewing || backlog != Default::default() || next_ms.is_some_and(|ms| ms <= date_ms);
        let due = match next_ms {
            _ if is_paced && has_backlog => Some(due.max(ShardTime(self.now.0.saturating_sub(CLOSER_LATE_US_MAX)))),
            _ if is_reviewing => Some(self.now.plus_us(1)),
            next_ms => next_ms.map(|ms| self.shard_time_at_date(ms)).transpose()?,
        };
        Ok(due.inspect(|&due| self.put(keys::CLOSER.clone(), &PeriodCloser { due, after, backlog })))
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
    fn refresh_next_quota_batch(&mut self, size: usize) -> Result<bool, RowsError> {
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
        let found = self.rows.scan(Table::State, &prefix, after.as_deref(), size)?;
        for (policy, key) in found.iter().filter_map(|(row, _)| keys::parse_counter(row)) {
            if let Some(chain) = chain.clone() {
                self.refresh_quota(&KeyWithPolicy { chain, policy, key })?;
            }
        }
        match found.get(size - 1) {
            Some((last, _)) => self.put(review.clone(), last),
            None => self.rows.delete(Table::State, review.clone()),
        }
        Ok(true)
    }
}
