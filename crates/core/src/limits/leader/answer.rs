//! The checks and peeks that a leader answers from memory.

use super::cached::{CachedBucket, Log};
use super::{LeaderBuckets, LeaderRows, Leading};
use crate::limits::items::{CheckItem, Mode};
use crate::limits::results::{CheckReply, ItemResult, Verdict};

/// A bucket in memory, and what the items on it cost together.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asked {
    pub(super) at: usize,
    pub(super) cost: u64,
    verdict: Verdict,
    /// The first of the items takes the cost.
    is_first: bool,
}

impl LeaderBuckets {
    /// Answers a check without a request_id. `None`: a check has to wait for its entry, and a peek for a majority.
    pub fn answer(
        &mut self,
        items: &[CheckItem],
        mode: Mode,
        leading: Leading,
        rows: &dyn LeaderRows,
    ) -> Option<CheckReply> {
        let verdict = self.assess(items, mode, leading, rows)?;
        if mode != Mode::Peek && verdict == Verdict::Fits {
            self.for_each_asked(|memory, Asked { at, cost, .. }| memory.take(at, cost));
        }
        Some(verdict.reply(self.results()))
    }

    /// Fills `assessed`, and takes nothing. `None`: only the log can tell, or the cost fits and may not be admitted
    /// before it is logged.
    pub(super) fn assess(
        &mut self,
        items: &[CheckItem],
        mode: Mode,
        leading: Leading,
        rows: &dyn LeaderRows,
    ) -> Option<Verdict> {
        if leading.term != self.term || !self.has_begun() || self.is_closing {
            return None;
        }
        self.renewed = self.renewed.max(leading.renewed);
        self.pass(leading.now);
        // This changes the indexes of buckets, so it comes first.
        self.make_room();
        self.assessed.clear();
        let mut may_admit = true;
        for (place, item) in items.iter().enumerate() {
            let assessed = match self.find(item, mode, rows)? {
                Err(result) => Err(result),
                Ok(at) => {
                    let (cached, cost) = (&mut self.buckets[at], item.cost_among(items));
                    cached.is_leaving = false;
                    cached.refresh(&self.succession, self.renewed, self.now);
                    // The log words the refusal of a cost that exceeds the capacity.
                    let verdict = (cost <= cached.terms.burst()).then(|| cached.bucket.verdict(&cached.terms, cost))?;
                    may_admit &=
                        self.succession.is_open() && self.will_be_open != Some(false) && cached.may_admit(cost);
                    let is_first = !items[..place].iter().any(|other| other.is_on_counter_of(item));
                    Ok(Asked { at, cost, verdict, is_first })
                }
            };
            self.assessed.push(assessed);
        }
        let verdict =
            self.assessed.iter().map(|it| it.as_ref().map_or_else(ItemResult::verdict, |it| it.verdict)).max()?;
        for asked in
            self.assessed.iter().flatten().filter(|it| verdict == Verdict::AwaitsHolds && it.verdict == verdict)
        {
            self.buckets[asked.at].pause_holds();
        }
        (may_admit || verdict != Verdict::Fits || mode == Mode::Peek).then_some(verdict)
    }

    /// Calls `change` once for each bucket of the last assessment.
    pub(super) fn for_each_asked(&mut self, mut change: impl FnMut(&mut LeaderBuckets, Asked)) {
        for place in 0..self.assessed.len() {
            if let Ok(asked @ Asked { is_first: true, .. }) = self.assessed[place] {
                change(self, asked);
            }
        }
    }

    pub(super) fn take(&mut self, at: usize, cost: u64) {
        match self.buckets[at].take(cost) {
            Log::No => {}
            Log::WithOthers => self.log_with_others(at),
            Log::By(by) => self.log_by(at, by),
        }
    }

    /// Returns the results of the last assessment, by the buckets as they are now.
    pub(super) fn results(&self) -> Vec<ItemResult> {
        let result = |Asked { at, cost, verdict, .. }| {
            let CachedBucket { bucket, terms, chain, .. } = &self.buckets[at];
            bucket.report(terms, cost, verdict == Verdict::Fits, self.format).under(chain.spec())
        };
        self.assessed.iter().map(|it| it.as_ref().map_or_else(Clone::clone, |asked| result(*asked))).collect()
    }
}
