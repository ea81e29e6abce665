//! Reads a log in batches of bounded size: from the in-memory tail if the entries are there, and otherwise from disk.

use std::{
    collections::VecDeque,
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use futures::{Stream, stream};
use onceward_storage::{Family, keys};
use openraft::{
    OptionalSend, RaftLogReader,
    errors::LeaderChanged,
    storage::{LeaderBoundedStreamError, LeaderBoundedStreamResult},
};

use super::{InMemoryLogState, SharedLogState, tail::entry_bytes, value};
use crate::types::{Entry, LeaderId, LogId, RaftTypes, Vote};

/// A read stops after the entry that brings it to this many bytes. This limits the size of an append request.
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;

pub(crate) struct LogReader {
    shared: Arc<SharedLogState>,
}

impl LogReader {
    pub(super) fn new(shared: Arc<SharedLogState>) -> LogReader {
        LogReader { shared }
    }
}

/// Where the next entries of a read come from.
enum EntrySource {
    Nowhere,
    Memory,
    Disk { to: u64 },
}

impl SharedLogState {
    /// Returns the entries of `from..to` that the log has. It stops once it has gathered `bytes_max` bytes.
    pub(super) fn read(&self, mut from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        loop {
            let source = {
                let state = self.lock();
                if from < state.positions.first {
                    // The entries were purged before or during this read. The result may lack its beginning but must
                    // have no gap, so the read starts again.
                    from = state.positions.first;
                    entries.clear();
                    bytes = 0;
                }
                let to = to.min(state.positions.last.map_or(0, |last| last.index + 1));
                match state.tail.first() {
                    _ if from >= to || bytes >= bytes_max => EntrySource::Nowhere,
                    Some(kept) if kept <= from => {
                        state.tail.read(from, to, bytes_max - bytes, &mut entries);
                        EntrySource::Memory
                    }
                    kept => EntrySource::Disk { to: kept.unwrap_or(to).min(to) },
                }
            };
            match source {
                EntrySource::Nowhere | EntrySource::Memory => return Ok(entries),
                EntrySource::Disk { to } => match self.read_disk(from, to, bytes_max - bytes)? {
                    Some(found) => {
                        bytes += found.iter().map(entry_bytes).sum::<usize>();
                        from += found.len() as u64;
                        entries.extend(found);
                    }
                    None => self.check_purged_or_truncated(from)?,
                },
            }
        }
    }

    /// Reads at least one entry from disk, or returns `None` if the entry at `from` isn't there.
    fn read_disk(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Option<Vec<Entry>>> {
        let range = keys::log_between(self.shard, from, to - 1);
        let rows = self.store.scan(Family::RaftLog, &range.from, &range.to, usize::MAX, bytes_max);
        let rows = rows.map_err(super::io_error)?;
        let mut entries = Vec::with_capacity(rows.len());
        for (expected, (key, value)) in (from..).zip(rows) {
            match keys::log_index(&key) {
                Some(index) if index == expected => {}
                Some(_) if expected == from => return Ok(None),
                found => return Err(io::Error::other(format!("entry {found:?} of the log follows {}", expected - 1))),
            }
            let entry = value::decode_entry(value).and_then(|stored| stored.into_entry(expected));
            entries.push(entry.map_err(|error| io::Error::other(format!("entry {expected} of the log: {error}")))?);
        }
        Ok(Some(entries).filter(|entries| !entries.is_empty()))
    }

    /// Checks that an entry that wasn't found on disk was purged or truncated in the meantime, so that the read can
    /// continue. Otherwise the log has a gap, which is an error.
    fn check_purged_or_truncated(&self, index: u64) -> io::Result<()> {
        let state = self.lock();
        let in_memory = state.tail.first().is_some_and(|first| first <= index);
        if (state.positions.first..=state.positions.last.map_or(0, |last| last.index)).contains(&index) && !in_memory {
            return Err(io::Error::other(format!("entry {index} of shard {} is missing from the log", self.shard)));
        }
        Ok(())
    }

    /// Returns an entry's id and the total size of all entries up to and including it. It also finds the last purged
    /// entry.
    pub(super) fn find_id_and_offset(&self, index: u64) -> io::Result<Option<(LogId, u64)>> {
        self.find_id_and_offset_locked(&self.lock(), index)
    }

    pub(super) fn find_id_and_offset_locked(
        &self,
        state: &InMemoryLogState,
        index: u64,
    ) -> io::Result<Option<(LogId, u64)>> {
        if let Some(purged) = state.positions.purged.filter(|purged| purged.index == index) {
            return Ok(Some((purged, state.positions.purged_bytes)));
        }
        if let Some(found) = state.tail.find_id_and_offset(index) {
            return Ok(Some(found));
        }
        if state.positions.last.is_none_or(|last| last.index < index) {
            return Ok(None);
        }
        let row = self.store.get(Family::RaftLog, &keys::log_entry(self.shard, index)).map_err(super::io_error)?;
        let stored = row.map(value::decode_entry).transpose();
        let stored = stored.map_err(|error| io::Error::other(format!("entry {index} of the log: {error}")))?;
        Ok(stored.map(|stored| (crate::types::log_id(stored.term, index), stored.bytes_through)))
    }

    fn check_leader(&self, leader: &LeaderId) -> Result<(), LeaderChanged<RaftTypes>> {
        let vote = self.lock().positions.vote;
        match vote {
            Some(vote) if vote.committed && vote.leader_id == *leader => Ok(()),
            vote => Err(LeaderChanged::new(*leader, vote)),
        }
    }
}

fn to_half_open_range(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

/// Yields the entries of `from..to` one by one, and calls `read` for the next batch only when it is needed.
fn read_in_batches<E>(
    from: u64,
    to: u64,
    mut read: impl FnMut(u64, u64) -> Result<Vec<Entry>, E>,
) -> impl Iterator<Item = Result<Entry, E>> {
    let mut from = from;
    let mut batch = VecDeque::new();
    std::iter::from_fn(move || {
        if batch.is_empty() && from < to {
            match read(from, to) {
                Ok(entries) => batch.extend(entries),
                Err(error) => {
                    from = to;
                    return Some(Err(error));
                }
            }
        }
        let entry: Entry = batch.pop_front()?;
        from = entry.log_id.index + 1;
        Some(Ok(entry))
    })
}

impl RaftLogReader<RaftTypes> for LogReader {
    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderId,
        range: RB,
    ) -> impl Stream<Item = LeaderBoundedStreamResult<RaftTypes>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let shared = Arc::clone(&self.shared);
        let (from, to) = to_half_open_range(&range);
        stream::iter(read_in_batches(from, to, move |from, to| {
            shared.check_leader(&leader)?;
            let entries = shared.read(from, to, READ_BYTES_MAX)?;
            shared.check_leader(&leader)?;
            Ok::<_, LeaderBoundedStreamError<RaftTypes>>(entries)
        }))
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = to_half_open_range(&range);
        self.shared.read(from, to, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.lock().positions.vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.shared.read(start, end, READ_BYTES_MAX)
    }
}
