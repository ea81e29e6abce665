//! Remembers which buckets their shards last reported as empty, so that a key that is over its limit gains nothing when
//! its shard goes down.
//!
//! Every check's result passes through this table, so it has a fixed size and no lock. On a hash collision, one bucket
//! evicts another, whose key then gets the ordinary fallback share.

use std::sync::atomic::{AtomicU64, Ordering};

const SLOTS: usize = 1 << 16;
/// The mask for the low bits of a slot, which hold a time in milliseconds and last 34 years. The other bits hold the
/// upper bits of the bucket's hash.
const TIME_BITS: u64 = (1 << 40) - 1;

pub(super) struct ExhaustedBuckets(Box<[AtomicU64]>);

impl Default for ExhaustedBuckets {
    fn default() -> ExhaustedBuckets {
        ExhaustedBuckets((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl ExhaustedBuckets {
    pub(super) fn record(&self, hash: u64, now_us: u64) {
        self.slot(hash).store((hash & !TIME_BITS) | (now_us / 1_000).clamp(1, TIME_BITS), Ordering::Relaxed);
    }

    /// Removes a bucket from the table, and returns when it was last reported as empty, in microseconds.
    pub(super) fn take_exhausted_at(&self, hash: u64) -> Option<u64> {
        let slot = self.slot(hash);
        let stored = slot.load(Ordering::Relaxed);
        let is_own = stored != 0 && stored & !TIME_BITS == hash & !TIME_BITS;
        is_own.then(|| {
            slot.store(0, Ordering::Relaxed);
            ((stored & TIME_BITS) + 1) * 1_000
        })
    }

    fn slot(&self, hash: u64) -> &AtomicU64 {
        &self.0[hash as usize % SLOTS]
    }
}
