//! This module holds a shard's Raft group on this node, which is the API that the shard crate uses.

mod answering;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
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
    limits::Leading,
    rows::{ReadRows, RowsError},
    seams::Clock,
    time::{Downtime, ShardTime},
};
use onceward_storage::{FrozenState, LogWriter, Store};
use onceward_tasks::vital;
use onceward_transport::Links;
use openraft::{
    EmptyNode, Instant as _, ReadPolicy, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError},
};
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::Instant,
};

use crate::{
    aside::aside,
    clock::{GroupClock, StoredPair},
    config::GroupConfig,
    error::{ConsensusError, ProposeError, ReadError},
    format1::Equalizer,
    incoming::Incoming,
    lagging::Lagging,
    leadership::{self, Leadership},
    lease::Lease,
    log::Log,
    maintenance, membership,
    network::Network,
    outgoing::Outgoing,
    state::{ApplyStats, OnMoved, Raft, ReplicaState, StateMachine},
    types::{Batch, ReplyPort, Types, member},
};

type OnFatal = Arc<dyn Fn(String) + Send + Sync>;

/// A group's asynchronous methods return this boxed future. openraft is generic throughout, and the body of an
/// `async fn` is compiled into each crate that awaits it. Without the box, that would be almost half of such a crate's
/// code.
pub type Operation<'a, T> = BoxFuture<'a, T>;

/// An encoded batch may be at most this long. An append request carries one such entry on top of a bounded number of
/// bytes, and it has to fit into a peer frame.
const ENTRY_BYTES_MAX: usize = 4 << 20;

/// This describes a group's current state for status pages and metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupStatus {
    pub leader: Option<MemberId>,
    pub term: u64,
    /// This has the same meaning as [`Leadership::am_leader`].
    pub am_leader: bool,
    pub last_log_index: Option<u64>,
    /// This is the last index that a majority has, as far as this process has heard. It is `None` until there is a
    /// leader, and it may be far beyond the end of this member's log.
    pub committed_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub snapshot_index: Option<u64>,
    pub purged_index: Option<u64>,
    pub voters: BTreeSet<MemberId>,
    pub learners: BTreeSet<MemberId>,
    /// This is true during a membership change, when two sets of voters have to agree.
    pub joint: bool,
    /// The entries in this member's log take this many bytes.
    pub log_bytes: u64,
    /// This many rows are applied and not yet being flushed.
    pub dirty_rows: usize,
}

/// This is the hash of a member's state at a log index. All members have the same hash at the same index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateHash {
    pub applied_index: u64,
    pub hash: String,
}

/// This is a shard's Raft group on this node. Clones are handles to the same group, which runs until [`Group::stop`].
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

struct Inner {
    shard: ShardId,
    me: MemberId,
    raft: Raft,
    store: Arc<dyn Store>,
    log: Log,
    state: Arc<ReplicaState>,
    clock: Arc<GroupClock>,
    incoming: Incoming,
    lagging: Arc<Lagging>,
    outgoing: Arc<Outgoing>,
    lease: Arc<Lease>,
    network: Network,
    equalizer: Arc<Equalizer>,
    cut_log: Arc<Notify>,
    leadership: Arc<watch::Sender<Leadership>>,
    /// This is when this member last got an append from the newest leader.
    heard: Mutex<Option<Instant>>,
    started: AtomicBool,
    stopping: Arc<AtomicBool>,
    on_fatal: OnFatal,
    config: GroupConfig,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.abort_tasks();
    }
}

impl Inner {
    fn abort_tasks(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock().expect("no code panics while it holds the tasks"));
        tasks.iter().for_each(JoinHandle::abort);
    }

    fn started(&self) -> bool {
        self.started.load(Ordering::Acquire)
    }
}

