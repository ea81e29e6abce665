//! Decides for the expiry table how long each row of the limits is still needed.

use bytes::Bytes;

use super::{AdmittedId, LimitsTx};
use crate::codec::keys::{self, Kind};
use crate::limits::bounds::{ADMITTED_ID_US, BUCKET_RECHECK_US};
use crate::limits::counter::{Bucket, Counter, DEFAULT_KEY, PlanState, Quota};
use crate::limits::policy::PolicyKind;
use crate::replay::LegacyHoldRow;
use crate::rows::{RowsError, Table, corruption_error, read};
use crate::{expire::ExpiryAction, time::ShardTime};

impl LimitsTx<'_> {
    /// Handles a row that has become due in the expiry table, and returns whether to remove or reschedule it.
    /// `rows_max` is the limit of the `Expire`.
    pub(crate) fn process_due_row(&mut self, row: &Bytes, rows_max: usize) -> Result<ExpiryAction, RowsError> {
        let until = match Kind::from_key(row) {
            Some(Kind::Bucket | Kind::DefaultBucket) => self.bucket_kept_until(row)?,
            Some(Kind::AdmittedId) => read::<AdmittedId>(self.rows, row)?.map(|admitted| admitted.expires_at()),
            Some(Kind::LegacyHold) => read::<LegacyHoldRow>(self.rows, row)?.map(|hold| hold.next_expiry_check()),
            Some(Kind::Hold | Kind::Outcome) => return self.process_due_hold_or_outcome(row),
            Some(Kind::Quota | Kind::Slots) => self.counter_kept_until(row)?,
            Some(Kind::Ban) => self.ban_indexed_until(row)?,
            Some(Kind::BanBackfill) => self.backfill_bans()?,
            // Only the closer may stay overdue, except at the end of time, when every row expires.
            Some(Kind::Closer) => match self.close_period_batch(rows_max)? {
                Some(due) if self.now.0 < u64::MAX => return Ok(ExpiryAction::RecheckAt(due)),
                _ => None,
            },
            Some(Kind::Leases) => self.process_due_leases(row)?,
            _ => return Err(corruption_error(Table::Expiry, row, "filed for a row that doesn't expire")),
        };
        Ok(until.filter(|&until| until > self.now).map_or(ExpiryAction::Remove, ExpiryAction::RecheckAt))
    }

    fn counter_kept_until(&mut self, row: &Bytes) -> Result<Option<ShardTime>, RowsError> {
        let (policy, key) =
            keys::parse_counter(row).ok_or_else(|| corruption_error(Table::State, row, "not a counter's key"))?;
        let quota: Option<Quota> = if Kind::from_key(row) == Some(Kind::Quota) { read(self.rows, row)? } else { None };
        let key_with_policy = match &quota {
            Some(quota) => self.key_with_restorable_policy((policy, quota.created_revision), key)?,
            None => self.key_with_policy(policy, key)?,
        };
        let Some(key_with_policy) = key_with_policy else { return Ok(None) };
        // The policy may have been changed to another kind since the row was written.
        match (Kind::from_key(row), &key_with_policy.spec().kind) {
            (Some(Kind::Quota), PolicyKind::Quota(_)) => {
                let Some(quota) = self.refresh_quota(&key_with_policy)? else { return Ok(None) };
                // Keep the row until the clock has passed its last epoch. A new row takes its epoch from the clock, and
                // skipped periods may have just used later ones.
                let guards_epochs = key_with_policy.spec().keep_periods() > 0 && !self.view().reuses_epochs()?;
                let last_epoch = guards_epochs.then(|| ShardTime(quota.last_epoch()));
                Ok(Counter::Quota(quota).next_expiry_check(self.now).max(last_epoch))
            }
            (Some(Kind::Quota), _) => {
                let accounting = quota.map(|quota| quota.accounting).unwrap_or_default();
                if accounting.has_credits() {
                    return Ok(Some(self.now.plus_us(BUCKET_RECHECK_US)));
                }
                self.update_losses((policy, &key_with_policy.chain), |it| {
                    accounting.tallies.iter().for_each(|own| it.lost.add(own.last_day))
                })?;
                Ok(None)
            }
            (_, PolicyKind::Slots) => Ok(self.view().counter(&key_with_policy)?.value.next_expiry_check(self.now)),
            _ => Ok(None),
        }
    }

    fn bucket_kept_until(&mut self, row: &Bytes) -> Result<Option<ShardTime>, RowsError> {
        let named = keys::parse_bucket(row).or_else(|| Some((keys::parse_default_bucket(row)?, DEFAULT_KEY)));
        let (policy, key) = named.ok_or_else(|| corruption_error(Table::State, row, "not a bucket's key"))?;
        let Some(chain) = self.policy_chain(policy)? else { return Ok(None) };
        let stored: Option<Bucket> = read(self.rows, row)?;
        let Some(mut bucket) = stored.filter(|bucket| bucket.created_revision == chain.created_revision) else {
            return Ok(None);
        };
        // The key's plan is not known yet. Under its real plan the bucket may not be full, so keep the row.
        if bucket.accounting.plan_state == PlanState::Unknown && bucket.as_of.plus_us(BUCKET_RECHECK_US) > self.now {
            return Ok(Some(bucket.as_of.plus_us(BUCKET_RECHECK_US)));
        }
        let written_at = bucket.as_of;
        let has_old_advance = bucket.advance.is_some() && self.leader_history.was_ever_open();
        let lagged = bucket.catch_up(&chain, key, &self.leader_history, self.now);
        let counted = chain.spec().counter_rule(key, bucket.plan());
        if !bucket.is_full(counted) {
            // Rewrite the row, so that the shard only has to remember the policy changes and debits since this visit.
            if lagged || has_old_advance || self.leader_history.has_debit_within(written_at, self.now) {
                self.prepare_bucket_write(&mut bucket, &chain, counted);
                self.put(row.clone(), &bucket);
            }
            return Ok(Some(self.next_bucket_expiry_check(&bucket, counted)));
        }
        // Keep a row that the leader has just logged, because the commands of this entry must find its plan there.
        if written_at == self.now && chain.may_have_assignments() {
            return Ok(Some(self.next_bucket_expiry_check(&bucket, counted)));
        }
        if let Some(until) = bucket.advance_valid_until(written_at).filter(|until| *until > self.now) {
            return Ok(Some(until));
        }
        // Keep a reset bucket while earlier `request_id`s are remembered, so that their refunds see the changed epoch.
        Ok((bucket.epoch > 0).then(|| written_at.plus_us(ADMITTED_ID_US)))
    }
}
