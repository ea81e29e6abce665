//! One shard's Raft group on this node. The rest of the server uses a running replica only through [`Group`].
//!
//! # Problem
//!
//! An acknowledged write must survive the loss of any minority of nodes, and no read may return an older state, even
//! from a leader that has been cut off without knowing it.
//!
//! # Technique
//!
//! openraft runs the Raft protocol. This module connects it to the log, the state machine and the network, and offers
//! three ways to use the shard:
//!
//! - [`Group::propose`] appends an entry, and returns its replies once a majority has it on disk and this replica has
//!   applied it.
//! - [`Group::read_index`] makes a following read linearizable, with one round trip to a majority (Raft's ReadIndex).
//! - [`Group::leadership_proof`] needs no round trip. It relies on a leader lease: for one second after the leader has sent
//!   an append that a majority acknowledges, it may answer from memory. If it sent that append at 5.0 s and got the
//!   acknowledgements at 5.2 s, the lease ends at 6.0 s.
//!
//! # Invariants
//!
//! - An entry is proposed only in the term for which it was built, so a previous leader's timestamp never lands among a
//!   successor's entries.
//! - A proposal is reported as refused only if it can never be applied. Otherwise its outcome is reported as unknown.
//! - A replica that finds that it has lost acknowledged entries exits the process, and marks its data directory so that
//!   it can't start and vote again ([`handlers`]). An operator can turn that off with `node.accept_old_copy`.

mod handlers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use onceward_core::{
    cluster::{MemberId, NodeId, ShardId},
    command::{EntryBatch, Reply},
    faults::{self, Fault},
    format::Format,
    limits::LeadershipProof,
    rows::{ReadRows, RowsError},
    seams::Clock,
    time::{Downtime, ShardTime},
};
use onceward_storage::{FrozenState, LogWriter, Store};
use onceward_tasks::abort_on_panic;
use onceward_transport::Links;
use openraft::{
    EmptyNode, Instant as _, ReadPolicy, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::Instant,
};

use crate::{
    blocking::spawn_blocking_or_inline,
    clock::{GroupClock, StoredClockPair},
    config::GroupConfig,
    error::{ConsensusError, ProposeError, ReadError},
    format1::PostMigrationSync,
    incoming::SnapshotReceiver,
    lagging::LaggingFollowers,
    leadership::{self, Leadership},
    lease::LeaderLease,
    log::RaftLog,
    maintenance, membership,
    network::Network,
    outgoing::OutgoingSnapshots,
    state::{ApplyStats, OnStateChange, Raft, ReplicaState, StateMachine},
    types::{Batch, RaftTypes, ReplySender, member_id},
};

type OnFatal = Arc<dyn Fn(String) + Send + Sync>;

/// The boxed future that a group's asynchronous methods return. An `async fn` would be compiled again in every crate
/// that awaits it, and openraft's generic code would then be almost half of those crates.
pub type GroupFuture<'a, T> = BoxFuture<'a, T>;

/// The largest encoded log entry. It must fit into one frame between nodes, together with the other entries of its
/// append request.
const ENTRY_BYTES_MAX: usize = 4 << 20;

/// A replica's view of its Raft group, for status pages and metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupStatus {
    pub leader: Option<MemberId>,
    pub term: u64,
    /// Whether this replica leads the shard, and has applied an entry of its term.
    pub am_leader: bool,
    pub last_log_index: Option<u64>,
    /// The highest log index that this replica knows to be committed. It is `None` until a leader has been heard from,
    /// and may be far beyond the end of the replica's own log.
    pub committed_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub snapshot_index: Option<u64>,
    pub purged_index: Option<u64>,
    pub voters: BTreeSet<MemberId>,
    pub learners: BTreeSet<MemberId>,
    /// Whether a membership change is under way, during which both the old and the new voters must agree (joint
    /// consensus).
    pub joint: bool,
    /// The total size of the entries that this replica's log still keeps.
    pub log_bytes: u64,
    /// How many changed rows are only in memory, and are not being written to RocksDB yet.
    pub dirty_rows: usize,
}

/// A hash of all of a replica's rows at one log index. Replicas of a shard have equal hashes at equal indexes, unless
/// they have diverged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateHash {
    pub applied_index: u64,
    pub hash: String,
}

/// A handle to one shard's Raft group on this node. Clones share the group, which runs until [`Group::stop`].
#[derive(Clone)]
pub struct Group {
    inner: Arc<GroupInner>,
}

