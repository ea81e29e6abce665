//! This module defines what each compared system must offer once it runs, and the limits that it is given.

use std::{cell::Cell, rc::Rc};

use onceward_core::placement::Placement;

use super::{apps::Limiter, onceward::Target};
use crate::{
    connection::Protocol,
    generator::Requests,
    idempotency::{Pattern, Run},
    keys::{KEY_BYTES, write_key},
    usage::Meter,
};

/// How many checks a batch or a pipeline has.
pub const BATCH: usize = 32;

/// A limit that every system is given. Its name must not be that of a user's policy in a cluster at `--url`.
pub struct Limit {
    pub name: &'static str,
    pub burst: u64,
    /// So many tokens come back in `period_s`.
    pub tokens: u64,
    pub period_s: u64,
}

/// Users have limits like this one: 100 a minute.
pub const USUAL: Limit = Limit { name: "bench-usual", burst: 100, tokens: 100, period_s: 60 };
/// A check of two limits names this one after [`USUAL`].
pub const SECOND: Limit = Limit { name: "bench-second", ..USUAL };
/// No key reaches it, however fast the machine.
pub const AMPLE: Limit = Limit { name: "bench-ample", burst: 1_000_000, tokens: 100_000, period_s: 1 };
/// Who used it up stays denied.
pub const SCARCE: Limit = Limit { name: "bench-scarce", burst: 10, tokens: 10, period_s: 365 * 24 * 3600 };
/// Its buckets never run out, and are never full again during a scenario.
pub const ENDLESS: Limit = Limit { name: "bench", burst: 1_000_000_000_000, tokens: 1, ..SCARCE };

impl Limit {
    /// The time in which one token comes back.
    pub fn interval_us(&self) -> u64 {
        self.period_s * 1_000_000 / self.tokens
    }
}

/// Says which shard has a key, so that a workload can choose its keys by shard.
#[derive(Clone, Copy)]
pub struct Shards {
    pub placement: Placement,
    /// The number of data shards.
    pub count: u16,
}

impl Shards {
    /// Returns the index of a bucket's shard among the data shards, from 0.
    pub fn of(self, limit: &Limit, number: u32) -> usize {
        let mut key = [0; KEY_BYTES];
        write_key(number, &mut key);
        let key = str::from_utf8(&key).expect("a letter and digits");
        usize::from(self.placement.shard(limit.name, key, self.count).0) - 1
    }

    /// Returns the same for the idempotency keys of an account.
    pub fn of_account(self, account: &str) -> usize {
        usize::from(Placement::Key.shard("", account, self.count).0) - 1
    }
}

/// A system that runs, until it is dropped.
pub trait Running {
    /// Where connections go to, in turn.
    fn addresses(&self) -> Vec<String>;

    fn meter(&self) -> Meter;

    fn protocol(&self) -> Protocol;

    /// A request that takes a token from the bucket of [`crate::keys::KEY_SLOT`]: answered 200 or 429.
    fn check(&self, limit: &Limit) -> Vec<u8>;

    /// A request that takes a token from two buckets or from neither, each with a key slot of its own. It is `None` if
    /// the system has no such request.
    fn check_both(&self, _limits: [&Limit; 2]) -> Option<Vec<u8>> {
        None
    }

    /// A request with [`BATCH`] independent checks, and the protocol that reads its answer. It is `None` if the system
    /// has no such request.
    fn batch(&self, _limit: &Limit) -> Option<(Protocol, Vec<u8>)> {
        None
    }

    /// A system without shards gets the same keys as a cluster of Onceward with the default settings.
    fn shards(&self) -> Shards {
        Shards { placement: Placement::Key, count: 8 }
    }

    /// The cluster, if the system is Onceward.
    fn onceward(&mut self) -> Option<&mut Target> {
        None
    }

    /// Begins and completes idempotency keys. New ones get their numbers from the counter. It is `None` if the system
    /// has no such keys.
    fn idempotency(&self, _pattern: Pattern, _run: Run, _numbers: Rc<Cell<u32>>) -> Option<Box<dyn Requests>> {
        None
    }

    /// Begins [`BATCH`] new keys in one request, and completes them in the next.
    fn pair_batches(&self, _run: Run, _numbers: Rc<Cell<u32>>) -> Option<Box<dyn Requests>> {
        None
    }

    /// How an app limits its users with this system, if it can.
    fn limiter(&self) -> Option<Limiter> {
        None
    }
}
