//! The in-memory tail of a log: its most recent entries, including all that aren't on disk yet.
//!
//! Replication and the state machine nearly always need the entries that were just appended, so the tail keeps them
//! decoded. It never evicts an entry that isn't durable yet. It evicts the others, oldest first, once it exceeds its
//! byte limit.

use std::collections::VecDeque;

use crate::{
    encoding::payload_bytes,
    types::{Entry, LogId},
};

/// The tail evicts durable entries when it holds more than this many bytes. That is enough for members that lag by a
/// few rounds.
const TAIL_BYTES_MAX: usize = 2 << 20;

/// The bytes that are added to an entry's payload size, for its slot in the tail, RocksDB's structures and its key.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Returns the size of an entry, as all limits on log bytes count it.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    payload_bytes(&entry.payload) + ENTRY_OVERHEAD_BYTES
}

#[derive(Debug, Default)]
pub(crate) struct LogTail {
    /// Consecutive entries that end with the log's last entry.
    entries: VecDeque<CachedEntry>,
    bytes: usize,
    /// The appends that are not yet durable, in the order in which they will be.
    in_flight: VecDeque<PendingAppend>,
    in_flight_bytes: usize,
}

#[derive(Debug)]
struct CachedEntry {
    entry: Entry,
    bytes_through: u64,
}

#[derive(Debug, Clone, Copy)]
struct PendingAppend {
    first: u64,
    bytes: usize,
}

impl LogTail {
    /// Records that an append is being written to disk. Its entries, from index `first`, have been pushed already. Call
    /// [`LogTail::mark_durable`] when it is durable.
    pub(crate) fn begin_write(&mut self, first: u64, bytes: usize) {
        self.in_flight.push_back(PendingAppend { first, bytes });
        self.in_flight_bytes += bytes;
    }

    pub(crate) fn push(&mut self, entry: Entry, bytes_through: u64) {
        self.bytes += entry_bytes(&entry);
        self.entries.push_back(CachedEntry { entry, bytes_through });
    }

    /// Records that the oldest pending append is durable, and evicts entries that exceed the limit.
    pub(crate) fn mark_durable(&mut self) {
        if let Some(append) = self.in_flight.pop_front() {
            self.in_flight_bytes -= append.bytes;
        }
        let needed_from = self.in_flight.iter().map(|append| append.first).min().unwrap_or(u64::MAX);
        while self.bytes > TAIL_BYTES_MAX
            && let Some(oldest) = self.entries.front()
            && oldest.entry.log_id.index < needed_from
        {
            self.bytes -= entry_bytes(&oldest.entry);
            self.entries.pop_front();
        }
    }

    /// Returns whether every append that covers this index is durable. If an entry was truncated and its index appended
    /// again, both appends must be durable.
    pub(crate) fn is_durable(&self, index: u64) -> bool {
        self.in_flight.iter().all(|append| append.first > index)
    }

    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Drops the entries after `last`, or all entries if `last` is `None`.
    pub(crate) fn truncate_after(&mut self, last: Option<u64>) {
        while self.entries.back().is_some_and(|cached| last.is_none_or(|last| cached.entry.log_id.index > last)) {
            self.bytes -= self.entries.pop_back().map_or(0, |cached| entry_bytes(&cached.entry));
        }
    }

    /// Drops the entries up to and including `index`.
    pub(crate) fn drop_through(&mut self, index: u64) {
        while self.entries.front().is_some_and(|cached| cached.entry.log_id.index <= index) {
            self.bytes -= self.entries.pop_front().map_or(0, |cached| entry_bytes(&cached.entry));
        }
    }

    /// Returns the index of the oldest entry in the tail.
    pub(crate) fn first(&self) -> Option<u64> {
        self.entries.front().map(|cached| cached.entry.log_id.index)
    }

    /// Copies the entries of `from..to` into `into` and returns their bytes. It copies nothing if the tail lacks the
    /// entry at `from`, and it stops after the entry that reaches `bytes_max`.
    pub(crate) fn read(&self, from: u64, to: u64, bytes_max: usize, into: &mut Vec<Entry>) -> usize {
        let Some(skip) = self.first().and_then(|first| from.checked_sub(first)) else { return 0 };
        let mut bytes = 0;
        for cached in self.entries.iter().skip(skip as usize) {
            if cached.entry.log_id.index >= to || bytes >= bytes_max {
                break;
            }
            bytes += entry_bytes(&cached.entry);
            into.push(cached.entry.clone());
        }
        bytes
    }

    /// Returns an entry's id and the total size of all entries up to and including it.
    pub(crate) fn find_id_and_offset(&self, index: u64) -> Option<(LogId, u64)> {
        let cached = self.entries.get(usize::try_from(index.checked_sub(self.first()?)?).ok()?)?;
        Some((cached.entry.log_id, cached.bytes_through))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use onceward_core::time::ShardTime;

    use super::*;
    use crate::types::{Batch, Payload, log_id};

    fn entry(term: u64, index: u64, bytes: usize) -> Entry {
        let encoded = Bytes::from(vec![0; bytes]);
        Entry { log_id: log_id(term, index), payload: Payload::Normal(Batch { stamp: ShardTime(index), encoded }) }
    }

    fn append(tail: &mut LogTail, term: u64, indexes: std::ops::Range<u64>, bytes: usize) {
        let first = indexes.start;
        indexes.for_each(|index| tail.push(entry(term, index, bytes), index));
        tail.begin_write(first, bytes);
    }

    #[test]
    fn tail_keeps_unsynced_entries_and_evicts_durable_ones_over_the_byte_limit() {
        let mut tail = LogTail::default();
        for index in 0..64 {
            append(&mut tail, 1, index..index + 1, 128 << 10);
        }
        assert_eq!(tail.first(), Some(0), "all of it is in flight");
        (0..63).for_each(|_| tail.mark_durable());
        assert!(tail.bytes <= TAIL_BYTES_MAX);
        assert!(tail.first().unwrap() > 40 && tail.find_id_and_offset(63).is_some());
    }

    #[test]
    fn tail_read_stops_at_the_byte_limit_but_returns_at_least_one_entry() {
        let mut tail = LogTail::default();
        append(&mut tail, 1, 5..9, 1000);
        let read = |from, to, bytes_max| {
            let mut entries = Vec::new();
            tail.read(from, to, bytes_max, &mut entries);
            entries.into_iter().map(|entry| entry.log_id.index).collect::<Vec<_>>()
        };
        assert_eq!(read(5, 9, usize::MAX), [5, 6, 7, 8]);
        assert_eq!(read(6, 8, 1), [6], "one at least");
        assert_eq!(read(6, 9, 1500), [6, 7]);
        assert_eq!(read(4, 9, usize::MAX), [0u64; 0], "what comes before is on disk");
        assert_eq!(read(9, 20, usize::MAX), [0u64; 0]);
    }

    #[test]
    fn entry_appended_again_after_truncation_is_durable_only_after_its_own_sync() {
        let mut tail = LogTail::default();
        append(&mut tail, 1, 5..11, 10);
        tail.truncate_after(Some(7));
        append(&mut tail, 2, 8..10, 10);
        assert!(tail.is_durable(4) && !tail.is_durable(8));
        tail.mark_durable();
        assert!(tail.is_durable(7) && !tail.is_durable(8));
        tail.mark_durable();
        assert!(tail.is_durable(9));
        assert_eq!(tail.find_id_and_offset(8).unwrap().0, log_id(2, 8));
        assert_eq!(tail.find_id_and_offset(10), None);
    }
}
