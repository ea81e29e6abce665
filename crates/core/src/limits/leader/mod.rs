//! The leader's cache of rate-limit buckets, from which it answers checks without waiting for the log.
//!
//! # Problem
//!
//! A log entry costs a disk sync and a round trip, which is too slow for every check. But what a leader admits from
//! memory is lost if it crashes, and its successor would then admit the same tokens again.
//!
//! # Technique
//!
//! This is a write-behind cache with a bounded loss, also known as escrow. For each bucket, the leader counts the
//! *unlogged* tokens: those that it has admitted, and that the replicated row doesn't show yet. It keeps that count
//! within the bucket's *advance*, a small allowance that every replica computes from the policy, at most an eighth or
//! so of the capacity. When over half of the advance is used, it *flushes* the bucket: it writes its own level into a
//! log entry. The tokens stay unlogged until that entry is applied, or until the refill has replaced them. Only the
//! refill up to the last renewal of the leader's lease counts for that, because a successor may be spending any later
//! one. If the advance runs out anyway, checks wait for the log.
//!
//! The log also records whether the shard is *open*, and a leader admits from memory only after it has applied that.
//! Before a planned handover, it stops answering, flushes everything and closes the shard. A successor that finds the
//! shard open doesn't know what was admitted, so it assumes the worst and charges every bucket its whole advance. That
//! charge is the *debit*. Each crash adds one, and keys without a row pay it too.
//!
//! The previous leader may be cut off instead of dead. So it answers only under a leader lease, which ends one second
//! after it sent the last append that a majority acknowledged. Once a majority follows the successor, it can neither
//! renew that lease nor flush, so it never gets a second advance.
//!
//! The debit is charged two seconds after the successor's first entry, when that lease has ended even if the clocks
//! drift. An earlier charge could refill while the previous leader is still admitting. Until then, the successor
//! withholds the same amount from its own checks. All these times are durations, which setting a wall clock doesn't
//! change.
//!
//! # Invariants
//!
//! - The leader's own level, less the tokens held in memory and the debits that are not due yet, never exceeds the true
//!   level, which counts every check that any leader has admitted.
//! - The level in a bucket's row exceeds the leader's own level by at most the unlogged tokens.
//! - The unlogged tokens and the tokens held in memory for undecided checks together never exceed the advance.
//! - A successor answers only after it has applied the whole earlier log, and no policy changes before the debit is
//!   charged.
//!
//! So the row that a successor starts from is too high by at most one advance, and the debit removes that much. A crash
//! can cost a key some tokens, but never gives it more.
//!
//! # Example
//!
//! Under `100/min`, a bucket holds 100 tokens and has an advance of 12. A leader admits 5 checks from memory, and
//! crashes before it flushes. Its successor reads a level of 100 and subtracts 12, so it admits 88 more at once. That
//! makes 93 in all, within the limit. The 7 tokens that nobody used refill like any others.
//!
//! # Files
//!
//! [`answer`] decides checks, [`holds`] sets tokens aside for checks that span several shards, [`entry`] flushes, and
//! [`cache`] loads and evicts buckets. None of them does I/O or reads a clock. The caller locks the cache, reads the
//! clock, and passes the time in.

mod answer;
mod cache;
mod cached_bucket;
mod entry;
mod holds;

use std::hash::{BuildHasher, DefaultHasher, Hasher};
use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use indexmap::{IndexMap, IndexSet};

pub use self::holds::*;
use self::{answer::AssessedItem, cache::CachedPolicy, cached_bucket::CachedBucket};
use crate::limits::bounds::CACHED_BUCKETS_MAX;
use crate::limits::counter::{Bucket, LeaderChangeHistory};
use crate::limits::items::HoldId;
use crate::limits::results::ItemResult;
use crate::limits::tx::LeaderBucketCache;
use crate::rows::{ReadRows, RowsError};
use crate::{placement::ShardIdAndCount, time::ShardTime};

/// Proof that this node was the shard's leader in `term` at the time `now`, because its leader lease was still valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeadershipProof {
    pub term: u64,
    pub now: ShardTime,
    /// When a majority last renewed the leader lease. No other leader can have started before that time.
    pub renewed: ShardTime,
}

/// Read access to the shard's rows, as of the last applied log entry.
pub trait AppliedRowsReader {
    /// Looks a row up without touching the disk. Returns `Some(None)` if the row doesn't exist, and `None` on a cache
    /// miss.
    fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>>;

    /// Calls `read` with access to all rows, which may block on the disk. The leader uses this only to load a policy.
    fn read(&self, read: &mut dyn FnMut(&dyn ReadRows) -> Result<(), RowsError>) -> Result<(), RowsError>;
}

