//! Decides rate-limit checks from the leader's cache, without a log entry. A peek is a check that takes no tokens.

use super::cached_bucket::{CachedBucket, FlushUrgency};
use super::{AppliedRowsReader, LeaderBuckets, LeadershipProof};
use crate::format::Format;
use crate::limits::items::{CheckItem, CheckMode};
use crate::limits::results::{CheckReply, CheckVerdict, ItemResult};

/// One item of a check, after its bucket has been found in the cache.
#[derive(Debug, Clone, Copy)]
pub(super) struct AssessedItem {
    /// The bucket's index in the cache.
    pub(super) index: usize,
    /// The total cost of all items of the check that use this bucket.
    pub(super) cost: u64,
    verdict: CheckVerdict,
    /// Set only on the first of several items that use the same bucket, so that their total cost is taken once.
    is_first: bool,
}

impl LeaderBuckets {
    /// Decides a check that has no `request_id` from memory, and takes its cost if it is admitted.
    ///
    /// Returns `None` if the cache can't decide. The caller must then send a check through the log, and a peek through
    /// a linearizable read.
    pub fn decide_from_memory(
        &mut self,
        items: &[CheckItem],
        mode: CheckMode,
        leadership: LeadershipProof,
        rows: &dyn AppliedRowsReader,
    ) -> Option<CheckReply> {
        let verdict = self.assess(items, mode, leadership, rows)?;
        if mode != CheckMode::Peek && verdict == CheckVerdict::Fits {
            self.for_each_assessed(|memory, AssessedItem { index, cost, .. }| memory.take_cost(index, cost));
        }
        Some(verdict.into_reply(self.assessed_results()))
    }

    /// Works out whether all items fit into their buckets, without taking any tokens. The details stay in
    /// `self.assessed`.
    ///
    /// Returns `None` if the cache can't decide: the leader hasn't caught up or is handing over, an item can't be
    /// decided from memory, or a cost exceeds its bucket's capacity. Except for a peek, it also returns `None` if the
    /// check fits but may not be admitted before it is logged, because the shard isn't open or
    /// [`CachedBucket::may_admit`] forbids it.
    pub(super) fn assess(
        &mut self,
        items: &[CheckItem],
        mode: CheckMode,
        leadership: LeadershipProof,
        rows: &dyn AppliedRowsReader,
    ) -> Option<CheckVerdict> {
        if leadership.term != self.term || !self.is_caught_up() || self.is_closing {
            return None;
        }
        self.renewed = self.renewed.max(leadership.renewed);
        self.advance_clock(leadership.now);
        // Eviction changes the indexes of buckets, so it must happen before any are looked up.
        self.evict();
        self.assessed.clear();
        let mut may_admit = true;
        for (position, item) in items.iter().enumerate() {
            let assessed = match self.find_or_load(item, mode, rows)? {
                Err(result) => Err(result),
                Ok(index) => {
                    let (cached, cost) = (&mut self.buckets[index], item.total_cost_on_counter(items));
                    cached.is_evicting = false;
                    cached.refresh(&self.leader_history, self.renewed, self.now);
                    // A cost above the bucket's capacity is left to the log, which either denies it or reports it as
                    // the caller's mistake.
                    let verdict = (cost <= cached.effective_limit.burst())
                        .then(|| cached.bucket.verdict(&cached.effective_limit, cost))?;
                    may_admit &=
                        self.leader_history.is_open() && self.will_be_open != Some(false) && cached.may_admit(cost);
                    let is_first = !items[..position].iter().any(|other| other.shares_counter_with(item));
                    Ok(AssessedItem { index, cost, verdict, is_first })
                }
            };
            self.assessed.push(assessed);
        }
        let verdict =
            self.assessed.iter().map(|it| it.as_ref().map_or_else(ItemResult::verdict, |it| it.verdict)).max()?;
        for item in
            self.assessed.iter().flatten().filter(|it| verdict == CheckVerdict::AwaitsHolds && it.verdict == verdict)
        {
            self.buckets[item.index].pause_holds();
        }
        (may_admit || verdict != CheckVerdict::Fits || mode == CheckMode::Peek).then_some(verdict)
    }

    /// Calls `change` once for each distinct bucket that the last assessed check uses.
    pub(super) fn for_each_assessed(&mut self, mut change: impl FnMut(&mut LeaderBuckets, AssessedItem)) {
        for position in 0..self.assessed.len() {
            if let Ok(item @ AssessedItem { is_first: true, .. }) = self.assessed[position] {
                change(self, item);
            }
        }
    }

    /// Takes an admitted cost from a cached bucket, and schedules writing its level to the log if that is needed.
    pub(super) fn take_cost(&mut self, index: usize, cost: u64) {
        match self.buckets[index].take(cost) {
            FlushUrgency::No => {}
            FlushUrgency::Piggyback => self.queue_flush(index),
            FlushUrgency::By(by) => self.flush_by(index, by),
        }
    }

    /// Returns a result for each item of the last assessed check, with the buckets' current levels.
    pub(super) fn assessed_results(&self) -> Vec<ItemResult> {
        let result = |AssessedItem { index, cost, verdict, .. }| {
            let CachedBucket { bucket, effective_limit, chain, .. } = &self.buckets[index];
            bucket
                .to_item_result(effective_limit, cost, verdict == CheckVerdict::Fits, Format::FLOOR)
                .mark_if_shadow(chain.spec())
        };
        self.assessed.iter().map(|it| it.as_ref().map_or_else(Clone::clone, |item| result(*item))).collect()
    }
}
