//! openraft's log storage for one group, on top of the node's single log writer.
//!
//! A new entry goes into the in-memory tail, where it can be read at once, and into the writer's queue, whose callback
//! reports when it is durable. Every change to the log goes through that queue, so the disk sees the changes in the
//! order in which they were made. Before the state machine applies an entry, it waits here until the entry is on disk.

mod reader;
mod tail;
pub(crate) mod value;

use std::{io, sync::Arc, time::Duration};

use onceward_core::{
    cluster::{MemberId, ShardId},
    time::ShardTime,
};
use onceward_storage::{Family, LogWrite, LogWriter, StorageError, Store, WriteSet, keys};
use openraft::{
    OptionalSend,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

pub(crate) use self::reader::LogReader;
#[cfg(test)]
pub(crate) use self::{reader::READ_BYTES_MAX, value::read_positions as positions_on_disk};
use self::{
    tail::{LogTail, entry_bytes},
    value::{LogPositions, encode_committed, encode_entry, encode_purged, encode_vote},
};
use crate::{
    clock::{GroupClock, StoredClockPair},
    error::ConsensusError,
    types::{Entry, LogId, Payload, RaftTypes, Vote},
};

/// Appends wait while more than this many bytes are not yet durable. This limits the memory that a slow disk costs.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;

/// A position in the log: an entry's index, and the total size of all entries ever appended up to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogOffset {
    pub(crate) bytes: u64,
    pub(crate) index: u64,
}

fn end_offset(positions: &LogPositions) -> LogOffset {
    LogOffset { bytes: positions.last_bytes, index: positions.last.map_or(0, |last| last.index) }
}

/// A handle to the log of one group. Clones share the same log.
#[derive(Clone)]
pub(crate) struct RaftLog {
    shared: Arc<SharedLogState>,
}

struct SharedLogState {
    shard: ShardId,
    me: MemberId,
    store: Arc<dyn Store>,
    writer: LogWriter,
    clock: Arc<GroupClock>,
    state: Mutex<InMemoryLogState>,
    /// Changes whenever an append becomes durable or fails. It holds the number of durable appends, or the error.
    progress: watch::Sender<Result<u64, String>>,
    /// Publishes the end of the log to the task that purges it.
    watch_end: watch::Sender<LogOffset>,
}

struct InMemoryLogState {
    positions: LogPositions,
    /// Whether `positions.committed` has changed and has not been submitted to the writer yet.
    committed_changed: bool,
    tail: LogTail,
}

impl RaftLog {
    pub(crate) fn open(
        shard: ShardId,
        me: MemberId,
        store: Arc<dyn Store>,
        writer: LogWriter,
        clock: Arc<GroupClock>,
    ) -> Result<RaftLog, ConsensusError> {
        let positions = value::read_positions(&*store, shard)?;
        let log = RaftLog {
            shared: Arc::new(SharedLogState {
                shard,
                me,
                store,
                writer,
                clock,
                progress: watch::Sender::new(Ok(0)),
                watch_end: watch::Sender::new(end_offset(&positions)),
                state: Mutex::new(InMemoryLogState { positions, committed_changed: false, tail: LogTail::default() }),
            }),
        };
        log.load_last_stamp()?;
        Ok(log)
    }

    /// Passes the timestamps of the last few entries to the shard clock. If none of them has one, the clock may start
    /// from an earlier time, which is safe.
    fn load_last_stamp(&self) -> Result<(), ConsensusError> {
        const ENTRIES: u64 = 16;
        let Some(last) = self.shared.lock().positions.last else { return Ok(()) };
        let entries = self.shared.read(last.index.saturating_sub(ENTRIES), last.index + 1, usize::MAX);
        let entries = entries.map_err(|error| self.shared.corruption_error(&error))?;
        for entry in entries {
            if let Payload::Normal(batch) = entry.payload {
                self.shared.clock.record_stamp(batch.stamp);
            }
        }
        Ok(())
    }

    /// Waits until the entry is on disk here, so that the state never gets ahead of the log.
    pub(crate) async fn wait_durable(&self, index: u64) -> io::Result<()> {
        if self.shared.lock().tail.is_durable(index) {
            return Ok(());
        }
        self.shared.wait_until(|state| state.tail.is_durable(index)).await
    }

