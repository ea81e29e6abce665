//! Shares the node's budget for large bodies among the clients that are still sending one.
//!
//! While the budget has room, a body may arrive at any pace. Before a request is rejected for lack of room, other bodies
//! yield as [connections](crate::connection_slots) do: those of the client that has most, if they are slow or it has far
//! more. Their requests get 503.

use std::{cmp::Reverse, collections::HashMap, net::IpAddr, sync::Arc};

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
    bounds::{BODY_BYTES_UNCOUNTED, SLOW_CLIENT_AFTER},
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
    /// When its size last passed a multiple of [`BODY_BYTES_UNCOUNTED`].
    grew_at: Instant,
    evicted: CancellationToken,
}

impl ArrivingBodies {
    /// Evicts bodies that hold at least `bytes`, for the body with the number `needy` or for a response. If not enough
    /// of them must yield, it evicts none and returns false.
    pub fn make_room(&self, needy: Option<u64>, bytes: usize) -> bool {
        let (bodies, now, mut counts) = (&mut self.0.lock().bodies, Instant::now(), HashMap::<IpAddr, usize>::new());
        bodies.values().for_each(|body| *counts.entry(body.client).or_default() += 1);
        let own = needy.and_then(|number| bodies.get(&number)).map_or(1, |body| counts[&body.client]);
        let mut yielding = Vec::from_iter(bodies.iter().filter_map(|(&number, body)| {
            let count = counts[&body.client];
            let yields = count > 2 * own || (count >= own && now - body.grew_at >= SLOW_CLIENT_AFTER);
            (yields && Some(number) != needy).then_some((Reverse(count), body.grew_at, number, body.bytes))
        }));
        yielding.sort_unstable();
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

    fn add(&self, client: IpAddr) -> (u64, CancellationToken) {
        let (table, evicted) = (&mut *self.0.lock(), CancellationToken::new());
        table.last_number += 1;
        let body = ArrivingBody { client, bytes: 0, grew_at: Instant::now(), evicted: evicted.clone() };
        table.bodies.insert(table.last_number, body);
        (table.last_number, evicted)
    }

    fn set_bytes(&self, number: u64, bytes: usize) {
        if let Some(body) = self.0.lock().bodies.get_mut(&number) {
            if bytes / BODY_BYTES_UNCOUNTED > body.bytes / BODY_BYTES_UNCOUNTED {
                body.grew_at = Instant::now();
            }
            body.bytes = bytes;
        }
    }
}

/// One body's part of the budget, while it arrives.
pub struct BodyReservation<'a> {
    frontend: &'a FrontendState,
    client: IpAddr,
    permit: Option<OwnedSemaphorePermit>,
    /// The body's number in the table and its signal of eviction, once it is large.
    listed: Option<(u64, CancellationToken)>,
}

impl<'a> BodyReservation<'a> {
    pub fn new(frontend: &'a FrontendState, client: IpAddr) -> BodyReservation<'a> {
        BodyReservation { frontend, client, permit: None, listed: None }
    }

    /// Reads the body's next frame. It fails if the body must yield to another.
    pub async fn next_frame<B: Body + Unpin>(
        &self,
        body: &mut B,
    ) -> Result<Option<Result<Frame<B::Data>, B::Error>>, Problem> {
        let Some((_, evicted)) = &self.listed else { return Ok(body.frame().await) };
        evicted.run_until_cancelled(body.frame()).await.ok_or_else(|| self.refuse())
    }

    /// Grows to cover a body of `bytes`. Returns false if there is no room.
    pub async fn grow(&mut self, bytes: usize) -> bool {
        if bytes <= BODY_BYTES_UNCOUNTED {
            return true;
        }
        let FrontendState { body_budget, arriving_bodies, .. } = self.frontend;
        let number = self.listed.get_or_insert_with(|| arriving_bodies.add(client_network(self.client))).0;
        if !charge_budget(body_budget, &mut self.permit, bytes) {
            let more = missing_permits(self.permit.as_ref(), bytes);
            if !arriving_bodies.make_room(Some(number), more as usize) {
                return false;
            }
            let freed = Box::pin(timeout(SLOW_CLIENT_AFTER, body_budget.clone().acquire_many_owned(more)));
            let Ok(Ok(permit)) = freed.await else { return false };
            merge(&mut self.permit, permit);
        }
        arriving_bodies.set_bytes(number, bytes);
        true
    }

    /// Counts and returns the refusal of a body for which there is no room.
    pub(crate) fn refuse(&self) -> Problem {
        self.frontend.metrics.refused_bodies.inc();
        Problem::unavailable("not applied: too many large bodies are in flight on this node")
    }

    /// Ends the arrival. The permit must be held as long as any part of the body is in memory.
    pub fn into_permit(mut self) -> Option<OwnedSemaphorePermit> {
        self.permit.take()
    }
}

impl Drop for BodyReservation<'_> {
    fn drop(&mut self) {
        if let Some((number, _)) = &self.listed {
            self.frontend.arriving_bodies.0.lock().bodies.remove(number);
        }
    }
}

/// Grows `held` to cover a body of `bytes`. Returns false if the budget is exhausted.
pub(crate) fn charge_budget(budget: &Arc<Semaphore>, held: &mut Option<OwnedSemaphorePermit>, bytes: usize) -> bool {
    bytes <= BODY_BYTES_UNCOUNTED
        || budget
            .clone()
            .try_acquire_many_owned(missing_permits(held.as_ref(), bytes))
            .map(|it| merge(held, it))
            .is_ok()
}

fn missing_permits(held: Option<&OwnedSemaphorePermit>, bytes: usize) -> u32 {
    let more = bytes - held.map_or(0, OwnedSemaphorePermit::num_permits);
    u32::try_from(more).expect("settings bound bodies to a few megabytes")
}

fn merge(held: &mut Option<OwnedSemaphorePermit>, more: OwnedSemaphorePermit) {
    match held {
        Some(held) => held.merge(more),
        None => *held = Some(more),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of these bodies, each with its host and whether it is slow, yields to the last one.
    fn yielding(bodies: &[(u8, bool)]) -> Option<usize> {
        let table = ArrivingBodies::default();
        let all = Vec::from_iter(bodies.iter().map(|&(host, is_slow)| {
            let (number, evicted) = table.add([192, 0, 2, host].into());
            table.set_bytes(number, 100_000);
            table.0.lock().bodies.get_mut(&number).expect("it is listed").grew_at -= SLOW_CLIENT_AFTER * is_slow.into();
            evicted
        }));
        let has_room = table.make_room(Some(bodies.len() as u64), 100_000);
        let evicted = all.iter().position(CancellationToken::is_cancelled);
        assert_eq!(has_room, evicted.is_some());
        evicted
    }

    #[test]
    fn a_body_yields_if_its_client_has_far_more_or_if_it_is_slow_and_its_client_has_no_fewer() {
        assert_eq!(yielding(&[(1, false), (1, false), (1, false)]), None);
        assert_eq!(yielding(&[(1, false), (2, false), (3, true)]), None);
        assert_eq!(yielding(&[(1, false), (1, true), (1, false)]), Some(1));
        assert_eq!(yielding(&[(1, false), (2, true), (3, false)]), Some(1));
        assert_eq!(yielding(&[(1, true), (2, false), (2, false)]), None);
        assert_eq!(yielding(&[(1, true), (2, false), (2, false), (2, false), (3, false)]), Some(1));
    }
}
