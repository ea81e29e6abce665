//! Sends commands and queries to the leader of their shard, from any node.
//!
//! It follows changes of the leader, and retries commands that were refused for lack of one. A command that may have
//! been applied is sent again only if its caller knows that it is idempotent.

use std::{
    collections::BTreeMap,
    mem, slice,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};

use onceward_core::{
    cluster::{NodeId, ShardId},
    command::{Command, Reply},
    faults::{self, Fault},
    format::Format,
    limits::{CheckCommand, CheckMode, CheckReply},
    operation::Operation,
    query::{self, Answer, Query},
    rows::RowsError,
};
use onceward_transport::{CallError, Request, TrafficClass};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use crate::{
    actor::{command_queue::PendingCommand, shard_actor::Shard, slot::ReplicaSlot},
    background::run_blocking,
    context::MemberContext,
    protocol::{
        outcome::{CommandOutcome, NotApplied, UNREADABLE},
        pending::{PendingOutcomes, Ticket},
        wire::{self, Method, QueryRequest, QueryResponse, TracedCall},
    },
    routing::{
        forward::{self, BorrowedCheck, Forwarder, not_applied_reason},
        leader_guess::LeaderGuess,
        leader_hint,
        liveness::{Liveness, PendingCall},
    },
};

/// The first backoff between two tries while a shard has no leader. It doubles each time, because an election takes
/// hundreds of milliseconds, and thousands of callers may be waiting for it.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(320);
/// After this long without a reply, a query is retried, unless this node's replica still hears from that leader.
/// Retrying a query is safe, but it goes to the back of the leader's queue.
const QUERY_TRY_MAX: Duration = Duration::from_millis(700);
/// A shard is considered to have lost its quorum when it has had no leader for this many leader leases. An election
/// would have ended by then.
const QUORUM_LOST_AFTER_LEASES: f64 = 1.5;
/// How often one request is still sent to a shard that has lost its quorum, as a half-open circuit breaker does. A node
/// without a replica of the shard has no other way to notice its return.
const PROBE_EVERY: Duration = Duration::from_millis(250);

pub(crate) struct Router {
    pub context: Arc<MemberContext>,
    /// This node's replicas, indexed by shard id.
    slots: Vec<Arc<ReplicaSlot>>,
    forwarder: Forwarder,
    remote: BTreeMap<ShardId, ShardObservations>,
    /// A cached lower bound for the cluster's storage format, which saves most commands from reading it from the system
    /// shard.
    known_format: AtomicU16,
}

/// What this node has learnt about a shard's leader and health from the outcomes of its own calls.
#[derive(Default)]
struct ShardObservations {
    guess: LeaderGuess,
    leaderless: Mutex<Option<LeaderlessPeriod>>,
    liveness: Liveness,
}

/// Since when a shard has had no known leader, and when a request may next test whether it is back.
#[derive(Debug, Clone, Copy)]
struct LeaderlessPeriod {
    since: Instant,
    probe_at: Instant,
}

/// Whether a command was sent again after an unknown outcome, so that an earlier copy may have been applied too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WasResent(pub bool);

/// Whether a command may be sent again after an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    AtMostOnce,
    /// It takes effect once, however often it is applied.
    Idempotent,
}

/// A callback that gets the outcome of each command of a group once, with the command's index.
pub(crate) type OnOutcome<'a> = &'a mut (dyn FnMut(usize, CommandOutcome<Reply>, WasResent) + Send);

/// Where the next try of a command goes: to this node's own replica, to another node, or nowhere while no leader is
/// known.
enum Route {
    Local(Arc<Shard>),
    Remote(NodeId),
    NoLeader,
}

impl Router {
    pub(crate) fn new(context: Arc<MemberContext>, slots: Vec<Arc<ReplicaSlot>>) -> Router {
        let forwarder = Forwarder::new(context.clone());
        let remote = context.manifest.shards().map(|shard| (shard, ShardObservations::default())).collect();
        Router { context, slots, forwarder, remote, known_format: AtomicU16::new(Format::TWO.0) }
    }

    pub(crate) fn local_replica(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.slots.get(usize::from(shard.0))?.get()
    }

