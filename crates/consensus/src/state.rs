//! openraft's state machine for a shard. It applies committed entries, returns their replies, and builds and installs
//! snapshots.
//!
//! An entry is applied only once it is on this member's disk, so the state can't get ahead of the log. Applied rows are
//! flushed later, together with their position. A read sees the rows as they were after some entry. Reads wait neither
//! for an entry to be applied nor for a flush, and neither of those waits for a read.

use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use onceward_core::{
    cluster::ShardId,
    command::Reply,
    limits::AppliedLimitChanges,
    machine::ShardStateMachine,
    replay::conversion,
    rows::{ReadRows, RowsError},
    time::ShardTime,
};
#[cfg(feature = "faults")]
use onceward_core::{
    command::EntryBatch,
    faults::{self, Fault},
};
use onceward_storage::{
    DiskSpace, FrozenState, LoadedState, ShardRows, ShardState, SnapshotChunks, SnapshotInstall, StorageError, Store,
};
use openraft::{
    OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine, Snapshot},
};
use tokio::{
    sync::{Notify, watch},
    task::yield_now,
    time::Instant,
};

use crate::{
    applied::AppliedPosition,
    config::{FLUSH_BACKLOG_FACTOR, GroupConfig},
    error::ConsensusError,
    log::RaftLog,
    types::{Entry, LogId, Payload, RaftTypes, SnapshotMeta, StoredMembers},
};

/// The source of a snapshot's rows.
pub(crate) enum SnapshotSource {
    /// The rows are in a live state, which keeps applying entries. They are read only when a member needs them, so they
    /// may be at a later position than the snapshot's metadata says.
    Live(Arc<ReplicaState>),
    /// The rows came from another member and are loaded beside the current state.
    Loaded(LoadedState),
}

pub(crate) type RaftSnapshot = openraft::type_config::alias::SnapshotOf<RaftTypes, SnapshotSource>;

/// A shard's replicated state on this member.
pub(crate) struct ReplicaState {
    shard: ShardId,
    data_shards: u16,
    rows: Arc<ShardRows>,
    /// Locked while an entry is applied or a snapshot replaces the state. Readers don't take this lock.
    applying: Mutex<EntryApplier>,
    applied: Mutex<AppliedPosition>,
    /// Set when an operation has failed halfway. From then on, the rows in memory must not reach the disk.
    poisoned: AtomicBool,
    /// Whether the rows were converted from format 1, and not all replicas have got them from a leader yet.
    is_converted: AtomicBool,
    work: ApplyCounters,
    /// The check for free disk space, which limits incoming snapshots.
    disk_space: DiskSpace,
    flush_rows: usize,
    flush_bytes: usize,
    /// Locked to flush rows or to replace them all, so that only one of these runs at a time.
    writing: Mutex<()>,
    /// Notified when there are rows to flush.
    dirty: Notify,
    /// Notified when there are so many rows to flush that the flush should start at once.
    full: Notify,
    /// Publishes the term of the last applied entry.
    applied_term: watch::Sender<u64>,
    /// Publishes the index of the last applied entry.
    applied_index: watch::Sender<u64>,
    on_change: OnceLock<OnStateChange>,
}

/// A change that this replica has applied and that other tasks may be waiting for.
#[derive(Debug)]
pub enum StateChange {
    /// The keys of the idempotency records whose attempt ended, and of the state rows of endpoints that have new work
    /// or were changed.
    Rows(Vec<Bytes>),
    /// The effects of an entry of `term` on the rate limits. This is reported for every entry with commands.
    Limits { term: u64, applied: AppliedLimitChanges },
    /// A snapshot was installed: anything may have changed.
    All,
}

/// A callback that runs after each entry that caused a [`StateChange`], in log order, and before the entry's proposer
/// gets its replies. It must return quickly.
pub type OnStateChange = Box<dyn Fn(StateChange) + Send + Sync>;

