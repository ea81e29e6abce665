//! [`Shard`] is the handle through which the rest of the node uses a replica. Its actor turns queued commands into log
//! entries.
//!
//! The actor only decides when to propose an entry, and keeps the timers for background work. Spawned tasks wait for
//! the replication. The queue belongs to [`Shard`] and the state to the Raft group, so both survive a crash of the
//! actor.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use futures::future::join_all;
use onceward_consensus::{ConsensusError, Group, Leadership, ProposeError, StateChange};
use onceward_core::{
    cluster::{MemberId, NodeId, ShardId},
    command::{Command, EntryBatch, Reply},
    faults::{self, Fault},
    format::RaiseFormat,
    limits::{DecodedPolicies, LeaderBuckets},
    placement::ShardIdAndCount,
    rows::RowsError,
    time::ShardTime,
    webhooks::{bounds::ENDPOINTS_MAX, endpoint_count, next_batch_due},
};
use onceward_trace::{Span, SpanKind};
use parking_lot::Mutex;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::{
    sync::{Semaphore, watch},
    task::AbortHandle,
    time::{Instant, timeout},
};
use tracing::{debug, error, warn};

use crate::{
    actor::{
        alarm::MessageTimer,
        catch_up::CatchUpTarget,
        clock,
        command_queue::{CommandQueue, PendingCommand},
        endpoint_changes::EndpointChangeTracker,
        expiry, job_throttle,
        row_watchers::RowWatchers,
    },
    context::MemberContext,
    protocol::{
        outcome::{CommandOutcome, NotApplied},
        pending::{PendingOutcomes, Ticket},
    },
};

/// The retry interval of a leader that needs to log its cached bucket levels or an upgrade, but has lost contact with
/// its majority.
const ENTRY_RETRY: Duration = Duration::from_millis(100);
/// After this long without an outcome of a proposed log entry, its callers are told that the outcome is unknown. Raft
/// may leave it open for much longer.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between a write and the next scan for expired rows, so that rows that expire close together share one log
/// entry. A late deletion is harmless, because commands check expiry times themselves.
const SCAN_DELAY: Duration = Duration::from_millis(100);
/// How soon a leader that has lost its majority scans for expired rows and background work again.
const SCAN_RETRY: Duration = Duration::from_secs(1);
/// The longest interval between two scans for expired rows and background work.
const SCAN_SLEEP_MAX: Duration = Duration::from_secs(3600);

/// The most reads from other nodes that may wait for one shard. The limit is per shard and not per connection, so that
/// a slow shard doesn't block reads of the others.
const PEER_READS_MAX: usize = 2048;

/// This node's replica of a shard: its Raft group, its queue of commands, and the leader's cache of rate-limit buckets.
pub(crate) struct Shard {
    pub id: ShardId,
    pub group: Group,
    pub row_watchers: Arc<RowWatchers>,
    pub endpoint_changes: Arc<EndpointChangeTracker>,
    pub peer_reads: Semaphore,
    /// A cache of decoded policies for peeks, which are checks that take no tokens.
    pub policies: Mutex<DecodedPolicies>,
    /// The cache of rate-limit buckets from which this node answers checks while it leads the shard.
    pub buckets: Arc<Mutex<LeaderBuckets>>,
    /// The Raft term of the log entry that has been proposed but not resolved, or 0 if there is none. It is kept here
    /// so that it survives a crash of the actor.
    in_flight: AtomicU64,
    /// How many handovers are being prepared. No check is answered from memory until this is zero again.
    pub(super) closers: AtomicUsize,
    /// False while this replica is moving onto or off this node.
    is_settled: AtomicBool,
    /// Caches that [`Shard::has_served_format`] was true, because a format is never lowered.
    has_served_format: AtomicBool,
    pub catch_up: CatchUpTarget,
    pub(super) leadership: watch::Receiver<Leadership>,
    queue: CommandQueue,
    actor: ArcSwapOption<ActorRef<ShardMessage>>,
    pub context: Arc<MemberContext>,
}

