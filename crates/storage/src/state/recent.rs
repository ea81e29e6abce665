//! Rows of the State table as they are on disk, kept for a while after they were read or flushed.
//!
//! A warm bucket is asked for again soon after its flush, and the engine needs microseconds to find it. Bounded, and
//! safe to forget at any time; the overlay is always asked first, so a row changed since may lie here outdated.
//!
//! Flushes are counted, and each row says since which of them it is known to be on the disk like that. So a view, which shows
//! the disk as it was after some flush, only gets rows that were the same then.

use std::collections::HashMap;

use bytes::Bytes;
use onceward_core::codec::keys::Kind;

use crate::limits::{RECENT_BYTES_MAX, RECENT_ROW_BYTES, RECENT_VALUE_BYTES_MAX};

type Rows = HashMap<Box<[u8]>, Kept>;

struct Kept {
    /// `None`: there is no such row.
    value: Option<Bytes>,
    /// The number of the flush.
    since: u64,
}

/// Two halves: when the younger is full it becomes the older, and what nobody asked for since the last time is gone.
#[derive(Default)]
pub(super) struct Recent {
    young: Rows,
    old: Rows,
    young_bytes: usize,
    /// The number of the last flush whose rows have come in, or are coming in.
    flush: u64,
}

impl Recent {
    /// A row as it was on the disk after a flush, if that is known. Who applies asks for `u64::MAX`.
    pub(super) fn get(&mut self, key: &[u8], flush: u64) -> Option<Option<Bytes>> {
        if !Kind::is_read_again(key) {
            return None;
        }
        if let Some(kept) = self.young.get(key) {
            return (kept.since <= flush).then(|| kept.value.clone());
        }
        if self.old.get(key)?.since > flush {
            return None;
        }
        let (key, kept) = self.old.remove_entry(key)?;
        let value = kept.value.clone();
        self.insert(key, kept);
        Some(value)
    }

    /// The rows of the next flush come in now.
    pub(super) fn begin_flush(&mut self) {
        self.flush += 1;
    }

    /// A row of the flush that comes in.
    pub(super) fn put(&mut self, key: &[u8], value: Option<&Bytes>) {
        if !Kind::is_read_again(key) {
            return;
        }
        match value {
            // In memory of its own: a slice would keep all that it was cut from.
            Some(value) if value.len() <= RECENT_VALUE_BYTES_MAX => self.keep(key, Some(Bytes::copy_from_slice(value))),
            _ => self.remove(key),
        }
    }

    /// A row that was read from the disk as it was after a flush. It isn't kept if another flush may have replaced it.
    ///
    /// That a row is absent is kept only if its key is just a tag. A shard has few of those, and requests ask for them all the time.
    pub(super) fn put_read(&mut self, key: &[u8], value: Option<&Bytes>, flush: u64) {
        let is_worth_it = value.map_or(key.len() == 1, |value| value.len() <= RECENT_VALUE_BYTES_MAX);
        if flush >= self.flush && is_worth_it && Kind::is_read_again(key) {
            self.keep(key, value.cloned());
        }
    }

    /// Forgets the rows of a state that was replaced.
    pub(super) fn clear(&mut self) {
        *self = Recent { flush: self.flush + 1, ..Recent::default() };
    }

    fn keep(&mut self, key: &[u8], value: Option<Bytes>) {
        self.old.remove(key);
        self.insert(key.into(), Kept { value, since: self.flush });
    }

    fn remove(&mut self, key: &[u8]) {
        self.old.remove(key);
        if let Some((key, kept)) = self.young.remove_entry(key) {
            self.young_bytes -= cost(&key, &kept);
        }
    }

    fn insert(&mut self, key: Box<[u8]>, kept: Kept) {
        self.young_bytes += cost(&key, &kept);
        if let Some(replaced) = self.young.get(&key) {
            self.young_bytes -= cost(&key, replaced);
        }
        self.young.insert(key, kept);
        if self.young_bytes >= RECENT_BYTES_MAX / 2 {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
    }
}

fn cost(key: &[u8], kept: &Kept) -> usize {
    key.len() + kept.value.as_ref().map_or(0, Bytes::len) + RECENT_ROW_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = u64::MAX;

    #[test]
    fn a_large_row_is_not_kept_and_drives_out_what_was_kept_of_it() {
        let mut recent = Recent::default();
        recent.put(b"row", Some(&Bytes::from_static(b"small")));
        recent.put(b"row", Some(&Bytes::from(vec![0; RECENT_VALUE_BYTES_MAX + 1])));
        assert_eq!(recent.get(b"row", NOW), None);
        recent.put(b"row", Some(&Bytes::from(vec![0; RECENT_VALUE_BYTES_MAX])));
        assert!(recent.get(b"row", NOW).is_some());
    }

    #[test]
    fn who_reads_the_disk_as_it_was_gets_no_later_row_and_brings_no_earlier_one_back() {
        let mut recent = Recent::default();
        let [old, new] = ["old", "new"].map(Bytes::from);
        recent.put_read(b"row", Some(&old), 0);
        assert_eq!(recent.get(b"row", 0), Some(Some(old.clone())));
        recent.begin_flush();
        recent.put_read(b"row", Some(&old), 0);
        recent.put(b"row", Some(&new));
        recent.put_read(b"row", Some(&old), 0);
        assert_eq!((recent.get(b"row", 0), recent.get(b"row", 1)), (None, Some(Some(new))));
        recent.clear();
        recent.put_read(b"row", Some(&old), 1);
        assert_eq!(recent.get(b"row", NOW), None, "it was of another state");
    }

    #[test]
    fn a_single_row_is_known_to_be_absent_until_it_is_written() {
        let (mut recent, row, value) = (Recent::default(), Kind::EventTypes.prefix(), Bytes::from("value"));
        recent.put_read(&row, None, 0);
        recent.put_read(b"one of many", None, 0);
        assert_eq!((recent.get(&row, NOW), recent.get(b"one of many", NOW)), (Some(None), None));
        recent.begin_flush();
        recent.put(&row, Some(&value));
        recent.put_read(&row, None, 0);
        assert_eq!(recent.get(&row, NOW), Some(Some(value)));
    }

    #[test]
    fn it_forgets_what_nobody_asks_for_and_keeps_what_is_used() {
        let mut recent = Recent::default();
        let value = Bytes::from(vec![0; 1000]);
        recent.put(b"used", Some(&value));
        let rows = 10 * RECENT_BYTES_MAX / cost(&[0; 8], &Kept { value: Some(value.clone()), since: 0 });
        for number in 0..rows as u64 {
            recent.put(&number.to_be_bytes(), Some(&value));
            assert!(recent.get(b"used", NOW).is_some());
        }
        let kept: usize = [&recent.young, &recent.old].into_iter().flatten().map(|(key, kept)| cost(key, kept)).sum();
        assert!((RECENT_BYTES_MAX / 2..=RECENT_BYTES_MAX).contains(&kept), "{kept} bytes");
        assert!(recent.get(&0u64.to_be_bytes(), NOW).is_none());
        recent.put(b"used", None);
        assert!(recent.get(b"used", NOW).is_none());
    }
}