/// The state that applying an entry changes. One lock guards it, so entries are applied one at a time.
struct EntryApplier {
    rows: ShardState,
    machine: ShardStateMachine,
}

/// The counters behind [`ApplyStats`].
#[derive(Debug, Default)]
struct ApplyCounters {
    us: AtomicU64,
    expiry_us: AtomicU64,
    engine_reads: AtomicU64,
}

/// The total cost of applying entries since the process started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ApplyStats {
    pub time: Duration,
    /// The part of `time` that `Expire` commands have taken.
    pub expiry_time: Duration,
    /// The number of reads that missed the shard's own caches and went to RocksDB, and possibly to the disk.
    pub engine_reads: u64,
}

impl ReplicaState {
    pub(crate) fn open(config: &GroupConfig, store: Arc<dyn Store>) -> Result<ReplicaState, ConsensusError> {
        let shard = config.shard;
        let disk_space = DiskSpace::new(Arc::clone(&store), config.min_free_bytes);
        let rows = ShardState::open(store, shard)?;
        let applied = match rows.applied() {
            Some(applied) => decode_applied(shard, applied)?,
            None => AppliedPosition::default(),
        };
        Ok(ReplicaState {
            shard,
            data_shards: config.data_shards,
            disk_space,
            // All replicas apply the same rows. With the same limit they would all flush at once, and no majority would
            // respond quickly. So each voter gets a different limit.
            flush_rows: config.flush_rows + config.flush_rows / 8 * config.voter_index,
            flush_bytes: config.flush_bytes,
            writing: Mutex::default(),
            dirty: Notify::new(),
            full: Notify::new(),
            applied_term: watch::Sender::new(applied.log_id.map_or(0, |id| id.leader_id.term)),
            applied_index: watch::Sender::new(applied.log_id.map_or(0, |id| id.index)),
            on_change: OnceLock::new(),
            is_converted: AtomicBool::new(is_converted(&rows)),
            rows: Arc::clone(rows.rows()),
            applying: Mutex::new(EntryApplier {
                rows,
                machine: ShardStateMachine::new(shard).with_data_shards(config.data_shards),
            }),
            applied: Mutex::new(applied),
            poisoned: AtomicBool::new(false),
            work: ApplyCounters::default(),
        })
    }

    /// Gives `f` a view of the current rows. Entries that are applied in the meantime don't change the view.
    pub(crate) fn read<R>(&self, f: impl FnOnce(&dyn ReadRows) -> R) -> R {
        f(&self.rows.view())
    }