/// A wake-up for the shard's actor. It carries no data: the actor reads the current state, so a duplicate is harmless.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ShardMessage {
    /// Commands have been queued, or the time at which the cache of buckets needs a log entry has changed.
    Flush,
    /// The proposed log entry was applied or has failed, so the next one may be proposed.
    Proposed,
    /// The shard's leader or term has changed.
    Leadership,
    /// An attempt to recover the shard's clock has ended, successfully or not.
    ClockRecovered,
    /// It is time to look for expired rows and for background jobs with work to do.
    Scan,
    /// The proposed `Expire` commands were applied or have failed.
    Expired,
    /// The proposed batch of background work (`RunBackgroundBatch`) was applied or has failed.
    JobBatchDone,
    /// The cache of buckets needs a log entry now, to write its levels or to start or stop answers from memory.
    EntryDue,
    /// A follower has caught up from old entries, and needs a new one to learn the current shard time.
    StampWanted,
    #[cfg(test)]
    Panic,
    /// Blocks the actor until a test notifies [`RESUMED`].
    #[cfg(test)]
    Stall,
}

#[cfg(test)]
pub(crate) static RESUMED: tokio::sync::Notify = tokio::sync::Notify::const_new();

impl Shard {
    pub(crate) fn new(id: ShardId, group: Group, context: Arc<MemberContext>) -> Arc<Shard> {
        let leadership = group.leadership();
        let (row_watchers, endpoint_changes) = (Arc::<RowWatchers>::default(), Arc::<EndpointChangeTracker>::default());
        let (wake, touch, stats) = (row_watchers.clone(), endpoint_changes.clone(), context.stats.clone());
        let shard_and_count = ShardIdAndCount { shard: id, data_shards: context.manifest.data_shards };
        let buckets = Arc::new(Mutex::new(LeaderBuckets::new(context.entropy.nonce(), shard_and_count)));
        let (led, changes) = (buckets.clone(), leadership.clone());
        group.set_on_change(Box::new(move |moved| {
            if let StateChange::Limits { term, applied } = moved {
                if changes.borrow().am_leader {
                    stats.tokens_debited.add(applied.taken_by_debits);
                }
                let mut led = led.lock();
                led.on_entry_applied(term, applied);
                #[cfg(feature = "faults")]
                crate::actor::unapplied::write_unlogged_flag(id, &led);
                return;
            }
            stats.snapshots_installed.add(u64::from(matches!(moved, StateChange::All)));
            wake.wake(&moved);
            touch.record(&moved);
        }));
        Arc::new(Shard {
            id,
            is_settled: AtomicBool::new(true),
            has_served_format: AtomicBool::new(false),
            catch_up: CatchUpTarget::new(&group),
            group,
            row_watchers,
            endpoint_changes,
            peer_reads: Semaphore::new(PEER_READS_MAX),
            policies: Mutex::default(),
            buckets,
            in_flight: AtomicU64::new(0),
            closers: AtomicUsize::new(0),
            leadership,
            queue: CommandQueue::default(),
            actor: ArcSwapOption::empty(),
            context,
        })
    }

    /// Returns whether the shard has the format from which this node serves it. Until then, its leader proposes only
    /// the upgrade to that format, and for all other purposes counts as not elected yet.
    pub(crate) fn has_served_format(&self) -> bool {
        if self.has_served_format.load(Ordering::Acquire) {
            return true;
        }
        let has_format = self.group.format().is_ok_and(|format| format >= self.context.served_format());
        self.has_served_format.fetch_or(has_format, Ordering::AcqRel) || has_format
    }

    /// Checks that this node may accept commands and reads, and do the shard's background work.
    pub(crate) fn check_leader(&self) -> Result<(), NotApplied> {
        self.check_raft_leader()?;
        if self.has_served_format() { Ok(()) } else { Err(NotApplied::NoQuorum) }
    }

