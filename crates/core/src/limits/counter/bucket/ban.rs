//! A banned bucket refuses every cost until its ban ends. It goes on refilling meanwhile.

use serde::{Deserialize, Serialize};

use crate::limits::counter::Bucket;
use crate::limits::policy::Terms;
use crate::time::ShardTime;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ban {
    pub(crate) until: ShardTime,
    /// A service's reset doesn't lift such a ban.
    pub(crate) is_by_person: bool,
}

impl Bucket {
    /// Returns how long the ban still lasts, if there is one.
    pub(crate) fn ban_left_us(&self) -> Option<u64> {
        self.books.ban.map(|ban| ban.until.since_us(self.as_of))
    }

    /// Returns whether the key's own spending leaves too little for a cost that a full bucket would admit. Holds,
    /// reservations and what is kept back for a former leader may all come back, so they don't count as spent.
    pub(crate) fn is_used_up_for(&self, terms: &Terms, cost: u64) -> bool {
        let mut fill = self.fill.clone();
        if let set_aside @ 1.. = self.outstanding() {
            fill.put_back(set_aside, 0);
        }
        cost <= terms.burst() && cost > fill.left(terms, self.as_of, 0)
    }
}
