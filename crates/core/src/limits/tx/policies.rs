//! The shard's copies of the policies.

use std::{collections::BTreeMap, sync::Arc};

use super::LimitsTx;
use crate::{
    codec::{self, keys},
    limits::{
        bounds::POLICY_NAME_BYTES_MAX,
        policy::{Policy, chain::PolicyChain},
    },
    rows::{ReadRows, RowsError, Table, read},
    time::ShardTime,
};

/// Decoded policies by name: a copy of the [`keys::Kind::PolicyChain`] rows that were needed so far.
#[derive(Debug, Default)]
pub(crate) struct Chains(BTreeMap<String, Arc<PolicyChain>>);

impl Chains {
    pub(crate) fn get(&mut self, rows: &dyn ReadRows, policy: &str) -> Result<Option<Arc<PolicyChain>>, RowsError> {
        if let Some(chain) = self.0.get(policy) {
            return Ok(Some(Arc::clone(chain)));
        }
        let chain = read_chain(rows, policy)?;
        // Callers choose the names of rates, so there is no end of them.
        if let Some(chain) = chain.as_ref().filter(|_| Policy::rate_in_name(policy).is_none()) {
            self.0.insert(policy.to_owned(), Arc::clone(chain));
        }
        Ok(chain)
    }
}

pub(crate) fn read_chain(rows: &dyn ReadRows, policy: &str) -> Result<Option<Arc<PolicyChain>>, RowsError> {
    if policy.len() > POLICY_NAME_BYTES_MAX {
        return Ok(None);
    }
    let chain = match Policy::of_rate(policy) {
        Some(policy) => Some(PolicyChain::new(&policy, ShardTime::ZERO)),
        None => read(rows, &keys::policy_chain(policy))?,
    };
    Ok(chain.map(Arc::new))
}

impl LimitsTx<'_> {
    pub(crate) fn chain(&mut self, policy: &str) -> Result<Option<Arc<PolicyChain>>, RowsError> {
        self.state.chains.get(&*self.rows, policy)
    }

    /// Returns whether the bucket belongs on this shard.
    pub(crate) fn has(&self, chain: &PolicyChain, policy: &str, key: &str) -> bool {
        self.state.seat.has(chain.placement(), policy, key)
    }

    pub(crate) fn put_chain(&mut self, policy: &str, chain: PolicyChain) {
        self.rows.put(Table::State, keys::policy_chain(policy), codec::encode(&chain));
        let chain = Arc::new(chain);
        self.state.applied.note_change(policy, Some(Arc::clone(&chain)));
        self.state.chains.0.insert(policy.to_owned(), chain);
    }

    pub(crate) fn delete_chain(&mut self, policy: &str) -> Result<(), RowsError> {
        if let Some(chain) = self.chain(policy)? {
            self.begin_clearing(policy, &chain)?;
        }
        self.rows.delete(Table::State, keys::policy_chain(policy));
        self.state.applied.note_change(policy, None);
        self.state.chains.0.remove(policy);
        Ok(())
    }
}

/// The revision up to which this data shard has every policy.
pub(crate) fn synced_revision(rows: &(impl ReadRows + ?Sized)) -> Result<u64, RowsError> {
    Ok(read(rows, &keys::SYNCED_REVISION)?.unwrap_or(0))
}
