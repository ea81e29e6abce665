//! A cache of the State table's stored rows that were recently read or flushed.
//!
//! A warm bucket is read again soon after its flush, and RocksDB takes microseconds to find it. The cache has a size
//! limit and may drop any row at any time. A row that has changed since its flush may be outdated here, which is safe
//! because reads check the overlay first.
//!
//! Flushes are numbered, and each cached row records the flush since which the disk is known to hold that value. A view
//! shows the disk as it was after some flush, so it only gets cached rows that had the same value then.

use std::collections::HashMap;

use bytes::Bytes;
use onceward_core::codec::keys::Kind;

use crate::limits::{ROW_CACHE_BYTES_MAX, ROW_CACHE_OVERHEAD_BYTES, ROW_CACHE_VALUE_BYTES_MAX};

type Rows = HashMap<Box<[u8]>, CachedRow>;

struct CachedRow {
    /// `None` records that the row doesn't exist.
    value: Option<Bytes>,
    /// The disk has held this value since the flush with this number.
    since: u64,
}

/// A row cache with two generations, which approximates LRU. When the young half is full it replaces the old one, which
/// evicts the rows that were not used since the previous replacement.
#[derive(Default)]
pub(super) struct RowCache {
    young: Rows,
    old: Rows,
    young_bytes: usize,
    /// The number of the last flush whose rows were added or are being added.
    flush: u64,
}

impl RowCache {
    /// Returns a row as it was on disk after flush number `flush`, if the cache knows that. The applier passes
    /// `u64::MAX` to get the latest value.
    pub(super) fn get(&mut self, key: &[u8], flush: u64) -> Option<Option<Bytes>> {
        if !Kind::is_likely_read_again(key) {
            return None;
        }
        if let Some(cached) = self.young.get(key) {
            return (cached.since <= flush).then(|| cached.value.clone());
        }
        if self.old.get(key)?.since > flush {
            return None;
        }
        let (key, cached) = self.old.remove_entry(key)?;
        let value = cached.value.clone();
        self.insert(key, cached);
        Some(value)
    }

    /// Advances the flush number, before the rows of the next flush are added.
    pub(super) fn begin_flush(&mut self) {
        self.flush += 1;
    }

    /// Adds a row of the current flush.
    pub(super) fn put_flushed(&mut self, key: &[u8], value: Option<&Bytes>) {
        if !Kind::is_likely_read_again(key) {
            return;
        }
        match value {
            // The value is copied, because a slice would keep its whole arena block alive.
            Some(value) if value.len() <= ROW_CACHE_VALUE_BYTES_MAX && Kind::is_cached_when_written(key) => {
                self.insert_current(key, Some(Bytes::copy_from_slice(value)))
            }
            _ => self.remove(key),
        }
    }

    /// Caches a row that was read from the disk as it was after flush number `flush`. The row isn't cached if a later
    /// flush may have replaced it.
    ///
    /// A row's absence is cached only if its key is just a one-byte tag. A shard has few such keys, and requests read
    /// them all the time.
    pub(super) fn put_from_disk(&mut self, key: &[u8], value: Option<&Bytes>, flush: u64) {
        let is_worth_it = value.map_or(key.len() == 1, |value| value.len() <= ROW_CACHE_VALUE_BYTES_MAX);
        if flush >= self.flush && is_worth_it && Kind::is_likely_read_again(key) {
            self.insert_current(key, value.cloned());
        }
    }

    /// Empties the cache, after a snapshot has replaced the state.
    pub(super) fn clear(&mut self) {
        *self = RowCache { flush: self.flush + 1, ..RowCache::default() };
    }

    fn insert_current(&mut self, key: &[u8], value: Option<Bytes>) {
        self.old.remove(key);
        self.insert(key.into(), CachedRow { value, since: self.flush });
    }

    fn remove(&mut self, key: &[u8]) {
        self.old.remove(key);
        if let Some((key, cached)) = self.young.remove_entry(key) {
            self.young_bytes -= entry_bytes(&key, &cached);
        }
    }

