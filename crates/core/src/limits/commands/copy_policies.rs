//! CopyPolicies: brings this data shard the policies that changed on the system shard.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        self,
        keys::{self, Kind},
    },
    format::{Capability, Format},
    limits::{
        counter::{
            Subject,
            bucket::{Bucket, DEFAULT_KEY, PlanState},
            date::ShardDate,
        },
        policy::{
            Policy,
            calendar::Zone,
            chain::PolicyChain,
            spec::{Meter, PolicySpec},
            terms::Allowance,
        },
        tx::{Found, LimitsTx, policies::synced_revision},
    },
    rows::{RowsError, Table, read},
};

/// Every change of revision in (`from`, `to`]. Applied only when the shard stands at `from` or later and before `to`:
/// a stale sender changes nothing, a gap is never skipped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyPolicies {
    pub from: u64,
    pub to: u64,
    /// By ascending revision.
    pub changes: Vec<PolicyChange>,
}

/// A policy as it stands, or (`None`) its deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    pub name: String,
    pub revision: u64,
    pub policy: Option<Policy>,
}

impl CopyPolicies {
    /// Returns the revision that the shard stands at then.
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<u64, RowsError> {
        let synced = synced_revision(tx.rows)?;
        // A former leader may still answer by the policies that it knows. Whoever brings the changes tries again.
        if self.from > synced || self.to <= synced || tx.succession.is_under_way(tx.now) {
            return Ok(synced);
        }
        for change in self.changes.iter().filter(|change| change.revision > synced) {
            match &change.policy {
                None => tx.delete_chain(&change.name)?,
                Some(policy) => put_policy(tx, policy)?,
            }
        }
        tx.rows.put(Table::State, keys::SYNCED_REVISION.clone(), codec::encode(&self.to));
        Ok(self.to)
    }
}

/// Gives a restored shard exactly these policies, which the system shard has at `revision`. The changes that the shard has missed
/// are no longer known there, because tombstones are dropped.
pub(crate) fn copy_anew(tx: &mut LimitsTx<'_>, revision: u64, policies: &[Policy]) -> Result<(), RowsError> {
    let live: BTreeSet<_> = policies.iter().map(|policy| keys::policy_chain(policy.name.as_str())).collect();
    for (row, _) in tx.rows.scan(Table::State, &Kind::PolicyChain.prefix(), None, usize::MAX)? {
        if !live.contains(&row) {
            tx.delete_chain(&String::from_utf8_lossy(&row[1..]))?;
        }
    }
    for policy in policies {
        if tx.chain(policy.name.as_str())?.is_none_or(|chain| chain.newest().revision != policy.revision) {
            put_policy(tx, policy)?;
        }
    }
    tx.rows.put(Table::State, keys::SYNCED_REVISION.clone(), codec::encode(&revision));
    Ok(())
}

fn put_policy(tx: &mut LimitsTx<'_>, policy: &Policy) -> Result<(), RowsError> {
    let name = policy.name.as_str();
    let mut earlier = tx.chain(name)?;
    if let Some(gone) = earlier.take_if(|chain| chain.created_revision != policy.created_revision) {
        tx.begin_clearing(name, &gone)?;
    }
    let mut chain = earlier.as_deref().cloned().unwrap_or_else(|| PolicyChain::new(policy, tx.now));
    if tx.succession.was_ever_open() {
        if let Some(earlier) = &earlier {
            keep_debits(tx, earlier, policy)?;
        }
        chain.note_for_debits(tx.now);
    }
    if earlier.is_some() {
        if Format::of(tx.rows)?.has(Capability::DatedQuotas) {
            chain.note_edit(policy.revision, local_time_s(tx, [&chain.newest().spec, &policy.spec])?);
        }
        chain.push(policy, tx.now);
    }
    tx.put_chain(name, chain);
    Ok(())
}

/// Buckets without a row count as full at their policy's last change. So those that have not refilled a debit get a row
/// before the change: the default buckets of the policy and its plans, and the buckets of keys that have or get an override.
fn keep_debits(tx: &mut LimitsTx<'_>, chain: &PolicyChain, next: &Policy) -> Result<(), RowsError> {
    let (name, newest) = (next.name.as_str(), chain.newest());
    let named: BTreeSet<&str> =
        newest.spec.overrides.keys().chain(next.spec.overrides.keys()).map(String::as_str).collect();
    for key in named {
        let of = Subject { chain, policy: name, key };
        if tx.has(chain, name, key) {
            keep_debit_of_key(tx, of, &next.spec)?;
        }
    }
    // The default bucket of the policy comes last, because those of new plans begin as copies of it.
    for plan in next.spec.options.plans.keys().map(|plan| Some(plan.as_str())).chain([None]) {
        let (of, known) = (Subject { chain, policy: name, key: DEFAULT_KEY }, newest.spec.options.known(plan));
        let (mut value, counted) = (tx.view().bucket_without_row(of, known)?, newest.counted(DEFAULT_KEY, known));
        if !value.is_full(counted) {
            value.books.plan = plan.map(str::to_owned);
            let (row, due) = (keys::default_bucket(name, plan), tx.bucket_due(&value, counted));
            let exists = tx.rows.get(Table::State, &row)?.is_some();
            tx.put_expiring(Found { row, exists, value }, due);
        }
    }
    Ok(())
}

/// The checks of a key without a row may have named any plan, so it gets the bucket that leaves it the fewest tokens.
fn keep_debit_of_key(tx: &mut LimitsTx<'_>, of: Subject<'_>, next: &PolicySpec) -> Result<(), RowsError> {
    let (view, newest) = (tx.view(), of.chain.newest());
    let (options, assigned) = (&newest.spec.options, view.assignment(of)?.plan);
    let mut plans = vec![options.known(assigned.as_deref())];
    if Format::of(view.rows)?.has(Capability::ExactDebits) && options.meter == Meter::Rate {
        plans.extend(options.plans.keys().map(|plan| Some(plan.as_str())));
    }
    let mut owing = Vec::new();
    for &plan in &plans {
        let bucket = view.bucket_without_row(of, plan)?;
        if !bucket.is_full(newest.counted(of.key, plan)) {
            let terms = if let Allowance::Limit(terms) = next.counted(of.key, plan) { terms } else { next.terms() };
            owing.push((bucket.left_under(&terms), u64::MAX - bucket.lacks(&of.terms(plan)), plan));
        }
    }
    let Some((_, _, plan)) = owing.into_iter().min() else { return Ok(()) };
    let stored: Option<Bucket> = read(view.rows, &keys::bucket(of.policy, of.key))?;
    let is_used = |bucket: Bucket| {
        bucket.created_revision == of.chain.created_revision && bucket.books.plan_state != PlanState::Unknown
    };
    let mut found = view.bucket_under(of, plan)?;
    if plans.len() > 1 && !stored.is_some_and(is_used) {
        found.value.books.plan_state = PlanState::Unknown;
    }
    tx.put_bucket(found, of.chain, of.key);
    Ok(())
}

/// Returns the time in the first zone of these quotas that the shard knows. The sender of an edit has set the date before.
fn local_time_s(tx: &LimitsTx<'_>, specs: [&PolicySpec; 2]) -> Result<Option<i64>, RowsError> {
    let Some(date) = ShardDate::of(tx.rows)? else { return Ok(None) };
    for spec in specs {
        if let Meter::Quota(calendar) = &spec.options.meter
            && let Some(zone) = read::<Zone>(tx.rows, &keys::zone(&calendar.time_zone))?
        {
            return Ok(Some(zone.reached_local_s(date.now_ms(tx.now))));
        }
    }
    Ok(None)
}
