//! The messages of an endpoint that got a 429, and when each may have an [early retry](crate::pace).
//!
//! The list is only in the leader's memory, and a new leader [recalls](crate::recall) it. A message that isn't in it waits
//! for its scheduled retry, and joins if that gets a 429 too.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use onceward_core::{
    time::ShardTime,
    webhooks::{DueDelivery, DueIndexEntry, MessageId},
};
use tokio::time::Instant;

use crate::bounds::{EARLY_RETRIES_MAX, EARLY_RETRY_WAIT_MIN, RETRY_AFTER_MAX};

/// The due time that marks an attempt as an early retry. The delivery's real one is in the rows.
pub(crate) const NOT_DUE: ShardTime = ShardTime(u64::MAX);

#[derive(Debug, Default)]
pub(crate) struct EarlyRetries {
    refused: BTreeMap<MessageId, RefusedMessage>,
    /// The refused messages that have no attempt under way, by the end of their wait.
    waiting: BTreeSet<(Instant, MessageId)>,
}

#[derive(Debug, Clone, Copy)]
struct RefusedMessage {
    /// The wait after its next 429, unless `Retry-After` is longer.
    next_wait: Duration,
    wait_ends: Instant,
    payload_bytes: u32,
}

impl EarlyRetries {
    pub(crate) fn is_empty(&self) -> bool {
        self.refused.is_empty()
    }

    /// Returns the message whose wait ends first, and that time.
    pub(crate) fn first(&self) -> Option<(Instant, DueDelivery)> {
        let &(wait_ends, message) = self.waiting.first()?;
        let payload_bytes = self.refused.get(&message)?.payload_bytes;
        Some((wait_ends, DueDelivery { item: DueIndexEntry { at: NOT_DUE, message }, payload_bytes }))
    }

    /// Records that an attempt of any kind has started for this message.
    pub(crate) fn start(&mut self, message: MessageId) {
        if let Some(refused) = self.refused.get(&message) {
            self.waiting.remove(&(refused.wait_ends, message));
        }
    }

    /// Records that the started attempt got a 429. Each one doubles the message's wait.
    pub(crate) fn refuse(&mut self, message: MessageId, payload_bytes: u32, retry_after: Duration, now: Instant) {
        let wait = self.refused.remove(&message).map_or(EARLY_RETRY_WAIT_MIN, |before| before.next_wait);
        if self.refused.len() < EARLY_RETRIES_MAX {
            let (next_wait, wait_ends) = ((2 * wait).min(RETRY_AFTER_MAX), now + wait.max(retry_after));
            self.refused.insert(message, RefusedMessage { next_wait, wait_ends, payload_bytes });
        }
    }

    /// Adds a message that got its 429 under an earlier leader.
    pub(crate) fn recall(&mut self, DueDelivery { item, payload_bytes }: DueDelivery, wait: Duration, now: Instant) {
        if !self.refused.contains_key(&item.message) {
            self.refuse(item.message, payload_bytes, wait, now);
            self.resume(item.message);
        }
    }

    /// Records that the started attempt has ended in another way. Returns whether the message had been refused.
    pub(crate) fn forget(&mut self, message: MessageId) -> bool {
        self.refused.remove(&message).is_some()
    }

    /// Lets a refused message wait, once its attempt is recorded. Returns whether it is one.
    pub(crate) fn resume(&mut self, message: MessageId) -> bool {
        self.refused.get(&message).is_some_and(|refused| self.waiting.insert((refused.wait_ends, message)))
    }
}
