//! The read-ahead buffer of an endpoint: due deliveries that have been read but not started. New messages go before
//! retries and redeliveries, so that a redelivery job doesn't delay them.

use std::collections::VecDeque;

use onceward_core::webhooks::DueDelivery;

use crate::bounds::{NEW_IN_A_ROW_MAX, READ_AHEAD};

#[derive(Debug, Default)]
pub(crate) struct ReadAheadBuffer {
    new: VecDeque<DueDelivery>,
    old: VecDeque<DueDelivery>,
    /// How many new messages have been taken since the last retry or redelivery.
    new_in_a_row: usize,
}

impl ReadAheadBuffer {
    /// Replaces the buffer's contents with `found`, keeping at most `READ_AHEAD` new deliveries and as many old ones.
    /// Returns whether any were left out.
    pub(crate) fn replace(&mut self, found: impl Iterator<Item = DueDelivery>) -> bool {
        self.clear();
        let mut is_cut = false;
        for due in found {
            let kind = if due.item.is_initial_delivery() { &mut self.new } else { &mut self.old };
            if kind.len() < READ_AHEAD { kind.push_back(due) } else { is_cut = true }
        }
        is_cut
    }

    pub(crate) fn push_old(&mut self, due: DueDelivery) {
        self.old.push_back(due);
    }

    pub(crate) fn clear(&mut self) {
        self.new.clear();
        self.old.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.old.is_empty()
    }

    pub(crate) fn new_message_count(&self) -> usize {
        self.new.len()
    }

    pub(crate) fn peek(&self) -> Option<DueDelivery> {
        let (new, old) = (self.new.front(), self.old.front());
        if self.new_in_a_row < NEW_IN_A_ROW_MAX { new.or(old) } else { old.or(new) }.copied()
    }

    pub(crate) fn pop(&mut self) -> Option<DueDelivery> {
        if self.peek()?.item.is_initial_delivery() {
            self.new_in_a_row += 1;
            self.new.pop_front()
        } else {
            self.new_in_a_row = 0;
            self.old.pop_front()
        }
    }
}
