//! Bans of rate-limit keys. A banned key's checks are all denied until the ban ends, while its bucket keeps refilling.

use serde::{Deserialize, Serialize};

use crate::limits::counter::Bucket;
use crate::limits::policy::EffectiveLimit;
use crate::time::ShardTime;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ban {
    pub(crate) until: ShardTime,
    /// Set if a person has imposed the ban, and not the policy. A service that resets the key doesn't lift such a ban.
    pub(crate) is_by_person: bool,
}

impl Bucket {
    /// Returns the remaining microseconds of the key's ban, or `None` if it isn't banned.
    pub(crate) fn ban_left_us(&self) -> Option<u64> {
        self.accounting.ban.map(|ban| ban.until.since_us(self.as_of))
    }

    /// Returns whether `cost` is denied purely because of what the key has spent, which is the only kind of denial that
    /// may lead to a ban. Tokens that are merely reserved, or withheld after a leader's crash, count as available. A
    /// cost above the capacity never qualifies.
    pub(crate) fn is_exhausted_by_own_usage(&self, effective_limit: &EffectiveLimit, cost: u64) -> bool {
        let mut fill = self.fill.clone();
        if let reserved @ 1.. = self.reserved_tokens() {
            fill.release_reserved(reserved, 0);
        }
        cost <= effective_limit.burst() && cost > fill.remaining(effective_limit, self.as_of, 0)
    }
}