    /// Returns this node's replica of the shard, unless it is still moving in or already moving out.
    pub(crate) fn settled_replica(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.local_replica(shard).filter(|local| local.is_settled())
    }

    /// Returns this node's replica of the shard if a call can wait for its changes, instead of polling the leader. That
    /// excludes a replica that is moving in or out, and all replicas of a slow node, because they may lag.
    pub(crate) fn up_to_date_replica(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.settled_replica(shard).filter(|_| !self.context.is_slow())
    }

    pub(crate) fn local_shards(&self) -> impl Iterator<Item = Arc<Shard>> {
        self.slots.iter().filter_map(|slot| slot.get())
    }

    /// Returns the cluster's storage format as far as this node knows. During an upgrade, some data shards may not have
    /// it yet.
    pub(crate) fn cluster_format(&self) -> Format {
        let upgraded = self.local_replica(ShardId::SYSTEM).and_then(|system| system.group.format().ok());
        upgraded.max(Some(self.context.manifest.format)).unwrap_or_default()
    }

    /// Returns whether the cluster has been upgraded to the storage format `needed`, as far as this node knows.
    pub(crate) fn has_format(&self, needed: Format) -> bool {
        if needed.0 <= self.known_format.load(Ordering::Relaxed) {
            return true;
        }
        let format = self.cluster_format();
        self.known_format.fetch_max(format.0, Ordering::Relaxed);
        needed <= format
    }

    /// Fails if a request needs a newer storage format than the cluster has. If this node's knowledge may be stale, the
    /// error is a temporary one.
    pub(crate) fn check_format(&self, needed: Format) -> Result<(), NotApplied> {
        // Above the floor, the system shard is upgraded first. So an upgraded data shard proves the new format, even if
        // this node's replica of the system shard lags.
        let is_upgraded = |shard: Arc<Shard>| shard.group.format().is_ok_and(|format| format >= needed);
        // Each shard enforces the floor by itself.
        if needed <= Format::FLOOR || self.has_format(needed) || self.local_shards().any(is_upgraded) {
            return Ok(());
        }
        let is_up_to_date = |it: Arc<Shard>| it.live_leader().is_some() && it.catch_up.is_reached(&it.group.status());
        Err(match self.local_replica(ShardId::SYSTEM).is_some_and(is_up_to_date) {
            true => NotApplied::NeedsUpgrade { needed, format: self.cluster_format() },
            false => NotApplied::NoQuorum,
        })
    }

    /// Returns the node that probably leads `shard`, or `None` if no leader is known.
    pub(crate) fn believed_leader(&self, shard: ShardId) -> Option<NodeId> {
        let me = self.context.me.node;
        match self.local_replica(shard) {
            Some(local) if local.is_settled() => local.live_leader(),
            Some(local) if local.check_leader().is_ok() => Some(me),
            _ => self.remote.get(&shard)?.guess.leader().filter(|node| *node != me),
        }
    }

    /// Returns the node that a command for `shard` would be sent to now. Without a known leader, that may be just one
    /// of the shard's voters.
    pub(crate) fn first_node_to_try(&self, shard: ShardId) -> Option<NodeId> {
        match self.route(shard, 0) {
            Route::Local(_) => Some(self.context.me.node),
            Route::Remote(node) => Some(node),
            Route::NoLeader => None,
        }
    }

    /// Sends a command to the leader of its shard, and returns the outcome by `deadline`. It retries only after
    /// refusals that are due to a change or a lack of the leader.
    pub(crate) async fn submit<O: Operation>(
        &self,
        shard: ShardId,
        operation: O,
        deadline: Instant,
    ) -> CommandOutcome<O::Reply> {
        self.submit_untyped(shard, &operation.into(), deadline).await.into_typed_reply::<O>()
    }

    /// Works like [`Router::submit`] for a command of any kind, and returns the untyped reply.
    pub(crate) async fn submit_untyped(
        &self,
        shard: ShardId,
        command: &Command,
        deadline: Instant,
    ) -> CommandOutcome<Reply> {
        self.submit_one(shard, command, Delivery::AtMostOnce, deadline).await.0
    }