    /// Checks that this node leads the shard, and that a majority has recently confirmed that.
    fn check_raft_leader(&self) -> Result<(), NotApplied> {
        let leadership = *self.leadership.borrow();
        if !leadership.am_leader {
            let hint = leadership.leader.map(|member| member.node).filter(|node| *node != self.context.me.node);
            return Err(NotApplied::NotLeader { hint });
        }
        if self.group.heard_from_leader_within(self.context.tuning.timing.leader_lease()) {
            Ok(())
        } else {
            Err(NotApplied::NoQuorum)
        }
    }

    /// Returns false while this replica is moving onto or off this node. It may then hear nothing from the leader
    /// although the shard has one.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_settled(&self, is_settled: bool) {
        if self.is_settled.swap(is_settled, Ordering::Relaxed) && !is_settled {
            self.row_watchers.wake(&StateChange::All);
        }
    }

    /// Logs the checks that were answered from memory, and then transfers leadership to one of these nodes.
    pub(crate) async fn hand_over_to(&self, nodes: &BTreeSet<NodeId>) -> Result<(), ConsensusError> {
        let _closed = self.suspend_memory_checks().await;
        self.hand_over_while_suspended(nodes).await
    }

    /// Transfers leadership to one of these nodes, after the caller has logged the checks answered from memory. A node
    /// that is slow, badly connected or damaged is chosen only if no other can take over.
    pub(crate) async fn hand_over_while_suspended(&self, nodes: &BTreeSet<NodeId>) -> Result<(), ConsensusError> {
        let mut preferred = &self.eligible_leaders(nodes) - &self.context.speeds.slow();
        preferred.retain(|node| {
            !self.context.mesh.map.load().node_health_matches(*node, |health| health.damaged_file.is_some())
        });
        match self.group.handover_to(&preferred).await {
            Err(ConsensusError::Unavailable(_)) => self.group.handover_to(nodes).await,
            handed => handed,
        }
    }

    /// Filters out the nodes that are so slow or so badly connected that they would pass the leadership on again.
    pub(crate) fn eligible_leaders(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        nodes.iter().copied().filter(|node| self.better_leaders(*node).is_empty()).collect()
    }

    /// Returns the voters that reach a majority much faster than `node` does, and so should lead instead of it.
    pub(crate) fn better_leaders(&self, node: NodeId) -> BTreeSet<NodeId> {
        let map = self.context.mesh.map.load();
        let in_set =
            |set: BTreeSet<MemberId>| map.better_leaders(node, &self.nodes_of_current_voters(&set), set.len() / 2 + 1);
        self.group.voter_sets().into_iter().flat_map(in_set).collect()
    }

    /// Returns the other voters that a damaged leader can hand over to: those that report no damage, and wouldn't pass
    /// the leadership on again.
    pub(crate) fn healthy_successors(&self) -> BTreeSet<NodeId> {
        let map = self.context.mesh.map.load();
        let is_healthy = |node: &NodeId| {
            *node != self.context.me.node
                && !map.node_health_matches(*node, |it| it.damaged_file.is_some() || it.declines_shards)
        };
        self.eligible_leaders(
            &self
                .group
                .voter_sets()
                .iter()
                .flat_map(|set| self.nodes_of_current_voters(set))
                .filter(is_healthy)
                .collect(),
        )
    }

    /// Returns the nodes of these voters. It skips a voter whose node has been replaced, because the new process there
    /// can't vote in its place yet.
    fn nodes_of_current_voters(&self, voters: &BTreeSet<MemberId>) -> Vec<NodeId> {
        let layout = self.context.layout();
        let exists =
            |voter: &&MemberId| layout.nodes.get(&voter.node).is_some_and(|it| it.entry.generation <= voter.generation);
        voters.iter().filter(exists).map(|voter| voter.node).collect()
    }

    /// Returns the shard's leader, if this replica has recently heard from it.
    pub(crate) fn live_leader(&self) -> Option<NodeId> {
        let leader = self.leadership.borrow().leader?;
        self.group.heard_from_leader_within(self.context.tuning.timing.leader_lease()).then_some(leader.node)
    }

    /// Waits until the shard's leader or Raft term changes.
    pub(crate) async fn wait_for_leadership_change(&self) {
        let mut leadership = self.leadership.clone();
        leadership.mark_unchanged();
        // The watch fails only if the Raft group has stopped. Then no change will ever come, so wait forever.
        if leadership.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// Queues `command` as [`Shard::enqueue`] does, and waits for its outcome until `deadline`.
    pub(crate) async fn execute(&self, command: Command, deadline: Instant) -> CommandOutcome<Reply> {
        PendingOutcomes::of_one(deadline, |ticket| self.enqueue(command, ticket)).await
    }

    /// Queues `command` for this shard's log. It is refused unless this node leads the shard. For a rate-limit check,
    /// try [`Shard::try_check_in_memory`] first, which needs no log entry.
    pub(crate) fn enqueue(&self, command: Command, mut ticket: Ticket) {
        if let Err(why) = self.check_leader().and_then(|()| self.context.disk.check_command_allowed(&command)) {
            return ticket.refuse(why);
        }
        if matches!(command, Command::Check(_)) {
            self.context.stats.checks_logged_first.add(1);
        }
        ticket.span = Span::child("log", SpanKind::Internal);
        ticket.span.set_attribute("onceward.shard", i64::from(self.id.0));
        let rows = self.estimate_rows_written(&command);
        match self.queue.push(PendingCommand::new(command, ticket), rows) {
            Ok(true) => self.notify_actor(ShardMessage::Flush),
            Ok(false) => {}
            Err(_) => self.context.stats.refused_overloaded.add(1),
        }
    }

    /// Claims the right to propose a log entry in `term`, or returns false if one of that term is still unresolved.
    /// Only one may be open at a time, because if Raft refuses it, the next entry must carry its cached bucket levels.
    fn try_claim_proposal(&self, term: u64) -> bool {
        self.in_flight.swap(term, Ordering::AcqRel) != term || faults::active(Fault::TwoEntriesInFlight)
    }

    /// Estimates how many rows a command will write, for the fairness of the queue. Publishing a message writes rows
    /// for each endpoint of its application.
    fn estimate_rows_written(&self, command: &Command) -> usize {
        // Treat expiry as a small command, because it paces itself. As a large one it would take turns with all
        // callers, and many callers could starve it.
        if matches!(command, Command::Expire { .. }) {
            return 0;
        }
        let endpoints = command.publish_target_app().map_or(0, |app| {
            let found = self.group.read(|rows| endpoint_count(rows, &app));
            // If the endpoints can't be counted, assume the maximum. Applying the command will report the error.
            found.unwrap_or(ENDPOINTS_MAX as usize)
        });
        command.rows_estimate(endpoints)
    }

    /// Returns how long the oldest expired row has waited for its deletion. Returns `None` if no row has expired, or if
    /// this node doesn't lead the shard.
    pub(crate) fn expiry_lag(&self) -> Option<Duration> {
        self.check_leader().ok()?;
        let (now, due) = (self.group.shard_clock()?, self.group.next_expiry_time().ok()??);
        (due < now).then(|| Duration::from_micros(now.since_us(due)))
    }

    /// Returns how long the oldest due period of a quota has waited to be closed.
    pub(crate) fn closing_lag(&self) -> Option<Duration> {
        let now = self.group.shard_clock()?;
        self.group.read(|rows| onceward_core::limits::closing_lag_ms(rows, now)).ok().map(Duration::from_millis)
    }

    /// Returns the current shard time. After a restart that is `None`, and this call makes a leader start to recover
    /// its clock from the other replicas.
    pub(crate) fn clock_now(&self) -> Option<ShardTime> {
        let now = self.group.shard_clock();
        if now.is_none() {
            self.notify_actor(ShardMessage::Scan);
        }
        now
    }

    /// Returns how many commands are queued for the log.
    pub(crate) fn queue_len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn notify_actor(&self, message: ShardMessage) {
        if let Some(actor) = self.actor.load().as_ref() {
            // The message is lost if the actor has just crashed. That is harmless, because a restarted actor checks all
            // its state.
            let _ = actor.cast(message);
        }
    }

    #[cfg(test)]
    pub(crate) fn actor_id(&self) -> Option<ractor::ActorId> {
        self.actor.load().as_ref().map(|actor| actor.get_id())
    }

    pub(crate) fn set_actor(&self, actor: ActorRef<ShardMessage>) {
        self.actor.store(Some(Arc::new(actor)));
        self.notify_actor(ShardMessage::Leadership);
    }
}