impl Group {
    /// Opens the group from the store. [`Group::run`] starts it. After a fatal error the group calls `on_fatal` with a
    /// message that says what broke and where, and the process is then expected to end.
    pub fn open(
        config: GroupConfig,
        store: Arc<dyn Store>,
        writer: LogWriter,
        links: Arc<dyn Links>,
        clock: Arc<dyn Clock>,
        on_fatal: OnFatal,
    ) -> Operation<'static, Result<Group, ConsensusError>> {
        Box::pin(async move {
            let (shard, me) = (config.shard, config.me);
            let pair = StoredPair::read(store.as_ref(), shard)?;
            let lease = Arc::new(Lease::new(Arc::clone(&clock)));
            let clock = Arc::new(GroupClock::new(clock, pair));
            let log = Log::open(shard, me, Arc::clone(&store), writer, Arc::clone(&clock))?;
            let state = Arc::new(ReplicaState::open(&config, Arc::clone(&store))?);
            let lagging = Arc::<Lagging>::default();
            let outgoing = Arc::new(Outgoing::new(config.timing.move_bytes_per_s));
            let equalizer = Arc::new(Equalizer::new(Arc::clone(&state)));
            let network = Network {
                shard,
                me,
                links,
                timing: config.timing.clone(),
                lagging: Arc::clone(&lagging),
                outgoing: Arc::clone(&outgoing),
                lease: Arc::clone(&lease),
                equalizer: Arc::clone(&equalizer),
                clock: Arc::clone(&clock),
                campaigns: Arc::default(),
            };
            let raft = Raft::build(
                me.to_u64(),
                config.raft()?,
                network.clone(),
                log.clone(),
                StateMachine::new(Arc::clone(&state), log.clone(), Arc::clone(&on_fatal)),
            );
            let opening =
                |detail: String| ConsensusError::Corrupt { what: format!("the group of shard {shard}"), detail };
            let raft = raft.await.map_err(|fatal| opening(fatal.to_string()))?;
            // openraft has applied the log's committed entries again and assumes that their rows are written, so flush
            // them.
            let written = Arc::clone(&state);
            aside(move || written.flush()).await.map_err(|error| opening(error.to_string()))??;
            clock.seen(state.clock().map_err(|error| opening(error.to_string()))?);
            let inner = Inner {
                shard,
                me,
                incoming: Incoming::new(Arc::clone(&state)),
                lagging,
                outgoing,
                lease,
                network,
                equalizer,
                cut_log: Arc::default(),
                raft,
                store,
                log,
                state,
                clock,
                leadership: Arc::default(),
                heard: Mutex::default(),
                started: AtomicBool::new(false),
                stopping: Arc::default(),
                on_fatal,
                config,
                tasks: Mutex::default(),
            };
            Ok(Group { inner: Arc::new(inner) })
        })
    }

    /// Sets the listener that is told of changes to this member's state. Call it once, before the group runs.
    pub fn set_on_moved(&self, on_moved: OnMoved) {
        self.inner.state.set_on_moved(on_moved);
    }

    pub fn shard(&self) -> ShardId {
        self.inner.shard
    }

    pub fn me(&self) -> MemberId {
        self.inner.me
    }

    /// Starts the protocol: from here on this member may campaign, and frames from peers are handled.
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
        let follow = leadership::follow(raft.clone(), state.applied_term(), Arc::clone(&inner.leadership), on_end);
        let lagging = Arc::clone(&inner.lagging);
        let bound = maintenance::bound_log(
            raft,
            log,
            Arc::clone(&state),
            lagging,
            Arc::clone(&inner.cut_log),
            inner.config.clone(),
        );
        let behind = maintenance::write_behind(state, inner.config.flush_after);
        let mut tasks = inner.tasks.lock().expect("no code panics while it holds the tasks");
        tasks.push(tokio::spawn(vital(follow)));
        tasks.push(tokio::spawn(vital({
            let fatal = fatal.clone();
            async move {
                if let Some(error) = bound.await {
                    fatal(error);
                }
            }
        })));
        tasks.push(tokio::spawn(vital(async move { fatal(behind.await) })));
    }

    /// Founds the group with these voters. It is enough to call this on one member, and a second call changes nothing.
    pub fn initialize(&self, members: BTreeSet<MemberId>) -> Operation<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.expect_started()?;
            let stopped = |fatal: openraft::errors::Fatal<Types>| ConsensusError::Stopped(fatal.to_string());
            if self.inner.raft.is_initialized().await.map_err(stopped)? {
                return Ok(());
            }
            let members: BTreeMap<u64, EmptyNode> = members.iter().map(|id| (id.to_u64(), EmptyNode {})).collect();
            match self.inner.raft.initialize(members).await {
                // `NotAllowed` means that another member founded the group in the meantime.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(RaftError::APIError(
                    error @ (InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_)),
                )) => Err(ConsensusError::Config(error.to_string())),
                Err(RaftError::Fatal(fatal)) => Err(stopped(fatal)),
            }
        })
    }

    /// Appends the batch as one entry of its term, and waits until this member has applied it. The stamp must come from
    /// [`Group::shard_clock`]. The caller sets its own timeout, and the entry may still be applied after that.
    pub fn propose(&self, batch: EntryBatch) -> Operation<'_, Result<Vec<Reply>, ProposeError>> {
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
            let (port, outcome) = ReplyPort::new();
            // The write is tied to `term`. A later term may have added entries, and this stamp could be too far ahead
            // of theirs.
            if let Err(fatal) = inner.raft.write(data).with_leader(term).responder(port).await {
                return Err(ProposeError::Unknown(fatal.to_string()));
            }
            // The first two errors both name a leader, but only `ForwardToLeader` means that the entry was definitely
            // not applied.
            match outcome.await {
                Ok(Ok(response)) => Ok(response.data),
                Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                    Err(ProposeError::NotLeader { hint: forward.leader_id.map(member) })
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

    /// Returns the replies that these commands would get if they were proposed now and no other entry came first.
    #[cfg(feature = "faults")]
    pub fn foresee(&self, commands: Vec<onceward_core::command::Command>) -> Option<Vec<Reply>> {
        let (stamp, term) = (self.inner.clock.now()?, self.inner.leadership.borrow().term);
        self.inner.state.foresee(&EntryBatch { stamp, commands, term }).ok()
    }

    /// Confirms with a majority that this member leads, and waits until its state covers everything that was
    /// acknowledged before the call. A read that follows is therefore not stale.
    pub fn read_index(&self) -> Operation<'_, Result<(), ReadError>> {
        Box::pin(async move {
            let inner = &self.inner;
            if !inner.started() {
                return Err(ReadError::NotLeader { hint: None });
            }
            let unavailable = |error: &dyn std::fmt::Display| ReadError::Unavailable(error.to_string());
            let confirmed =
                inner.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(|error| match error {
                    RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
                        ReadError::NotLeader { hint: forward.leader_id.map(member) }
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

    /// Reads the applied state as it is now, without holding up any other work. The call blocks its thread, so a long
    /// read belongs in [`aside`]. The state may be stale unless [`Group::read_index`] was called first.
    pub fn read<R>(&self, f: impl FnOnce(&dyn ReadRows) -> R) -> R {
        self.inner.state.read(f)
    }

    /// Returns a row of the applied state, or that there is none. `None` means that only the disk knows.
    pub fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.inner.state.get_cached(key)
    }

    /// Returns the time and the engine reads that this member has spent on applying entries.
    pub fn apply_stats(&self) -> ApplyStats {
        self.inner.state.apply_stats()
    }

    /// Returns the earliest time at which one of the shard's rows is due.
    pub fn next_due(&self) -> Result<Option<ShardTime>, RowsError> {
        self.inner.state.next_due()
    }

    /// Returns the shard time of the applied state.
    pub fn state_clock(&self) -> Result<ShardTime, RowsError> {
        self.inner.state.clock()
    }

    /// Returns a watch on the index of the last applied entry.
    pub fn applied_index(&self) -> watch::Receiver<u64> {
        self.inner.state.applied_index_changes()
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.subscribe()
    }

    /// Returns whether the leader was confirmed within the last `lease`. A follower counts the last append that it
    /// got, and the leader counts the last response of a majority.
    pub fn heard_from_leader_within(&self, lease: Duration) -> bool {
        self.silence().is_some_and(|silence| silence <= lease)
    }

    /// Returns this member's term and the shard time if it leads and its lease holds. One reading of the local clock
    /// decides both the lease and the time, so an answer from memory at that instant is as valid as one that a majority
    /// confirmed. `None` means that the member has to ask a majority.
    pub fn leading_now(&self) -> Option<Leading> {
        let inner = &self.inner;
        let now_us = inner.lease.now_us();
        let metrics = inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let (term, voters) = (metrics.current_term, metrics.membership_config.membership().get_joint_config());
        let renewed_us = inner.lease.renewed_us(inner.me.to_u64(), term, voters.iter(), now_us)?;
        let now = inner.clock.at(now_us)?;
        Some(Leading { term, now, renewed: ShardTime(now.0.saturating_sub(now_us - renewed_us)) })
    }

    /// Returns how often [`Group::leading_now`] has found the lease lapsed.
    pub fn lease_found_lapsed(&self) -> u64 {
        self.inner.lease.found_lapsed()
    }

    /// Returns how long ago this member last heard from a leader or, if it leads, from a majority. `None` means that it
    /// has not heard from one since the group was opened.
    pub fn silence(&self) -> Option<Duration> {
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
        let heard = *self.inner.heard.lock().expect("no code panics while it holds the time");
        heard.map(|heard| heard.elapsed())
    }

    /// Returns the term of the last entry in the log. If the shard clock is read after this call, it is no further
    /// ahead than the last stamp of that term allows.
    pub fn last_log_term(&self) -> Option<u64> {
        self.inner.log.last().map(|last| last.leader_id.term)
    }

    /// Returns the index of the last entry in the log. It works before the group runs, too.
    pub fn last_log_index(&self) -> Option<u64> {
        self.inner.log.last().map(|last| last.index)
    }

    /// Returns the current shard time. After the process starts, this is `None` until another leader's entry or a
    /// snapshot arrives, or an estimate is adopted.
    pub fn shard_clock(&self) -> Option<ShardTime> {
        self.inner.clock.now()
    }

    /// Estimates the shard time, without regard to the entries of former leaders from which this member has caught up.
    pub fn clock_guess(&self) -> ShardTime {
        self.inner.clock.guess()
    }

    /// Returns what [`Group::clock_guess`] is based on, if that is the wall clock alone.
    pub fn downtime(&self) -> Option<Downtime> {
        self.inner.clock.downtime()
    }

    /// Waits until a follower has caught up from old entries. Its clock is slow until this leader makes a new one.
    pub async fn stamp_wanted(&self) {
        self.inner.clock.stamp_wanted().await;
    }

    /// Starts the clock of a leader whose clock is not running. It starts at `stamp`, or at the log's last stamp if
    /// that is later.
    pub fn adopt_clock(&self, stamp: ShardTime) {
        self.inner.clock.adopt(stamp);
    }

    /// Returns the format of this member's state.
    pub fn format(&self) -> Result<Format, RowsError> {
        self.read(|rows| Format::of(rows))
    }

    /// Sends this leader's state to the members whose own was [converted](crate::format1), and returns whether all
    /// members have it now.
    pub fn equalize(&self) -> Operation<'_, bool> {
        Box::pin(async move {
            let inner = &self.inner;
            let Leadership { am_leader, term, .. } = *inner.leadership.borrow();
            am_leader && inner.equalizer.send(&inner.raft, &inner.network, term).await
        })
    }

    /// Hands leadership to the best follower on these nodes, and waits until another member leads. Does nothing if this
    /// member is not the leader.
    pub fn handover_to<'a>(&'a self, nodes: &'a BTreeSet<NodeId>) -> Operation<'a, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.expect_started()?;
            let lease = self.inner.config.timing.election_max;
            membership::handover(&self.inner.raft, self.leadership(), lease, |member| nodes.contains(&member.node))
                .await
        })
    }

    /// Lets other members campaign first, or no longer.
    pub fn stand_back(&self, stands_back: bool) {
        self.inner.network.campaigns.stand_back(stands_back);
    }

    /// Returns whether this member has won the newest term that it knows, and has not resigned. It may be unable to
    /// serve.
    pub fn holds_office(&self) -> bool {
        let Leadership { leader, term, .. } = *self.inner.leadership.borrow();
        leader == Some(self.inner.me) && !self.inner.network.campaigns.has_resigned(term)
    }

    /// Stops leading, in favour of the first of these nodes whose replica is up to date. If none is, they hold an
    /// election.
    pub fn resign<'a>(&'a self, heirs: &'a [NodeId]) -> Operation<'a, ()> {
        let Inner { raft, network, .. } = &*self.inner;
        Box::pin(membership::resign(raft, &network.campaigns, network.timing.election_max, heirs))
    }

    /// Adds `new` as a learner, which gets all entries and doesn't vote. Only the leader can do this, and a second call
    /// changes nothing.
    pub fn add_learner(&self, new: MemberId) -> Operation<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.expect_started()?;
            membership::add_learner(&self.inner.raft, new).await
        })
    }

    /// Replaces `old` with `new`. If `old` was a voter, `new` becomes a voter once it has caught up. Otherwise it stays
    /// a learner. Only the leader can do this, and a second call finishes an interrupted replacement. The call may take
    /// as long as sending a snapshot does.
    pub fn replace_member(&self, old: MemberId, new: MemberId) -> Operation<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.expect_started()?;
            membership::replace(&self.inner.raft, old, new).await
        })
    }

    /// Takes the steps toward these members that need no waiting for a replica. It returns whether the group has
    /// committed them. Only the leader of `term` can do this, and it must be among the `voters`.
    pub fn approach<'a>(
        &'a self,
        term: u64,
        voters: &'a BTreeSet<MemberId>,
        learners: &'a BTreeSet<MemberId>,
    ) -> Operation<'a, Result<bool, ConsensusError>> {
        Box::pin(async move {
            self.expect_started()?;
            membership::approach(&self.inner.raft, term, (voters, learners), self.inner.config.timing.election_max)
                .await
        })
    }

    /// Returns the sets of voters that must each agree by a majority. There are two during a membership change.
    pub fn voter_sets(&self) -> Vec<BTreeSet<MemberId>> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config().iter();
        sets.map(|set| set.iter().copied().map(member).collect()).collect()
    }

    /// Returns whether [`Group::stop`] was called. The rows may be deleted after that, so what was read from them
    /// doesn't count.
    pub fn has_stopped(&self) -> bool {
        self.inner.stopping.load(Ordering::Relaxed)
    }

    /// Returns about how many bytes the rows take on disk.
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
        let (voters, learners, joint) = membership::members(&metrics);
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

    /// Returns the hash of the current state and the index at which it was taken. This reads all rows.
    pub async fn state_hash(&self) -> Result<StateHash, ConsensusError> {
        let state = Arc::clone(&self.inner.state);
        let hashed = aside(move || state.hash()).await;
        let (applied_index, hash) = hashed.map_err(|error| ConsensusError::Stopped(error.to_string()))??;
        Ok(StateHash { applied_index, hash })
    }

    /// Returns the term and the index of the last applied entry, and a fixed view of the rows after it. The call blocks
    /// its thread while it flushes the rows.
    pub fn freeze(&self) -> Result<(u64, u64, FrozenState<'_>), ConsensusError> {
        self.inner.state.freeze_at()
    }

    /// Returns how many bytes the entries in this member's log take.
    pub fn log_bytes(&self) -> u64 {
        self.inner.log.bytes()
    }

    /// Returns how often this member purged entries that another member still needed, which then needs a snapshot.
    pub fn left_behind(&self) -> u64 {
        self.inner.lagging.left_behind()
    }

    /// Returns the members that this one could not send a snapshot in the last seconds, each with the reason.
    pub fn postponed(&self) -> Vec<(MemberId, String)> {
        self.inner.lagging.postponed()
    }

    /// Returns the members that are being sent a snapshot, each with the bytes that it has got.
    pub fn sent_bytes(&self) -> Vec<(MemberId, u64)> {
        Vec::from_iter(self.inner.outgoing.sent_bytes().clone())
    }

    /// Sets the pace of snapshots for replicas that move in, also of those under way.
    pub fn set_move_pace(&self, bytes_per_s: u64) {
        self.inner.outgoing.set_pace(bytes_per_s);
    }

    /// Asks for the log to be purged now. If the disk is nearly full, very little of the log is kept.
    pub fn cut_log(&self) {
        self.inner.cut_log.notify_one();
    }

    /// Asks for a snapshot of the applied state. The log may then be purged up to that position.
    pub fn snapshot_now(&self) -> Operation<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            self.expect_started()?;
            let asked = self.inner.raft.trigger().snapshot().await;
            asked.map_err(|fatal| ConsensusError::Stopped(fatal.to_string()))
        })
    }

    /// Stops the protocol and flushes the applied rows, so that the next start is quick. Hand leadership over first.
    pub fn stop(&self) -> Operation<'_, ()> {
        Box::pin(async move {
            let inner = &self.inner;
            inner.stopping.store(true, Ordering::Relaxed);
            // This joins openraft's task. The result is ignored, because the task's errors were reported when they
            // happened.
            drop(inner.raft.shutdown().await);
            inner.abort_tasks();
            inner.incoming.abandon();
            let state = Arc::clone(&inner.state);
            match aside(move || state.flush()).await {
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

    fn expect_started(&self) -> Result<(), ConsensusError> {
        if self.inner.started() {
            return Ok(());
        }
        Err(ConsensusError::Unavailable(format!("the group of shard {} isn't started", self.inner.shard)))
    }
}