    /// Works like [`Router::submit`] for an idempotent command, which it also sends again after an unknown outcome. The
    /// second result tells whether it did, in which case an earlier copy may have been applied or may still be.
    pub(crate) async fn submit_idempotent<O: Operation>(
        &self,
        shard: ShardId,
        operation: O,
        deadline: Instant,
    ) -> (CommandOutcome<O::Reply>, WasResent) {
        let (outcome, resent) = self.submit_one(shard, &operation.into(), Delivery::Idempotent, deadline).await;
        (outcome.into_typed_reply::<O>(), resent)
    }

    async fn submit_one(
        &self,
        shard: ShardId,
        command: &Command,
        delivery: Delivery,
        deadline: Instant,
    ) -> (CommandOutcome<Reply>, WasResent) {
        let mut result = (CommandOutcome::Unknown, WasResent(false));
        let on_outcome = &mut |_, outcome, resent| result = (outcome, resent);
        self.submit_group(shard, slice::from_ref(command), delivery, deadline, on_outcome).await;
        result
    }

    /// Sends independent commands to the leader of their shard. They are routed, timed and retried together, but each
    /// has its own outcome.
    pub(crate) async fn submit_group(
        &self,
        shard: ShardId,
        commands: &[Command],
        delivery: Delivery,
        deadline: Instant,
        on_outcome: OnOutcome<'_>,
    ) {
        let mut report = |(index, resent): (usize, WasResent), outcome| match outcome {
            // This copy was refused, but an earlier one may have been applied.
            CommandOutcome::NotApplied(_) if resent.0 => on_outcome(index, CommandOutcome::Unknown, resent),
            outcome => on_outcome(index, outcome, resent),
        };
        let mut unsent = Vec::with_capacity(commands.len());
        for (index, command) in commands.iter().enumerate() {
            match self.check_format(command.required_format()) {
                Ok(()) => unsent.push((index, WasResent(false))),
                Err(why) => report((index, WasResent(false)), CommandOutcome::NotApplied(why)),
            }
        }
        let mut backoff = Backoff::new(deadline);
        while !unsent.is_empty() {
            let (route, sent) = (self.route(shard, backoff.number), mem::take(&mut unsent));
            let (mut pending, mut refusal) = (PendingOutcomes::default(), None);
            for (index, _) in &sent {
                self.send(&route, shard, commands[*index].clone(), pending.add(deadline));
            }
            while let Some(outcomes) = pending.next().await {
                for alike in outcomes.chunk_by(|(_, a), (_, b)| mem::discriminant(a) == mem::discriminant(b)) {
                    self.record_try(shard, &route, &alike[0].1);
                }
                for (at, outcome) in outcomes {
                    match outcome {
                        CommandOutcome::NotApplied(why @ (NotApplied::NotLeader { .. } | NotApplied::NoQuorum)) => {
                            refusal = Some(why);
                            unsent.push(sent[at]);
                        }
                        CommandOutcome::Unknown
                            if delivery == Delivery::Idempotent && Instant::now() + BACKOFF_MIN < deadline =>
                        {
                            unsent.push((sent[at].0, WasResent(true)));
                        }
                        outcome => report(sent[at], outcome),
                    }
                }
            }
            if let Some(why) = refusal {
                // Boxing the rare path keeps this future small.
                if let Err(why) = Box::pin(self.back_off(shard, &route, why, &mut backoff)).await {
                    return unsent.into_iter().for_each(|it| report(it, CommandOutcome::NotApplied(why)));
                }
            } else if !unsent.is_empty() {
                sleep(BACKOFF_MIN).await;
                backoff = Backoff::new(deadline);
            }
        }
    }

