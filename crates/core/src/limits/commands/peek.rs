//! The peek query, which returns the result that a check would get now. It changes nothing, and writes no log entry.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::assess::assess;
use crate::{
    limits::{
        items::{CheckItem, HoldId},
        results::CheckReply,
        tx::{LeaderBucketCache, LimitsView, PolicyChainCache, read_leader_history, synced_revision},
    },
    placement::ShardIdAndCount,
    rows::{ReadRows, RowsError, read_clock},
    time::ShardTime,
};

/// A read-only check of 1 to 16 items whose counters are all on this shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeekQuery {
    pub items: Vec<CheckItem>,
    pub request_id: Option<String>,
    /// The hold id of a check over several shards that has a `request_id`. If an earlier attempt already has that hold,
    /// the peek returns its decision.
    pub hold: Option<HoldId>,
}

/// A cache of a shard's decoded policies, which all reads share.
#[derive(Debug, Default)]
pub struct DecodedPolicies {
    /// The shard's policy revision when these were read. The cache is cleared when it changes.
    synced_revision: u64,
    chains: PolicyChainCache,
}

impl PeekQuery {
    /// Evaluates the items without taking anything. `now` is the clock of the shard's leader, because the stored clock
    /// stands still while nothing is written, and buckets would not refill by it. `memory` is the leader's bucket
    /// cache, which must not have changed since before `rows` was read.
    pub fn answer(
        &self,
        rows: &dyn ReadRows,
        policies: &mut DecodedPolicies,
        memory: Option<&dyn LeaderBucketCache>,
        now: ShardTime,
    ) -> Result<CheckReply, RowsError> {
        let synced_revision = synced_revision(rows)?;
        if policies.synced_revision != synced_revision {
            *policies = DecodedPolicies { synced_revision, chains: PolicyChainCache::default() };
        }
        let (now, leader_history) = (now.max(read_clock(rows)?), read_leader_history(rows)?);
        let shard_and_count = memory.map_or_else(ShardIdAndCount::default, LeaderBucketCache::shard_and_count);
        let memory = memory.filter(|memory| memory.term() == leader_history.term);
        let view =
            LimitsView { rows, now, shard_and_count, leader_history: &leader_history, held: &BTreeMap::new(), memory };
        if let Some(id) = self.hold {
            let (items, request_id) = (&self.items, self.request_id.as_deref());
            let held =
                view.hold(id)?.value.filter(|hold| hold.matches_check(items, request_id)).map(|hold| hold.decision);
            if let Some(decision) = held.or(view.legacy_hold_decision(id, items, request_id)?) {
                return Ok(CheckReply::Decided(decision));
            }
        }
        match assess(view, &mut policies.chains, &self.items, self.request_id.as_deref()) {
            Ok(assessment) => Ok(assessment.reply_without_taking()),
            Err(error) => Ok(CheckReply::Refused(error.into_refusal()?)),
        }
    }
}
