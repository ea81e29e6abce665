//! Remembers which buckets their shards have found empty, so that a key over its limit gains nothing when its shard
//! goes down.
//!
//! Every answered check comes by here, so the table has a fixed size and no lock. A bucket may push another one out,
//! which then only gets the share that every key has.

use std::sync::atomic::{AtomicU64, Ordering};

const SLOTS: usize = 1 << 16;
/// A slot has a time in milliseconds in these bits, which last 34 years, and the upper bits of a bucket's hash in the
/// others.
const TIME_BITS: u64 = (1 << 40) - 1;

pub(super) struct Exhausted(Box<[AtomicU64]>);

impl Default for Exhausted {
    fn default() -> Exhausted {
        Exhausted((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Exhausted {
    pub(super) fn note(&self, hash: u64, now_us: u64) {
        self.slot(hash).store((hash & !TIME_BITS) | (now_us / 1_000).clamp(1, TIME_BITS), Ordering::Relaxed);
    }

    /// Forgets a bucket, and returns when it was last found empty.
    pub(super) fn take(&self, hash: u64) -> Option<u64> {
        let slot = self.slot(hash);
        let noted = slot.load(Ordering::Relaxed);
        let is_own = noted != 0 && noted & !TIME_BITS == hash & !TIME_BITS;
        is_own.then(|| {
            slot.store(0, Ordering::Relaxed);
            ((noted & TIME_BITS) + 1) * 1_000
        })
    }

    fn slot(&self, hash: u64) -> &AtomicU64 {
        &self.0[hash as usize % SLOTS]
    }
}