    /// Works like [`Router::submit`] for a rate-limit check, which stays borrowed. A remote leader may answer it from
    /// memory. If this node leads, the check goes through the log, because the caller has already tried the memory.
    pub(crate) async fn submit_check(
        &self,
        shard: ShardId,
        check: BorrowedCheck<'_>,
        deadline: Instant,
    ) -> CommandOutcome<CheckReply> {
        let mut backoff = Backoff::new(deadline);
        loop {
            let route = self.route(shard, backoff.number);
            // Boxing the rare paths keeps this future small for the common case, a check that a remote leader answers
            // from memory.
            let outcome = match route {
                Route::Remote(node) => forward::forward_check(&self.context, node, shard, check, deadline).await,
                Route::Local(_) | Route::NoLeader => {
                    let send = |ticket| self.send(&route, shard, check.to_command(), ticket);
                    Box::pin(PendingOutcomes::of_one(deadline, send)).await
                }
            };
            self.record_try(shard, &route, &outcome);
            let CommandOutcome::NotApplied(why) = outcome else { return outcome.into_typed_reply::<CheckCommand>() };
            if let Err(why) = Box::pin(self.back_off(shard, &route, why, &mut backoff)).await {
                return CommandOutcome::NotApplied(why);
            }
        }
    }

    fn send(&self, route: &Route, shard: ShardId, command: Command, ticket: Ticket) {
        match route {
            Route::Local(local) => local.enqueue(command, ticket),
            Route::Remote(node) => self.forwarder.forward(*node, shard, PendingCommand::new(command, ticket)),
            Route::NoLeader => ticket.refuse(NotApplied::NoQuorum),
        }
    }

    /// Updates what is known of the shard's leader, from the outcome of a try. [`Router::back_off`] does it for refusals.
    fn record_try<R>(&self, shard: ShardId, route: &Route, outcome: &CommandOutcome<R>) {
        match (outcome, route) {
            (CommandOutcome::Applied(_), Route::Remote(node)) => {
                self.record_success(shard);
                self.record_leader(shard, *node);
            }
            (CommandOutcome::Applied(_), _) => self.record_success(shard),
            (CommandOutcome::Unknown, Route::Remote(node)) => self.record_node_failure(shard, *node),
            _ => {}
        }
    }

    /// Runs a linearizable read on the shard's leader. Reads have no effect, so it retries until `deadline` after a
    /// lost reply, as well as after a change or a lack of the leader. Other refusals, such as overload, are returned.
    pub(crate) async fn query<A: TryFrom<Answer>>(
        &self,
        shard: ShardId,
        query: Query,
        deadline: Instant,
    ) -> CommandOutcome<A> {
        self.query_untyped(shard, query, deadline).await.downcast()
    }

    /// Works like [`Router::query`], and returns the untyped answer.
    pub(crate) async fn query_untyped(
        &self,
        shard: ShardId,
        query: Query,
        deadline: Instant,
    ) -> CommandOutcome<Answer> {
        if let Err(why) = self.check_format(query.required_format()) {
            return CommandOutcome::NotApplied(why);
        }
        if faults::active(Fault::ReadWithoutReadIndex)
            && let Some(local) = self.local_replica(shard)
        {
            return query_local_stale(&local, &query).await;
        }
        let mut backoff = Backoff::new(deadline);
        loop {
            let route = self.route(shard, backoff.number);
            let outcome = match &route {
                Route::Local(local) => timeout_at(deadline, query_local(local, &query))
                    .await
                    .unwrap_or(CommandOutcome::NotApplied(NotApplied::DeadlinePassed)),
                Route::Remote(node) => self.query_remote(*node, shard, &query, deadline).await,
                Route::NoLeader => CommandOutcome::NotApplied(NotApplied::NoQuorum),
            };
            self.record_try(shard, &route, &outcome);
            let CommandOutcome::NotApplied(why) = outcome else { return outcome };
            if let Err(why) = self.back_off(shard, &route, why, &mut backoff).await {
                return CommandOutcome::NotApplied(why);
            }
        }
    }

    /// Returns whether the shard has had no leader for longer than an election takes, so that callers should fail fast
    /// instead of waiting.
    pub(crate) fn quorum_is_lost(&self, shard: ShardId) -> bool {
        let Some(view) = self.remote.get(&shard) else { return false };
        let local = self.settled_replica(shard);
        let lease = self.context.tuning.timing.leader_lease();
        let lost_after = lease.mul_f64(QUORUM_LOST_AFTER_LEASES);
        // A local replica knows how long the leader has been silent, so no request has to fail first to find out.
        if let Some(silence) = local.as_ref().and_then(|local| local.group.time_since_leader_contact()) {
            return silence > lease + lost_after;
        }
        view.leaderless
            .lock()
            .as_mut()
            .is_some_and(|leaderless| leaderless.should_fail_fast(Instant::now(), lost_after, local.is_none()))
    }