    /// Returns the id of the last purged entry.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.shared.lock().positions.purged
    }

    /// Returns how many bytes the entries in the log take.
    pub(crate) fn bytes(&self) -> u64 {
        let state = self.shared.lock();
        state.positions.last_bytes - state.positions.purged_bytes
    }

    /// Returns the total size of all entries ever appended up to and including `index`. If the log doesn't have that
    /// entry, it returns the total up to the last purged entry.
    pub(crate) fn total_bytes_through(&self, index: Option<u64>) -> io::Result<u64> {
        let found = index.map(|index| self.shared.find_id_and_offset(index)).transpose()?.flatten();
        Ok(found.map_or_else(|| self.shared.lock().positions.purged_bytes, |(_, bytes)| bytes))
    }

    /// Returns how many bytes the committed entries after `index` take.
    pub(crate) fn committed_bytes_after(&self, index: u64) -> io::Result<u64> {
        let committed = self.shared.lock().positions.committed.map(|id| id.index);
        if committed <= Some(index) {
            return Ok(0);
        }
        Ok(self.total_bytes_through(committed)?.saturating_sub(self.total_bytes_through(Some(index))?))
    }

    /// Returns the position of the last purged entry, after which the log now begins.
    pub(crate) fn start_offset(&self) -> LogOffset {
        let positions = &self.shared.lock().positions;
        LogOffset { bytes: positions.purged_bytes, index: positions.purged.map_or(0, |purged| purged.index) }
    }

    /// Returns a watch on the end of the log. Don't call the log while you borrow the watch's value: the watch is
    /// updated under the log's lock, so that could deadlock.
    pub(crate) fn watch_end(&self) -> watch::Receiver<LogOffset> {
        self.shared.watch_end.subscribe()
    }

    /// Returns the greatest index such that the entries after it, up to and including `through`, take at least `bytes`.
    /// Returns `None` if the log is shorter than that.
    pub(crate) fn index_bytes_before(&self, through: u64, bytes: u64) -> io::Result<Option<u64>> {
        let (first, last) = {
            let positions = &self.shared.lock().positions;
            (positions.first, positions.last.map_or(0, |last| last.index))
        };
        let through = through.min(last);
        let bytes_through =
            |index| Ok::<u64, io::Error>(self.shared.find_id_and_offset(index)?.map_or(0, |(_, bytes)| bytes));
        let Some(target) = bytes_through(through)?.checked_sub(bytes) else { return Ok(None) };
        // A binary search finds the first index whose running total of bytes exceeds the target.
        let (mut low, mut high) = (first, through);
        while low < high {
            let middle = low + (high - low) / 2;
            if bytes_through(middle)? > target { high = middle } else { low = middle + 1 }
        }
        Ok(low.checked_sub(1).filter(|index| *index >= first))
    }

    /// Returns the timestamp of the first entry from `index` on that has one, which are those with commands.
    pub(crate) fn first_stamp_from(&self, mut index: u64) -> io::Result<Option<ShardTime>> {
        while let Some(entry) = self.shared.read(index, u64::MAX, 1)?.into_iter().next() {
            if let Payload::Normal(batch) = entry.payload {
                return Ok(Some(batch.stamp));
            }
            index = entry.log_id.index + 1;
        }
        Ok(None)
    }

    /// Returns whether `age` has passed since `stamp` on the shard clock.
    pub(crate) fn has_age(&self, stamp: ShardTime, age: Duration) -> bool {
        Duration::from_micros(self.shared.clock.estimate_shard_time().since_us(stamp)) >= age
    }

    /// Returns the index of the last entry up to `through` that has this age, or `None` if the log has none.
    pub(crate) fn last_index_of_age(&self, through: u64, age: Duration) -> io::Result<Option<u64>> {
        let is_old = |index| Ok::<_, io::Error>(self.first_stamp_from(index)?.is_some_and(|it| self.has_age(it, age)));
        let first = self.shared.lock().positions.first;
        if first > through || !is_old(first)? {
            return Ok(None);
        }
        let (mut old, mut young) = (first, through + 1);
        while young - old > 1 {
            let middle = old + (young - old) / 2;
            if is_old(middle)? { old = middle } else { young = middle }
        }
        Ok(Some(old))
    }

    /// Returns the id of the last entry. A reading of the shard clock after this call takes that entry's timestamp into
    /// account.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.shared.lock().positions.last
    }

    /// Deletes the stored clock pair. The deletion reaches the disk before anything that is written later.
    pub(crate) async fn delete_clock_pair(&self) -> Result<(), StorageError> {
        self.shared.clock.set_catching_up(true);
        self.shared.clock.discard_clock_pair();
        let mut set = WriteSet::new();
        StoredClockPair::delete(self.shared.shard, &mut set);
        self.shared.write(set, false).await
    }

    /// Sets the clock from the timestamp of a snapshot that was just installed, and stores a new clock pair.
    pub(crate) async fn on_snapshot_installed(&self, stamp: ShardTime) -> Result<(), StorageError> {
        self.shared.clock.set_from_stamp(stamp);
        self.sync().await
    }

    /// Stores a clock pair, and waits until everything written so far is durable.
    pub(crate) async fn sync(&self) -> Result<(), StorageError> {
        let mut set = WriteSet::new();
        self.shared.put_clock_pair(&mut set, true);
        self.shared.write(set, true).await
    }
}