/// The stateless ractor behaviour of a shard's actor. The state is in [`ShardActorState`].
pub(crate) struct ShardActor;

pub(crate) struct ShardActorState {
    shard: Arc<Shard>,
    /// The Raft term of the last entry that this actor proposed. It is reset to `None` when a follower needs a new
    /// entry to set its clock. If it isn't the current term, the leader proposes an entry even without commands, so
    /// that all replicas learn of the leader and its time.
    stamped_term: Option<u64>,
    entry_due: MessageTimer,
    /// Set while a task is querying the other replicas for the shard's time.
    recovering_clock: bool,
    expiry: expiry::ExpiryThrottle,
    job_throttle: job_throttle::JobThrottle,
    next_scan: MessageTimer,
    leadership_watch: AbortHandle,
}

impl Actor for ShardActor {
    type Msg = ShardMessage;
    type State = ShardActorState;
    type Arguments = Arc<Shard>;

    async fn pre_start(
        &self,
        myself: ActorRef<ShardMessage>,
        shard: Arc<Shard>,
    ) -> Result<ShardActorState, ActorProcessingErr> {
        let (group, mut leadership) = (shard.group.clone(), shard.group.leadership());
        let watch = tokio::spawn(async move {
            loop {
                let message = tokio::select! {
                    Ok(()) = leadership.changed() => ShardMessage::Leadership,
                    () = group.wait_for_stamp_request() => ShardMessage::StampWanted,
                };
                if myself.cast(message).is_err() {
                    return;
                }
            }
        });
        let job_throttle = job_throttle::JobThrottle::new(Instant::now(), shard.context.tuning.job_rate);
        Ok(ShardActorState {
            shard,
            stamped_term: None,
            entry_due: MessageTimer::new(ShardMessage::EntryDue),
            recovering_clock: false,
            expiry: expiry::ExpiryThrottle::new(Instant::now()),
            job_throttle,
            next_scan: MessageTimer::new(ShardMessage::Scan),
            leadership_watch: watch.abort_handle(),
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<ShardMessage>,
        message: ShardMessage,
        state: &mut ShardActorState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            ShardMessage::Flush => {
                // Yield once, so that commands that other tasks are about to queue get into the same log entry.
                tokio::task::yield_now().await;
                state.propose_queued_commands(&myself);
            }
            ShardMessage::EntryDue => {
                state.entry_due.clear();
                state.propose_queued_commands(&myself);
            }
            ShardMessage::StampWanted => {
                state.stamped_term = None;
                state.propose_queued_commands(&myself);
            }
            ShardMessage::Proposed => {
                state.propose_queued_commands(&myself);
                state.next_scan.schedule_within(SCAN_DELAY, &myself);
            }
            ShardMessage::Leadership => {
                let term = state.shard.leadership.borrow().term;
                state.shard.buckets.lock().enter_term(term);
                state.propose_queued_commands(&myself);
                state.next_scan.schedule_within(SCAN_DELAY, &myself);
            }
            ShardMessage::ClockRecovered => {
                state.recovering_clock = false;
                state.propose_queued_commands(&myself);
            }
            ShardMessage::Scan => {
                state.next_scan.clear();
                state.run_due_background_work(&myself)?;
            }
            ShardMessage::Expired => {
                let delay = state.expiry.end_step(Instant::now(), state.shard.group.apply_stats().expiry_time);
                state.next_scan.schedule_within(delay, &myself);
            }
            ShardMessage::JobBatchDone => {
                let delay = state.job_throttle.end_batch(Instant::now());
                state.next_scan.schedule_within(delay, &myself);
            }
            #[cfg(test)]
            ShardMessage::Panic => panic!("asked to by a test"),
            #[cfg(test)]
            ShardMessage::Stall => RESUMED.notified().await,
        }
        Ok(())
    }
}

impl Drop for ShardActorState {
    fn drop(&mut self) {
        self.leadership_watch.abort();
    }
}

impl ShardActorState {
    /// Proposes the queued commands as one log entry, unless an entry is still unresolved. Whenever it leaves commands
    /// queued, a `Proposed`, `ClockRecovered`, `Leadership` or `EntryDue` message is certain to call it again.
    fn propose_queued_commands(&mut self, myself: &ActorRef<ShardMessage>) {
        let leadership = *self.shard.leadership.borrow();
        let wants_stamp = leadership.am_leader && self.stamped_term != Some(leadership.term);
        let is_due = leadership.am_leader && (!self.shard.has_served_format() || self.is_entry_due(myself));
        if self.shard.queue.len() == 0 && !wants_stamp && !is_due {
            return;
        }
        if let Err(why) = self.shard.check_raft_leader() {
            self.shard.queue.refuse_all(why);
            if is_due {
                self.entry_due.schedule_within(ENTRY_RETRY, myself);
            }
            return;
        }
        if self.shard.group.shard_clock().is_none() {
            self.recover_clock(myself);
            return;
        }
        if !self.shard.try_claim_proposal(leadership.term) {
            return;
        }
        self.stamped_term = Some(leadership.term);
        let jobs = self.shard.queue.take_batch(Instant::now());
        let in_flight = InFlightEntryGuard { shard: self.shard.clone(), term: leadership.term };
        tokio::spawn(propose(in_flight, jobs));
    }

