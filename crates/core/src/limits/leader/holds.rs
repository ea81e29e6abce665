//! Holds in memory are a shard's part of a check over several shards. A hold only sets tokens aside. The leader takes them
//! when the hold is committed or lapses, and a give-back adds nothing.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{LeaderBuckets, LeaderRows, Leading, cached::Verdict};
use crate::{
    faults::{self, Fault},
    limits::{
        bounds::{CACHED_HOLDS_MAX, HOLD_LEASE_US},
        items::{CheckItem, HoldId, Mode},
        results::{Decision, ItemResult},
    },
    time::ShardTime,
};

#[derive(Debug)]
pub(super) struct MemoryHold {
    /// Each bucket's row, and what is held of it.
    costs: Vec<(Bytes, u64)>,
    lapses_at: ShardTime,
}

/// A leader's answer when it is asked for a hold in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeldAhead {
    /// The cost is held. These are the results if the check is admitted, and if another shard denies it.
    Held {
        taken: Vec<ItemResult>,
        untaken: Vec<ItemResult>,
    },
    Denied(Decision),
    /// Nothing is held, and the check has to go through the log.
    AskTheLog,
}

impl MemoryHold {
    /// The log has taken what was held of this bucket.
    pub(super) fn forget(&mut self, row: &Bytes) {
        self.costs.retain(|(held, _)| held != row);
    }
}

impl LeaderBuckets {
    pub fn hold(&mut self, id: HoldId, items: &[CheckItem], leading: Leading, rows: &dyn LeaderRows) -> HeldAhead {
        match self.assess(items, Mode::Enforce, leading, rows) {
            Some(Verdict::Admitted) => {}
            Some(Verdict::Denied) => return HeldAhead::Denied(self.decision()),
            Some(Verdict::AskTheLog | Verdict::AwaitsHolds) | None => return HeldAhead::AskTheLog,
        }
        let mut may_hold = self.holds.len() < CACHED_HOLDS_MAX && !self.holds.contains_key(&id);
        self.for_each_counted(|memory, at, _| may_hold &= memory.buckets[at].takes_holds());
        if !may_hold {
            return HeldAhead::AskTheLog;
        }
        let (untaken, mut costs) = (self.decision().results, Vec::with_capacity(items.len()));
        self.for_each_counted(|memory, at, cost| {
            let (row, cached) = memory.buckets.get_index_mut(at).expect("the assessment has found it");
            cached.bucket.held += cost;
            costs.push((row.clone(), cost));
        });
        self.holds.insert(id, MemoryHold { costs, lapses_at: self.now.plus_us(HOLD_LEASE_US) });
        HeldAhead::Held { taken: self.decision().results, untaken }
    }

    /// Commits a hold, or gives it back. Returns whether there was one. This needs no lease.
    pub fn settle(&mut self, id: HoldId, spent: bool, now: ShardTime) -> bool {
        self.pass(now);
        self.holds.swap_remove(&id).map(|hold| self.end_hold(hold, spent)).is_some()
    }

    pub(super) fn lapse_holds(&mut self) {
        if self.now < self.next_lapse {
            return;
        }
        let lapsed: Vec<_> = self.holds.extract_if(.., |_, hold| hold.lapses_at <= self.now).collect();
        lapsed.into_iter().for_each(|(_, hold)| self.end_hold(hold, true));
        let next = self.holds.values().map(|hold| hold.lapses_at).min();
        self.next_lapse = next.unwrap_or(self.now.plus_us(HOLD_LEASE_US));
    }

    fn end_hold(&mut self, hold: MemoryHold, spent: bool) {
        for (row, cost) in hold.costs {
            let Some((at, _, cached)) = self.buckets.get_full_mut(&row) else { continue };
            cached.bucket.held = cached.bucket.held.saturating_sub(cost);
            if spent {
                cached.refresh(&self.succession, self.renewed, self.now);
                self.take(at, cost);
            } else if faults::active(Fault::GiveBackAdds) {
                cached.bucket.refund(cached.bucket.epoch, self.now, cost);
            }
        }
    }
}
