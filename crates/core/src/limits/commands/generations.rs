//! Finds the other generations of a policy's name that charged something in a month or on a day. A generation is one of
//! the policies that have had the name.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    codec::keys,
    limits::{
        policy::PolicyName,
        tx::{CalendarSpan, LimitsView, read_chain, read_deleted_chains, read_leader_history},
    },
    placement::ShardIdAndCount,
    rows::{ReadRows, RowsError, Table, read_clock},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherGenerationsQuery {
    pub policy: PolicyName,
    /// The creating revision of the generation to leave out.
    pub except: u64,
    pub span: CalendarSpan,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherGenerations {
    /// The creating revisions of the matching generations that can still be restored.
    pub restorable: BTreeSet<u64>,
    /// Whether a generation that has been purged also matches.
    pub has_purged: bool,
}

impl OtherGenerationsQuery {
    pub(crate) fn answer(&self, rows: &dyn ReadRows) -> Result<OtherGenerations, RowsError> {
        let (policy, span, leader_history) = (self.policy.as_str(), self.span, &read_leader_history(rows)?);
        let now = read_clock(rows)?;
        let view = LimitsView {
            rows,
            now,
            shard_and_count: ShardIdAndCount::default(),
            leader_history,
            held: &BTreeMap::new(),
            memory: None,
        };
        let mut found = OtherGenerations {
            restorable: BTreeSet::new(),
            has_purged: view.purged_policy_periods(policy)?.overlaps(span),
        };
        let chains = read_chain(rows, policy)?.into_iter().chain(read_deleted_chains(rows, policy)?);
        for chain in chains.filter(|chain| chain.created_revision != self.except) {
            let periods =
                keys::periods_ending_in_prefix(policy, chain.created_revision, span.year, span.month, span.day);
            if !rows.scan(Table::State, &periods, None, 1)?.is_empty()
                || view.period_losses(policy, &chain)?.overlaps(span)
            {
                found.restorable.insert(chain.created_revision);
            }
        }
        Ok(found)
    }
}

impl OtherGenerations {
    /// Merges in another shard's result.
    pub fn merge(mut self, other: OtherGenerations) -> OtherGenerations {
        self.restorable.extend(other.restorable);
        OtherGenerations { has_purged: self.has_purged || other.has_purged, ..self }
    }
}