    /// Returns whether the cache of buckets needs a log entry now. If it needs one later, this sets a timer for then.
    fn is_entry_due(&mut self, myself: &ActorRef<ShardMessage>) -> bool {
        let due = self.shard.buckets.lock().next_entry_deadline();
        let Some((due, now)) = due.zip(self.shard.group.shard_clock()) else { return false };
        if due > now {
            self.entry_due.schedule_within(Duration::from_micros(due.since_us(now)), myself);
        }
        due <= now
    }

    fn recover_clock(&mut self, myself: &ActorRef<ShardMessage>) {
        if std::mem::replace(&mut self.recovering_clock, true) {
            return;
        }
        let (shard, notify) = (self.shard.clone(), NotifyOnDrop::new(myself, ShardMessage::ClockRecovered));
        tokio::spawn(async move {
            clock::recover(&shard.group, shard.id, &shard.context).await;
            drop(notify);
        });
    }

    /// On the leader, proposes the deletion of expired rows and the next batch of background work, and schedules the
    /// next scan.
    fn run_due_background_work(&mut self, myself: &ActorRef<ShardMessage>) -> Result<(), ActorProcessingErr> {
        match self.shard.check_leader() {
            Ok(()) => {}
            // Nothing wakes the actor when the majority comes back, so poll for that.
            Err(NotApplied::NoQuorum) => {
                self.next_scan.schedule_within(SCAN_RETRY, myself);
                return Ok(());
            }
            Err(_) => return Ok(()),
        }
        let Some(now) = self.shard.group.shard_clock() else {
            self.recover_clock(myself);
            self.next_scan.schedule_within(SCAN_DELAY, myself);
            return Ok(());
        };
        self.expire_if_due(now, myself)?;
        self.run_job_batch_if_due(now, myself)?;
        Ok(())
    }

