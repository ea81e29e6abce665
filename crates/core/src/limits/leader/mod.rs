//! The buckets of a shard as its leader has them in memory, and the checks that it answers from there.
//!
//! For each bucket the leader has a fill of its own, and a count of *unlogged* tokens. Two things always hold:
//!
//! - The leader's level, less its holds and the debits to come, is never above the true level.
//! - The level in the rows exceeds the leader's by at most the unlogged tokens. With the holds, those are at most the
//!   advance.
//!
//! [`answer`] decides checks, [`holds`] takes part in checks over several shards, [`entry`] logs what was admitted, and
//! [`room`] brings buckets in and out. None of them knows a clock or a log: the caller reads the clock while it has the
//! memory to itself, and passes the time in.

mod answer;
mod cached;
mod entry;
mod format3;
mod holds;
mod room;

use std::hash::{BuildHasher, DefaultHasher, Hasher};
use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use indexmap::{IndexMap, IndexSet};

pub use self::holds::*;
use self::{answer::Asked, cached::CachedBucket, room::CachedPolicy};
use crate::limits::bounds::CACHED_BUCKETS_MAX;
use crate::limits::counter::{Bucket, Succession};
use crate::limits::items::HoldId;
use crate::limits::results::ItemResult;
use crate::limits::tx::Memory;
use crate::rows::{ReadRows, RowsError};
use crate::{format::Format, placement::Seat, time::ShardTime};

/// An instant at which a member was certain to be the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leading {
    pub term: u64,
    pub now: ShardTime,
    /// The lease was last renewed then, so no successor can have begun before.
    pub renewed: ShardTime,
}

/// The shard's rows as the last applied entry left them.
pub trait LeaderRows {
    /// Returns a row of the state, or that there is none. `None` means that only the disk knows.
    fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>>;

    /// Calls `read` with rows that may wait for the disk. The leader needs this once for each policy.
    fn read(&self, read: &mut dyn FnMut(&dyn ReadRows) -> Result<(), RowsError>) -> Result<(), RowsError>;
}

/// Everything in it but `is_closing` belongs to one term, and ends with it.
#[derive(Debug, Default)]
pub struct LeaderBuckets {
    seat: Seat,
    buckets_max: usize,
    /// The node wants to give the shard up, so it answers nothing from memory.
    is_closing: bool,
    term: u64,
    /// Its term is `term` once an entry of that term was applied.
    succession: Arc<Succession>,
    format: Format,
    /// The latest time that was seen. No bucket is younger.
    now: ShardTime,
    renewed: ShardTime,
    policies: BTreeMap<String, CachedPolicy>,
    /// Nothing is answered for these policies until the time given, because they are about to change.
    changing: BTreeMap<String, ShardTime>,
    /// By their rows' keys.
    buckets: IndexMap<Bytes, CachedBucket, Seed>,
    /// Where the search for a bucket that can go continues, and how many such searches are to be made.
    hand: usize,
    searches: usize,
    holds: IndexMap<HoldId, MemoryHold, Seed>,
    /// No hold lapses earlier.
    next_lapse: ShardTime,
    /// The buckets whose fills are to be logged, and by when.
    due: Vec<Bytes>,
    due_at: Option<ShardTime>,
    /// No entry is due earlier, because the last one was refused.
    rests_until: ShardTime,
    /// The buckets that the entry in flight names, in memory or not.
    named: IndexSet<Bytes, Seed>,
    /// Whether the shard is open after the entry in flight, if that entry opens or closes it.
    will_be_open: Option<bool>,
    /// These two are kept so that a check needs no memory of its own for them.
    row: Vec<u8>,
    assessed: Vec<Result<Asked, ItemResult>>,
}

/// Keys come from callers. With a secret first, none of them can choose keys that meet in one place.
#[derive(Debug, Clone, Copy, Default)]
struct Seed(u128);

impl BuildHasher for Seed {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        hasher.write_u128(self.0);
        hasher
    }
}

impl LeaderBuckets {
    /// `seed` is drawn once for each process, and secret.
    pub fn new(seed: u128, seat: Seat) -> LeaderBuckets {
        LeaderBuckets::with_room(seed, seat, CACHED_BUCKETS_MAX)
    }

    /// Returns a memory for at most this many buckets.
    pub fn with_room(seed: u128, seat: Seat, buckets_max: usize) -> LeaderBuckets {
        let seed = Seed(seed);
        let (buckets, holds) = (IndexMap::with_hasher(seed), IndexMap::with_hasher(seed));
        LeaderBuckets { seat, buckets_max, buckets, holds, named: IndexSet::with_hasher(seed), ..Default::default() }
    }

    /// Memory and term begin together: what an earlier term left says nothing of this one, and takes no room.
    pub fn enter(&mut self, term: u64) {
        if term > self.term {
            let empty = LeaderBuckets::with_room(self.buckets.hasher().0, self.seat, self.buckets_max);
            *self = LeaderBuckets { term, is_closing: self.is_closing, ..empty };
        }
    }

    /// Begins or stops closing the shard. While it closes, the leader's entries log all unlogged tokens and then
    /// `Close`.
    pub fn set_closing(&mut self, is_closing: bool) {
        self.is_closing = is_closing;
    }

    /// Returns whether this leader leaves its successor no debit, whatever becomes of the entry in flight.
    pub fn is_closed(&self) -> bool {
        !self.succession.is_open() && self.will_be_open != Some(true)
    }

    /// Returns how many buckets are in memory.
    pub fn size(&self) -> usize {
        self.buckets.len()
    }

    /// Returns whether anything was admitted that no applied entry has.
    pub fn has_unlogged(&self) -> bool {
        self.buckets.values().any(|cached| cached.unlogged > 0)
    }

    /// Returns whether an entry of the own term was applied. Only then are the rows and `succession` up to date.
    fn has_begun(&self) -> bool {
        self.term > 0 && self.succession.term == self.term
    }

    /// Lets time pass until `now`, unless a later time was seen.
    fn pass(&mut self, now: ShardTime) {
        self.now = self.now.max(now);
        self.lapse_holds();
        if !self.changing.is_empty() {
            self.changing.retain(|_, until| *until > self.now);
        }
    }
}

impl Memory for LeaderBuckets {
    fn seat(&self) -> Seat {
        self.seat
    }

    fn term(&self) -> u64 {
        self.term
    }

    fn bucket(&self, row: &Bytes) -> Option<Bucket> {
        self.buckets.get(row).map(|cached| cached.bucket.clone())
    }
}
