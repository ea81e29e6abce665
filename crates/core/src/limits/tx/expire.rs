//! What the expiry table is told of the rows of the limits: until when each is needed.

use bytes::Bytes;

use super::{AdmittedId, LapsingHoldRow, LimitsTx};
use crate::codec::keys::{self, Kind};
use crate::limits::bounds::{ADMITTED_ID_US, BUCKET_RECHECK_US};
use crate::limits::counter::{Bucket, Counter, DEFAULT_KEY, PlanState, Quota};
use crate::limits::policy::PolicyKind;
use crate::rows::{RowsError, Table, corrupt, read};
use crate::{expire::Verdict, time::ShardTime};

impl LimitsTx<'_> {
    /// A row comes up in the expiry table.
    pub(crate) fn look_again(&mut self, row: &Bytes) -> Result<Verdict, RowsError> {
        let until = match Kind::of(row) {
            Some(Kind::Bucket | Kind::DefaultBucket) => self.bucket_kept_until(row)?,
            Some(Kind::AdmittedId) => read::<AdmittedId>(self.rows, row)?.map(|admitted| admitted.due()),
            Some(Kind::LapsingHold) => read::<LapsingHoldRow>(self.rows, row)?.map(|hold| hold.due()),
            Some(Kind::Hold | Kind::Outcome) => return self.look_at_unfinished(row),
            Some(Kind::Quota | Kind::Slots) => self.counter_kept_until(row)?,
            Some(Kind::Ban) => self.ban_indexed_until(row)?,
            Some(Kind::BanBackfill) => self.backfill_bans()?,
            Some(Kind::Closer) => self.close_piece()?,
            Some(Kind::Leases) => self.look_at_leases(row)?,
            _ => return Err(corrupt(Table::Expiry, row, "filed for a row that doesn't expire")),
        };
        Ok(until.filter(|&until| until > self.now).map_or(Verdict::Remove, Verdict::FileAt))
    }

    fn counter_kept_until(&mut self, row: &Bytes) -> Result<Option<ShardTime>, RowsError> {
        let (policy, key) =
            keys::parse_counter(row).ok_or_else(|| corrupt(Table::State, row, "not a counter's key"))?;
        let quota: Option<Quota> = if Kind::of(row) == Some(Kind::Quota) { read(self.rows, row)? } else { None };
        let of = match &quota {
            Some(quota) => self.subject_of_creation((policy, quota.created_revision), key)?,
            None => self.subject(policy, key)?,
        };
        let Some(of) = of else { return Ok(None) };
        // The policy may count something else by now.
        match (Kind::of(row), &of.spec().kind) {
            (Some(Kind::Quota), PolicyKind::Quota(_)) => {
                let Some(quota) = self.refresh_quota(&of)? else { return Ok(None) };
                // A new row takes its epoch from the clock, and skipped periods may have just used later ones.
                let guards_epochs = of.spec().keep_periods() > 0 && !self.view().reuses_epochs()?;
                let last_epoch = guards_epochs.then(|| ShardTime(quota.last_epoch()));
                Ok(Counter::Quota(quota).kept_until(self.now).max(last_epoch))
            }
            (Some(Kind::Quota), _) => {
                let books = quota.map(|quota| quota.books).unwrap_or_default();
                if books.has_credits() {
                    return Ok(Some(self.now.plus_us(BUCKET_RECHECK_US)));
                }
                self.note_losses((policy, &of.chain), |it| {
                    books.tallies.iter().for_each(|own| it.lost.add(own.last_day))
                })?;
                Ok(None)
            }
            (_, PolicyKind::Slots) => Ok(self.view().counter(&of)?.value.kept_until(self.now)),
            _ => Ok(None),
        }
    }

    fn bucket_kept_until(&mut self, row: &Bytes) -> Result<Option<ShardTime>, RowsError> {
        let named = keys::parse_bucket(row).or_else(|| Some((keys::parse_default_bucket(row)?, DEFAULT_KEY)));
        let (policy, key) = named.ok_or_else(|| corrupt(Table::State, row, "not a bucket's key"))?;
        let Some(chain) = self.chain(policy)? else { return Ok(None) };
        let stored: Option<Bucket> = read(self.rows, row)?;
        let Some(mut bucket) = stored.filter(|bucket| bucket.created_revision == chain.created_revision) else {
            return Ok(None);
        };
        // Under another plan than its own, the bucket may not be full yet.
        if bucket.books.plan_state == PlanState::Unknown && bucket.as_of.plus_us(BUCKET_RECHECK_US) > self.now {
            return Ok(Some(bucket.as_of.plus_us(BUCKET_RECHECK_US)));
        }
        let written_at = bucket.as_of;
        let has_old_advance = bucket.advance.is_some() && self.succession.was_ever_open();
        let lagged = bucket.catch_up(&chain, key, &self.succession, self.now);
        let counted = chain.spec().counted(key, bucket.plan());
        if !bucket.is_full(counted) {
            // So the shard has to know only the changes and debits since a bucket was last looked at.
            if lagged || has_old_advance || self.succession.has_debit_within(written_at, self.now) {
                self.prepare(&mut bucket, &chain, counted);
                self.put(row.clone(), &bucket);
            }
            return Ok(Some(self.bucket_due(&bucket, counted)));
        }
        // The leader has just logged the bucket, and the commands of this entry must find the plan that it has there.
        if written_at == self.now && chain.may_have_assignments() {
            return Ok(Some(self.bucket_due(&bucket, counted)));
        }
        if let Some(until) = bucket.advance_used_until(written_at).filter(|until| *until > self.now) {
            return Ok(Some(until));
        }
        // A request_id admitted before a reset must find the epoch changed for as long as it is remembered.
        Ok((bucket.epoch > 0).then(|| written_at.plus_us(ADMITTED_ID_US)))
    }
}
