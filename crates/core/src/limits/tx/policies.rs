//! The shard's copies of the policies.

use std::{collections::BTreeMap, sync::Arc};

use super::{LimitsTx, LimitsTxError, LimitsView};
use crate::format::Capability;
use crate::limits::bounds::POLICY_NAME_BYTES_MAX;
use crate::limits::counter::KeyWithPolicy;
use crate::limits::policy::{Policy, PolicyChain};
use crate::limits::results::LimitRefusal;
use crate::rows::{ReadRows, RowsError, Table, decode, read};
use crate::{
    codec::keys::{self, Kind},
    placement::ShardIdAndCount,
    time::ShardTime,
};

/// A cache of decoded policies by name, filled on demand from the [`keys::Kind::PolicyChain`] rows.
#[derive(Debug, Default)]
pub(crate) struct PolicyChainCache(BTreeMap<String, Arc<PolicyChain>>);

impl PolicyChainCache {
    pub(crate) fn get(&mut self, rows: &dyn ReadRows, policy: &str) -> Result<Option<Arc<PolicyChain>>, RowsError> {
        if let Some(chain) = self.0.get(policy) {
            return Ok(Some(Arc::clone(chain)));
        }
        let chain = read_chain(rows, policy)?;
        // Don't cache implicit policies like `=5/min`: callers choose those names, so their number is unbounded.
        if let Some(chain) = chain.as_ref().filter(|_| Policy::rate_from_implicit_name(policy).is_none()) {
            self.0.insert(policy.to_owned(), Arc::clone(chain));
        }
        Ok(chain)
    }

    pub(crate) fn local_key_with_policy<'s>(
        &mut self,
        rows: &dyn ReadRows,
        shard_and_count: ShardIdAndCount,
        policy: &'s str,
        key: &'s str,
    ) -> Result<KeyWithPolicy<'s>, LimitsTxError> {
        match self.get(rows, policy)? {
            Some(chain) if shard_and_count.owns_bucket(chain.placement(), policy, key) => {
                Ok(KeyWithPolicy { chain, policy, key })
            }
            Some(_) => Err(LimitRefusal::Misplaced { policy: policy.to_owned() }.into()),
            None => Err(LimitRefusal::PolicyNotFound { policy: policy.to_owned() }.into()),
        }
    }
}

pub(crate) fn read_chain(rows: &dyn ReadRows, policy: &str) -> Result<Option<Arc<PolicyChain>>, RowsError> {
    if policy.len() > POLICY_NAME_BYTES_MAX {
        return Ok(None);
    }
    let chain = match Policy::from_implicit_name(policy) {
        Some(policy) => Some(PolicyChain::new(&policy, ShardTime::ZERO)),
        None => read(rows, &keys::policy_chain(policy))?,
    };
    Ok(chain.map(Arc::new))
}

/// Reads the deleted policies of this name that can still be restored.
pub(crate) fn read_deleted_chains(rows: &dyn ReadRows, policy: &str) -> Result<Vec<Arc<PolicyChain>>, RowsError> {
    if policy.len() > POLICY_NAME_BYTES_MAX {
        return Ok(Vec::new());
    }
    let found = rows.scan(Table::State, &keys::all_generations_prefix(Kind::DeletedChain, policy), None, usize::MAX)?;
    found.iter().map(|(row, value)| decode(row, value).map(Arc::new)).collect()
}