impl SharedLogState {
    fn lock(&self) -> MutexGuard<'_, InMemoryLogState> {
        self.state.lock()
    }

    fn corruption_error(&self, error: &io::Error) -> ConsensusError {
        ConsensusError::Corrupt { what: format!("the log of shard {}", self.shard), detail: error.to_string() }
    }

    /// Waits until `reached` returns true. It is checked again each time an append becomes durable.
    async fn wait_until(&self, mut reached: impl FnMut(&InMemoryLogState) -> bool) -> io::Result<()> {
        let mut progress = self.progress.subscribe();
        loop {
            if let Err(error) = &*progress.borrow_and_update() {
                return Err(io::Error::other(error.clone()));
            }
            if reached(&self.lock()) {
                return Ok(());
            }
            if progress.changed().await.is_err() {
                return Err(io::Error::other("the log is closed"));
            }
        }
    }

    /// Submits `set` to the log writer and waits until it is written.
    async fn write(&self, set: WriteSet, synced: bool) -> Result<(), StorageError> {
        let (sender, receiver) = oneshot::channel();
        // The caller may have stopped waiting, which doesn't cancel the write.
        let done = Box::new(move |outcome| drop(sender.send(outcome)));
        self.writer.submit(LogWrite { set, synced, done: Some(done) });
        receiver.await.unwrap_or_else(|_| Err(StorageError::Stopped { reason: "the log writer is gone".to_owned() }))
    }

    fn put_clock_pair(&self, set: &mut WriteSet, now: bool) {
        let pair = if now { self.clock.new_clock_pair() } else { self.clock.new_clock_pair_if_due() };
        if let Some(pair) = pair {
            pair.add_to_write_set(self.shard, set);
        }
    }

    /// Records that the oldest pending append has become durable or has failed.
    fn on_append_done(&self, outcome: &Result<(), StorageError>) {
        match outcome {
            Ok(()) => {
                self.lock().tail.mark_durable();
                self.progress.send_modify(|progress| {
                    if let Ok(count) = progress {
                        *count += 1;
                    }
                });
            }
            Err(error) => drop(self.progress.send_replace(Err(error.to_string()))),
        }
    }

    /// Adds entries to the tail and returns the write set that stores them.
    fn stage_entries(&self, entries: impl Iterator<Item = Entry>) -> WriteSet {
        let state = &mut *self.lock();
        // If the committed vote names this member, it is the leader and has stamped these entries itself.
        let is_own_entry =
            state.positions.vote.is_some_and(|vote| vote.committed && vote.leader_id.voted_for == self.me.to_u64());
        let mut set = WriteSet::new();
        let mut first = None;
        for entry in entries {
            let index = entry.log_id.index;
            if state.positions.last == state.positions.purged {
                state.positions.first = index;
            }
            state.positions.last = Some(entry.log_id);
            state.positions.last_bytes += entry_bytes(&entry) as u64;
            set.put(
                Family::RaftLog,
                keys::log_entry(self.shard, index),
                encode_entry(&entry, state.positions.last_bytes),
            );
            if let Payload::Normal(batch) = &entry.payload {
                self.clock.set_catching_up(
                    state.positions.vote.is_some_and(|vote| entry.log_id.leader_id.term < vote.leader_id.term),
                );
                if is_own_entry { self.clock.record_stamp(batch.stamp) } else { self.clock.set_from_stamp(batch.stamp) }
            }
            let bytes_through = state.positions.last_bytes;
            first.get_or_insert(index);
            state.tail.push(entry, bytes_through);
        }
        if let Some(committed) = state.positions.committed.filter(|_| state.committed_changed) {
            set.put(Family::RaftMeta, keys::committed(self.shard), encode_committed(&committed));
            state.committed_changed = false;
        }
        self.put_clock_pair(&mut set, false);
        state.tail.begin_write(first.unwrap_or(u64::MAX), set.bytes());
        self.watch_end.send_replace(end_offset(&state.positions));
        set
    }
}