    pub(crate) fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.rows.get_cached(key)
    }

    pub(crate) fn is_converted(&self) -> bool {
        self.is_converted.load(Ordering::Acquire)
    }

    pub(crate) fn last_applied_stamp(&self) -> Result<ShardTime, RowsError> {
        self.read(|rows| ShardStateMachine::new(self.shard).clock(rows))
    }

    pub(crate) fn next_expiry_time(&self) -> Result<Option<ShardTime>, RowsError> {
        self.read(|rows| ShardStateMachine::new(self.shard).next_expiry_due(rows))
    }

    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied().log_id.map(|id| id.index)
    }

    pub(crate) fn apply_stats(&self) -> ApplyStats {
        ApplyStats {
            time: Duration::from_micros(self.work.us.load(Ordering::Relaxed)),
            expiry_time: Duration::from_micros(self.work.expiry_us.load(Ordering::Relaxed)),
            engine_reads: self.work.engine_reads.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn applied_term(&self) -> watch::Receiver<u64> {
        self.applied_term.subscribe()
    }

    pub(crate) fn applied_index_changes(&self) -> watch::Receiver<u64> {
        self.applied_index.subscribe()
    }

    pub(crate) fn disk_space(&self) -> &DiskSpace {
        &self.disk_space
    }

    /// Estimates how many bytes the rows take on disk.
    pub(crate) fn bytes_on_disk(&self) -> u64 {
        self.rows.bytes_on_disk()
    }

    /// Sets the callback for applied changes. Call this once, before the group runs.
    pub(crate) fn set_on_change(&self, on_change: OnStateChange) {
        if self.on_change.set(on_change).is_err() {
            unreachable!("a group is given one listener");
        }
    }

    fn notify_change(&self, changed: StateChange) {
        if let Some(on_change) = self.on_change.get() {
            on_change(changed);
        }
    }

    pub(crate) fn dirty_rows(&self) -> usize {
        self.rows.dirty_rows()
    }

    /// Waits until there are rows to flush.
    pub(crate) async fn wait_for_dirty_rows(&self) {
        self.dirty.notified().await;
    }

    /// Waits until there are so many rows to flush that the flush should start now.
    pub(crate) async fn wait_for_flush_threshold(&self) {
        self.full.notified().await;
    }

    /// Writes the applied rows to the store without syncing. Entries can be applied and rows read in the meantime.
    pub(crate) fn flush(&self) -> Result<(), StorageError> {
        self.flush_locked(&self.writing())
    }

    fn flush_locked(&self, _writing: &MutexGuard<'_, ()>) -> Result<(), StorageError> {
        self.check_not_poisoned()?;
        // The rows of a failed flush are not written again, so no later change that builds on them may reach the disk.
        self.rows.flush().inspect_err(|_| self.poisoned.store(true, Ordering::Release))
    }

    fn check_not_poisoned(&self) -> Result<(), StorageError> {
        if self.poisoned.load(Ordering::Acquire) {
            let place = format!("the state of shard {}", self.shard);
            let detail = "an entry could not be applied, or not be written, and nothing may follow on it".to_owned();
            return Err(StorageError::Failed { place, detail });
        }
        Ok(())
    }

    /// Flushes the applied rows and returns an immutable view of the state in the store.
    fn freeze(&self) -> Result<FrozenState<'_>, StorageError> {
        let writing = self.writing();
        self.flush_locked(&writing)?;
        self.rows.freeze()
    }

    fn writing(&self) -> MutexGuard<'_, ()> {
        self.writing.lock().expect("a panic while writing ends the process")
    }

    /// Returns the applied index and the hash of the rows at that index. It blocks while it reads all rows.
    pub(crate) fn hash(&self) -> Result<(u64, String), ConsensusError> {
        let (_, index, frozen) = self.freeze_with_position()?;
        Ok((index, frozen.hash()?.to_string()))
    }

    /// Works like [`ReplicaState::freeze`], and also returns the term and the index of the last entry in the view.
    pub(crate) fn freeze_with_position(&self) -> Result<(u64, u64, FrozenState<'_>), ConsensusError> {
        let frozen = self.freeze()?;
        let applied = frozen.applied().map(|applied| decode_applied(self.shard, applied)).transpose()?;
        let (term, index) =
            applied.and_then(|applied| applied.log_id).map_or((0, 0), |id| (id.leader_id.term, id.index));
        Ok((term, index, frozen))
    }

    /// Returns the replies that applying `batch` would give now, and changes nothing.
    #[cfg(feature = "faults")]
    pub(crate) fn dry_run(&self, batch: &EntryBatch) -> Result<Vec<Reply>, RowsError> {
        let rows = &mut self.applying().rows;
        let replies = ShardStateMachine::new(self.shard).with_data_shards(self.data_shards).apply(rows, batch);
        rows.discard_unpublished();
        replies
    }

    /// Applies one entry. An error is fatal: the rows may be half changed, but those changes are neither read nor
    /// flushed.
    pub(crate) fn apply(&self, entry: Entry) -> io::Result<AppliedEntry> {
        let started = Instant::now();
        let fatal = |detail: String| {
            io::Error::other(format!("applying entry {} of shard {}: {detail}", entry.log_id, self.shard))
        };
        let batch = match &entry.payload {
            Payload::Normal(batch) => Some(batch.decode().map_err(|error| fatal(error.to_string()))?),
            _ => None,
        };
        let mut applying = self.applying();
        let EntryApplier { rows, machine } = &mut *applying;
        #[cfg(feature = "faults")]
        if faults::active(Fault::RefillOnLeaderChange)
            && self.applied().log_id.is_some_and(|last| last.leader_id != entry.log_id.leader_id)
        {
            faults::reset_all_buckets(rows).map_err(|error| fatal(error.to_string()))?;
        }
        let (mut changed, mut limits) = (Vec::new(), None);
        let replies = match &batch {
            Some(batch) => {
                self.check_not_poisoned().map_err(|error| fatal(error.to_string()))?;
                let mut expiring_since: Option<Instant> = None;
                let applied = machine.apply_with_expiry_hook(rows, batch, &mut || match expiring_since.take() {
                    None => expiring_since = Some(Instant::now()),
                    Some(since) => {
                        _ = self.work.expiry_us.fetch_add(since.elapsed().as_micros() as u64, Ordering::Relaxed)
                    }
                });
                let replies = applied.map_err(|error| {
                    self.poisoned.store(true, Ordering::Release);
                    fatal(error.to_string())
                })?;
                changed = machine.take_changed_keys();
                limits = Some(StateChange::Limits { term: batch.term, applied: machine.take_limit_changes() });
                replies
            }
            None => Vec::new(),
        };
        {
            let mut applied = self.applied();
            applied.log_id = Some(entry.log_id);
            if let Payload::Membership(members) = entry.payload {
                applied.set_members(entry.log_id, members);
            }
            rows.set_applied(applied.encode());
        }
        if self.is_converted() {
            self.is_converted.store(is_converted(rows), Ordering::Release);
        }
        self.work.engine_reads.fetch_add(rows.take_engine_reads(), Ordering::Relaxed);
        drop(applying);
        if let Some(limits) = limits {
            self.notify_change(limits);
        }
        if !changed.is_empty() {
            self.notify_change(StateChange::Rows(changed));
        }
        let took = started.elapsed();
        self.work.us.fetch_add(took.as_micros() as u64, Ordering::Relaxed);
        let (rows, bytes) = (self.rows.dirty_rows(), self.rows.dirty_bytes());
        if rows >= self.flush_rows || bytes >= self.flush_bytes {
            self.full.notify_one();
        }
        let needs_flush = rows >= FLUSH_BACKLOG_FACTOR * self.flush_rows || bytes >= 2 * self.flush_bytes;
        Ok(AppliedEntry { replies, needs_flush, was_slow: took >= SLOW_APPLY })
    }

    fn publish_applied(&self, log_id: LogId) {
        self.applied_index.send_replace(log_id.index);
        self.applied_term
            .send_if_modified(|term| std::mem::replace(term, log_id.leader_id.term) != log_id.leader_id.term);
    }

    /// Flushes all applied rows and returns their position, up to which the log may then be purged. The purge follows
    /// the rows in the engine's single write-ahead log, so a crash cannot keep the purge and lose the rows.
    fn checkpoint(&self) -> Result<SnapshotMeta, StorageError> {
        let writing = self.writing();
        let meta = self.snapshot_meta();
        self.flush_locked(&writing)?;
        Ok(meta)
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        self.applied().snapshot_meta()
    }

    /// Returns a snapshot of the current rows, as an iterator of chunks. It blocks while it flushes the rows.
    pub(crate) fn snapshot_chunks(&self) -> Result<SnapshotChunks<'_>, StorageError> {
        Ok(self.freeze()?.chunks())
    }

    /// Begins to load a snapshot into the store, beside the current state.
    pub(crate) fn begin_install(&self) -> SnapshotInstall {
        self.applying().rows.begin_install(self.disk_space.clone())
    }

    /// Wraps a loaded state in openraft's snapshot type.
    pub(crate) fn to_raft_snapshot(&self, loaded: LoadedState) -> Result<RaftSnapshot, ConsensusError> {
        let meta = self.decode_loaded_position(&loaded)?.snapshot_meta();
        Ok(Snapshot { meta, snapshot: SnapshotSource::Loaded(loaded) })
    }

    fn decode_loaded_position(&self, loaded: &LoadedState) -> Result<AppliedPosition, ConsensusError> {
        Ok(loaded.applied().map(|applied| decode_applied(self.shard, applied)).transpose()?.unwrap_or_default())
    }

    /// Replaces the state with a loaded snapshot.
    fn replace_with_snapshot(&self, loaded: LoadedState) -> Result<(), ConsensusError> {
        let applied = self.decode_loaded_position(&loaded)?;
        let log_id = applied.log_id;
        {
            let _writing = self.writing();
            let mut applying = self.applying();
            self.check_not_poisoned()?;
            // After a failure the disk may hold either state, so rows of the old state must not be flushed any more.
            let poisoned = |_: &StorageError| self.poisoned.store(true, Ordering::Release);
            applying.rows.switch_to(loaded).inspect_err(poisoned)?;
            applying.machine = ShardStateMachine::new(self.shard).with_data_shards(self.data_shards);
            self.is_converted.store(is_converted(&applying.rows), Ordering::Release);
            *self.applied() = applied;
            drop(applying);
            self.rows.store().sync().inspect_err(poisoned)?;
        }
        if let Some(log_id) = log_id {
            self.publish_applied(log_id);
        }
        self.notify_change(StateChange::All);
        Ok(())
    }

    /// Loads the rows of another state in the same process, without using the network.
    pub(crate) fn load_from_local_replica(&self, from: &ReplicaState) -> Result<LoadedState, StorageError> {
        let mut install = self.begin_install();
        for chunk in from.snapshot_chunks()? {
            install.load_chunk(&chunk?.0.into())?;
        }
        install.finish()
    }

    fn applying(&self) -> MutexGuard<'_, EntryApplier> {
        self.applying.lock().expect("a panic while applying ends the process")
    }

    fn applied(&self) -> MutexGuard<'_, AppliedPosition> {
        self.applied.lock().expect("no code panics while it holds the applied position")
    }
}

