//! Schedules the endpoints of a shard that have work. Ready endpoints are served round-robin, first by application and
//! then within each. The others have a timer.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use onceward_core::{
    fair::{FairQueue, is_within_fair_share},
    webhooks::{AppId, EndpointKey},
};
use tokio::time::Instant;

use crate::{
    attempt::{DispatchContext, StartedDelivery},
    endpoint_queue::EndpointQueue,
    fair_share::AppShares,
    permits::EndpointHealth,
};

pub(crate) struct EndpointScheduler {
    by_endpoint: HashMap<EndpointKey, EndpointQueue>,
    timers: BTreeSet<(Instant, EndpointKey)>,
    /// The round-robin queues of ready endpoints, one for each [`EndpointHealth`].
    ready: [FairQueue<AppId, EndpointKey>; EndpointHealth::ALL.len()],
    shares: AppShares,
    node: Arc<DispatchContext>,
}

impl EndpointScheduler {
    pub(crate) fn new(node: Arc<DispatchContext>) -> EndpointScheduler {
        EndpointScheduler {
            by_endpoint: HashMap::new(),
            timers: BTreeSet::new(),
            ready: Default::default(),
            shares: AppShares::default(),
            node,
        }
    }

    pub(crate) fn get(&mut self, endpoint: EndpointKey) -> Option<&mut EndpointQueue> {
        self.by_endpoint.get_mut(&endpoint)
    }

    pub(crate) fn get_or_create(&mut self, endpoint: EndpointKey) -> &mut EndpointQueue {
        self.by_endpoint.entry(endpoint).or_insert_with(|| {
            self.node.stats.endpoint_queues.add(1);
            EndpointQueue::new(Instant::now(), self.node.config.endpoint_in_flight_max)
        })
    }

    pub(crate) fn endpoints(&self) -> Vec<EndpointKey> {
        self.by_endpoint.keys().copied().collect()
    }

    /// Enqueues the endpoint if it may start an attempt, and updates its timer. Call this after every change to its
    /// [`EndpointQueue`].
    pub(crate) fn reschedule(&mut self, endpoint: EndpointKey) {
        let Some(queue) = self.by_endpoint.get_mut(&endpoint) else { return };
        if !queue.queued && queue.may_start() {
            queue.queued = true;
            self.ready[queue.health() as usize].push(endpoint.app, endpoint);
        }
        let next = queue.next_check_at();
        if next != queue.timer_at {
            if let Some(previous) = std::mem::replace(&mut queue.timer_at, next) {
                self.timers.remove(&(previous, endpoint));
            }
            self.timers.extend(next.map(|at| (at, endpoint)));
        }
    }

    pub(crate) fn has_ready(&self, health: EndpointHealth) -> bool {
        !self.ready[health as usize].is_empty()
    }

    /// Dequeues the next ready endpoint. The caller must call `reschedule` for it afterwards.
    pub(crate) fn next_ready(&mut self, health: EndpointHealth) -> Option<EndpointKey> {
        let endpoint = self.ready[health as usize].pop()?;
        if let Some(queue) = self.by_endpoint.get_mut(&endpoint) {
            queue.queued = false;
        }
        Some(endpoint)
    }

    /// Returns whether the endpoint's next delivery fits into the fair shares of the endpoint and of its application.
    pub(crate) fn is_within_fair_share(&self, endpoint: EndpointKey) -> bool {
        let Some(queue) = self.by_endpoint.get(&endpoint) else { return false };
        let payload_bytes = queue.peek_next().map_or(0, |next| next.payload_bytes as usize);
        let (own, permits) = (queue.in_flight(), &self.node.permits);
        is_within_fair_share(own.attempts, 0, permits.further_available(queue.is_responsive()))
            && self.shares.may_start(endpoint.app, queue.health(), own, payload_bytes, permits)
    }