    fn route(&self, shard: ShardId, attempt: u32) -> Route {
        let me = self.context.me.node;
        match self.believed_leader(shard) {
            Some(node) if node == me => self.local_replica(shard).map_or(Route::NoLeader, Route::Local),
            Some(node) => Route::Remote(node),
            None if self.settled_replica(shard).is_some() => Route::NoLeader,
            // This node has no replica that could know the leader, so try the shard's voters round-robin until one
            // names it.
            None => {
                let Some(view) = self.remote.get(&shard) else { return Route::NoLeader };
                let (all, map) = (self.context.layout.borrow().voters(shard), self.context.mesh.map.load());
                // Skip voters with bad links. They are unlikely to lead, and their refusal could take all of the
                // caller's time.
                let may_lead = |voter: &NodeId| map.better_leaders(*voter, &all, all.len() / 2 + 1).is_empty();
                let voters: Vec<NodeId> = all.iter().copied().filter(|voter| *voter != me).filter(may_lead).collect();
                view.guess.next_voter(&voters, attempt).map_or(Route::NoLeader, Route::Remote)
            }
        }
    }

    async fn query_remote(
        &self,
        node: NodeId,
        shard: ShardId,
        query: &Query,
        deadline: Instant,
    ) -> CommandOutcome<Answer> {
        let try_max = if self.settled_replica(shard).is_some() { Duration::MAX } else { QUERY_TRY_MAX };
        let request = Request {
            class: TrafficClass::Data,
            method: Method::Query.code(),
            shard,
            body: wire::encode(&QueryRequest { query: query.clone() }),
            timeout: deadline.saturating_duration_since(Instant::now()).min(try_max),
        };
        let span = forward::forward_span(node);
        let (mut call, mut wait) = (self.context.links.call(node, TracedCall::wrap(&span, request)), QUERY_TRY_MAX);
        let called = loop {
            match timeout(wait, &mut call).await {
                Ok(called) => break called,
                Err(_) if self.believed_leader(shard) == Some(node) => wait = QUERY_TRY_MAX / 8,
                Err(_) => break Err(CallError::TimedOut),
            }
        };
        let answer = match called {
            Ok(body) => wire::decode::<QueryResponse>(&body),
            Err(CallError::Refused { message, .. }) if message == UNREADABLE => {
                return CommandOutcome::NotApplied(NotApplied::Unreadable);
            }
            Err(error) => {
                debug!(%node, %shard, %error, "query not answered");
                if matches!(error, CallError::TimedOut | CallError::Lost(_)) {
                    self.record_node_failure(shard, node);
                }
                let why = not_applied_reason(&error).unwrap_or(NotApplied::NotLeader { hint: None });
                return CommandOutcome::NotApplied(why);
            }
        };
        match answer {
            Ok(QueryResponse::Answer(answer)) => CommandOutcome::Applied(*answer),
            Ok(QueryResponse::NotLeader { hint }) => CommandOutcome::NotApplied(NotApplied::NotLeader { hint }),
            Ok(QueryResponse::NoQuorum) => CommandOutcome::NotApplied(NotApplied::NoQuorum),
            Err(error) => {
                debug!(%node, %shard, error, "query not answered");
                CommandOutcome::NotApplied(NotApplied::NotLeader { hint: None })
            }
        }
    }

    pub(super) fn liveness(&self, shard: ShardId) -> Option<&Liveness> {
        self.remote.get(&shard).map(|view| &view.liveness)
    }

    /// Updates what is known of the shard's leader, from the outcome of a command that the caller has sent by itself.
    pub(crate) fn record_outcome<R>(&self, asked: PendingCall, outcome: &CommandOutcome<R>) {
        match (outcome, asked.leader) {
            (CommandOutcome::Applied(_), _) => self.record_success(asked.shard),
            (CommandOutcome::Unknown, Some(node)) => self.record_node_failure(asked.shard, node),
            _ => {}
        }
    }

