//! Holds in memory are a shard's part of a check over several shards. A hold only sets tokens aside. The leader takes
//! them when the hold is committed or lapses, and a give-back adds nothing.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{LeaderBuckets, LeaderRows, Leading, answer::Asked};
use crate::faults::{self, Fault};
use crate::limits::bounds::{CACHED_HOLDS_MAX, HOLD_LEASE_US};
use crate::limits::items::{CheckItem, HoldId, Mode};
use crate::limits::results::{Decision, ItemResult, Verdict};
use crate::time::ShardTime;

#[derive(Debug)]
pub(super) struct MemoryHold {
    /// Each bucket's row, and what is held of it.
    pub(super) costs: Vec<(Bytes, u64)>,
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
    /// Only other holds are in the way. Only a check that has looked is told so.
    AwaitsHolds(Decision),
}

/// What a check knows of its other shards when it asks for a hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Others {
    Unknown,
    /// It has looked, and all had room. Such a hold is rarely given back, so it need not stand behind a check that
    /// waits.
    HadRoom,
}

impl LeaderBuckets {
    pub fn hold(
        &mut self,
        id: HoldId,
        items: &[CheckItem],
        others: Others,
        leading: Leading,
        rows: &dyn LeaderRows,
    ) -> HeldAhead {
        match self.assess(items, Mode::Enforce, leading, rows) {
            Some(Verdict::Fits) => {}
            Some(Verdict::Denied) => return HeldAhead::Denied(Decision { allowed: false, results: self.results() }),
            Some(Verdict::AwaitsHolds) if others == Others::HadRoom => {
                return HeldAhead::AwaitsHolds(Decision { allowed: false, results: self.results() });
            }
            Some(Verdict::AwaitsHolds) | None => return HeldAhead::AskTheLog,
        }
        let is_paused = self.assessed.iter().flatten().any(|asked| !self.buckets[asked.at].takes_holds());
        if (is_paused && others == Others::Unknown)
            || self.holds.len() >= CACHED_HOLDS_MAX
            || self.holds.contains_key(&id)
        {
            return HeldAhead::AskTheLog;
        }
        let (untaken, mut costs) = (self.results(), Vec::with_capacity(items.len()));
        self.for_each_asked(|memory, Asked { at, cost, .. }| {
            let (row, cached) = memory.buckets.get_index_mut(at).expect("the assessment has found it");
            cached.bucket.held += cost;
            costs.push((row.clone(), cost));
        });
        self.holds.insert(id, MemoryHold { costs, lapses_at: self.now.plus_us(HOLD_LEASE_US) });
        HeldAhead::Held { taken: self.results(), untaken }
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
