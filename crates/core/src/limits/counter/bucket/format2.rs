//! A leader of format 2 finds its advance in the row of each bucket.

use serde::{Deserialize, Serialize};

use super::Owed;
use crate::limits::counter::{Bucket, Succession};
use crate::limits::policy::{Algorithm, Allowance, Escrow, Terms};
use crate::time::ShardTime;

/// Format 2 gives rows no advance for this long after a former leader is silent.
const ROW_ADVANCE_PAUSE_US: u64 = 30_000_000;
/// A leader of format 2 uses the advance in a row for this long after the row was written, so the row stays for as
/// long.
pub const ROW_ADVANCE_AGE_US: u64 = 30_000_000;

/// What a leader of format 2 may admit on a bucket from memory. Rows get one until their shard is first opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowAdvance {
    pub(crate) term: u64,
    pub(crate) tokens: u64,
}

impl Bucket {
    /// The bucket is about to be written. Until its shard is first opened, it gets the advance that a leader of format
    /// 2 needs.
    pub(crate) fn set_row_advance(&mut self, terms: &Terms, escrow: Escrow, succession: &Succession) {
        if gives_row_advance(succession, self.as_of) {
            let tokens = row_advance(terms, escrow);
            self.advance = (tokens > 0).then_some(RowAdvance { term: succession.term, tokens });
        } else if succession.was_ever_open() && self.owed.is_none() {
            self.advance = None;
        }
        if self.advance.is_some() {
            // What a successor takes off a full bucket is missing under any later policy, too.
            self.fill.open(terms, self.as_of);
        }
    }

    /// Notes that the row's advance has to be taken, if a former leader may have used it.
    pub(super) fn owe_row_advance(&mut self, succession: &Succession) {
        let first_open_term = succession.debits.as_ref().map_or(succession.term, |debits| debits.first_term);
        let (used, silent_at) = (self.advance.filter(|it| it.term < first_open_term), succession.former_silent_at);
        self.owed = used.map(|advance| Owed { tokens: advance.tokens, taken_at: silent_at.unwrap_or_default() });
    }

    /// Time passes between two debits.
    pub(super) fn pass(&mut self, allowance: Allowance, until: ShardTime) {
        self.pay_row_advance(allowance, until);
        self.refill(allowance, until);
    }

    /// The advance is taken when it is due, but not while the key is denied: then nothing refills, and nothing is
    /// admitted.
    pub(super) fn pay_row_advance(&mut self, allowance: Allowance, until: ShardTime) {
        if let Allowance::Limit(terms) = allowance
            && let Some(owed) = self.owed.take_if(|owed| owed.taken_at <= until)
        {
            self.pay(&terms, owed);
            self.advance = None;
        }
    }

    /// Returns until when a leader may use the advance of a row that was written at this time.
    pub(crate) fn advance_used_until(&self, written_at: ShardTime) -> Option<ShardTime> {
        self.advance.map(|_| written_at.plus_us(ROW_ADVANCE_AGE_US))
    }
}

fn gives_row_advance(succession: &Succession, now: ShardTime) -> bool {
    let has_paused = succession.former_silent_at.is_none_or(|at| now >= at.plus_us(ROW_ADVANCE_PAUSE_US));
    succession.term > 0 && has_paused && !succession.was_ever_open()
}

fn row_advance(terms: &Terms, escrow: Escrow) -> u64 {
    let share = match (escrow, terms.algorithm()) {
        (Escrow::Off, _) => return 0,
        (Escrow::Auto, Algorithm::TokenBucket) => terms.burst() / 8,
        (Escrow::Auto, Algorithm::SlidingWindow) => terms.burst() / 16,
    };
    share.min(terms.refilled_in(1_000_000).max(1))
}
