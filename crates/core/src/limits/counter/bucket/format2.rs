//! A leader of format 2 finds its advance in the row of each bucket.

use serde::{Deserialize, Serialize};

use super::Bucket;
use crate::limits::{
    counter::succession::Succession,
    policy::terms::{Escrow, Terms},
};

/// What a leader of format 2 may admit on a bucket from memory. Rows get one until their shard is first opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowAdvance {
    pub(crate) term: u64,
    pub(crate) tokens: u64,
}

impl Bucket {
    /// The bucket is about to be written. Until its shard is first opened, it gets the advance that a leader of format 2 needs.
    pub(crate) fn set_row_advance(&mut self, terms: &Terms, escrow: Escrow, succession: &Succession) {
        if succession.gives_row_advance(self.as_of) {
            let tokens = terms.row_advance(escrow);
            self.advance = (tokens > 0).then_some(RowAdvance { term: succession.term, tokens });
        } else if succession.was_ever_open() && self.owed.is_none() {
            self.advance = None;
        }
        if self.advance.is_some() {
            // What a successor takes off a full bucket is missing under any later policy, too.
            self.fill.open(terms, self.as_of);
        }
    }
}
