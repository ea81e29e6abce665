//! Peek: what a check would be answered now. Nothing changes, and no entry is written.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::assess::assess;
use crate::{
    limits::{
        items::{CheckItem, HoldId},
        results::CheckReply,
        tx::{Chains, Memory, View, read_succession, synced_revision},
    },
    placement::Seat,
    rows::{ReadRows, RowsError, read_clock},
    time::ShardTime,
};

/// 1–16 checks whose buckets all live on this shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeekQuery {
    pub items: Vec<CheckItem>,
    pub request_id: Option<String>,
    /// Names the hold of a check over several shards that has a request_id: what an earlier attempt holds is there for
    /// this one too.
    pub hold: Option<HoldId>,
}

/// Policies of a shard, decoded once for all that read.
#[derive(Debug, Default)]
pub struct DecodedPolicies {
    /// The revision of the shard's copy of the policies, from which these were read.
    synced_revision: u64,
    chains: Chains,
}

impl PeekQuery {
    /// `now` is the clock of the shard's leader: by that of the state, which stands still while nothing is written,
    /// buckets would not refill. `memory` is the leader's, too, and doesn't change since before the
    /// rows were looked at.
    pub fn answer(
        &self,
        rows: &dyn ReadRows,
        policies: &mut DecodedPolicies,
        memory: Option<&dyn Memory>,
        now: ShardTime,
    ) -> Result<CheckReply, RowsError> {
        let synced_revision = synced_revision(rows)?;
        if policies.synced_revision != synced_revision {
            *policies = DecodedPolicies { synced_revision, chains: Chains::default() };
        }
        let (now, succession) = (now.max(read_clock(rows)?), read_succession(rows)?);
        let seat = memory.map_or_else(Seat::default, Memory::seat);
        let memory = memory.filter(|memory| memory.term() == succession.term);
        let view = View { rows, now, seat, succession: &succession, held: &BTreeMap::new(), memory };
        if let Some(id) = self.hold {
            let (items, request_id) = (&self.items, self.request_id.as_deref());
            let held = view.hold(id)?.value.filter(|hold| hold.is_of(items, request_id)).map(|hold| hold.decision);
            if let Some(decision) = held.or(view.lapsing_hold_of(id, items, request_id)?) {
                return Ok(CheckReply::Decided(decision));
            }
        }
        match assess(view, &mut policies.chains, &self.items, self.request_id.as_deref()) {
            Ok(assessment) => Ok(assessment.untaken()),
            Err(stop) => Ok(CheckReply::Refused(stop.refusal()?)),
        }
    }
}