struct GroupInner {
    shard: ShardId,
    me: MemberId,
    raft: Raft,
    store: Arc<dyn Store>,
    log: RaftLog,
    state: Arc<ReplicaState>,
    clock: Arc<GroupClock>,
    incoming: SnapshotReceiver,
    lagging: Arc<LaggingFollowers>,
    outgoing: Arc<OutgoingSnapshots>,
    lease: Arc<LeaderLease>,
    network: Network,
    post_migration_sync: Arc<PostMigrationSync>,
    request_log_purge: Arc<Notify>,
    leadership: Arc<watch::Sender<Leadership>>,
    /// When this replica last received an append or a heartbeat from the current leader.
    last_heard: Mutex<Option<Instant>>,
    started: AtomicBool,
    stopping: Arc<AtomicBool>,
    on_fatal: OnFatal,
    config: GroupConfig,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for GroupInner {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.abort_tasks();
    }
}

impl GroupInner {
    fn abort_tasks(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.iter().for_each(JoinHandle::abort);
    }

    fn has_started(&self) -> bool {
        self.started.load(Ordering::Acquire)
    }
}

impl Group {
    /// Loads the replica from the store. It takes no part in Raft until [`Group::run`]. After a fatal error, the group
    /// calls `on_fatal` with a description, and expects the process to exit.
    pub fn open(
        config: GroupConfig,
        store: Arc<dyn Store>,
        writer: LogWriter,
        links: Arc<dyn Links>,
        clock: Arc<dyn Clock>,
        on_fatal: OnFatal,
    ) -> GroupFuture<'static, Result<Group, ConsensusError>> {
        Box::pin(async move {
            let (shard, me) = (config.shard, config.me);
            let pair = StoredClockPair::read(store.as_ref(), shard)?;
            let lease = Arc::new(LeaderLease::new(Arc::clone(&clock)));
            let clock = Arc::new(GroupClock::new(clock, pair));
            let log = RaftLog::open(shard, me, Arc::clone(&store), writer, Arc::clone(&clock))?;
            let state = Arc::new(ReplicaState::open(&config, Arc::clone(&store))?);
            let lagging = Arc::<LaggingFollowers>::default();
            let outgoing = Arc::new(OutgoingSnapshots::new(config.timing.move_bytes_per_s));
            let post_migration_sync = Arc::new(PostMigrationSync::new(Arc::clone(&state)));
            let network = Network {
                shard,
                me,
                links,
                timing: config.timing.clone(),
                lagging: Arc::clone(&lagging),
                outgoing: Arc::clone(&outgoing),
                lease: Arc::clone(&lease),
                post_migration_sync: Arc::clone(&post_migration_sync),
                clock: Arc::clone(&clock),
                campaign_delay: Arc::default(),
            };
            let raft = Raft::build(
                me.to_u64(),
                config.to_openraft_config()?,
                network.clone(),
                log.clone(),
                StateMachine::new(Arc::clone(&state), log.clone(), Arc::clone(&on_fatal)),
            );
            let opening =
                |detail: String| ConsensusError::Corrupt { what: format!("the group of shard {shard}"), detail };
            let raft = raft.await.map_err(|fatal| opening(fatal.to_string()))?;
            // While starting, openraft has replayed the committed entries, and it assumes that their effects are on
            // disk. So write the changed rows now.
            let written = Arc::clone(&state);
            spawn_blocking_or_inline(move || written.flush()).await.map_err(|error| opening(error.to_string()))??;
            clock.record_stamp(state.last_applied_stamp().map_err(|error| opening(error.to_string()))?);
            let inner = GroupInner {
                shard,
                me,
                incoming: SnapshotReceiver::new(Arc::clone(&state)),
                lagging,
                outgoing,
                lease,
                network,
                post_migration_sync,
                request_log_purge: Arc::default(),
                raft,
                store,
                log,
                state,
                clock,
                leadership: Arc::default(),
                last_heard: Mutex::default(),
                started: AtomicBool::new(false),
                stopping: Arc::default(),
                on_fatal,
                config,
                tasks: Mutex::default(),
            };
            Ok(Group { inner: Arc::new(inner) })
        })
    }

    /// Sets the callback for applied changes that other tasks may be waiting for, which
    /// [`StateChange`](crate::StateChange) lists. Call this once, before the group runs.
    pub fn set_on_change(&self, on_change: OnStateChange) {
        self.inner.state.set_on_change(on_change);
    }

    pub fn shard(&self) -> ShardId {
        self.inner.shard
    }

    pub fn me(&self) -> MemberId {
        self.inner.me
    }

    /// Starts Raft and the group's background tasks. From then on, this replica responds to its peers and may stand for
    /// election.
    pub fn run(&self) {
        let inner = &self.inner;
        if inner.started.swap(true, Ordering::AcqRel) {
            return;
        }
        inner.raft.run();
        let (shard, on_fatal, stopping) = (inner.shard, Arc::clone(&inner.on_fatal), Arc::clone(&inner.stopping));
        let fatal = move |what: String| {
            if !stopping.load(Ordering::Relaxed) {
                on_fatal(format!("shard {shard}: {what}"));
            }
        };
        let (raft, log, state) = (inner.raft.clone(), inner.log.clone(), Arc::clone(&inner.state));
        let on_end = {
            let fatal = fatal.clone();
            move |end| fatal(format!("Raft has ended: {end}"))
        };
        let follow =
            leadership::track_leadership(raft.clone(), state.applied_term(), Arc::clone(&inner.leadership), on_end);
        let lagging = Arc::clone(&inner.lagging);
        let bound = maintenance::purge_log_loop(
            raft,
            log,
            Arc::clone(&state),
            lagging,
            Arc::clone(&inner.request_log_purge),
            inner.config.clone(),
        );
        let behind = maintenance::flush_rows_loop(state, inner.config.flush_after);
        let mut tasks = inner.tasks.lock();
        tasks.push(tokio::spawn(abort_on_panic(follow)));
        tasks.push(tokio::spawn(abort_on_panic({
            let fatal = fatal.clone();
            async move {
                if let Some(error) = bound.await {
                    fatal(error);
                }
            }
        })));
        tasks.push(tokio::spawn(abort_on_panic(async move { fatal(behind.await) })));
    }

    /// Bootstraps a new Raft group with these voters. It is enough to call this on one of them, and it does nothing if
    /// the group exists.
    pub fn initialize(&self, members: BTreeSet<MemberId>) -> GroupFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.check_started()?;
            let stopped = |fatal: openraft::errors::Fatal<RaftTypes>| ConsensusError::Stopped(fatal.to_string());
            if self.inner.raft.is_initialized().await.map_err(stopped)? {
                return Ok(());
            }
            let members: BTreeMap<u64, EmptyNode> = members.iter().map(|id| (id.to_u64(), EmptyNode {})).collect();
            match self.inner.raft.initialize(members).await {
                // `NotAllowed` means that another replica has bootstrapped the group in the meantime, which is just as
                // good.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(RaftError::APIError(
                    error @ (InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_)),
                )) => Err(ConsensusError::Config(error.to_string())),
                Err(RaftError::Fatal(fatal)) => Err(stopped(fatal)),
            }
        })
    }

    /// Appends the batch to the log as one entry, and returns its replies once this replica has applied it. It is
    /// refused unless this replica leads in the batch's term. The batch's timestamp must come from
    /// [`Group::shard_clock`].
    ///
    /// There is no timeout here. If the caller stops waiting, the entry may still be applied.
    pub fn propose(&self, batch: EntryBatch) -> GroupFuture<'_, Result<Vec<Reply>, ProposeError>> {
        Box::pin(async move {
            let (inner, term) = (&self.inner, batch.term);
            let leadership = *inner.leadership.borrow();
            if !leadership.am_leader || leadership.term != term {
                return Err(ProposeError::NotLeader { hint: leadership.leader.filter(|leader| *leader != inner.me) });
            }
            let data = Batch::new(&batch);
            if data.encoded.len() > ENTRY_BYTES_MAX {
                return Err(ProposeError::TooLarge { bytes: data.encoded.len() });
            }
            if faults::refuses_entry() {
                return Err(ProposeError::NotLeader { hint: None });
            }
            let (responder, outcome) = ReplySender::new();
            // Let openraft refuse the write if the term has changed. Another leader may have added entries since, and
            // this entry's timestamp could be too far ahead of theirs.
            if let Err(fatal) = inner.raft.write(data).with_leader(term).responder(responder).await {
                return Err(ProposeError::Unknown(fatal.to_string()));
            }
            // Only `ForwardToLeader` guarantees that the entry will never be applied. `LogEntryDiscarded` also names a
            // new leader, but another replica may still have the entry and commit it.
            match outcome.await {
                Ok(Ok(response)) => Ok(response.data),
                Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                    Err(ProposeError::NotLeader { hint: forward.leader_id.map(member_id) })
                }
                Ok(Err(ClientWriteError::LogEntryDiscarded(_))) => {
                    Err(ProposeError::Unknown("the entry gave way to another leader's".to_owned()))
                }
                Ok(Err(
                    error @ (ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)),
                )) => Err(ProposeError::Unknown(error.to_string())),
                Err(_) => Err(ProposeError::Unknown("the group has stopped".to_owned())),
            }
        })
    }

    /// Returns the replies that these commands would get if they were applied next, without changing anything. Tests
    /// use it to inject the bug of answering before the commit.
    #[cfg(feature = "faults")]
    pub fn dry_run(&self, commands: Vec<onceward_core::command::Command>) -> Option<Vec<Reply>> {
        let (stamp, term) = (self.inner.clock.now()?, self.inner.leadership.borrow().term);
        self.inner.state.dry_run(&EntryBatch { stamp, commands, term }).ok()
    }

    /// Makes the next read linearizable (Raft's ReadIndex). It confirms with a majority that this replica still leads,
    /// and waits until it has applied every write that was acknowledged before the call.
    pub fn read_index(&self) -> GroupFuture<'_, Result<(), ReadError>> {
        Box::pin(async move {
            let inner = &self.inner;
            if !inner.has_started() {
                return Err(ReadError::NotLeader { hint: None });
            }
            let unavailable = |error: &dyn std::fmt::Display| ReadError::Unavailable(error.to_string());
            let confirmed =
                inner.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(|error| match error {
                    RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
                        ReadError::NotLeader { hint: forward.leader_id.map(member_id) }
                    }
                    RaftError::APIError(error @ LinearizableReadError::QuorumNotEnough(_)) => unavailable(&error),
                    RaftError::Fatal(fatal) => unavailable(&fatal),
                })?;
            match confirmed.try_await_ready(&inner.raft, Some(inner.config.timing.election_max)).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(ReadError::Unavailable("the state lags behind the log".to_owned())),
                Err(fatal) => Err(unavailable(&fatal)),
            }
        })
    }

    /// Calls `f` with this replica's current rows, which may be stale unless [`Group::read_index`] was called first. It
    /// doesn't delay the applying of entries, but it blocks its thread, so run a long read through
    /// [`spawn_blocking_or_inline`].
    pub fn read<R>(&self, f: impl FnOnce(&dyn ReadRows) -> R) -> R {
        self.inner.state.read(f)
    }

    /// Looks a row up without touching the disk. Returns `Some(None)` if the row doesn't exist, and `None` on a cache
    /// miss.
    pub fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.inner.state.get_cached(key)
    }

    /// Returns running totals of the time and the RocksDB reads that this replica has spent on applying entries.
    pub fn apply_stats(&self) -> ApplyStats {
        self.inner.state.apply_stats()
    }

    /// Returns the earliest time in the shard's expiry table, when a row must be checked because it may have expired or
    /// its lease may have ended.
    pub fn next_expiry_time(&self) -> Result<Option<ShardTime>, RowsError> {
        self.inner.state.next_expiry_time()
    }

    /// Returns the timestamp of the last applied entry. Unlike [`Group::shard_clock`], it doesn't advance between
    /// entries.
    pub fn last_applied_stamp(&self) -> Result<ShardTime, RowsError> {
        self.inner.state.last_applied_stamp()
    }

    /// Returns a receiver that always has the index of the last applied entry, and is notified when it changes.
    pub fn applied_index(&self) -> watch::Receiver<u64> {
        self.inner.state.applied_index_changes()
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.subscribe()
    }

    /// Returns whether the shard had a working leader within the last `lease`. A follower judges by the last append
    /// that it received, and the leader by the last acknowledgement from a majority.
    pub fn heard_from_leader_within(&self, lease: Duration) -> bool {
        self.time_since_leader_contact().is_some_and(|silence| silence <= lease)
    }

    /// Returns the term and the current shard time if this replica leads and its leader lease is valid, so that it may
    /// answer from memory. One reading of the local clock decides both, so a pause of the process can't separate the
    /// check from the time. On `None`, the caller must go through a majority.
    pub fn leadership_proof(&self) -> Option<LeadershipProof> {
        let inner = &self.inner;
        let now_us = inner.lease.now_us();
        let metrics = inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let (term, voters) = (metrics.current_term, metrics.membership_config.membership().get_joint_config());
        let renewed_us = inner.lease.last_renewal_us(inner.me.to_u64(), term, voters.iter(), now_us)?;
        let now = inner.clock.shard_time_at(now_us)?;
        Some(LeadershipProof { term, now, renewed: ShardTime(now.0.saturating_sub(now_us - renewed_us)) })
    }

    /// Returns how often [`Group::leadership_proof`] has refused because the leader lease had expired, for metrics.
    pub fn lease_expired_count(&self) -> u64 {
        self.inner.lease.expired_count()
    }

    /// Returns how long ago this replica last heard from its leader or, if it leads, from a majority. Returns `None` if
    /// that hasn't happened since it was opened.
    pub fn time_since_leader_contact(&self) -> Option<Duration> {
        let newest_term = self.inner.leadership.borrow().term;
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state == ServerState::Leader && metrics.current_term >= newest_term {
            let mut voters = metrics.membership_config.membership().get_joint_config().iter().flatten();
            let alone = voters.all(|voter| *voter == self.inner.me.to_u64());
            let is_heard = alone || faults::active(Fault::IgnoreLease);
            return if is_heard {
                Some(Duration::ZERO)
            } else {
                metrics.last_quorum_acked.map(|acked| acked.elapsed())
            };
        }
        let last_heard = *self.inner.last_heard.lock();
        last_heard.map(|last_heard| last_heard.elapsed())
    }

    /// Returns the term of the last entry in this replica's log. A reading of the shard clock that is taken afterwards
    /// is no later than that term's last timestamp in this log, plus the time that has really passed since.
    pub fn last_log_term(&self) -> Option<u64> {
        self.inner.log.last_log_id().map(|last| last.leader_id.term)
    }

    /// Returns the index of the last entry in this replica's log. It also works before [`Group::run`].
    pub fn last_log_index(&self) -> Option<u64> {
        self.inner.log.last_log_id().map(|last| last.index)
    }

    /// Returns the current shard time: the timestamp of the last entry or snapshot that arrived from another replica,
    /// plus the local time since. A leader's own entries don't set it. It may run slow, but never fast. After a
    /// restart, it is `None` until such an entry or snapshot arrives, or until [`Group::start_shard_clock`] starts it.
    pub fn shard_clock(&self) -> Option<ShardTime> {
        self.inner.clock.now()
    }

    /// Returns this replica's best estimate of the shard time, which is normally its running clock. After a restart, or
    /// while it catches up from a snapshot or from entries of previous leaders, it estimates from the shard time and
    /// wall-clock time that it had stored before. A clock set from old entries would lack the time since they were
    /// written.
    pub fn estimate_shard_time(&self) -> ShardTime {
        self.inner.clock.estimate_shard_time()
    }

    /// Returns the stored and the current times behind [`Group::estimate_shard_time`], if that estimate rests on the wall
    /// clock alone. That is so if it comes from stored times, and the machine may have rebooted since they were stored.
    pub fn assumed_downtime(&self) -> Option<Downtime> {
        self.inner.clock.assumed_downtime()
    }

    /// Waits until a follower needs a fresh log entry from this leader to set its shard clock by. That happens when it
    /// has caught up from old entries or from a snapshot, whose timestamps are behind.
    pub async fn wait_for_stamp_request(&self) {
        self.inner.clock.stamp_requested().await;
    }

    /// Starts the shard clock on a leader that has none after a restart. It starts at `stamp`, or at the last log
    /// entry's timestamp if that is later.
    pub fn start_shard_clock(&self, stamp: ShardTime) {
        self.inner.clock.start_from_estimate(stamp);
    }

    /// Returns the storage format that this replica's rows have.
    pub fn format(&self) -> Result<Format, RowsError> {
        self.read(|rows| Format::load(rows))
    }

    /// Returns whether the shard was converted from format 1, and still needs [`Group::sync_after_migration`].
    pub fn has_unsynced_replicas(&self) -> bool {
        self.inner.state.is_converted()
    }

    /// Finishes the migration from storage format 1, in which each replica [converts](crate::format1) its own rows. The
    /// leader sends its rows to the other replicas so that all are identical. Returns whether all have them now.
    pub fn sync_after_migration(&self) -> GroupFuture<'_, bool> {
        Box::pin(async move {
            let inner = &self.inner;
            let Leadership { am_leader, term, .. } = *inner.leadership.borrow();
            am_leader && inner.post_migration_sync.send_missing_snapshots(&inner.raft, &inner.network, term).await
        })
    }

    /// Transfers leadership to the best follower on one of these nodes, and waits until another replica leads. It does
    /// nothing if this replica isn't the leader.
    pub fn handover_to<'a>(&'a self, nodes: &'a BTreeSet<NodeId>) -> GroupFuture<'a, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.check_started()?;
            let lease = self.inner.config.timing.election_max;
            membership::transfer_leadership(&self.inner.raft, self.leadership(), lease, |member| {
                nodes.contains(&member.node)
            })
            .await
        })
    }

    /// Sets whether this replica delays standing for election, so that a healthier one is likely to win first.
    pub fn set_delays_campaigns(&self, defers: bool) {
        self.inner.network.campaign_delay.set_delays_campaigns(defers);
    }

    /// Returns whether this replica won the latest election that it knows of, and hasn't resigned. It may still be
    /// unable to serve, for example without a majority.
    pub fn is_elected(&self) -> bool {
        let Leadership { leader, term, .. } = *self.inner.leadership.borrow();
        leader == Some(self.inner.me) && !self.inner.network.campaign_delay.has_resigned(term)
    }

    /// Gives up the leadership, even if no follower can take over at once. It passes to the first of `successors` whose
    /// replica is up to date. If there is none, the other replicas hold an election. It does nothing if this replica
    /// isn't the leader, or if none of `successors` is a voter.
    pub fn resign<'a>(&'a self, successors: &'a [NodeId]) -> GroupFuture<'a, ()> {
        let GroupInner { raft, network, .. } = &*self.inner;
        Box::pin(membership::resign(raft, &network.campaign_delay, network.timing.election_max, successors))
    }

    /// Adds `new` as a learner, which receives all entries but doesn't vote. Only the leader can do this, and repeating
    /// it is harmless.
    pub fn add_learner(&self, new: MemberId) -> GroupFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.check_started()?;
            membership::add_learner(&self.inner.raft, new).await
        })
    }

    /// Replaces the replica `old` with `new`, in the same role. A new voter gets its vote only after it has caught up,
    /// which may take as long as sending a snapshot. Only the leader can do this, and calling it again resumes an
    /// interrupted replacement.
    pub fn replace_member(&self, old: MemberId, new: MemberId) -> GroupFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.check_started()?;
            membership::replace_member(&self.inner.raft, old, new).await
        })
    }

    /// Changes the membership toward these `voters` and `learners`, as far as it can without waiting for a replica to
    /// catch up. Returns whether that membership is committed. Only the leader of `term` can do this, and it must be
    /// among the `voters`.
    pub fn reconcile_members<'a>(
        &'a self,
        term: u64,
        voters: &'a BTreeSet<MemberId>,
        learners: &'a BTreeSet<MemberId>,
    ) -> GroupFuture<'a, Result<bool, ConsensusError>> {
        Box::pin(async move {
            self.check_started()?;
            membership::reconcile_members(
                &self.inner.raft,
                term,
                (voters, learners),
                self.inner.config.timing.election_max,
            )
            .await
        })
    }

    /// Returns the sets of voters of which each must have a majority. There is one set, or two during a membership
    /// change.
    pub fn voter_sets(&self) -> Vec<BTreeSet<MemberId>> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config().iter();
        sets.map(|set| set.iter().copied().map(member_id).collect()).collect()
    }

    /// Returns whether [`Group::stop`] has been called. A stopped replica's rows may be deleted at any moment, so a
    /// read that ends after that must be discarded.
    pub fn has_stopped(&self) -> bool {
        self.inner.stopping.load(Ordering::Relaxed)
    }

    /// Returns the approximate size of this replica's rows on disk.
    pub fn state_bytes(&self) -> u64 {
        self.inner.state.bytes_on_disk()
    }

    pub fn status(&self) -> GroupStatus {
        let inner = &self.inner;
        let Leadership { leader, term, am_leader } = *inner.leadership.borrow();
        let (applied_index, log_bytes, dirty_rows) =
            (inner.state.applied_index(), inner.log.bytes(), inner.state.dirty_rows());
        let metrics = inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (voters, learners, joint) = membership::voters_and_learners(&metrics);
        GroupStatus {
            leader,
            term,
            am_leader,
            last_log_index: metrics.last_log_index,
            committed_index: metrics.cluster_committed.map(|id| id.index),
            applied_index,
            snapshot_index: metrics.snapshot.map(|id| id.index),
            purged_index: metrics.purged.map(|id| id.index),
            voters,
            learners,
            joint,
            log_bytes,
            dirty_rows,
        }
    }

    /// Hashes all of this replica's rows, so that replicas can be compared. Returns the hash with the log index at
    /// which it was taken.
    pub async fn state_hash(&self) -> Result<StateHash, ConsensusError> {
        let state = Arc::clone(&self.inner.state);
        let hashed = spawn_blocking_or_inline(move || state.hash()).await;
        let (applied_index, hash) = hashed.map_err(|error| ConsensusError::Stopped(error.to_string()))??;
        Ok(StateHash { applied_index, hash })
    }

    /// Returns the term and the index of the last applied entry, with a view of the rows at that point that later
    /// entries don't change. It blocks its thread while it writes the cached rows to RocksDB.
    pub fn freeze_state(&self) -> Result<(u64, u64, FrozenState<'_>), ConsensusError> {
        self.inner.state.freeze_with_position()
    }

    /// Returns the total size of the entries that this replica's log still keeps.
    pub fn log_bytes(&self) -> u64 {
        self.inner.log.bytes()
    }

    /// Returns how often this leader has purged log entries that a slow follower still needed, so that it had to get a
    /// snapshot.
    pub fn forced_purges(&self) -> u64 {
        self.inner.lagging.forced_purges()
    }

    /// Returns the replicas to which this leader has recently been unable to send a snapshot, each with the reason.
    pub fn postponed_snapshots(&self) -> Vec<(MemberId, String)> {
        self.inner.lagging.postponed_snapshots()
    }

    /// Returns the replicas that are receiving a snapshot from this leader, each with the bytes sent so far.
    pub fn snapshot_bytes_sent(&self) -> Vec<(MemberId, u64)> {
        Vec::from_iter(self.inner.outgoing.sent_bytes().clone())
    }

    /// Limits the bandwidth of the snapshots for replicas that are moving to a node, including those being sent now.
    /// Snapshots for a voter or for its replacement on the same node are not limited, because the majority may need
    /// them.
    pub fn set_move_rate_limit(&self, bytes_per_s: u64) {
        self.inner.outgoing.set_rate_limit(bytes_per_s);
    }

    /// Asks for old log entries to be purged now, to free disk space. If the disk is nearly full, very few are kept.
    pub fn request_log_purge(&self) {
        self.inner.request_log_purge.notify_one();
    }

    /// Asks Raft to take a snapshot of the applied state, which allows the log before it to be purged.
    pub fn snapshot_now(&self) -> GroupFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.check_started()?;
            let asked = self.inner.raft.trigger().snapshot().await;
            asked.map_err(|fatal| ConsensusError::Stopped(fatal.to_string()))
        })
    }

    /// Stops Raft, and writes the cached rows to disk so that the next start has little to replay. A leader should hand
    /// over first.
    pub fn stop(&self) -> GroupFuture<'_, ()> {
        Box::pin(async move {
            let inner = &self.inner;
            inner.stopping.store(true, Ordering::Relaxed);
            // Wait for openraft's task to end. Its errors were reported when they happened, so the result is ignored.
            drop(inner.raft.shutdown().await);
            inner.abort_tasks();
            inner.incoming.abort_transfer();
            let state = Arc::clone(&inner.state);
            match spawn_blocking_or_inline(move || state.flush()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::warn!(shard = %inner.shard, %error, "applied rows are not written; the log has them")
                }
                Err(error) => {
                    tracing::warn!(shard = %inner.shard, %error, "applied rows are not written; the log has them")
                }
            }
            if let Err(error) = inner.log.sync().await {
                tracing::warn!(shard = %inner.shard, %error, "the clock pair is not stored");
            }
        })
    }

    fn check_started(&self) -> Result<(), ConsensusError> {
        if self.inner.has_started() {
            return Ok(());
        }
        Err(ConsensusError::Unavailable(format!("the group of shard {} isn't started", self.inner.shard)))
    }
}
