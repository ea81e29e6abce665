//! CopyPolicies: brings this data shard the policies that changed on the system shard.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    Policy,
    bucket::DEFAULT_KEY,
    chain::PolicyChain,
    counter::Subject,
    turn::{Found, Turn},
};
use crate::{
    codec::{
        self,
        keys::{self, Kind},
    },
    rows::{ReadRows, RowsError, Table, read},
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
    pub(crate) fn apply(&self, turn: &mut Turn<'_>) -> Result<u64, RowsError> {
        let synced = synced_revision(turn.rows)?;
        // A former leader may still answer by the policies that it knows. Whoever brings the changes tries again.
        if self.from > synced || self.to <= synced || turn.succession.is_under_way(turn.now) {
            return Ok(synced);
        }
        for change in self.changes.iter().filter(|change| change.revision > synced) {
            match &change.policy {
                None => turn.delete_chain(&change.name)?,
                Some(policy) => put_policy(turn, policy)?,
            }
        }
        turn.rows.put(Table::State, keys::SYNCED_REVISION.clone(), codec::encode(&self.to));
        Ok(self.to)
    }
}

/// Gives a restored shard exactly these policies, which the system shard has at `revision`. The changes that the shard has missed
/// are no longer known there, because tombstones are dropped.
pub(crate) fn copy_anew(turn: &mut Turn<'_>, revision: u64, policies: &[Policy]) -> Result<(), RowsError> {
    let live: BTreeSet<_> = policies.iter().map(|policy| keys::policy_chain(policy.name.as_str())).collect();
    for (row, _) in turn.rows.scan(Table::State, &Kind::PolicyChain.prefix(), None, usize::MAX)? {
        if !live.contains(&row) {
            turn.delete_chain(&String::from_utf8_lossy(&row[1..]))?;
        }
    }
    for policy in policies {
        if turn.chain(policy.name.as_str())?.is_none_or(|chain| chain.newest().revision != policy.revision) {
            put_policy(turn, policy)?;
        }
    }
    turn.rows.put(Table::State, keys::SYNCED_REVISION.clone(), codec::encode(&revision));
    Ok(())
}

fn put_policy(turn: &mut Turn<'_>, policy: &Policy) -> Result<(), RowsError> {
    let name = policy.name.as_str();
    let mut earlier = turn.chain(name)?;
    if let Some(gone) = earlier.take_if(|chain| chain.created_revision != policy.created_revision) {
        turn.begin_clearing(name, &gone)?;
    }
    let mut chain = earlier.as_deref().cloned().unwrap_or_else(|| PolicyChain::new(policy, turn.now));
    if turn.succession.was_ever_open() {
        if let Some(earlier) = &earlier {
            keep_debits(turn, earlier, policy)?;
        }
        chain.note_for_debits(turn.now);
    }
    if earlier.is_some() {
        chain.push(policy, turn.now);
    }
    turn.put_chain(name, chain);
    Ok(())
}

/// Buckets without a row count as full at their policy's last change. So those that have not refilled a debit get a row
/// before the change: the default buckets of the policy and its plans, and the buckets of keys that have or get an override.
fn keep_debits(turn: &mut Turn<'_>, chain: &PolicyChain, next: &Policy) -> Result<(), RowsError> {
    let (name, newest) = (next.name.as_str(), chain.newest());
    let named: BTreeSet<&str> =
        newest.spec.overrides.keys().chain(next.spec.overrides.keys()).map(String::as_str).collect();
    for key in named {
        let of = Subject { chain, policy: name, key };
        let assigned = turn.view().assignment(of)?.plan;
        let plan = newest.spec.more.known(assigned.as_deref());
        if turn.has(chain, name, key) && !turn.view().bucket_without_row(of, plan)?.is_full(newest.counted(key, plan)) {
            let bucket = turn.view().bucket(of)?;
            turn.put_bucket(bucket, chain, key);
        }
    }
    // The default bucket of the policy comes last, because those of new plans begin as copies of it.
    for plan in next.spec.more.plans.keys().map(|plan| Some(plan.as_str())).chain([None]) {
        let (of, known) = (Subject { chain, policy: name, key: DEFAULT_KEY }, newest.spec.more.known(plan));
        let (mut value, counted) = (turn.view().bucket_without_row(of, known)?, newest.counted(DEFAULT_KEY, known));
        if !value.is_full(counted) {
            value.more.plan = plan.map(str::to_owned);
            let (row, due) = (keys::default_bucket(name, plan), turn.bucket_due(&value, counted));
            let exists = turn.rows.get(Table::State, &row)?.is_some();
            turn.put_expiring(Found { row, exists, value }, due);
        }
    }
    Ok(())
}

/// The revision up to which this data shard has every policy.
pub(crate) fn synced_revision(rows: &(impl ReadRows + ?Sized)) -> Result<u64, RowsError> {
    Ok(read(rows, &keys::SYNCED_REVISION)?.unwrap_or(0))
}
