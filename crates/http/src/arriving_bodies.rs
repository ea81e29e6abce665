//! Shares the node's budget for large bodies among the clients that are still sending one.
//!
//! While the budget has room, a body may arrive at any pace. When one needs more than is left, others yield, in this order:
//!
//! 1. those that have stalled;
//! 2. those of a client that is far larger, so that no client can take the whole budget;
//! 3. younger ones, unless their client is far smaller, so that the oldest of a size still finish during an overload.
//!
//! If that isn't enough, the body itself yields. One client is far larger than another if it holds more than twice of
//! what the other's bodies will have in the end. So a new body doesn't evict a nearly complete one of its own size.

use std::{cmp::Reverse, collections::HashMap, mem, net::IpAddr, sync::Arc};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    FrontendState,
    bounds::{BODY_BYTES_UNCOUNTED, SLOW_CLIENT_AFTER, UNFINISHED_BYTES_STEP},
    call::{BudgetedBody, attach_permit},
    client::client_network,
    problem::Problem,
};

#[derive(Default)]
pub(crate) struct ArrivingBodies(Mutex<BodyTable>);

#[derive(Default)]
struct BodyTable {
    bodies: HashMap<u64, ArrivingBody>,
    last_number: u64,
}

struct ArrivingBody {
    client: IpAddr,
    bytes: usize,
    claim: usize,
    /// The smaller budget that it also counts against, if any.
    share: Option<Arc<Semaphore>>,
    /// When its size last passed a multiple of [`UNFINISHED_BYTES_STEP`].
    grew_at: Instant,
    evicted: CancellationToken,
}

/// The bytes that a client's bodies have now, and will have in the end.
#[derive(Clone, Copy, Default)]
struct ClientSize {
    held: usize,
    claim: usize,
}

impl ClientSize {
    fn is_far_larger_than(self, other: ClientSize) -> bool {
        self.held > 2 * other.claim
    }
}

impl ArrivingBodies {
    /// Evicts bodies that hold at least `bytes` of the node's budget or of `share`, for the body with the number `needy`
    /// or for a response. If not enough of them must yield, it evicts none and returns false.
    pub fn make_room(&self, needy: Option<u64>, bytes: usize, share: Option<&Arc<Semaphore>>) -> bool {
        let (bodies, now) = (&mut self.0.lock().bodies, Instant::now());
        let mut clients = HashMap::<IpAddr, ClientSize>::new();
        for body in bodies.values() {
            let client = clients.entry(body.client).or_default();
            client.held += body.bytes;
            client.claim += body.claim;
        }
        let (needy, own) = match needy.map(|number| bodies.get_key_value(&number)) {
            Some(Some((&number, body))) => (number, clients[&body.client]),
            // It has been evicted itself.
            Some(None) => return false,
            None => (u64::MAX, ClientSize { held: 0, claim: bytes }),
        };
        let holders = bodies.iter().filter(|&(&number, body)| {
            number != needy && share.is_none_or(|share| body.share.as_ref().is_some_and(|it| Arc::ptr_eq(it, share)))
        });
        let mut yielding = Vec::from_iter(holders.filter_map(|(&number, body)| {
            let (other, is_stalled) = (clients[&body.client], now - body.grew_at >= SLOW_CLIENT_AFTER);
            let excess = other.is_far_larger_than(own).then_some(other.held);
            let yields = is_stalled || excess.is_some() || (number > needy && !own.is_far_larger_than(other));
            yields.then_some((is_stalled, excess, number, body.bytes))
        }));
        yielding.sort_unstable_by_key(|&body| Reverse(body));
        let mut freed = 0;
        let Some(last) = yielding.iter().position(|(.., held)| {
            freed += held;
            freed >= bytes
        }) else {
            return false;
        };
        for body in yielding[..=last].iter().filter_map(|(_, _, number, _)| bodies.remove(number)) {
            body.evicted.cancel();
        }
        true
    }

    fn add(&self, client: IpAddr, claim: usize, share: Option<Arc<Semaphore>>) -> (u64, CancellationToken) {
        let (table, evicted) = (&mut *self.0.lock(), CancellationToken::new());
        table.last_number += 1;
        let body = ArrivingBody { client, bytes: 0, claim, share, grew_at: Instant::now(), evicted: evicted.clone() };
        table.bodies.insert(table.last_number, body);
        (table.last_number, evicted)
    }

    fn set_bytes(&self, number: u64, bytes: usize) {
        if let Some(body) = self.0.lock().bodies.get_mut(&number) {
            if bytes / UNFINISHED_BYTES_STEP > body.bytes / UNFINISHED_BYTES_STEP {
                body.grew_at = Instant::now();
            }
            body.bytes = bytes;
        }
    }
}

/// A frame of a body or the failure to read it, and `None` at the body's end.
type NextFrame<Data, Error> = Option<Result<Frame<Data>, Error>>;

/// A body has lost its part of the budget to another.
pub struct Evicted;

/// Returns the size that a body will have, or `max` if that is smaller or the size is unknown.
pub fn claim_of(body: &impl Body, max: usize) -> usize {
    body.size_hint().upper().map_or(max, |size| size.min(max as u64) as usize)
}

/// One body's part of the budget, while it arrives.
pub struct BodyReservation<'a> {
    frontend: &'a FrontendState,
    client: IpAddr,
    share: Option<&'a Arc<Semaphore>>,
    /// The permits of `share` and of the node's budget.
    permits: [Option<OwnedSemaphorePermit>; 2],
    /// The body's number in the table and its signal of eviction, once it is large.
    listed: Option<(u64, CancellationToken)>,
}

