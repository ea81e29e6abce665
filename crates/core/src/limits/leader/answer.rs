//! The checks and peeks that a leader answers from memory.

use super::{
    LeaderBuckets, LeaderRows, Leading,
    cached::{Log, Verdict},
};
use crate::limits::{
    items::{CheckItem, Mode},
    results::{CheckReply, Decision, ItemResult},
};

/// What an item comes to, by the policy alone or by a bucket.
#[derive(Debug)]
pub(super) enum AssessedItem {
    Decided(ItemResult),
    /// The bucket has this index. `cost` is that of all items on it, and the first of them takes it.
    Counted {
        at: usize,
        cost: u64,
        is_first: bool,
        verdict: Verdict,
    },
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
        if mode != Mode::Peek {
            match verdict {
                Verdict::Admitted => self.for_each_counted(|memory, at, cost| memory.take(at, cost)),
                Verdict::AskTheLog => return None,
                Verdict::AwaitsHolds | Verdict::Denied => {}
            }
        }
        let decision = self.decision();
        Some(if verdict == Verdict::AwaitsHolds {
            CheckReply::AwaitsHolds(decision)
        } else {
            CheckReply::Decided(decision)
        })
    }

    /// Fills `assessed`, takes nothing, and returns the verdict on the whole check.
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
        for (place, item) in items.iter().enumerate() {
            let assessed = match self.find(item, mode, rows)? {
                Err(result) => AssessedItem::Decided(result),
                Ok(at) => {
                    let same = items.iter().filter(|other| other.is_on_bucket_of(item));
                    let cost = same.fold(0, |sum: u64, other| sum.saturating_add(other.cost));
                    let is_first = !items[..place].iter().any(|other| other.is_on_bucket_of(item));
                    AssessedItem::Counted { at, cost, is_first, verdict: self.verdict(at, cost)? }
                }
            };
            self.assessed.push(assessed);
        }
        let verdict = self.assessed.iter().map(AssessedItem::verdict).max()?;
        if verdict == Verdict::AwaitsHolds {
            for assessed in &self.assessed {
                if let AssessedItem::Counted { at, verdict: Verdict::AwaitsHolds, .. } = assessed {
                    self.buckets[*at].pause_holds();
                }
            }
        }
        Some(verdict)
    }

    /// `None`: the cost exceeds the capacity, and the log words the refusal.
    fn verdict(&mut self, at: usize, cost: u64) -> Option<Verdict> {
        let cached = &mut self.buckets[at];
        cached.is_leaving = false;
        cached.refresh(&self.succession, self.renewed, self.now);
        let least = if self.succession.is_open() && self.will_be_open != Some(false) {
            Verdict::Admitted
        } else {
            Verdict::AskTheLog
        };
        (cost <= cached.terms.burst()).then(|| cached.verdict(cost).max(least))
    }

    /// Calls `change` once for each bucket of the last assessment, with its index and its cost.
    pub(super) fn for_each_counted(&mut self, mut change: impl FnMut(&mut LeaderBuckets, usize, u64)) {
        for place in 0..self.assessed.len() {
            if let AssessedItem::Counted { at, cost, is_first: true, .. } = self.assessed[place] {
                change(self, at, cost);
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
    pub(super) fn decision(&self) -> Decision {
        let result = |assessed: &AssessedItem| match *assessed {
            AssessedItem::Decided(ref result) => result.clone(),
            AssessedItem::Counted { at, cost, verdict, .. } => {
                let cached = &self.buckets[at];
                cached.bucket.report(&cached.terms, cost, verdict <= Verdict::AskTheLog, self.format)
            }
        };
        let results: Vec<ItemResult> = self.assessed.iter().map(result).collect();
        Decision { allowed: results.iter().all(|result| result.allowed), results }
    }
}

impl AssessedItem {
    fn verdict(&self) -> Verdict {
        match self {
            AssessedItem::Decided(result) if result.allowed => Verdict::Admitted,
            AssessedItem::Decided(_) => Verdict::Denied,
            AssessedItem::Counted { verdict, .. } => *verdict,
        }
    }
}