    /// Returns whether background work may start now: it must be `due`, and its throttle must require no `delay`.
    /// Otherwise this schedules a scan for the time when it may.
    fn check_due_or_schedule(
        &mut self,
        due: ShardTime,
        now: ShardTime,
        delay: Duration,
        myself: &ActorRef<ShardMessage>,
    ) -> bool {
        let wait = Duration::from_micros(due.since_us(now)).max(delay);
        if !wait.is_zero() {
            self.next_scan.schedule_within(wait.clamp(Duration::from_millis(1), SCAN_SLEEP_MAX), myself);
        }
        wait.is_zero()
    }

    fn expire_if_due(&mut self, now: ShardTime, myself: &ActorRef<ShardMessage>) -> Result<(), RowsError> {
        if !self.expiry.is_step_running()
            && let Some(due) = self.shard.group.next_expiry_time()?
            && self.check_due_or_schedule(due, now, self.expiry.time_until_next_step(Instant::now()), myself)
        {
            let late = Duration::from_micros(now.since_us(due));
            let rows = self.expiry.begin_step(late, Instant::now(), self.shard.group.apply_stats().expiry_time);
            self.spawn_background_commands(
                expiry::expire_commands(now, rows),
                NotifyOnDrop::new(myself, ShardMessage::Expired),
            );
        }
        Ok(())
    }