    fn record_success(&self, shard: ShardId) {
        if let Some(view) = self.remote.get(&shard) {
            view.liveness.record_reply();
            let mut leaderless = view.leaderless.lock();
            if leaderless.is_some() {
                *leaderless = None;
            }
        }
    }

    fn record_leader(&self, shard: ShardId, node: NodeId) {
        leader_hint::record_serving_leader(node);
        if let Some(view) = self.remote.get(&shard) {
            view.guess.record_served_by(node);
        }
    }

    fn record_node_failure(&self, shard: ShardId, node: NodeId) {
        if let Some(view) = self.remote.get(&shard) {
            view.guess.record_failure(node);
        }
    }

    /// Handles a refused try: it records any leader hint, and waits before the next try. It returns the refusal instead
    /// if a retry can't help or the deadline is too close.
    async fn back_off(
        &self,
        shard: ShardId,
        route: &Route,
        why: NotApplied,
        backoff: &mut Backoff,
    ) -> Result<(), NotApplied> {
        let Some(view) = self.remote.get(&shard) else { return Err(why) };
        backoff.number += 1;
        match why {
            NotApplied::Overloaded
            | NotApplied::DeadlinePassed
            | NotApplied::DiskLow
            | NotApplied::Unreadable
            | NotApplied::NeedsUpgrade { .. } => return Err(why),
            NotApplied::NoQuorum => self.record_leaderless(view),
            NotApplied::NotLeader { hint } => {
                view.guess.apply_hint(if let Route::Remote(asked) = route { Some(*asked) } else { None }, hint);
                match hint {
                    // Follow the hint without a backoff, but only for the first three tries, in case nodes with stale
                    // hints point at each other.
                    Some(_) if backoff.number <= 3 && Instant::now() < backoff.deadline => return Ok(()),
                    Some(_) => {}
                    None => self.record_leaderless(view),
                }
            }
        }
        let delay = backoff.next_delay(Instant::now()).ok_or(NotApplied::NoQuorum)?;
        match self.settled_replica(shard) {
            // Wake up early if a new leader is elected. It may need a moment to become ready, so reset the backoff too.
            Some(local) => {
                if timeout(delay, local.wait_for_leadership_change()).await.is_ok() {
                    backoff.delay = BACKOFF_MIN;
                }
            }
            None => sleep(delay).await,
        }
        Ok(())
    }

    fn record_leaderless(&self, view: &ShardObservations) {
        let now = Instant::now();
        view.leaderless.lock().get_or_insert(LeaderlessPeriod { since: now, probe_at: now });
    }
}

impl LeaderlessPeriod {
    /// Returns whether the shard has had no leader for longer than `lost_after`. With `probed`, it returns false a few
    /// times a second anyway, so that one request tests whether the shard is back.
    fn should_fail_fast(&mut self, now: Instant, lost_after: Duration, probed: bool) -> bool {
        if now - self.since <= lost_after {
            return false;
        }
        if probed && now >= self.probe_at {
            self.probe_at = now + PROBE_EVERY;
            return false;
        }
        true
    }
}

struct Backoff {
    number: u32,
    delay: Duration,
    deadline: Instant,
}

impl Backoff {
    fn new(deadline: Instant) -> Backoff {
        Backoff { number: 0, delay: BACKOFF_MIN, deadline }
    }

    /// Returns the next backoff, or `None` if the deadline leaves no time for another try.
    fn next_delay(&mut self, now: Instant) -> Option<Duration> {
        let left = self.deadline.saturating_duration_since(now).checked_sub(BACKOFF_MIN)?;
        let delay = self.delay.min(left);
        self.delay = (self.delay * 2).min(BACKOFF_MAX);
        Some(delay).filter(|delay| !delay.is_zero())
    }
}