impl<'a> BodyReservation<'a> {
    pub fn new(frontend: &'a FrontendState, client: IpAddr) -> BodyReservation<'a> {
        BodyReservation { frontend, client, share: None, permits: [None, None], listed: None }
    }

    /// Also charges a large body to `share`, so that the bodies of one route can't use up the node's whole budget.
    pub fn within(mut self, share: &'a Arc<Semaphore>) -> BodyReservation<'a> {
        self.share = Some(share);
        self
    }

    /// Reads the body's next frame, unless the body must yield to another.
    pub async fn next_frame<B: Body + Unpin>(&self, body: &mut B) -> Result<NextFrame<B::Data, B::Error>, Evicted> {
        match &self.listed {
            Some((_, evicted)) => evicted.run_until_cancelled(body.frame()).await.ok_or(Evicted),
            None => Ok(body.frame().await),
        }
    }

    /// Grows to cover `bytes` of a body that will have at most `claim`. Returns false if there is no room.
    pub async fn grow(&mut self, bytes: usize, claim: usize) -> bool {
        // Boxing keeps the future of a small body small.
        bytes <= BODY_BYTES_UNCOUNTED || Box::pin(self.charge(bytes, claim)).await.is_some()
    }

    async fn charge(&mut self, bytes: usize, claim: usize) -> Option<()> {
        let FrontendState { body_budget, arriving_bodies, .. } = self.frontend;
        let list = || arriving_bodies.add(client_network(self.client), claim, self.share.cloned());
        let (number, evicted) = &*self.listed.get_or_insert_with(list);
        for (held, share) in self.permits.iter_mut().zip([self.share.map(Some), Some(None)]) {
            let Some(share) = share else { continue };
            let (budget, more) =
                (share.unwrap_or(body_budget), bytes - held.as_ref().map_or(0, OwnedSemaphorePermit::num_permits));
            let count = u32::try_from(more).expect("settings bound bodies to a few megabytes");
            let permit = match budget.clone().try_acquire_many_owned(count) {
                Ok(permit) => permit,
                Err(_) if arriving_bodies.make_room(Some(*number), more, share) => {
                    let freed = timeout(SLOW_CLIENT_AFTER, budget.clone().acquire_many_owned(count));
                    evicted.run_until_cancelled(freed).await?.ok()?.ok()?
                }
                Err(_) => return None,
            };
            match held {
                Some(held) => held.merge(permit),
                None => *held = Some(permit),
            }
        }
        arriving_bodies.set_bytes(*number, bytes);
        Some(())
    }

    /// Counts and returns the refusal of a body for which there is no room.
    pub(crate) fn refuse(&self) -> Problem {
        self.frontend.metrics.refused_bodies.inc();
        Problem::unavailable("not applied: too many large bodies are in flight on this node")
    }

    /// Ends the arrival. The body keeps its part of the budget until it is dropped.
    pub fn finish(mut self, mut bytes: Bytes) -> BudgetedBody {
        let [of_share, budget_permit] = mem::take(&mut self.permits);
        if let Some(permit) = of_share {
            bytes = attach_permit(bytes, permit);
        }
        BudgetedBody { bytes, budget_permit }
    }
}

impl Drop for BodyReservation<'_> {
    fn drop(&mut self) {
        if let Some((number, _)) = &self.listed {
            self.frontend.arriving_bodies.0.lock().bodies.remove(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of these bodies, each with its host and whether it has stalled, yields to the one at `needy`.
    fn yielding(bodies: &[(u8, bool)], needy: u64) -> Option<usize> {
        let table = ArrivingBodies::default();
        let all = Vec::from_iter(bodies.iter().map(|&(host, is_stalled)| {
            let (number, evicted) = table.add([192, 0, 2, host].into(), 120_000, None);
            table.set_bytes(number, 100_000);
            table.0.lock().bodies.get_mut(&number).expect("it is listed").grew_at -=
                SLOW_CLIENT_AFTER * is_stalled.into();
            evicted
        }));
        let has_room = table.make_room(Some(needy + 1), 100_000, None);
        let evicted = all.iter().position(CancellationToken::is_cancelled);
        assert_eq!(has_room, evicted.is_some());
        evicted
    }

    #[test]
    fn a_stalled_body_yields_first_to_anybody() {
        assert_eq!(yielding(&[(1, true), (2, false), (2, false)], 2), Some(0));
        assert_eq!(yielding(&[(1, true), (2, false), (2, false), (2, false), (3, false)], 4), Some(0));
    }

    #[test]
    fn a_far_larger_client_loses_its_youngest_and_takes_nothing_from_a_modest_one() {
        let bodies = [(2, false), (2, false), (2, false), (3, false)];
        assert_eq!([0, 2, 3].map(|needy| yielding(&bodies, needy)), [Some(2), None, Some(2)]);
    }

    #[test]
    fn a_small_body_of_unknown_length_outlasts_younger_ones() {
        let table = ArrivingBodies::default();
        let [(small, small_evicted), (large, large_evicted)] =
            [(1, 3_000_000, 100_000), (2, 1_000_000, 900_000)].map(|(host, claim, bytes)| {
                let (number, evicted) = table.add([192, 0, 2, host].into(), claim, None);
                table.set_bytes(number, bytes);
                (number, evicted)
            });
        assert!(!table.make_room(Some(large), 50_000, None) && table.make_room(Some(small), 50_000, None));
        assert!(large_evicted.is_cancelled() && !small_evicted.is_cancelled());
    }

    #[test]
    fn among_equals_the_youngest_yields() {
        for hosts in [[1, 1, 1], [1, 2, 3]] {
            let bodies = hosts.map(|host| (host, false));
            assert_eq!([0, 1, 2].map(|needy| yielding(&bodies, needy)), [Some(2), Some(2), None]);
        }
    }
}
