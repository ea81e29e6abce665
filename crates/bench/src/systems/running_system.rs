//! The interface that every system under test implements, and the rate limits that it is configured with.

use std::{cell::Cell, rc::Rc};

use onceward_core::placement::Placement;

use super::{apps::AppMiddleware, onceward::TargetCluster};
use crate::{
    connection::Protocol,
    generator::RequestGenerator,
    idempotency::{KeyPattern, NewRecords, RecordSettings},
    keys::{KEY_BYTES, write_key},
    usage::ResourceMeter,
};

/// How many checks a batch or a pipeline has.
pub const BATCH: usize = 32;

/// A rate limit that every system is configured with. Its name must not collide with a user's policy in a cluster at
/// `--url`.
pub struct Limit {
    pub name: &'static str,
    pub burst: u64,
    /// The number of tokens that are refilled in `period_s`.
    pub tokens: u64,
    pub period_s: u64,
}

/// A typical limit of 100 requests a minute.
pub const TYPICAL_LIMIT: Limit = Limit { name: "bench-usual", burst: 100, tokens: 100, period_s: 60 };
/// The second limit in a check of two limits. The first is [`TYPICAL_LIMIT`].
pub const SECOND_LIMIT: Limit = Limit { name: "bench-second", ..TYPICAL_LIMIT };
/// A limit that no key reaches, however fast the machine is.
pub const UNREACHABLE_LIMIT: Limit = Limit { name: "bench-ample", burst: 1_000_000, tokens: 100_000, period_s: 1 };
/// A small limit that refills so slowly that a key stays denied once it has used it up.
pub const SMALL_LIMIT: Limit = Limit { name: "bench-scarce", burst: 10, tokens: 10, period_s: 365 * 24 * 3600 };
/// A limit whose buckets never run out, and never become full again during a scenario.
pub const NEVER_FULL_LIMIT: Limit = Limit { name: "bench", burst: 1_000_000_000_000, tokens: 1, ..SMALL_LIMIT };

impl Limit {
    /// Returns the time that it takes to refill one token.
    pub fn refill_interval_us(&self) -> u64 {
        self.period_s * 1_000_000 / self.tokens
    }
}

/// Maps keys to shards, so that a workload can choose its keys by shard.
#[derive(Clone, Copy)]
pub struct ShardMap {
    pub placement: Placement,
    /// The number of data shards.
    pub count: u16,
}

impl ShardMap {
    /// Returns the index of a bucket's shard among the data shards, from 0.
    pub fn shard_of_key(self, limit: &Limit, number: u32) -> usize {
        let mut key = [0; KEY_BYTES];
        write_key(number, &mut key);
        let key = str::from_utf8(&key).expect("a letter and digits");
        usize::from(self.placement.shard(limit.name, key, self.count).0) - 1
    }

    /// Returns the index of the data shard that has an account's idempotency keys, from 0.
    pub fn shard_of_account(self, account: &str) -> usize {
        usize::from(Placement::Key.shard("", account, self.count).0) - 1
    }
}

/// A running system under test, which is stopped when dropped.
pub trait RunningSystem {
    /// Returns the addresses over which connections are spread.
    fn addresses(&self) -> Vec<String>;

    fn meter(&self) -> ResourceMeter;

    fn protocol(&self) -> Protocol;

    /// Returns a request that takes a token from the bucket of [`crate::keys::KEY_PLACEHOLDER`]. Its response is 200 or
    /// 429.
    fn build_check(&self, limit: &Limit) -> Vec<u8>;

    /// Returns a request that takes a token from two buckets or from neither, with a key placeholder for each. Returns
    /// `None` if the system doesn't support that.
    fn build_two_limit_check(&self, _limits: [&Limit; 2]) -> Option<Vec<u8>> {
        None
    }

    /// Returns a request with [`BATCH`] independent checks, and the protocol that parses its response. Returns `None`
    /// if the system doesn't support that.
    fn build_check_batch(&self, _limit: &Limit) -> Option<(Protocol, Vec<u8>)> {
        None
    }

    /// Returns the mapping of keys to shards. A system without shards gets the same keys as a default Onceward cluster.
    fn shards(&self) -> ShardMap {
        ShardMap { placement: Placement::Key, count: 8 }
    }

    /// Returns the cluster if the system is Onceward.
    fn as_onceward(&mut self) -> Option<&mut TargetCluster> {
        None
    }

    /// Returns a generator that begins and completes idempotency keys. New keys get their numbers from the counter.
    /// Returns `None` if the system doesn't support the pattern.
    fn idempotency_requests(
        &self,
        _pattern: KeyPattern,
        _run: RecordSettings,
        _numbers: Rc<Cell<u32>>,
    ) -> Option<Box<dyn RequestGenerator>> {
        None
    }

    /// Returns a generator that begins [`BATCH`] new keys in one request, and completes them in the next.
    fn begin_complete_batches(&self, _new_records: NewRecords) -> Option<Box<dyn RequestGenerator>> {
        None
    }

    /// Returns the middleware with which a sample app uses this system, if there is one.
    fn app_middleware(&self) -> Option<AppMiddleware> {
        None
    }
}
