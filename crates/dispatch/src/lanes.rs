//! The endpoints of a shard that have something to do: whose turn it is, and when the others are looked at again.
//! Applications take turns, and so do the endpoints of each.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use onceward_core::{
    fair::Turns,
    webhooks::{AppId, EndpointKey},
};
use tokio::time::Instant;

use crate::{
    attempt::{Delivery, Node},
    lane::Lane,
    permits::EndpointHealth,
    shares::AppShares,
};

pub(crate) struct Lanes {
    lanes: HashMap<EndpointKey, Lane>,
    timers: BTreeSet<(Instant, EndpointKey)>,
    /// The order of turns, one for each [`EndpointHealth`].
    queues: [Turns<AppId, EndpointKey>; EndpointHealth::ALL.len()],
    shares: AppShares,
    node: Arc<Node>,
}

impl Lanes {
    pub(crate) fn new(node: Arc<Node>) -> Lanes {
        Lanes {
            lanes: HashMap::new(),
            timers: BTreeSet::new(),
            queues: Default::default(),
            shares: AppShares::default(),
            node,
        }
    }

    pub(crate) fn get(&mut self, endpoint: EndpointKey) -> Option<&mut Lane> {
        self.lanes.get_mut(&endpoint)
    }

    pub(crate) fn get_or_open(&mut self, endpoint: EndpointKey) -> &mut Lane {
        self.lanes.entry(endpoint).or_insert_with(|| {
            self.node.stats.lanes.add(1);
            Lane::new(Instant::now(), self.node.config.endpoint_in_flight_max)
        })
    }

    pub(crate) fn endpoints(&self) -> Vec<EndpointKey> {
        self.lanes.keys().copied().collect()
    }

    /// Call this after any change of a lane. It gives the endpoint a turn if it may start something, and sets its
    /// timer.
    pub(crate) fn settle(&mut self, endpoint: EndpointKey) {
        let Some(lane) = self.lanes.get_mut(&endpoint) else { return };
        if !lane.queued && lane.may_start() {
            lane.queued = true;
            self.queues[lane.health() as usize].push(endpoint.app, endpoint);
        }
        let next = lane.next_look();
        if next != lane.wake {
            if let Some(former) = std::mem::replace(&mut lane.wake, next) {
                self.timers.remove(&(former, endpoint));
            }
            self.timers.extend(next.map(|at| (at, endpoint)));
        }
    }

    pub(crate) fn is_anyone_waiting(&self, health: EndpointHealth) -> bool {
        !self.queues[health as usize].is_empty()
    }

    /// The endpoint whose turn it is. Call `settle` for it afterwards.
    pub(crate) fn next_turn(&mut self, health: EndpointHealth) -> Option<EndpointKey> {
        let endpoint = self.queues[health as usize].next_turn()?;
        if let Some(lane) = self.lanes.get_mut(&endpoint) {
            lane.queued = false;
        }
        Some(endpoint)
    }

    /// Whether the shares of the endpoint and of its application allow its next delivery.
    pub(crate) fn has_share(&self, endpoint: EndpointKey) -> bool {
        let Some(lane) = self.lanes.get(&endpoint) else { return false };
        let payload_bytes = lane.next().map_or(0, |next| next.payload_bytes as usize);
        self.shares.may_start(endpoint.app, lane.health(), lane.in_flight(), payload_bytes, &self.node.permits)
    }

    /// The endpoint gets no turn until an attempt of its application has ended.
    pub(crate) fn hold_back(&mut self, endpoint: EndpointKey) {
        if let Some(lane) = self.lanes.get_mut(&endpoint) {
            lane.held_back = true;
            self.shares.hold_back(endpoint);
        }
    }

    /// An attempt of an application has ended, so its other endpoints may continue.
    pub(crate) fn release(&mut self, app: AppId) {
        for endpoint in self.shares.release(app) {
            if let Some(lane) = self.lanes.get_mut(&endpoint) {
                lane.held_back = false;
            }
            self.settle(endpoint);
        }
    }

    /// Takes the endpoint's next delivery. It counts as started.
    pub(crate) fn start(&mut self, endpoint: EndpointKey, now: Instant) -> Option<Delivery> {
        let lane = self.lanes.get_mut(&endpoint)?;
        let (health, next) = (lane.health(), lane.start(now)?);
        let payload_bytes = next.payload_bytes as usize;
        self.shares.start(endpoint.app, health, payload_bytes);
        Some(Delivery { endpoint, item: next.item, payload_bytes, health, began: now })
    }

    /// An attempt has ended.
    pub(crate) fn end(&mut self, Delivery { endpoint, payload_bytes, health, began, .. }: Delivery, now: Instant) {
        if let Some(lane) = self.lanes.get_mut(&endpoint) {
            lane.end(payload_bytes, began, now);
        }
        self.shares.end(endpoint.app, health, payload_bytes);
        self.release(endpoint.app);
    }

    pub(crate) fn next_look(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Looks at the lanes whose time has come. Forgets those that are over, and returns them.
    pub(crate) fn pass_time(&mut self, now: Instant) -> Vec<EndpointKey> {
        let mut over = Vec::new();
        while let Some(&(at, endpoint)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, endpoint));
            let Some(lane) = self.lanes.get_mut(&endpoint) else { continue };
            lane.wake = None;
            lane.pass_time(now);
            if lane.is_over(now) {
                self.forget(endpoint);
                over.push(endpoint);
            } else {
                self.settle(endpoint);
            }
        }
        over
    }

    /// Starts nothing more. Lanes with running attempts are kept until these have ended.
    pub(crate) fn stand_down(&mut self) {
        self.timers.clear();
        self.queues = Default::default();
        self.shares.forget_held_back();
        for endpoint in self.endpoints() {
            if let Some(lane) = self.lanes.get_mut(&endpoint) {
                lane.stop();
                (lane.queued, lane.wake) = (false, None);
            }
            self.forget_if_quiet(endpoint);
        }
    }

    /// Call this on a node that doesn't lead.
    pub(crate) fn forget_if_quiet(&mut self, endpoint: EndpointKey) {
        if self.lanes.get(&endpoint).is_some_and(Lane::is_quiet) {
            self.forget(endpoint);
        }
    }

    fn forget(&mut self, endpoint: EndpointKey) {
        if self.lanes.remove(&endpoint).is_some() {
            self.node.stats.lanes.sub(1);
        }
    }
}

impl Drop for Lanes {
    fn drop(&mut self) {
        self.node.stats.lanes.sub(self.lanes.len() as u64);
    }
}