    fn run_job_batch_if_due(&mut self, now: ShardTime, myself: &ActorRef<ShardMessage>) -> Result<(), RowsError> {
        if !self.job_throttle.is_batch_running()
            && let Some(due) = self.shard.group.read(|rows| next_batch_due(rows))?
            && self.check_due_or_schedule(due, now, self.job_throttle.time_until_next_batch(Instant::now()), myself)
        {
            self.job_throttle.begin_batch(Instant::now());
            self.spawn_background_commands(
                vec![Command::RunBackgroundBatch],
                NotifyOnDrop::new(myself, ShardMessage::JobBatchDone),
            );
        }
        Ok(())
    }

    /// Runs the shard's own background commands in a separate task, and notifies the actor through `then` when they
    /// have ended.
    fn spawn_background_commands(&self, commands: Vec<Command>, then: NotifyOnDrop) {
        let shard = self.shard.clone();
        tokio::spawn(async move {
            let deadline = Instant::now() + PROPOSAL_TIMEOUT;
            for outcome in join_all(commands.into_iter().map(|command| shard.execute(command, deadline))).await {
                debug!(shard = %shard.id, ?outcome, "handled what was due");
                if let CommandOutcome::Applied(Reply::Expire { removed }) = outcome {
                    shard.context.stats.rows_expired.add(removed.into());
                }
            }
            drop(then);
        });
    }
}

/// A guard that sends a message to the actor when it is dropped. So the actor learns that a task has ended even if that
/// task panics.
struct NotifyOnDrop {
    actor: ActorRef<ShardMessage>,
    message: ShardMessage,
}

impl NotifyOnDrop {
    fn new(actor: &ActorRef<ShardMessage>, message: ShardMessage) -> NotifyOnDrop {
        NotifyOnDrop { actor: actor.clone(), message }
    }
}

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        // The message is lost if the actor has crashed. That is harmless, because a restarted actor checks all its
        // state.
        let _ = self.actor.cast(self.message);
    }
}

/// A guard for the one log entry that has been proposed but not resolved. Dropping it lets the actor propose the next.
struct InFlightEntryGuard {
    shard: Arc<Shard>,
    term: u64,
}

impl Drop for InFlightEntryGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // After a panic, the cached bucket levels may be marked as sent although no entry has them. Continuing
            // could admit too much, so exit the process.
            let shard = self.shard.id;
            (self.shard.context.on_fatal)(format!("the task that proposed an entry of shard {shard} panicked"));
        }
        // Clear the marker only if it is still ours. A later term may have set its own.
        let _ = self.shard.in_flight.compare_exchange(self.term, 0, Ordering::AcqRel, Ordering::Relaxed);
        self.shard.notify_actor(ShardMessage::Proposed);
    }
}

