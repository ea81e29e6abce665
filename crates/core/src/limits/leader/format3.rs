//! Support for the hold commands of storage formats 2 and 3, in the leader's cache of buckets.

use super::{AppliedRowsReader, LeaderBuckets, entry::cached_row};
use crate::replay::LegacyHoldRow;
use crate::{codec::keys, command::Command};

impl LeaderBuckets {
    /// Marks the buckets that a hold command of format 2 or 3 in the next log entry may change.
    pub(super) fn mark_legacy_hold_in_flight(&mut self, command: &Command, rows: &dyn AppliedRowsReader) {
        match command {
            Command::LegacyHold(hold) => hold.items.iter().for_each(|item| self.mark_item_in_flight(item, item.cost)),
            Command::EndLegacyHold(end) => {
                let held = cached_row::<LegacyHoldRow>(&keys::legacy_hold(end.id), rows).and_then(|row| row.held);
                held.iter()
                    .flat_map(|held| &held.items)
                    .for_each(|item| self.mark_bucket_in_flight(&item.policy, &item.key, 0));
            }
            _ => {}
        }
    }
}