fn io_error(error: StorageError) -> io::Error {
    io::Error::other(error.to_string())
}

impl RaftLogStorage<RaftTypes> for RaftLog {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<RaftTypes>> {
        let positions = &self.shared.lock().positions;
        Ok(LogState { last_purged_log_id: positions.purged, last_log_id: positions.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader::new(Arc::clone(&self.shared))
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let mut set = WriteSet::new();
        set.put(Family::RaftMeta, keys::vote(self.shared.shard), encode_vote(vote));
        self.shared.write(set, true).await.map_err(io_error)?;
        self.shared.lock().positions.vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut state = self.shared.lock();
        state.positions.committed = committed;
        state.committed_changed = true;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.lock().positions.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<RaftTypes>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        if self.shared.lock().tail.in_flight_bytes() > IN_FLIGHT_BYTES_MAX {
            self.shared.wait_until(|state| state.tail.in_flight_bytes() <= IN_FLIGHT_BYTES_MAX).await?;
        }
        let set = self.shared.stage_entries(entries.into_iter());
        let shared = Arc::clone(&self.shared);
        let done = Box::new(move |outcome: Result<(), StorageError>| {
            shared.on_append_done(&outcome);
            callback.io_completed(outcome.map_err(io_error));
        });
        self.shared.writer.submit(LogWrite { set, synced: true, done: Some(done) });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let set = {
            let state = &mut *self.shared.lock();
            if state.positions.last <= last {
                return Ok(());
            }
            let (last, last_bytes) = match last {
                Some(last) if Some(last) > state.positions.purged => self
                    .shared
                    .find_id_and_offset_locked(state, last.index)?
                    .ok_or_else(|| io::Error::other(format!("no entry {} to cut the log after", last.index)))
                    .map(|(id, bytes)| (Some(id), bytes))?,
                _ => (state.positions.purged, state.positions.purged_bytes),
            };
            state.positions.last = last;
            state.positions.last_bytes = last_bytes;
            state.tail.truncate_after(last.map(|last| last.index));
            let cut = keys::log_from(self.shared.shard, last.map_or(0, |last| last.index + 1));
            let mut set = WriteSet::new();
            set.delete_range(Family::RaftLog, cut.from, cut.to);
            set
        };
        // Wait until the truncation is written, though not synced. A snapshot that replaces the removed entries writes
        // the state without the log writer, and that write must come after the truncation.
        self.shared.write(set, false).await.map_err(io_error)
    }

    async fn purge(&mut self, through: LogId) -> io::Result<()> {
        let set = {
            let state = &mut *self.shared.lock();
            if state.positions.purged >= Some(through) {
                return Ok(());
            }
            // A snapshot may reach beyond the end of the log. In that case the whole log is purged.
            let bytes = match self.shared.find_id_and_offset_locked(state, through.index)? {
                Some((_, bytes)) => bytes,
                None => state.positions.last_bytes,
            };
            let from = state.positions.first;
            state.positions.first = through.index + 1;
            state.positions.purged = Some(through);
            state.positions.purged_bytes = bytes;
            state.tail.drop_through(through.index);
            if state.positions.last < Some(through) {
                state.positions.last = Some(through);
                state.positions.last_bytes = bytes;
            }
            let gone = keys::log_between(self.shared.shard, from, through.index);
            let mut set = WriteSet::new();
            set.delete_range(Family::RaftLog, gone.from, gone.to);
            set.put(Family::RaftMeta, keys::purged(self.shared.shard), encode_purged(&through, bytes));
            set
        };
        // There is no need to wait, because every later change to the log follows this one in the writer's queue.
        self.shared.writer.submit(LogWrite { set, synced: false, done: None });
        Ok(())
    }
}