/// An entry that takes this long to apply counts as slow: it has read from a slow disk or did a lot of work. See
/// [`StateMachine::is_slow`].
const SLOW_APPLY: Duration = Duration::from_millis(1);

/// The result of applying an entry.
pub(crate) struct AppliedEntry {
    replies: Vec<Reply>,
    /// Whether too many rows are waiting to be flushed, so that the next entry has to wait for a flush.
    needs_flush: bool,
    was_slow: bool,
}

fn is_converted(rows: &ShardState) -> bool {
    conversion::has_unsynced_replicas(rows).unwrap_or(false)
}

fn decode_applied(shard: ShardId, applied: &[u8]) -> Result<AppliedPosition, ConsensusError> {
    AppliedPosition::decode(&bytes::Bytes::copy_from_slice(applied)).map_err(|error| ConsensusError::Corrupt {
        what: format!("the applied position of shard {shard}"),
        detail: error.to_string(),
    })
}

/// Runs long blocking work on the blocking pool, so that it delays no other group.
async fn run_blocking_on_state<T: Send + 'static>(
    state: &Arc<ReplicaState>,
    work: impl FnOnce(&ReplicaState) -> Result<T, ConsensusError> + Send + 'static,
) -> io::Result<T> {
    let state = Arc::clone(state);
    match crate::spawn_blocking_or_inline(move || work(&state)).await {
        Ok(done) => done.map_err(|error| io::Error::other(error.to_string())),
        Err(error) => Err(io::Error::other(format!("the work was cut short: {error}"))),
    }
}

