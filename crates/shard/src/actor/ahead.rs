//! Gives the leader's memory of buckets what it needs from its group: the lease, the clock and the rows.
//!
//! The clock is read while the memory is locked. So times only grow, and an entry's stamp is later than every answer
//! before it.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use onceward_core::{
    command::{Command, EntryBatch},
    limits::{CheckItem, CheckReply, HeldAhead, HoldId, LeaderBuckets, LeaderRows, Leading, Mode, Others},
    rows::{ReadRows, RowsError},
};
use tokio::time::timeout;
use tracing::warn;

use crate::actor::shard_actor::{Message, Shard};

/// A leader that can't close its shard in this time hands it over as it is. That costs what a crash costs.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

impl LeaderRows for Shard {
    fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.group.get_cached(key)
    }

    fn read(&self, read: &mut dyn FnMut(&dyn ReadRows) -> Result<(), RowsError>) -> Result<(), RowsError> {
        self.group.read(read)
    }
}

impl Shard {
    /// Answers a check without a request_id from memory, if this node leads the shard, and its lease and the buckets
    /// allow it.
    pub(crate) fn answer_ahead(&self, items: &[CheckItem], mode: Mode) -> Option<CheckReply> {
        let reply = self.while_leading(|memory, leading| memory.answer(items, mode, leading, self))??;
        self.context.stats.checks_answered_ahead.add((mode != Mode::Peek).into());
        Some(reply)
    }

    /// Holds this shard's part of a check in memory.
    pub(crate) fn hold_ahead(&self, id: HoldId, items: &[CheckItem], others: Others) -> HeldAhead {
        let held = self.while_leading(|memory, leading| memory.hold(id, items, others, leading, self));
        let held = held.unwrap_or(HeldAhead::AskTheLog);
        self.context.stats.checks_answered_ahead.add((held != HeldAhead::AskTheLog).into());
        held
    }

    /// Commits a hold in memory, or gives it back. Returns whether there was one.
    pub(crate) fn settle_ahead(&self, id: HoldId, spent: bool) -> bool {
        self.with_memory(|memory| self.group.shard_clock().is_some_and(|now| memory.settle(id, spent, now)))
    }

    /// Stamps the commands, and adds those of the leader's memory. `None`: the shard clock is not known.
    pub(super) fn make_entry(&self, mut commands: Vec<Command>, term: u64) -> Option<EntryBatch> {
        let mut memory = self.buckets.lock();
        let stamp = memory.begin_entry(&mut commands, term, self.group.shard_clock()?, self);
        Some(EntryBatch { stamp, commands, term })
    }

    /// Logs all that was answered from memory, so that the next leader adds no debit. Nothing more is answered from
    /// memory until the result is dropped.
    pub(crate) async fn close(&self) -> Closing<'_> {
        let (closing, mut applied) = (Closing::begin(self), self.group.applied_index());
        let closed = async {
            while self.leads().is_ok() && !self.buckets.lock().is_closed() && applied.changed().await.is_ok() {}
        };
        if timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            warn!(shard = %self.id, "not all checks were logged in {CLOSE_TIMEOUT:?}, so buckets may lose a few tokens");
        }
        closing
    }

    fn while_leading<R>(&self, act: impl FnOnce(&mut LeaderBuckets, Leading) -> R) -> Option<R> {
        if self.context.disk.is_low() || !self.leadership.borrow().am_leader {
            return None;
        }
        self.with_memory(|memory| self.group.leading_now().map(|leading| act(memory, leading)))
    }

    /// Lets `act` change the memory, and tells the actor if that changes when an entry is due.
    fn with_memory<R>(&self, act: impl FnOnce(&mut LeaderBuckets) -> R) -> R {
        let mut memory = self.buckets.lock();
        let due_before = memory.entry_due();
        let result = act(&mut memory);
        let is_news = memory.entry_due() != due_before;
        #[cfg(feature = "faults")]
        crate::actor::unapplied::note(self.id, &memory);
        drop(memory);
        if is_news {
            self.tell(Message::Flush);
        }
        result
    }
}

/// A shard stays closed while there is one of these.
pub(crate) struct Closing<'s>(&'s Shard);

impl Closing<'_> {
    fn begin(shard: &Shard) -> Closing<'_> {
        shard.with_memory(|memory| {
            shard.closers.fetch_add(1, Ordering::Relaxed);
            memory.set_closing(true);
        });
        Closing(shard)
    }
}

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.with_memory(|memory| memory.set_closing(self.0.closers.fetch_sub(1, Ordering::Relaxed) > 1));
    }
}
