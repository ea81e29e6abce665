//! Reads and writes the rows of buckets.

use bytes::Bytes;

use super::{Found, LimitsTx, View};
use crate::{
    codec::keys,
    limits::{
        bounds::{BUCKET_RECHECK_US, FROZEN_BUCKET_RECHECK_US, FULL_BUCKET_SLACK_US},
        counter::{
            Subject,
            bucket::{Bucket, PlanState},
        },
        policy::{chain::PolicyChain, terms::Allowance},
    },
    rows::{ReadRows, RowsError, read},
    time::ShardTime,
};

/// Returns the default bucket of a policy or a plan as it was stored, if it has one.
pub(crate) fn read_default(
    rows: &dyn ReadRows,
    chain: &PolicyChain,
    policy: &str,
    plan: Option<&str>,
) -> Result<Option<Bucket>, RowsError> {
    if !chain.may_have_default() {
        return Ok(None);
    }
    let stored: Option<Bucket> = read(rows, &keys::default_bucket(policy, plan))?;
    Ok(stored.filter(|bucket| bucket.created_revision == chain.created_revision))
}

impl View<'_> {
    /// The bucket as it stands now. Without a row it has the assigned plan.
    pub(crate) fn bucket(&self, of: Subject<'_>) -> Result<Found<Bucket>, RowsError> {
        self.bucket_under(of, of.chain.newest().spec.options.known(self.assignment(of)?.plan.as_deref()))
    }

    pub(crate) fn bucket_without_row(&self, of: Subject<'_>, plan: Option<&str>) -> Result<Bucket, RowsError> {
        let default = read_default(self.rows, of.chain, of.policy, plan)?;
        Ok(Bucket::without_row(of.chain, of.key, plan, default, self.succession, self.now))
    }

    /// The bucket as it stands now. Without a row it has this plan.
    pub(crate) fn bucket_under(&self, of: Subject<'_>, plan: Option<&str>) -> Result<Found<Bucket>, RowsError> {
        let Subject { chain, policy, key } = of;
        let row = keys::bucket(policy, key);
        let stored: Option<Bucket> = match self.memory.and_then(|memory| memory.bucket(&row)) {
            None => read(self.rows, &row)?,
            cached => cached,
        };
        let exists = stored.is_some();
        let mut value = match stored.filter(|bucket| bucket.created_revision == chain.created_revision) {
            Some(mut bucket) => {
                if bucket.books.plan_state == PlanState::Unknown {
                    (bucket.books.plan, bucket.books.plan_state) = (plan.map(str::to_owned), PlanState::InUse);
                }
                bucket.catch_up(chain, key, self.succession, self.now);
                bucket
            }
            None => self.bucket_without_row(of, plan)?,
        };
        value.held = self.held.get(&row).copied().unwrap_or(0);
        Ok(Found { row, exists, value })
    }
}

impl LimitsTx<'_> {
    /// Notes that a bucket has changed its plan, and has taken what was held of it. The leader reads it anew.
    pub(crate) fn note_switch(&mut self, row: &Bytes) {
        self.state.held.remove(row);
        self.state.applied.note_switch(row);
    }

    /// Writes the bucket of a key.
    pub(crate) fn put_bucket(&mut self, mut found: Found<Bucket>, chain: &PolicyChain, key: &str) {
        let allowance = chain.newest().counted(key, found.value.plan());
        self.prepare(&mut found.value, chain, allowance);
        self.state.applied.note_bucket(&found.row, &found.value);
        let due = if found.exists { self.now } else { self.bucket_due(&found.value, allowance) };
        self.put_expiring(found, due);
    }

    /// A bucket is about to be written.
    pub(crate) fn prepare(&mut self, bucket: &mut Bucket, chain: &PolicyChain, allowance: Allowance) {
        if let Allowance::Limit(terms) = allowance {
            bucket.set_row_advance(&terms, chain.newest().spec.escrow, &self.succession);
        }
        let taken = &mut self.state.applied.taken_for_former;
        *taken = taken.saturating_add(bucket.taken_for_former);
    }

    /// When a bucket's row is to be looked at for removal.
    pub(crate) fn bucket_due(&self, bucket: &Bucket, allowance: Allowance) -> ShardTime {
        match allowance {
            Allowance::Limit(terms) => {
                let full_after_us = bucket.full_after_us(&terms).saturating_add(FULL_BUCKET_SLACK_US);
                self.now.plus_us(full_after_us.min(BUCKET_RECHECK_US))
            }
            _ if bucket.is_full(allowance) => self.now.plus_us(FULL_BUCKET_SLACK_US),
            _ => self.now.plus_us(FROZEN_BUCKET_RECHECK_US),
        }
    }
}
