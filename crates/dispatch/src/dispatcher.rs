//! The actor that delivers a shard's webhooks while this node leads the shard.
//!
//! Every accepted message must reach its endpoints, although nodes crash and receivers hang. So the shard's rows are
//! the only queue (a transactional outbox). The dispatcher reads the due deliveries, makes the HTTP attempts, and
//! writes their outcomes to the log in batches, which are called *reports*. A delivery stays due until its outcome is
//! applied. That gives at-least-once delivery: if the leader dies between an attempt and its report, the next leader
//! sends the message again. So a crash of the actor loses no delivery, but only unreported outcomes, and the state of
//! its rate limits and probes.
//!
//! Each endpoint with work has an [`EndpointQueue`]: its due deliveries, its rate limit and its running attempts.
//! Applications are served round-robin, and so are the endpoints of each, one attempt at a time. An attempt needs a
//! *permit* from the node. Failing endpoints may hold at most half of the permits, and together with untested ones
//! three quarters (a bulkhead). So receivers that are known to hang can't take all permits from the healthy ones.
//! Half of the permits are only for endpoints that have no attempt in flight, so neither can those that begin to hang.
//!
//! Attempts and reports run in their own tasks, and send the actor a [`DispatcherEvent`] when they end.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::StreamExt;
use onceward_core::{
    faults::{self, Fault},
    machine::ShardStateMachine,
    rows::RowsError,
    time::ShardTime,
    webhooks::{self, AppId, DeliveryOutcome, DeliveryTarget, DeliveryVerdict, EndpointKey, QualifiedInboxName},
};
use onceward_tasks::abort_on_panic;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::{
    sync::{Notify, oneshot, watch},
    task::AbortHandle,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::{debug, info};

use crate::{
    attempt::{AttemptResult, DispatchContext, OutcomeUrgency, StartedDelivery},
    bounds::{
        CATCH_UP_TIMEOUT, CRASHED_ATTEMPT_BACKOFF, ENDPOINT_IDLE_TIMEOUT, FAILURE_SCAN_DELAY, LOAD_PAGE,
        NO_QUORUM_BACKOFF, READ_RETRY_DELAY,
    },
    endpoint_queue::{DeliveryRates, EndpointQueue},
    feed::{ChangedEndpoints, ShardFeed, read},
    pending_outcomes::PendingOutcomes,
    permits::{EndpointHealth, PayloadBytesGuard, Permit},
    recall::{RecallCursor, RecalledRefusal, next_refusals},
    report_writer::ReportWriter,
    scheduler::EndpointScheduler,
    throttle::{Throttle, try_acquire_all},
};

/// The stateless ractor behaviour of a dispatcher. The state is in [`Dispatcher`].
pub(crate) struct DispatcherActor;

/// An event for the dispatcher actor. It isn't called a message, because that word means a webhook here.
pub(crate) enum DispatcherEvent {
    Term(Option<u64>),
    /// The new leader has tried to apply all writes of earlier terms. If `covered` is false, it couldn't confirm that,
    /// and tries again.
    CaughtUp {
        term: u64,
        covered: bool,
    },
    /// Reads the next page of endpoints that have pending deliveries, starting after `after`.
    Load {
        term: u64,
        after: Option<EndpointKey>,
    },
    /// Reads the next page of endpoints, starting after `after`, to learn which were failing under the previous leader.
    ScanFailures {
        term: u64,
        after: Option<EndpointKey>,
    },
    /// Reads the next deliveries, to learn which got a 429 under the previous leader.
    Recall {
        term: u64,
        cursor: RecallCursor,
    },
    Touched(ChangedEndpoints),
    /// The dispatcher's timer has fired: an endpoint's wait or the dispatcher's own pause is over, or a batch of
    /// outcomes is due to be logged.
    Tick,
    Permit(EndpointHealth, Permit),
    Ended(StartedDelivery, AttemptResult),
    /// Writing a batch of delivery outcomes to the log has ended, successfully if `applied`.
    Recorded {
        applied: bool,
    },
    /// Stops starting attempts. The sender is notified once the running ones have ended, and their outcomes are logged
    /// or left to the next leader.
    Stop(oneshot::Sender<()>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeadershipPhase {
    Following,
    CatchingUp(u64),
    Leading(u64),
}

pub(crate) struct Dispatcher {
    node: Arc<DispatchContext>,
    feed: Arc<dyn ShardFeed>,
    phase: LeadershipPhase,
    /// The term in which this node leads. Tasks that log outcomes watch it, and stop retrying when it changes.
    term: watch::Sender<Option<u64>>,
    /// When this node began to dispatch. The endpoints' rate limits start from then, because the previous leader's
    /// counts are unknown.
    leads_since: Instant,
    /// The end of a pause in starting attempts, which began when this leader lost contact with its majority.
    paused_until: Option<Instant>,
    scheduler: EndpointScheduler,
    apps: HashMap<AppId, AppThrottle>,
    pending_outcomes: PendingOutcomes,
    running: usize,
    /// The state of the request for a concurrency permit, for each class of [`EndpointHealth`].
    permit_requests: [PermitRequest; EndpointHealth::ALL.len()],
    timer: Option<(Instant, AbortHandle)>,
    /// Notified when the actor has received a set of changed endpoints, so that the watching task may send the next.
    changes_received: Arc<Notify>,
    watches: Vec<AbortHandle>,
    /// Set during shutdown, when no new attempt may start.
    stopping: bool,
    /// Notified at shutdown, once all attempts have ended, and their outcomes are logged or left to the next leader.
    stopped: Option<oneshot::Sender<()>>,
}

/// An application's rate limit for deliveries, which all of its endpoints on this shard share, and when it was last
/// used.
struct AppThrottle {
    throttle: Throttle,
    used: Instant,
}

/// The dispatcher's request for one of the node's concurrency permits. It is either still waiting, or has been granted.
#[derive(Default)]
struct PermitRequest {
    granted: Option<Permit>,
    waits: bool,
}

impl Actor for DispatcherActor {
    type Msg = DispatcherEvent;
    type State = Dispatcher;
    type Arguments = (Arc<DispatchContext>, Arc<dyn ShardFeed>);

    async fn pre_start(
        &self,
        myself: ActorRef<DispatcherEvent>,
        (node, feed): (Arc<DispatchContext>, Arc<dyn ShardFeed>),
    ) -> Result<Dispatcher, ActorProcessingErr> {
        let changes_received = Arc::<Notify>::default();
        let watches = vec![
            tokio::spawn(abort_on_panic(watch_terms(feed.clone(), myself.clone()))).abort_handle(),
            tokio::spawn(abort_on_panic(watch_changed_endpoints(feed.clone(), changes_received.clone(), myself)))
                .abort_handle(),
        ];
        Ok(Dispatcher {
            scheduler: EndpointScheduler::new(node.clone()),
            node,
            feed,
            phase: LeadershipPhase::Following,
            term: watch::Sender::new(None),
            leads_since: Instant::now(),
            paused_until: None,
            apps: HashMap::new(),
            pending_outcomes: PendingOutcomes::default(),
            running: 0,
            permit_requests: Default::default(),
            timer: None,
            changes_received,
            watches,
            stopping: false,
            stopped: None,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<DispatcherEvent>,
        signal: DispatcherEvent,
        state: &mut Dispatcher,
    ) -> Result<(), ActorProcessingErr> {
        match signal {
            DispatcherEvent::Term(term) => state.change_term(term, &myself),
            DispatcherEvent::CaughtUp { term, covered } => state.on_caught_up(term, covered, &myself),
            DispatcherEvent::Load { term, after } => state.load_pending_endpoints(term, after, &myself)?,
            DispatcherEvent::ScanFailures { term, after } => state.load_failing_endpoints(term, after, &myself)?,
            DispatcherEvent::Recall { term, cursor } => state.recall_refusals(term, cursor, &myself)?,
            DispatcherEvent::Touched(touched) => state.on_endpoints_changed(touched, &myself),
            DispatcherEvent::Tick => {
                state.timer = None;
                state.on_tick();
            }
            DispatcherEvent::Permit(health, permit) => {
                state.permit_requests[health as usize] = PermitRequest { granted: Some(permit), waits: false };
            }
            DispatcherEvent::Ended(delivery, ended) => state.on_attempt_ended(delivery, ended),
            DispatcherEvent::Recorded { applied } => state.on_report_finished(applied),
            DispatcherEvent::Stop(stopped) => (state.stopping, state.stopped) = (true, Some(stopped)),
        }
        state.start_attempts(&myself)?;
        state.start_report(&myself);
        state.set_timer(&myself);
        state.stop_if_done();
        Ok(())
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.watches.iter().for_each(AbortHandle::abort);
        if let Some((_, timer)) = &self.timer {
            timer.abort();
        }
    }
}

impl Dispatcher {
    fn is_leader(&self) -> bool {
        matches!(self.phase, LeadershipPhase::Leading(_))
    }

    fn change_term(&mut self, term: Option<u64>, myself: &ActorRef<DispatcherEvent>) {
        let present = match self.phase {
            LeadershipPhase::Following => None,
            LeadershipPhase::CatchingUp(term) | LeadershipPhase::Leading(term) => Some(term),
        };
        if present == term {
            return;
        }
        self.term.send_replace(term);
        self.stop_dispatching();
        if let Some(term) = term {
            self.phase = LeadershipPhase::CatchingUp(term);
            self.catch_up(term, Duration::ZERO, myself);
        }
    }

    /// Stops dispatching when the term changes, and drops the outcomes that are not in a report yet. Running attempts
    /// continue, but their outcomes are logged only if this node leads when they end. Otherwise the next leader repeats
    /// them.
    fn stop_dispatching(&mut self) {
        self.phase = LeadershipPhase::Following;
        self.paused_until = None;
        for delivery in self.pending_outcomes.discard_waiting() {
            self.abandon_attempt(delivery, Duration::ZERO);
        }
        self.scheduler.stop_scheduling();
        self.apps.clear();
    }

    fn catch_up(&self, term: u64, delay: Duration, myself: &ActorRef<DispatcherEvent>) {
        let (feed, myself) = (self.feed.clone(), myself.clone());
        tokio::spawn(async move {
            sleep(delay).await;
            let covered = timeout(CATCH_UP_TIMEOUT, feed.catch_up()).await.unwrap_or(false);
            let _ = myself.cast(DispatcherEvent::CaughtUp { term, covered });
        });
    }

    fn on_caught_up(&mut self, term: u64, covered: bool, myself: &ActorRef<DispatcherEvent>) {
        if self.phase != LeadershipPhase::CatchingUp(term) {
            return;
        }
        if !covered {
            self.catch_up(term, READ_RETRY_DELAY, myself);
            return;
        }
        info!(shard = %self.feed.shard(), term, "dispatching");
        self.phase = LeadershipPhase::Leading(term);
        self.leads_since = Instant::now();
        let _ = myself.cast(DispatcherEvent::Load { term, after: None });
        let _ = myself.cast(DispatcherEvent::ScanFailures { term, after: None });
        let _ = myself.cast(DispatcherEvent::Recall { term, cursor: RecallCursor::After(None) });
    }

    fn recall_refusals(
        &mut self,
        term: u64,
        cursor: RecallCursor,
        myself: &ActorRef<DispatcherEvent>,
    ) -> Result<(), RowsError> {
        if self.phase != LeadershipPhase::Leading(term) {
            return Ok(());
        }
        let (found, next) = match self.feed.now() {
            Some(now) => read(&*self.feed, |rows| next_refusals(rows, cursor, now))?,
            None => (Vec::new(), Some(cursor)),
        };
        for RecalledRefusal { endpoint, delivery, wait } in found {
            self.scheduler.get_or_create(endpoint).recall_refusal(delivery, wait, Instant::now());
            self.scheduler.reschedule(endpoint);
        }
        if let Some(cursor) = next {
            myself.send_after(FAILURE_SCAN_DELAY, move || DispatcherEvent::Recall { term, cursor });
        }
        Ok(())
    }

    /// Reads one page of endpoints to learn which were failing before this node took over, and schedules the next page.
    fn load_failing_endpoints(
        &self,
        term: u64,
        after: Option<EndpointKey>,
        myself: &ActorRef<DispatcherEvent>,
    ) -> Result<(), RowsError> {
        if self.phase == LeadershipPhase::Leading(term)
            && let after @ Some(_) = read(&*self.feed, |rows| self.node.failing.load_page(rows, after))?
        {
            myself.send_after(FAILURE_SCAN_DELAY, move || DispatcherEvent::ScanFailures { term, after });
        }
        Ok(())
    }

    /// Reads one page of the endpoints that have pending deliveries, starts tracking each, and schedules the next page.
    fn load_pending_endpoints(
        &mut self,
        term: u64,
        after: Option<EndpointKey>,
        myself: &ActorRef<DispatcherEvent>,
    ) -> Result<(), RowsError> {
        if self.phase != LeadershipPhase::Leading(term) {
            return Ok(());
        }
        let Some(now) = self.feed.now() else {
            myself.send_after(READ_RETRY_DELAY, move || DispatcherEvent::Load { term, after });
            return Ok(());
        };
        let page = read(&*self.feed, |rows| webhooks::pending_endpoints(rows, after, LOAD_PAGE))?;
        if let Some((last, _)) = page.last()
            && page.len() == LOAD_PAGE
        {
            let after = Some(*last);
            let _ = myself.cast(DispatcherEvent::Load { term, after });
        }
        for (endpoint, due) in page {
            let queue = self.scheduler.get_or_create(endpoint);
            if due <= now || read(&*self.feed, |rows| webhooks::is_inbox_endpoint(rows, endpoint))? {
                queue.mark_changed()
            } else {
                queue.schedule_at(to_instant(due, now))
            }
            self.scheduler.reschedule(endpoint);
        }
        Ok(())
    }

    fn on_endpoints_changed(&mut self, changed: ChangedEndpoints, myself: &ActorRef<DispatcherEvent>) {
        self.changes_received.notify_one();
        let LeadershipPhase::Leading(term) = self.phase else { return };
        let endpoints = match changed {
            ChangedEndpoints::Endpoints(endpoints) => endpoints.into_iter().collect(),
            ChangedEndpoints::All => {
                let _ = myself.cast(DispatcherEvent::Load { term, after: None });
                self.scheduler.endpoints()
            }
        };
        for endpoint in endpoints {
            self.scheduler.get_or_create(endpoint).mark_changed();
            self.scheduler.reschedule(endpoint);
        }
    }

    fn on_tick(&mut self) {
        let now = Instant::now();
        self.paused_until = self.paused_until.filter(|until| now < *until);
        for endpoint in self.scheduler.expire_timers(now) {
            let idle = |app: &AppThrottle| now.saturating_duration_since(app.used) >= ENDPOINT_IDLE_TIMEOUT;
            if self.apps.get(&endpoint.app).is_some_and(idle) {
                self.apps.remove(&endpoint.app);
            }
        }
    }

    /// Starts delivery attempts, round-robin over the endpoints, until none is ready or no concurrency permit is left
    /// for those that are. It starts none unless this node leads with a majority and is not shutting down.
    fn start_attempts(&mut self, myself: &ActorRef<DispatcherEvent>) -> Result<(), RowsError> {
        let may_start = self.is_leader() && !self.stopping && self.has_majority();
        for health in EndpointHealth::ALL {
            while may_start && self.scheduler.has_ready(health) {
                let Some(permit) = self.acquire_or_request_permit(health, myself) else { break };
                let Some(endpoint) = self.scheduler.next_ready(health) else { break };
                if let Some(delivery) = self.try_start_next(endpoint)? {
                    self.spawn_attempt(delivery, permit, myself);
                }
                self.scheduler.reschedule(endpoint);
            }
            // Release a permit that was granted but not used, so that other shards can have it.
            self.permit_requests[health as usize].granted = None;
        }
        Ok(())
    }

    /// Returns whether attempts may start, which needs a majority that still confirms this leader. That is checked only
    /// while an endpoint waits for its turn. Without a majority, it pauses all endpoints for a while. Otherwise each
    /// would keep reading its rows and starting an attempt, only to find the same.
    fn has_majority(&mut self) -> bool {
        let has_ready = EndpointHealth::ALL.into_iter().any(|health| self.scheduler.has_ready(health));
        if self.paused_until.is_none() && has_ready && !self.feed.is_leader() {
            self.paused_until = Some(Instant::now() + NO_QUORUM_BACKOFF);
        }
        self.paused_until.is_none()
    }

    /// Returns a permit for one concurrent attempt if the node has one free. Otherwise it starts waiting for one, which
    /// arrives as [`DispatcherEvent::Permit`].
    fn acquire_or_request_permit(
        &mut self,
        health: EndpointHealth,
        myself: &ActorRef<DispatcherEvent>,
    ) -> Option<Permit> {
        let node = self.node.clone();
        let request = &mut self.permit_requests[health as usize];
        let permit = request.granted.take().or_else(|| node.permits.try_acquire(health));
        if permit.is_none() && !std::mem::replace(&mut request.waits, true) {
            let myself = myself.clone();
            tokio::spawn(async move {
                let permit = node.permits.acquire(health).await;
                let _ = myself.cast(DispatcherEvent::Permit(health, permit));
            });
        }
        permit
    }

    /// Returns the endpoint's next due delivery and marks it as running, unless a concurrency limit or a rate limit
    /// says to wait.
    fn try_start_next(&mut self, endpoint: EndpointKey) -> Result<Option<StartedDelivery>, RowsError> {
        self.refresh_endpoint(endpoint)?;
        self.sync_route_limits(endpoint);
        self.queue_probe_if_due(endpoint)?;
        let now = Instant::now();
        self.queue_early_retry(endpoint, now);
        if !self.scheduler.get(endpoint).is_some_and(|queue| queue.may_start() && queue.peek_next().is_some()) {
            return Ok(None);
        }
        if !self.scheduler.is_within_fair_share(endpoint) || !self.pending_outcomes.has_capacity_for(endpoint.app) {
            self.scheduler.hold_back(endpoint);
            return Ok(None);
        }
        let Some(queue) = self.scheduler.get(endpoint) else { return Ok(None) };
        if let Err(wait) = throttle(&mut self.apps, queue, endpoint.app, self.leads_since, now) {
            queue.pause(now + wait);
            return Ok(None);
        }
        Ok(self.scheduler.start_attempt(endpoint, now))
    }

    /// If the endpoint forwards webhooks that a gate has received, updates its rate and concurrency from the gate's
    /// route. This runs before every attempt, because editing a gate changes no row of this shard, and so causes no
    /// notification.
    fn sync_route_limits(&mut self, endpoint: EndpointKey) {
        if let (Some(queue), Some(upstreams)) = (self.scheduler.get(endpoint), &self.node.config.upstreams)
            && let Some(limits) = queue.inbox.as_ref().and_then(|inbox| upstreams.limits(inbox))
        {
            (queue.rates.endpoint, queue.concurrency) = (limits.rate, limits.concurrency as usize);
            queue.probes.sync_gate_revision(limits.gate_revision);
        }
    }

    /// Rereads the endpoint's settings if they may have changed, and reads more of its due deliveries if none are left
    /// in memory.
    fn refresh_endpoint(&mut self, endpoint: EndpointKey) -> Result<(), RowsError> {
        let Some(queue) = self.scheduler.get(endpoint) else { return Ok(()) };
        let wanted = queue.next_read();
        if wanted.is_none() && !queue.changed {
            return Ok(());
        }
        let Some(now) = self.feed.now() else {
            queue.pause(Instant::now() + READ_RETRY_DELAY);
            return Ok(());
        };
        let shard = self.feed.shard();
        let (target, has_jobs, found) = read(&*self.feed, |rows| {
            // Read the shard's clock before the due deliveries. Any delivery that is added later is then due at that
            // time or after it, so the next read can't miss it.
            let clock = ShardStateMachine::new(shard).clock(rows)?.min(now);
            let target = webhooks::read_delivery_target(rows, endpoint, now)?;
            let due = |(after, limit)| {
                webhooks::due_deliveries(rows, endpoint, now, after, limit).map(|due| (due, limit, clock))
            };
            Ok((target, webhooks::has_running_jobs(rows, endpoint)?, wanted.map(due).transpose()?))
        })?;
        let Some(DeliveryTarget { url, rate_limit, app_rate_limit, .. }) = target.filter(|target| !target.disabled)
        else {
            queue.close();
            return Ok(());
        };
        (queue.changed, queue.has_jobs, queue.inbox) = (false, has_jobs, QualifiedInboxName::from_url(&url));
        queue.rates = DeliveryRates { endpoint: rate_limit, app: app_rate_limit };
        if let Some(((mut due, next), limit, clock)) = found {
            if faults::active(Fault::DropDueOnLeaderChange) {
                let led_us = self.leads_since.elapsed().as_micros() as u64;
                due.retain(|due| now.since_us(due.item.at) <= led_us);
            }
            queue.buffer_rows(due, limit, next.map(|due| to_instant(due, now)), clock);
        }
        Ok(())
    }

    /// If the endpoint forwards received webhooks to an upstream that was failing, this occasionally picks one waiting
    /// event for an early retry, to notice soon that the upstream is back.
    fn queue_probe_if_due(&mut self, endpoint: EndpointKey) -> Result<(), RowsError> {
        if let Some(queue) = self.scheduler.get(endpoint)
            && queue.wants_probe()
            && let Some(now) = self.feed.now()
            && let Some(waiting) = read(&*self.feed, |rows| queue.probes.choose_event(rows, endpoint, now))?
        {
            queue.push_ahead_of_schedule(waiting);
        }
        Ok(())
    }

    /// Picks a message that got a 429 for an early retry, if nothing is due and the pace allows it. While there are such
    /// messages, it also schedules the next check.
    fn queue_early_retry(&mut self, endpoint: EndpointKey, now: Instant) {
        let Some(queue) = self.scheduler.get(endpoint) else { return };
        let Some((wait_ends, refused)) = queue.early_retries.first() else { return };
        let is_wanted = wait_ends <= now && queue.peek_next().is_none();
        let turn = self.node.paces.next_turn(endpoint, now, is_wanted);
        if is_wanted && turn <= now {
            queue.push_ahead_of_schedule(refused);
        }
        queue.schedule_at(turn.max(wait_ends));
    }

    fn spawn_attempt(&mut self, delivery: StartedDelivery, permit: Permit, myself: &ActorRef<DispatcherEvent>) {
        self.running += 1;
        self.node.stats.in_flight.add(1);
        let task = AttemptTask {
            node: self.node.clone(),
            actor: myself.clone(),
            delivery,
            ended: Some(AttemptResult::Crashed),
            _permit: permit,
            _weight: self.node.permits.track_payload(delivery.payload_bytes),
        };
        tokio::spawn(task.run(self.feed.clone()));
    }

    fn on_attempt_ended(&mut self, delivery: StartedDelivery, ended: AttemptResult) {
        self.running = self.running.saturating_sub(1);
        self.scheduler.end_attempt(delivery, Instant::now());
        match ended {
            AttemptResult::Completed { outcome, urgency, refused_for } => {
                self.update_early_retries(delivery, outcome.verdict, refused_for);
                self.queue_outcome(delivery, *outcome, urgency);
            }
            AttemptResult::NothingToDo if delivery.is_early_retry() => self.abandon_attempt(delivery, Duration::ZERO),
            AttemptResult::ProbeFailed { was_sent, status } => {
                if let Some(queue) = self.scheduler.get(delivery.endpoint).filter(|_| was_sent) {
                    queue.probes.back_off(delivery.item.message, status, Instant::now());
                }
                self.abandon_attempt(delivery, Duration::ZERO);
            }
            AttemptResult::NotLeading | AttemptResult::NothingToDo => self.abandon_attempt(delivery, READ_RETRY_DELAY),
            AttemptResult::Crashed => {
                self.node.stats.crashed.add(1);
                self.abandon_attempt(delivery, CRASHED_ATTEMPT_BACKOFF);
            }
        }
        self.scheduler.reschedule(delivery.endpoint);
    }

    fn update_early_retries(
        &mut self,
        delivery: StartedDelivery,
        verdict: DeliveryVerdict,
        refused_for: Option<Duration>,
    ) {
        let (endpoint, message) = (delivery.endpoint, delivery.item.message);
        let Some(queue) = self.scheduler.get(endpoint) else { return };
        if queue.early_retries.is_empty() && refused_for.is_none() {
            return;
        }
        let (paces, now) = (&self.node.paces, Instant::now());
        if verdict == DeliveryVerdict::Succeeded {
            paces.record_success(endpoint, queue.early_retries.forget(message), now);
            queue.schedule_at(now);
            return;
        }
        if delivery.is_early_retry() {
            paces.record_failed_early_retry(endpoint, refused_for.unwrap_or_default(), now);
        }
        if let Some(wait) = refused_for {
            paces.record_refusal(endpoint, now);
            queue.early_retries.refuse(message, delivery.payload_bytes as u32, wait, now);
        } else {
            queue.early_retries.forget(message);
        }
    }

    fn queue_outcome(&mut self, delivery: StartedDelivery, outcome: DeliveryOutcome, urgency: OutcomeUrgency) {
        if self.phase == LeadershipPhase::Following {
            debug!(shard = %self.feed.shard(), message_id = %outcome.message, "an outcome is left to the next leader");
            self.abandon_attempt(delivery, Duration::ZERO);
            return;
        }
        if let Some(queue) = self.scheduler.get(delivery.endpoint) {
            match outcome.verdict {
                DeliveryVerdict::Probed => {
                    queue.probes.back_off(outcome.message, outcome.response.status_code, Instant::now())
                }
                DeliveryVerdict::Succeeded => {
                    queue.probes.record_success();
                    // A receiver whose bodies stall holds its permits as one that hangs does.
                    let took = Duration::from_millis(outcome.response.duration_ms.into());
                    queue.adjust_concurrency(took < self.node.config.timeout);
                }
                // An extra attempt must not cost the others their connections.
                _ if delivery.is_early_retry() => {}
                _ => queue.adjust_concurrency(false),
            }
        }
        self.pending_outcomes.push(delivery, outcome, urgency);
    }

    /// Forgets an attempt that has no outcome, or whose outcome may not be logged, and pauses its endpoint for `pause`.
    /// If the delivery is still pending in the rows, this leader or the next one reads it again and retries it when it
    /// is due.
    fn abandon_attempt(&mut self, StartedDelivery { endpoint, item, .. }: StartedDelivery, pause: Duration) {
        let Some(queue) = self.scheduler.get(endpoint) else { return };
        queue.abandon_delivery(item);
        if self.phase == LeadershipPhase::Following {
            queue.stop();
            self.scheduler.remove_if_drained(endpoint);
        } else if !pause.is_zero() {
            queue.pause(Instant::now() + pause);
        }
    }

    fn start_report(&mut self, myself: &ActorRef<DispatcherEvent>) {
        let (LeadershipPhase::CatchingUp(term) | LeadershipPhase::Leading(term)) = self.phase else { return };
        let Some(outcomes) = self.pending_outcomes.next_report(Instant::now()) else { return };
        let (node, feed, terms) = (self.node.clone(), self.feed.clone(), self.term.subscribe());
        tokio::spawn(ReportWriter::new(myself.clone()).run(node, feed, term, terms, outcomes));
    }

    fn on_report_finished(&mut self, applied: bool) {
        for reported in self.pending_outcomes.end_report() {
            let endpoint = reported.delivery.endpoint;
            if !applied {
                self.abandon_attempt(reported.delivery, Duration::ZERO);
            } else if let Some(queue) = self.scheduler.get(endpoint) {
                queue.mark_recorded(reported.delivery.item);
                if reported.will_retry {
                    queue.mark_changed();
                }
                if self.phase == LeadershipPhase::Following {
                    queue.stop();
                    self.scheduler.remove_if_drained(endpoint);
                }
            }
            self.scheduler.reschedule(endpoint);
            self.scheduler.release_held_back(endpoint.app);
        }
    }

    fn set_timer(&mut self, myself: &ActorRef<DispatcherEvent>) {
        let times = [self.scheduler.next_timer_at(), self.paused_until, self.pending_outcomes.next_report_at()];
        let Some(at) = times.into_iter().flatten().min() else { return };
        if self.timer.as_ref().is_some_and(|(planned, _)| *planned <= at) {
            return;
        }
        let myself = myself.clone();
        let timer = tokio::spawn(async move {
            sleep_until(at).await;
            let _ = myself.cast(DispatcherEvent::Tick);
        });
        if let Some((_, later)) = self.timer.replace((at, timer.abort_handle())) {
            later.abort();
        }
    }

    fn stop_if_done(&mut self) {
        if self.running == 0
            && self.pending_outcomes.is_empty()
            && let Some(stopped) = self.stopped.take()
        {
            // Sending fails only if the caller has stopped waiting for the shutdown, so the error is ignored.
            let _ = stopped.send(());
        }
    }
}

/// Converts the shard time `due` to an `Instant` for this process's timers, given the current shard time.
fn to_instant(due: ShardTime, now: ShardTime) -> Instant {
    /// A cap that keeps the `Instant` from overflowing. It is longer than any retry delay, and the delivery is simply
    /// checked again then.
    const FAR: Duration = Duration::from_secs(30 * 86_400);
    Instant::now() + Duration::from_micros(due.since_us(now)).min(FAR)
}

/// Takes one token from the rate limits of both the endpoint and its application. If either has none, it takes nothing
/// and returns how long to wait.
fn throttle(
    apps: &mut HashMap<AppId, AppThrottle>,
    queue: &mut EndpointQueue,
    app: AppId,
    since: Instant,
    now: Instant,
) -> Result<(), Duration> {
    let DeliveryRates { endpoint: endpoint_rate, app: app_rate } = queue.rates;
    let own = match endpoint_rate {
        None => {
            queue.throttle = None;
            None
        }
        Some(rate) => Some((queue.throttle.get_or_insert_with(|| Throttle::new(rate, since)), rate)),
    };
    let of_app = app_rate.map(|rate| {
        let app = apps.entry(app).or_insert_with(|| AppThrottle { throttle: Throttle::new(rate, since), used: now });
        app.used = now;
        (&mut app.throttle, rate)
    });
    try_acquire_all(own.into_iter().chain(of_app), now)
}

/// A running delivery attempt. When it is dropped, even by a panic, it notifies the dispatcher and frees its
/// concurrency permit.
struct AttemptTask {
    node: Arc<DispatchContext>,
    actor: ActorRef<DispatcherEvent>,
    delivery: StartedDelivery,
    ended: Option<AttemptResult>,
    _permit: Permit,
    _weight: PayloadBytesGuard,
}

impl AttemptTask {
    async fn run(mut self, feed: Arc<dyn ShardFeed>) {
        let ended = self.node.attempt(&*feed, self.delivery).await;
        self.ended = Some(ended);
    }
}

impl Drop for AttemptTask {
    fn drop(&mut self) {
        self.node.stats.in_flight.sub(1);
        if let Some(ended) = self.ended.take() {
            // The signal is lost if the dispatcher has crashed. That is harmless, because a restarted one reads all due
            // deliveries again.
            let _ = self.actor.cast(DispatcherEvent::Ended(self.delivery, ended));
        }
    }
}

async fn watch_terms(feed: Arc<dyn ShardFeed>, actor: ActorRef<DispatcherEvent>) {
    let mut terms = feed.leader_terms();
    while let Some(term) = terms.next().await {
        if actor.cast(DispatcherEvent::Term(term)).is_err() {
            return;
        }
    }
}

/// Forwards changed endpoints to the actor, and waits for it to receive each set before fetching the next. While the
/// actor is busy, changes collect in the shard's bounded set, and not in the unbounded mailbox.
async fn watch_changed_endpoints(
    feed: Arc<dyn ShardFeed>,
    changes_received: Arc<Notify>,
    actor: ActorRef<DispatcherEvent>,
) {
    while actor.cast(DispatcherEvent::Touched(feed.changed_endpoints().await)).is_ok() {
        changes_received.notified().await;
    }
}