/// Proposes the commands as one log entry, and sends each caller its outcome. The entry gets its timestamp here, after
/// all its commands have arrived, so that none is decided at a time before it was sent.
async fn propose(in_flight: InFlightEntryGuard, jobs: Vec<PendingCommand>) {
    let (shard, term) = (&in_flight.shard, in_flight.term);
    let (mut commands, mut tickets) = (Vec::with_capacity(jobs.len() + 1), Vec::with_capacity(jobs.len()));
    for job in jobs {
        commands.push(job.command);
        tickets.push(job.ticket);
    }
    let stats = &shard.context.stats;
    stats.entries_proposed.add(1);
    stats.commands_proposed.add(commands.len() as u64);
    #[cfg(feature = "faults")]
    if faults::active(Fault::AnswerBeforeApply)
        && let Some(foreseen) = shard.group.dry_run(commands.clone())
    {
        for (ticket, foreseen) in tickets.drain(..).zip(foreseen) {
            ticket.report(CommandOutcome::Applied(foreseen));
        }
    }
    let batch = if shard.has_served_format() {
        shard.build_log_entry(commands, term)
    } else {
        debug_assert!(commands.is_empty(), "the queue takes no command before the upgrade");
        let commands = vec![RaiseFormat { to: shard.context.served_format() }.into()];
        shard.group.shard_clock().map(|stamp| EntryBatch { stamp, commands, term })
    };
    let Some(batch) = batch else {
        // Without the shard's clock nothing is proposed. `flush` has checked the clock, so this is only a safeguard.
        return tickets.into_iter().for_each(|ticket| ticket.refuse(NotApplied::NoQuorum));
    };
    let (began, mut proposal) = (Instant::now(), shard.group.propose(batch));
    let outcome = match timeout(PROPOSAL_TIMEOUT, &mut proposal).await {
        Ok(outcome) => outcome,
        Err(_) => {
            warn!(shard = %shard.id, "an entry was not resolved in {PROPOSAL_TIMEOUT:?}");
            tickets.drain(..).for_each(|ticket| ticket.report(CommandOutcome::Unknown));
            proposal.await
        }
    };
    let refuse_with = match outcome {
        Ok(applied) => {
            stats.commit_times.observe(began.elapsed());
            let applied: Vec<Reply> = applied.into_iter().filter(|reply| *reply != Reply::AnswerAhead).collect();
            if !tickets.is_empty() && applied.len() != tickets.len() {
                error!(shard = %shard.id, expected = tickets.len(), got = applied.len(), "apply answered another number of commands");
                return tickets.into_iter().for_each(|ticket| ticket.report(CommandOutcome::Unknown));
            }
            for (ticket, applied) in tickets.into_iter().zip(applied) {
                ticket.report(CommandOutcome::Applied(applied));
            }
            return;
        }
        Err(ProposeError::Unknown(why)) => {
            warn!(shard = %shard.id, why, "an entry's outcome is unknown");
            return tickets.into_iter().for_each(|ticket| ticket.report(CommandOutcome::Unknown));
        }
        Err(ProposeError::NotLeader { hint }) => NotApplied::NotLeader { hint: hint.map(|member| member.node) },
        Err(ProposeError::TooLarge { bytes }) => {
            error!(shard = %shard.id, bytes, "a batch was larger than its size estimate");
            NotApplied::Overloaded
        }
    };
    shard.buckets.lock().on_entry_refused(term);
    tickets.into_iter().for_each(|ticket| ticket.refuse(refuse_with));
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    /// A test actor that forwards every message to a channel.
    struct RecordingActor(mpsc::UnboundedSender<ShardMessage>);

    impl Actor for RecordingActor {
        type Msg = ShardMessage;
        type State = ();
        type Arguments = ();

        async fn pre_start(&self, _: ActorRef<ShardMessage>, (): ()) -> Result<(), ActorProcessingErr> {
            Ok(())
        }

        async fn handle(
            &self,
            _: ActorRef<ShardMessage>,
            message: ShardMessage,
            (): &mut (),
        ) -> Result<(), ActorProcessingErr> {
            Ok(self.0.send(message)?)
        }
    }

    #[tokio::test]
    async fn actor_is_notified_of_the_end_of_a_task_even_if_the_task_panics() {
        let (sender, mut heard) = mpsc::unbounded_channel();
        let (actor, _) = Actor::spawn(None, RecordingActor(sender), ()).await.unwrap();
        let notify = NotifyOnDrop::new(&actor, ShardMessage::Proposed);
        let crashed = tokio::spawn(async move {
            let _notify = notify;
            panic!("asked to by a test");
        });
        assert!(crashed.await.is_err());
        assert!(matches!(heard.recv().await, Some(ShardMessage::Proposed)));
    }
}