/// The leader's cache of one shard's buckets. A new Raft term clears everything but the configuration and `is_closing`.
#[derive(Debug, Default)]
pub struct LeaderBuckets {
    shard_and_count: ShardIdAndCount,
    buckets_max: usize,
    /// Set while the node prepares to hand the shard to another leader. No check is answered from memory then.
    is_closing: bool,
    term: u64,
    /// The replicated record of the shard's leaders, and of the tokens charged for their crashes. It is current once
    /// its term equals `term`.
    leader_history: Arc<LeaderChangeHistory>,
    /// The latest shard time that any caller has passed in. No cached bucket has been refilled beyond it.
    now: ShardTime,
    /// When a majority last renewed the leader lease.
    renewed: ShardTime,
    policies: BTreeMap<String, CachedPolicy>,
    /// Policies that are about to change, each with a deadline. Until then, their checks go through the log.
    changing: BTreeMap<String, ShardTime>,
    /// The cached buckets, by the keys of their rows.
    buckets: IndexMap<Bytes, CachedBucket, KeyedHasher>,
    /// The hand of the CLOCK eviction: the index in `buckets` that was examined last.
    clock_hand: usize,
    /// How many buckets the next check should try to evict.
    pending_sweeps: usize,
    holds: IndexMap<HoldId, MemoryHold, KeyedHasher>,
    /// A lower bound for the time at which the next hold expires, so that most checks can skip scanning the holds.
    next_hold_expiry: ShardTime,
    /// The row keys of the buckets whose levels wait to be written to the log.
    flush_queue: Vec<Bytes>,
    /// The deadline for proposing a log entry that flushes the queue.
    flush_at: Option<ShardTime>,
    /// The end of the backoff after Raft has refused a log entry. The cache asks for no new entry before then.
    backoff_until: ShardTime,
    /// The row keys of all buckets that the proposed, not yet applied log entry may change, whether they are cached or
    /// not.
    in_flight: IndexSet<Bytes, KeyedHasher>,
    /// `Some(true)` if the proposed log entry opens the shard for answers from memory, and `Some(false)` if it closes
    /// it.
    will_be_open: Option<bool>,
    /// A buffer for encoding row keys, which is reused so that a lookup needs no allocation.
    key_buffer: Vec<u8>,
    /// The outcome of the last [`Self::assess`] for each item of the check. `Err` is the result of an item that needs
    /// no bucket, such as an exempt key.
    assessed: Vec<Result<AssessedItem, ItemResult>>,
}

/// A keyed hasher, so that callers can't craft colliding keys (HashDoS).
#[derive(Debug, Clone, Copy, Default)]
struct KeyedHasher(u128);

impl BuildHasher for KeyedHasher {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        hasher.write_u128(self.0);
        hasher
    }
}

impl LeaderBuckets {
    /// Creates an empty cache. `seed` keys its hash tables, so it must be random and secret.
    pub fn new(seed: u128, shard_and_count: ShardIdAndCount) -> LeaderBuckets {
        LeaderBuckets::with_capacity(seed, shard_and_count, CACHED_BUCKETS_MAX)
    }

    /// Creates an empty cache that holds at most `buckets_max` buckets.
    pub fn with_capacity(seed: u128, shard_and_count: ShardIdAndCount, buckets_max: usize) -> LeaderBuckets {
        let seed = KeyedHasher(seed);
        let (buckets, holds) = (IndexMap::with_hasher(seed), IndexMap::with_hasher(seed));
        LeaderBuckets {
            shard_and_count,
            buckets_max,
            buckets,
            holds,
            in_flight: IndexSet::with_hasher(seed),
            ..Default::default()
        }
    }

    /// Clears the cache when a new term starts, because another leader may have changed the buckets.
    pub fn enter_term(&mut self, term: u64) {
        if term > self.term {
            let empty = LeaderBuckets::with_capacity(self.buckets.hasher().0, self.shard_and_count, self.buckets_max);
            *self = LeaderBuckets { term, is_closing: self.is_closing, ..empty };
        }
    }

    /// Starts or cancels the preparation for a handover. While it lasts, the leader stops answering from memory,
    /// flushes all buckets that have unlogged tokens, and then logs `Close`.
    pub fn set_closing(&mut self, is_closing: bool) {
        self.is_closing = is_closing;
    }

    /// Returns whether a successor could take over without charging the buckets for a crash. That needs a closed shard,
    /// and no proposed log entry that would open it again.
    pub fn is_closed(&self) -> bool {
        !self.leader_history.is_open() && self.will_be_open != Some(true)
    }

    /// Returns how many buckets are cached.
    pub fn bucket_count(&self) -> usize {
        self.buckets.len()
    }

    /// Returns whether any check was admitted from memory that the replicated rows don't show yet.
    pub fn has_unlogged_tokens(&self) -> bool {
        self.buckets.values().any(|cached| cached.unlogged > 0)
    }

    /// Returns whether a log entry of this leader's term has been applied. Before that, the rows may still lack entries
    /// of earlier leaders.
    fn is_caught_up(&self) -> bool {
        self.term > 0 && self.leader_history.term == self.term
    }

    /// Moves the cache's clock forward to `now`, and expires the holds and policy pauses that have run out.
    fn advance_clock(&mut self, now: ShardTime) {
        self.now = self.now.max(now);
        self.expire_holds();
        if !self.changing.is_empty() {
            self.changing.retain(|_, until| *until > self.now);
        }
    }
}

impl LeaderBucketCache for LeaderBuckets {
    fn shard_and_count(&self) -> ShardIdAndCount {
        self.shard_and_count
    }

    fn term(&self) -> u64 {
        self.term
    }

    fn bucket(&self, row: &Bytes) -> Option<Bucket> {
        self.buckets.get(row).map(|cached| cached.bucket.clone())
    }
}
