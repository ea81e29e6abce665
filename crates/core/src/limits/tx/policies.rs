//! The shard's copies of the policies.

use std::{collections::BTreeMap, sync::Arc};

use super::{LimitsTx, Stop};
use crate::limits::bounds::POLICY_NAME_BYTES_MAX;
use crate::limits::counter::Subject;
use crate::limits::policy::{Policy, PolicyChain};
use crate::limits::results::Refusal;
use crate::rows::{ReadRows, RowsError, Table, read};
use crate::{codec::keys, placement::Seat, time::ShardTime};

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

    pub(crate) fn own_subject<'s>(
        &mut self,
        rows: &dyn ReadRows,
        seat: Seat,
        policy: &'s str,
        key: &'s str,
    ) -> Result<Subject<'s>, Stop> {
        match self.get(rows, policy)? {
            Some(chain) if seat.has(chain.placement(), policy, key) => Ok(Subject { chain, policy, key }),
            Some(_) => Err(Refusal::Misplaced { policy: policy.to_owned() }.into()),
            None => Err(Refusal::PolicyNotFound { policy: policy.to_owned() }.into()),
        }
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

    /// Returns `None` if the policy is gone.
    pub(crate) fn subject<'s>(&mut self, policy: &'s str, key: &'s str) -> Result<Option<Subject<'s>>, RowsError> {
        Ok(self.chain(policy)?.map(|chain| Subject { chain, policy, key }))
    }

    /// Returns the subject that a caller names, if its counter belongs on this shard.
    pub(crate) fn own_subject<'s>(&mut self, policy: &'s str, key: &'s str) -> Result<Subject<'s>, Stop> {
        self.state.chains.own_subject(&*self.rows, self.state.seat, policy, key)
    }

    pub(crate) fn put_chain(&mut self, policy: &str, chain: PolicyChain) {
        self.put(keys::policy_chain(policy), &chain);
        let chain = Arc::new(chain);
        self.state.applied.changes.push((policy.to_owned(), Some(Arc::clone(&chain))));
        self.state.chains.0.insert(policy.to_owned(), chain);
    }

    pub(crate) fn delete_chain(&mut self, policy: &str) -> Result<(), RowsError> {
        if let Some(chain) = self.chain(policy)? {
            self.begin_clearing(policy, &chain)?;
        }
        self.rows.delete(Table::State, keys::policy_chain(policy));
        self.state.applied.changes.push((policy.to_owned(), None));
        self.state.chains.0.remove(policy);
        Ok(())
    }
}

/// The revision up to which this data shard has every policy.
pub(crate) fn synced_revision(rows: &(impl ReadRows + ?Sized)) -> Result<u64, RowsError> {
    Ok(read(rows, &keys::SYNCED_REVISION)?.unwrap_or(0))
}