    fn insert(&mut self, key: Box<[u8]>, cached: CachedRow) {
        self.young_bytes += entry_bytes(&key, &cached);
        if let Some(replaced) = self.young.get(&key) {
            self.young_bytes -= entry_bytes(&key, replaced);
        }
        self.young.insert(key, cached);
        if self.young_bytes >= ROW_CACHE_BYTES_MAX / 2 {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
    }
}

fn entry_bytes(key: &[u8], cached: &CachedRow) -> usize {
    key.len() + cached.value.as_ref().map_or(0, Bytes::len) + ROW_CACHE_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = u64::MAX;

    #[test]
    fn oversized_value_is_not_cached_and_evicts_the_previous_value() {
        let mut cache = RowCache::default();
        cache.put_flushed(b"row", Some(&Bytes::from_static(b"small")));
        cache.put_flushed(b"row", Some(&Bytes::from(vec![0; ROW_CACHE_VALUE_BYTES_MAX + 1])));
        assert_eq!(cache.get(b"row", NOW), None);
        cache.put_flushed(b"row", Some(&Bytes::from(vec![0; ROW_CACHE_VALUE_BYTES_MAX])));
        assert!(cache.get(b"row", NOW).is_some());
    }

    #[test]
    fn old_view_neither_gets_a_newer_cached_row_nor_caches_a_stale_one() {
        let mut cache = RowCache::default();
        let [old, new] = ["old", "new"].map(Bytes::from);
        cache.put_from_disk(b"row", Some(&old), 0);
        assert_eq!(cache.get(b"row", 0), Some(Some(old.clone())));
        cache.begin_flush();
        cache.put_from_disk(b"row", Some(&old), 0);
        cache.put_flushed(b"row", Some(&new));
        cache.put_from_disk(b"row", Some(&old), 0);
        assert_eq!((cache.get(b"row", 0), cache.get(b"row", 1)), (None, Some(Some(new))));
        cache.clear();
        cache.put_from_disk(b"row", Some(&old), 1);
        assert_eq!(cache.get(b"row", NOW), None, "it was of another state");
    }

    #[test]
    fn absence_is_cached_only_for_singleton_keys_and_only_until_they_are_written() {
        let (mut cache, row, value) = (RowCache::default(), Kind::EventTypes.prefix(), Bytes::from("value"));
        cache.put_from_disk(&row, None, 0);
        cache.put_from_disk(b"one of many", None, 0);
        assert_eq!((cache.get(&row, NOW), cache.get(b"one of many", NOW)), (Some(None), None));
        cache.begin_flush();
        cache.put_flushed(&row, Some(&value));
        cache.put_from_disk(&row, None, 0);
        assert_eq!(cache.get(&row, NOW), Some(Some(value)));
    }

    #[test]
    fn row_cache_evicts_unused_rows_and_keeps_hot_ones() {
        let mut cache = RowCache::default();
        let value = Bytes::from(vec![0; 1000]);
        cache.put_flushed(b"used", Some(&value));
        let rows = 10 * ROW_CACHE_BYTES_MAX / entry_bytes(&[0; 8], &CachedRow { value: Some(value.clone()), since: 0 });
        for number in 0..rows as u64 {
            cache.put_flushed(&number.to_be_bytes(), Some(&value));
            assert!(cache.get(b"used", NOW).is_some());
        }
        let cached: usize =
            [&cache.young, &cache.old].into_iter().flatten().map(|(key, cached)| entry_bytes(key, cached)).sum();
        assert!((ROW_CACHE_BYTES_MAX / 2..=ROW_CACHE_BYTES_MAX).contains(&cached), "{cached} bytes");
        assert!(cache.get(&0u64.to_be_bytes(), NOW).is_none());
        cache.put_flushed(b"used", None);
        assert!(cache.get(b"used", NOW).is_none());
    }
}
