//! Limits the number of batched requests in flight on a node. `http.max_in_flight` can't, because it counts a whole
//! batch as one request.
//!
//! Callers share the permits fairly, so one caller's flood leaves some for the others.

use std::{
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::Arc,
};

use onceward_core::fair::FairBudget;
use onceward_http::{auth::Caller, client::client_network, problem::Problem};
use parking_lot::Mutex;

use crate::Services;

pub struct BatchLimiter {
    shares: Arc<Mutex<FairBudget<u64>>>,
    hasher: RandomState,
}

/// The permits of one batch, one for each request. They are released on drop.
pub struct BatchPermit {
    shares: Arc<Mutex<FairBudget<u64>>>,
    caller: u64,
    count: usize,
}

impl BatchLimiter {
    pub fn new(count: usize) -> BatchLimiter {
        BatchLimiter { shares: Arc::new(Mutex::new(FairBudget::new(count))), hasher: RandomState::new() }
    }

    pub fn acquire(
        &self,
        services: &Services,
        caller: &Caller,
        client: IpAddr,
        count: usize,
    ) -> Result<BatchPermit, Problem> {
        self.try_acquire(caller, client, count).ok_or_else(|| {
            services.frontend.metrics.refused_in_flight.inc();
            Problem::unavailable("not applied: too many requests of batches are in flight on this node")
        })
    }

    /// Takes `count` permits if the caller's fair share allows it. A caller is identified by the account that its API
    /// token is bound to, or else by its address.
    pub fn try_acquire(&self, caller: &Caller, client: IpAddr, count: usize) -> Option<BatchPermit> {
        let caller =
            self.hasher.hash_one(caller.bound_to().map(|account| account.as_str()).ok_or(client_network(client)));
        let mut shares = self.shares.lock();
        (shares.has_capacity(count) && shares.may_take(caller, count)).then(|| {
            shares.take(caller, count);
            BatchPermit { shares: self.shares.clone(), caller, count }
        })
    }
}

impl BatchPermit {
    /// Moves `count` of the permits into a value of their own.
    pub fn split_off(&mut self, count: usize) -> BatchPermit {
        self.count -= count;
        BatchPermit { shares: self.shares.clone(), caller: self.caller, count }
    }
}

impl Drop for BatchPermit {
    fn drop(&mut self) {
        if self.count > 0 {
            self.shares.lock().release(self.caller, self.count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flooding_caller_gets_half_of_the_permits_and_leaves_some_for_others() {
        let permits = BatchLimiter::new(8_000);
        let take = |client: &str| permits.try_acquire(&Caller::default(), client.parse().unwrap(), 1_000);
        let flood: Vec<BatchPermit> = (0..1_000).map_while(|_| take("192.0.2.1")).collect();
        assert_eq!(flood.len(), 4);
        assert!(take("192.0.2.2").is_some());
        drop(flood);
        assert!(take("192.0.2.1").is_some());
    }
}