    /// Stops scheduling the endpoint until an attempt of its application has ended.
    pub(crate) fn hold_back(&mut self, endpoint: EndpointKey) {
        if let Some(queue) = self.by_endpoint.get_mut(&endpoint) {
            queue.held_back = true;
            self.shares.hold_back(endpoint);
        }
    }

    /// Resumes some of the application's held-back endpoints, after one of its attempts has ended.
    pub(crate) fn release_held_back(&mut self, app: AppId) {
        for endpoint in self.shares.release_held_back(app) {
            if let Some(queue) = self.by_endpoint.get_mut(&endpoint) {
                queue.held_back = false;
            }
            self.reschedule(endpoint);
        }
    }

    /// Removes the endpoint's next delivery from its queue, and counts it as in flight.
    pub(crate) fn start_attempt(&mut self, endpoint: EndpointKey, now: Instant) -> Option<StartedDelivery> {
        let queue = self.by_endpoint.get_mut(&endpoint)?;
        let (health, next) = (queue.health(), queue.start_next(now)?);
        let payload_bytes = next.payload_bytes as usize;
        self.node.permits.count_further(queue.in_flight().attempts - 1, queue.in_flight().attempts);
        self.shares.start_attempt(endpoint.app, health, payload_bytes);
        Some(StartedDelivery { endpoint, item: next.item, payload_bytes, health, began: now })
    }

    /// Records the end of an attempt, and frees its part of the application's share.
    pub(crate) fn end_attempt(
        &mut self,
        StartedDelivery { endpoint, payload_bytes, health, began, .. }: StartedDelivery,
        now: Instant,
    ) {
        if let Some(queue) = self.by_endpoint.get_mut(&endpoint) {
            let before = queue.in_flight().attempts;
            queue.end_attempt(payload_bytes, began, now);
            self.node.permits.count_further(before, queue.in_flight().attempts);
        }
        self.shares.end_attempt(endpoint.app, health, payload_bytes);
        self.release_held_back(endpoint.app);
    }

    pub(crate) fn next_timer_at(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Handles the expired timers. Drops the queues that are idle, and returns their endpoints.
    pub(crate) fn expire_timers(&mut self, now: Instant) -> Vec<EndpointKey> {
        let mut over = Vec::new();
        while let Some(&(at, endpoint)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, endpoint));
            let Some(queue) = self.by_endpoint.get_mut(&endpoint) else { continue };
            queue.timer_at = None;
            queue.expire_timers(now);
            if queue.can_be_dropped(now) {
                self.remove(endpoint);
                over.push(endpoint);
            } else {
                self.reschedule(endpoint);
            }
        }
        over
    }

    /// Stops scheduling, when this node loses leadership. Queues with running attempts are kept until those have ended.
    pub(crate) fn stop_scheduling(&mut self) {
        self.timers.clear();
        self.ready = Default::default();
        self.shares.forget_held_back();
        for endpoint in self.endpoints() {
            if let Some(queue) = self.by_endpoint.get_mut(&endpoint) {
                queue.stop();
                (queue.queued, queue.timer_at) = (false, None);
            }
            self.remove_if_drained(endpoint);
        }
    }

    /// Drops the endpoint's queue if no attempt is running or waiting to be recorded. Call this only while the node
    /// isn't the leader.
    pub(crate) fn remove_if_drained(&mut self, endpoint: EndpointKey) {
        if self.by_endpoint.get(&endpoint).is_some_and(EndpointQueue::has_no_started_deliveries) {
            self.remove(endpoint);
        }
    }

    fn remove(&mut self, endpoint: EndpointKey) {
        if self.by_endpoint.remove(&endpoint).is_some() {
            self.node.stats.endpoint_queues.sub(1);
        }
    }
}

impl Drop for EndpointScheduler {
    fn drop(&mut self) {
        self.node.stats.endpoint_queues.sub(self.by_endpoint.len() as u64);
        self.by_endpoint.values().for_each(|queue| self.node.permits.count_further(queue.in_flight().attempts, 0));
    }
}