impl LimitsTx<'_> {
    pub(crate) fn policy_chain(&mut self, policy: &str) -> Result<Option<Arc<PolicyChain>>, RowsError> {
        self.state.chains.get(&*self.rows, policy)
    }

    /// Pairs a key with its policy. Returns `None` if the policy doesn't exist.
    pub(crate) fn key_with_policy<'s>(
        &mut self,
        policy: &'s str,
        key: &'s str,
    ) -> Result<Option<KeyWithPolicy<'s>>, RowsError> {
        Ok(self.policy_chain(policy)?.map(|chain| KeyWithPolicy { chain, policy, key }))
    }

    /// Pairs a key with its policy, or returns a refusal if the policy doesn't exist or the key's counter belongs on
    /// another shard.
    pub(crate) fn local_key_with_policy<'s>(
        &mut self,
        policy: &'s str,
        key: &'s str,
    ) -> Result<KeyWithPolicy<'s>, LimitsTxError> {
        self.state.chains.local_key_with_policy(&*self.rows, self.state.shard_and_count, policy, key)
    }

    pub(crate) fn put_chain(&mut self, policy: &str, chain: PolicyChain) {
        self.put(keys::policy_chain(policy), &chain);
        let chain = Arc::new(chain);
        self.state.applied.changes.push((policy.to_owned(), Some(Arc::clone(&chain))));
        self.state.chains.0.insert(policy.to_owned(), chain);
    }

    /// Works like [`LimitsTx::key_with_policy`] for the policy that `created_revision` created. It also finds a deleted
    /// quota that can be restored, because its holds, leases and periods still have to end.
    pub(crate) fn key_with_policy_generation<'s>(
        &mut self,
        (policy, created_revision): (&'s str, u64),
        key: &'s str,
    ) -> Result<Option<KeyWithPolicy<'s>>, RowsError> {
        if let Some(key_with_policy) = self
            .key_with_policy(policy, key)?
            .filter(|key_with_policy| key_with_policy.chain.created_revision == created_revision)
        {
            return Ok(Some(key_with_policy));
        }
        let deleted: Option<PolicyChain> = read(self.rows, &keys::deleted_policy_chain(policy, created_revision))?;
        let quota = deleted.filter(|chain| chain.spec().kind.calendar().is_some());
        Ok(quota.map(|chain| KeyWithPolicy { chain: Arc::new(chain), policy, key }))
    }

    /// Works like [`LimitsTx::key_with_policy_generation`], but finds a deleted policy of any kind. It may once have been
    /// a quota, and become one again.
    pub(super) fn key_with_restorable_policy<'s>(
        &mut self,
        (policy, created_revision): (&'s str, u64),
        key: &'s str,
    ) -> Result<Option<KeyWithPolicy<'s>>, RowsError> {
        let found = self.key_with_policy_generation((policy, created_revision), key)?;
        if found.is_some() || !self.view().format()?.supports(Capability::CreditsOfDeletedRates) {
            return Ok(found);
        }
        let deleted: Option<PolicyChain> = read(self.rows, &keys::deleted_policy_chain(policy, created_revision))?;
        Ok(deleted.map(|chain| KeyWithPolicy { chain: Arc::new(chain), policy, key }))
    }

    /// Finds the policy for a settlement or a refund. That is the live policy, unless a deleted quota of the same name
    /// admitted the call instead.
    pub(crate) fn key_with_admitting_policy<'s>(
        &mut self,
        (policy, key): (&'s str, &'s str),
        has_admitted: impl Fn(LimitsView<'_>, &KeyWithPolicy<'_>) -> Result<bool, RowsError>,
    ) -> Result<KeyWithPolicy<'s>, LimitsTxError> {
        let live = match self.local_key_with_policy(policy, key) {
            Ok(key_with_policy) if has_admitted(self.view(), &key_with_policy)? => return Ok(key_with_policy),
            Err(LimitsTxError::Rows(error)) => return Err(error.into()),
            live if self.view().ignores_earlier_generations()? => return live,
            live => live,
        };
        let deleted = read_deleted_chains(self.rows, policy)?.into_iter();
        let quotas = deleted.filter(|chain| chain.spec().kind.calendar().is_some());
        for key_with_policy in quotas.map(|chain| KeyWithPolicy { chain, policy, key }) {
            if has_admitted(self.view(), &key_with_policy)? {
                return Ok(key_with_policy);
            }
        }
        live
    }

    /// Reconciles the stored generations of a policy's name: it keeps the `restorable` ones, and purges all others but
    /// the `live` one. Returns the `live` one if it had been deleted, and so is being restored.
    pub(crate) fn reconcile_generations(
        &mut self,
        policy: &str,
        live: Option<u64>,
        restorable: &[u64],
    ) -> Result<Option<Arc<PolicyChain>>, RowsError> {
        if policy.len() > POLICY_NAME_BYTES_MAX {
            return Ok(None);
        }
        let mut chains =
            Vec::from_iter(self.policy_chain(policy)?.filter(|chain| Some(chain.created_revision) != live));
        if let Some(chain) = chains.first().filter(|chain| restorable.contains(&chain.created_revision)) {
            self.update_losses((policy, chain), |_| {})?;
            self.move_refresh_scan_to_deleted_policy(policy, chain)?;
        }
        for chain in read_deleted_chains(self.rows, policy)? {
            self.rows.delete(Table::State, keys::deleted_policy_chain(policy, chain.created_revision));
            chains.push(chain);
        }
        let mut restored = None;
        for chain in chains {
            match chain.created_revision {
                created if Some(created) == live => restored = Some(chain),
                created if restorable.contains(&created) => {
                    self.put(keys::deleted_policy_chain(policy, created), &*chain)
                }
                _ => self.schedule_policy_purge(policy, &chain)?,
            }
        }
        Ok(restored)
    }

    pub(crate) fn delete_chain(&mut self, policy: &str) {
        self.rows.delete(Table::State, keys::policy_chain(policy));
        self.state.applied.changes.push((policy.to_owned(), None));
        self.state.chains.0.remove(policy);
    }
}

/// Returns the revision up to which this data shard has copied every policy change.
pub(crate) fn synced_revision(rows: &(impl ReadRows + ?Sized)) -> Result<u64, RowsError> {
    Ok(read(rows, &keys::SYNCED_REVISION)?.unwrap_or(0))
}