/// openraft's handle to a group that applies its entries to a [`StateMachine`].
pub(crate) type Raft = openraft::Raft<RaftTypes, StateMachine>;

/// The state machine that openraft drives.
pub(crate) struct StateMachine {
    state: Arc<ReplicaState>,
    log: RaftLog,
    on_fatal: Arc<dyn Fn(String) + Send + Sync>,
    /// Whether the last entry was slow to apply. The next one may be slow too, so it is applied on the blocking pool,
    /// where it doesn't occupy one of the runtime's few worker threads.
    is_slow: bool,
}

impl StateMachine {
    pub(crate) fn new(
        state: Arc<ReplicaState>,
        log: RaftLog,
        on_fatal: Arc<dyn Fn(String) + Send + Sync>,
    ) -> StateMachine {
        StateMachine { state, log, on_fatal, is_slow: false }
    }
}

impl Drop for StateMachine {
    /// Reports a panic in the task that applies entries. openraft doesn't notice one, and would wait for the task for
    /// ever.
    fn drop(&mut self) {
        if std::thread::panicking() {
            (self.on_fatal)(format!("a panic while applying entries of shard {}", self.state.shard));
        }
    }
}

impl RaftStateMachine<RaftTypes> for StateMachine {
    type SnapshotData = SnapshotSource;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembers)> {
        let applied = self.state.applied();
        Ok((applied.log_id, applied.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<RaftTypes>, io::Error>> + Unpin + OptionalSend,
    {
        let mut last = None;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            last = Some(entry.log_id);
            self.log.wait_durable(entry.log_id.index).await?;
            let applied = if self.is_slow {
                let state = Arc::clone(&self.state);
                crate::spawn_blocking_or_inline(move || state.apply(entry)).await.map_err(io::Error::other)??
            } else {
                self.state.apply(entry)?
            };
            self.is_slow = applied.was_slow;
            if let Some(responder) = responder {
                responder.send(applied.replies);
            }
            if applied.needs_flush {
                run_blocking_on_state(&self.state, |state| Ok(state.flush()?)).await?;
            }
            // Yield, so that a long catch-up doesn't starve the other groups' heartbeats on this thread.
            yield_now().await;
        }
        if let Some(last) = last {
            self.state.publish_applied(last);
            self.state.dirty.notify_one();
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { state: Arc::clone(&self.state) }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, snapshot: SnapshotSource) -> io::Result<()> {
        let failed = |error: StorageError| io::Error::other(error.to_string());
        // The stored clock pair may be ahead of the snapshot's time. If both were on disk, the clock would be fast
        // after a restart, so the pair is deleted first.
        self.log.delete_clock_pair().await.map_err(failed)?;
        run_blocking_on_state(&self.state, move |state| {
            let loaded = match snapshot {
                SnapshotSource::Loaded(loaded) => loaded,
                SnapshotSource::Live(other) => state.load_from_local_replica(&other)?,
            };
            state.replace_with_snapshot(loaded)
        })
        .await?;
        let stamp = self.state.last_applied_stamp().map_err(|error| io::Error::other(error.to_string()))?;
        self.log.on_snapshot_installed(stamp).await.map_err(failed)
    }

    /// Returns the snapshot for a member that the log can't bring up to date.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let meta = self.state.snapshot_meta();
        Ok(meta
            .last_log_id
            .is_some()
            .then(|| Snapshot { meta, snapshot: SnapshotSource::Live(Arc::clone(&self.state)) }))
    }
}

pub(crate) struct SnapshotBuilder {
    state: Arc<ReplicaState>,
}

impl RaftSnapshotBuilder<RaftTypes> for SnapshotBuilder {
    type SnapshotData = SnapshotSource;

    /// Builds a snapshot by flushing the applied rows. That is cheap, because all other rows are already in the engine.
    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let meta = run_blocking_on_state(&self.state, |state| Ok(state.checkpoint()?)).await?;
        Ok(Snapshot { meta, snapshot: SnapshotSource::Live(Arc::clone(&self.state)) })
    }
}