/// Runs a linearizable query on this node's replica. It is refused unless that replica leads the shard.
pub(crate) async fn query_local(shard: &Shard, query: &Query) -> CommandOutcome<Answer> {
    if let Query::Peek(peek) = query
        && peek.request_id.is_none()
        && let Some(reply) = shard.try_check_in_memory(&peek.items, CheckMode::Peek)
    {
        return CommandOutcome::Applied(Answer::Peek(reply));
    }
    if let Err(why) = shard.check_leader() {
        return CommandOutcome::NotApplied(why);
    }
    if let Err(error) = shard.group.read_index().await {
        debug!(shard = %shard.id, %error, "no read index");
        return CommandOutcome::NotApplied(NotApplied::NoQuorum);
    }
    query_local_stale(shard, query).await
}

/// Runs a query on this replica's current rows. The result may be stale unless the caller has confirmed the leadership,
/// as [`query_local`] does.
async fn query_local_stale(shard: &Shard, query: &Query) -> CommandOutcome<Answer> {
    let answer = if let Query::Peek(peek) = query {
        let Some(now) = shard.clock_now() else { return CommandOutcome::NotApplied(NotApplied::NoQuorum) };
        let mut policies = shard.policies.lock();
        // Lock the cache of buckets before reading the rows, so that the cache can't reflect a log entry that the rows
        // lack.
        let buckets = shard.buckets.lock();
        shard.group.read(|rows| peek.answer(rows, &mut policies, Some(&*buckets), now)).map(Answer::Peek)
    } else if query.is_list() {
        let permit = shard.context.list_readers.clone().acquire_owned().await.expect("nobody closes it");
        let (id, group, query) = (shard.id, shard.group.clone(), query.clone());
        let now = shard.clock_now().unwrap_or_default();
        run_blocking(move || {
            // Keep the permit until the list has been read, even if the caller has stopped waiting, because the thread
            // stays busy.
            let _permit = permit;
            group.read(|rows| match &query {
                Query::Purchases(purchases) => purchases.answer(rows, now).map(Answer::Purchases),
                Query::Bans(bans) => bans.answer(rows, now).map(Answer::Bans),
                query => query::answer(id, rows, query),
            })
        })
        .await
    } else {
        shard.group.read(|rows| query::answer(shard.id, rows, query))
    };
    match answer {
        _ if shard.group.has_stopped() => CommandOutcome::NotApplied(NotApplied::NotLeader { hint: None }),
        Ok(answer) => CommandOutcome::Applied(answer),
        // A storage error makes this process exit, so report it as a missing leader, and the caller will retry with the
        // next one.
        Err(RowsError::Storage { .. }) => CommandOutcome::NotApplied(NotApplied::NoQuorum),
        Err(error @ RowsError::Corrupt { .. }) => {
            tracing::error!(shard = %shard.id, %error, "query failed");
            CommandOutcome::NotApplied(NotApplied::Unreadable)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_without_quorum_is_still_probed_by_a_node_that_has_no_replica_of_it() {
        let since = Instant::now();
        let mut leaderless = LeaderlessPeriod { since, probe_at: since };
        let after = Duration::from_secs(2);
        let later = since + after + Duration::from_millis(1);
        assert!(!leaderless.should_fail_fast(since + after, after, true), "an election may be under way");
        assert!(leaderless.should_fail_fast(later, after, false));
        assert!(!leaderless.should_fail_fast(later, after, true), "the probe");
        assert!(leaderless.should_fail_fast(later, after, true));
        assert!(!leaderless.should_fail_fast(later + PROBE_EVERY, after, true));
    }

    #[test]
    fn backoff_doubles_up_to_its_limit_and_leaves_time_for_a_last_try() {
        let now = Instant::now();
        let mut backoff = Backoff::new(now + Duration::from_secs(60));
        let delays: Vec<_> = (0..6).filter_map(|_| backoff.next_delay(now)).map(|delay| delay.as_millis()).collect();
        assert_eq!(delays, [20, 40, 80, 160, 320, 320]);
        let last = backoff.deadline - Duration::from_millis(50);
        assert_eq!(backoff.next_delay(last), Some(Duration::from_millis(30)));
        assert_eq!(backoff.next_delay(backoff.deadline - BACKOFF_MIN), None);
    }
}
