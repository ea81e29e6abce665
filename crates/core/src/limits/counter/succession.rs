//! Succession is what a shard knows of its leaders, and of the checks that they may have answered and not logged.
//!
//! While a shard is *open*, its leader admits checks from memory. For each bucket, at most its *advance* is missing in
//! the log. If the next leader finds the shard open, it adds a *debit*: every bucket pays its advance when the former
//! leader is certain to be silent, and keeps it back until then. So a crash may cost a key a few admits, and never adds
//! one.

use serde::{Deserialize, Serialize};

use crate::limits::bounds::{DEBITS_MAX, FORMER_LEADER_US, RECENT_DEBITS_MAX, RECENT_DEBITS_US};
use crate::time::ShardTime;

/// The leader whose entries are applied, and what those before it have left.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// 0: there was no leader yet.
    pub(crate) term: u64,
    /// From then on the former leader answers nothing more from memory. `None`: there was none.
    pub(super) former_silent_at: Option<ShardTime>,
    /// `None` until the shard is first opened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) debits: Option<Debits>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Debits {
    /// The leaders from this term on use no advances in rows.
    pub(super) first_term: u64,
    is_open: bool,
    /// When the latest debits are due, in ascending order.
    due: Vec<ShardTime>,
    /// The latest debit that is no longer in the list.
    forgotten: ShardTime,
}

impl Succession {
    /// The first entry of another leader is applied at `now`. A majority has answered it, so the former leader can't
    /// renew its lease any more.
    pub(crate) fn pass_to(&mut self, term: u64, now: ShardTime) {
        let silent_at = now.plus_us(FORMER_LEADER_US);
        self.former_silent_at = (self.term > 0).then_some(silent_at);
        self.term = term;
        if let Some(debits) = &mut self.debits
            && std::mem::take(&mut debits.is_open)
        {
            debits.due.push(silent_at);
            if debits.due.len() > DEBITS_MAX {
                debits.forgotten = debits.due.remove(0);
            }
        }
    }

    /// Opens the shard, unless it has had too many debits lately.
    pub(crate) fn open(&mut self, now: ShardTime) {
        let (first_term, may_open) = (self.term, now >= self.opens_at());
        self.debits.get_or_insert_with(|| Debits { first_term, ..Debits::default() }).is_open |= may_open;
    }

    pub(crate) fn close(&mut self) {
        if let Some(debits) = &mut self.debits {
            debits.is_open = false;
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.debits.as_ref().is_some_and(|debits| debits.is_open)
    }

    pub(crate) fn was_ever_open(&self) -> bool {
        self.debits.is_some()
    }

    /// Returns the earliest time at which the shard can be opened.
    pub(crate) fn opens_at(&self) -> ShardTime {
        let debits = self.debits_after(ShardTime::ZERO);
        debits.iter().nth_back(RECENT_DEBITS_MAX - 1).map_or(ShardTime::ZERO, |due| due.plus_us(RECENT_DEBITS_US))
    }

    /// Returns the remembered debits that are due later than `at`.
    pub(crate) fn debits_after(&self, at: ShardTime) -> &[ShardTime] {
        match &self.debits {
            Some(Debits { due: debits, .. }) if debits.last().is_some_and(|&last| last > at) => {
                &debits[debits.partition_point(|&due| due <= at)..]
            }
            _ => &[],
        }
    }

    /// Returns the latest forgotten debit, if it was due later than `at`.
    pub(crate) fn forgotten_after(&self, at: ShardTime) -> Option<ShardTime> {
        self.debits.as_ref().map(|debits| debits.forgotten).filter(|&due| due > at)
    }

    /// Returns whether a debit may have been due after `from`, and no later than `until`.
    pub(crate) fn has_debit_within(&self, from: ShardTime, until: ShardTime) -> bool {
        self.forgotten_after(from).is_some() || self.debits_after(from).first().is_some_and(|&due| due <= until)
    }

    /// Whether the former leader may still answer by the policies that it knows.
    pub(crate) fn is_under_way(&self, now: ShardTime) -> bool {
        self.former_silent_at.is_some_and(|silent_at| now < silent_at)
    }
}
