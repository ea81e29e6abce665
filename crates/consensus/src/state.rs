//! A shard's state for openraft: committed entries in, replies out, snapshots built and installed.
//!
//! An entry is applied only when it is on disk here, so the state can't get ahead of the log; applied rows are written
//! behind, together with their position. Reads see the rows as they were after some entry, and wait neither for the next
//! one to be applied nor for rows to be written; nor does any of these wait for a read.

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
    limits::AppliedLimits,
    machine::Machine,
    rows::{ReadRows, RowsError},
    time::ShardTime,
};
#[cfg(feature = "faults")]
use onceward_core::{
    command::EntryBatch,
    faults::{self, Fault},
};
use onceward_storage::{
    FrozenState, Install, LoadedState, Room, ShardRows, ShardState, SnapshotDir, SnapshotFile, StorageError, Store,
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
    applied::Applied,
    config::{FLUSHES_BEHIND_MAX, GroupConfig},
    error::ConsensusError,
    log::Log,
    types::{Entry, LogId, Payload, SnapshotMeta, StoredMembers, Types},
};

/// Where the rows of a snapshot are.
pub(crate) enum SnapshotRows {
    /// In a state, which goes on. They are written to a file only for a member that is sent them, and are those of the
    /// snapshot's position or of a later one.
    In(Arc<State>),
    /// Loaded beside the state, from another member.
    Loaded(LoadedState),
}

pub(crate) type RaftSnapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotRows>;

/// A shard's state on this member.
pub(crate) struct State {
    shard: ShardId,
    rows: Arc<ShardRows>,
    /// Held while an entry is applied, or a snapshot becomes the state. Nobody who reads needs it.
    applying: Mutex<Applying>,
    applied: Mutex<Applied>,
    /// Something failed half-way: what is in memory must not reach the disk any more.
    broken: AtomicBool,
    work: Work,
    snapshots: SnapshotDir,
    /// What snapshots may take of the disk.
    room: Room,
    flush_rows: usize,
    flush_bytes: usize,
    /// Held by whoever writes rows behind, or replaces them all: one at a time.
    writing: Mutex<()>,
    /// Rows wait to be written behind.
    dirty: Notify,
    /// Many of them wait.
    full: Notify,
    /// The term of the last applied entry.
    applied_term: watch::Sender<u64>,
    /// The index of the last applied entry.
    applied_index: watch::Sender<u64>,
    on_moved: OnceLock<OnMoved>,
}

/// What others may have waited for, as this replica applies it.
#[derive(Debug)]
pub enum Moved {
    /// The rows of idempotency records whose attempt ended, and the state rows of endpoints that have something new to
    /// do or were changed.
    Rows(Vec<Bytes>),
    /// What an entry of `term` changed of the limits; told of each entry with commands.
    Limits { term: u64, applied: AppliedLimits },
    /// A snapshot was installed: anything may have changed.
    All,
}

/// Called behind each entry that moved something, in the order of the log, and before anybody is answered who waits for the
/// entry; it must be short.
pub type OnMoved = Box<dyn Fn(Moved) + Send + Sync>;

struct Applying {
    rows: ShardState,
    machine: Machine,
}

/// What applying took since the process started.
#[derive(Debug, Default)]
struct Work {
    us: AtomicU64,
    engine_reads: AtomicU64,
}

/// What applying entries took since the process started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ApplyStats {
    pub time: Duration,
    /// Rows that were not in the shard's own memory, so that the engine had to look for them, maybe on the disk.
    pub engine_reads: u64,
}

impl State {
    pub(crate) fn open(config: &GroupConfig, store: Arc<dyn Store>) -> Result<State, ConsensusError> {
        let shard = config.shard;
        let room = Room::new(Arc::clone(&store), config.min_free_bytes);
        let rows = ShardState::open(store, shard)?;
        let applied = match rows.applied() {
            Some(applied) => decode_applied(shard, applied)?,
            None => Applied::default(),
        };
        Ok(State {
            shard,
            snapshots: SnapshotDir::open(&config.snapshot_dir, shard)?,
            room,
            // Replicas apply the same rows. With the same bound they would all be busy at once, and no majority would be quick.
            flush_rows: config.flush_rows + config.flush_rows / 8 * config.place,
            flush_bytes: config.flush_bytes,
            writing: Mutex::default(),
            dirty: Notify::new(),
            full: Notify::new(),
            applied_term: watch::Sender::new(applied.log_id.map_or(0, |id| id.leader_id.term)),
            applied_index: watch::Sender::new(applied.log_id.map_or(0, |id| id.index)),
            on_moved: OnceLock::new(),
            rows: Arc::clone(rows.rows()),
            applying: Mutex::new(Applying { rows, machine: Machine::new(shard) }),
            applied: Mutex::new(applied),
            broken: AtomicBool::new(false),
            work: Work::default(),
        })
    }

    /// Reads the rows as they are now, whatever is applied meanwhile.
    pub(crate) fn read<R>(&self, f: impl FnOnce(&dyn ReadRows) -> R) -> R {
        f(&self.rows.view())
    }

    pub(crate) fn clock(&self) -> Result<ShardTime, RowsError> {
        self.read(|rows| Machine::new(self.shard).clock(rows))
    }

    pub(crate) fn next_due(&self) -> Result<Option<ShardTime>, RowsError> {
        self.read(|rows| Machine::new(self.shard).next_due(rows))
    }

    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied().log_id.map(|id| id.index)
    }

    pub(crate) fn apply_stats(&self) -> ApplyStats {
        ApplyStats {
            time: Duration::from_micros(self.work.us.load(Ordering::Relaxed)),
            engine_reads: self.work.engine_reads.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn applied_term(&self) -> watch::Receiver<u64> {
        self.applied_term.subscribe()
    }

    pub(crate) fn applied_index_changes(&self) -> watch::Receiver<u64> {
        self.applied_index.subscribe()
    }

    pub(crate) fn room(&self) -> &Room {
        &self.room
    }

    /// About how many bytes the rows take on the disk.
    pub(crate) fn bytes_on_disk(&self) -> u64 {
        self.rows.bytes_on_disk()
    }

    /// Set once, before the group runs.
    pub(crate) fn set_on_moved(&self, on_moved: OnMoved) {
        if self.on_moved.set(on_moved).is_err() {
            unreachable!("a group is given one listener");
        }
    }

    fn tell_moved(&self, moved: Moved) {
        if let Some(on_moved) = self.on_moved.get() {
            on_moved(moved);
        }
    }

    pub(crate) fn dirty_rows(&self) -> usize {
        self.rows.dirty_rows()
    }

    /// Waits until rows wait to be written behind.
    pub(crate) async fn dirty(&self) {
        self.dirty.notified().await;
    }

    /// Waits until there are so many of them that they should be written now.
    pub(crate) async fn full(&self) {
        self.full.notified().await;
    }

    /// Writes what was applied, not synced. Meanwhile entries are applied and rows are read.
    pub(crate) fn flush(&self) -> Result<(), StorageError> {
        self.flush_under(&self.writing())
    }

    fn flush_under(&self, _writing: &MutexGuard<'_, ()>) -> Result<(), StorageError> {
        self.expect_whole()?;
        // Rows that didn't arrive are not on their way any more, and nothing that follows from them may reach the disk.
        self.rows.flush().inspect_err(|_| self.broken.store(true, Ordering::Release))
    }

    fn expect_whole(&self) -> Result<(), StorageError> {
        if self.broken.load(Ordering::Acquire) {
            let place = format!("the state of shard {}", self.shard);
            let detail = "an entry could not be applied, or not be written, and nothing may follow on it".to_owned();
            return Err(StorageError::Failed { place, detail });
        }
        Ok(())
    }

    /// The state as it is now, on the disk.
    fn freeze(&self) -> Result<FrozenState<'_>, StorageError> {
        let writing = self.writing();
        self.flush_under(&writing)?;
        self.rows.freeze()
    }

    fn writing(&self) -> MutexGuard<'_, ()> {
        self.writing.lock().expect("a panic while writing ends the process")
    }

    /// The applied index and the hash of the rows at it. Blocks for as long as reading all rows takes.
    pub(crate) fn hash(&self) -> Result<(u64, String), ConsensusError> {
        let frozen = self.freeze()?;
        let applied = frozen.applied().map(|applied| decode_applied(self.shard, applied)).transpose()?;
        let index = applied.and_then(|applied| applied.log_id).map_or(0, |id| id.index);
        Ok((index, frozen.hash()?.to_string()))
    }

    /// What applying `batch` now would answer; nothing is changed.
    #[cfg(feature = "faults")]
    pub(crate) fn foresee(&self, batch: &EntryBatch) -> Result<Vec<Reply>, RowsError> {
        let rows = &mut self.applying().rows;
        let foreseen = Machine::new(self.shard).apply(rows, batch);
        rows.undo();
        foreseen
    }

    /// Applies one entry. What fails here is fatal: the rows may be half changed, which nobody sees and nothing writes.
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
        let Applying { rows, machine } = &mut *applying;
        #[cfg(feature = "faults")]
        if faults::active(Fault::RefillOnLeaderChange)
            && self.applied().log_id.is_some_and(|last| last.leader_id != entry.log_id.leader_id)
        {
            faults::forget_buckets(rows).map_err(|error| fatal(error.to_string()))?;
        }
        let (mut moved, mut limits) = (Vec::new(), None);
        let replies = match &batch {
            Some(batch) => {
                self.expect_whole().map_err(|error| fatal(error.to_string()))?;
                let applied = machine.apply(rows, batch);
                let replies = applied.map_err(|error| {
                    self.broken.store(true, Ordering::Release);
                    fatal(error.to_string())
                })?;
                moved = machine.take_moved();
                limits = Some(Moved::Limits { term: batch.term, applied: machine.take_applied_limits() });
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
        self.work.engine_reads.fetch_add(rows.take_engine_reads(), Ordering::Relaxed);
        drop(applying);
        if let Some(limits) = limits {
            self.tell_moved(limits);
        }
        if !moved.is_empty() {
            self.tell_moved(Moved::Rows(moved));
        }
        let took = started.elapsed();
        self.work.us.fetch_add(took.as_micros() as u64, Ordering::Relaxed);
        let (rows, bytes) = (self.rows.dirty_rows(), self.rows.dirty_bytes());
        if rows >= self.flush_rows || bytes >= self.flush_bytes {
            self.full.notify_one();
        }
        let is_too_full = rows >= FLUSHES_BEHIND_MAX * self.flush_rows || bytes >= 2 * self.flush_bytes;
        Ok(AppliedEntry { replies, is_too_full, was_slow: took >= SLOW_APPLY })
    }

    fn note_applied(&self, log_id: LogId) {
        self.applied_index.send_replace(log_id.index);
        self.applied_term
            .send_if_modified(|term| std::mem::replace(term, log_id.leader_id.term) != log_id.leader_id.term);
    }

    /// What is applied now, once all of it is written: then the log may be cut up to there. The purge comes behind the rows
    /// in the one write-ahead log, so no crash leaves it without them.
    fn checkpoint(&self) -> Result<SnapshotMeta, StorageError> {
        let writing = self.writing();
        let meta = self.snapshot_meta();
        self.flush_under(&writing)?;
        Ok(meta)
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        self.applied().snapshot_meta()
    }

    /// Writes the rows as they are now to a file. Blocks for as long as reading all of them takes.
    pub(crate) fn write_snapshot(&self) -> Result<SnapshotFile, StorageError> {
        self.snapshots.write(&self.freeze()?, &self.room)
    }

    /// Begins to load a snapshot beside the state.
    pub(crate) fn begin_install(&self) -> Install {
        self.applying().rows.begin_install(self.room.clone())
    }

    /// A snapshot that was loaded, for openraft.
    pub(crate) fn loaded(&self, loaded: LoadedState) -> Result<RaftSnapshot, ConsensusError> {
        let meta = self.decode(&loaded)?.snapshot_meta();
        Ok(Snapshot { meta, snapshot: SnapshotRows::Loaded(loaded) })
    }

    fn decode(&self, loaded: &LoadedState) -> Result<Applied, ConsensusError> {
        Ok(loaded.applied().map(|applied| decode_applied(self.shard, applied)).transpose()?.unwrap_or_default())
    }

    /// Makes a loaded snapshot the state.
    fn install(&self, loaded: LoadedState) -> Result<(), ConsensusError> {
        let applied = self.decode(&loaded)?;
        let log_id = applied.log_id;
        {
            let _writing = self.writing();
            let mut applying = self.applying();
            self.expect_whole()?;
            // Where it fails, the disk may have either state, and rows of the old one must not follow.
            let broken = |_: &StorageError| self.broken.store(true, Ordering::Release);
            applying.rows.flip(loaded).inspect_err(broken)?;
            applying.machine = Machine::new(self.shard);
            *self.applied() = applied;
            drop(applying);
            self.rows.store().sync().inspect_err(broken)?;
        }
        if let Some(log_id) = log_id {
            self.note_applied(log_id);
        }
        self.tell_moved(Moved::All);
        Ok(())
    }

    /// Loads the rows of another state, without a network between the two.
    fn load(&self, from: &State) -> Result<LoadedState, StorageError> {
        let (mut file, mut install) = (from.write_snapshot()?, self.begin_install());
        while let Some(piece) = file.next_piece()? {
            install.take(&piece)?;
        }
        install.finish()
    }

    fn applying(&self) -> MutexGuard<'_, Applying> {
        self.applying.lock().expect("a panic while applying ends the process")
    }

    fn applied(&self) -> MutexGuard<'_, Applied> {
        self.applied.lock().expect("no code panics while it holds the applied position")
    }
}

/// An entry that takes longer has read from a slow disk, or much was to be done: see [`StateMachine::is_slow`].
const SLOW_APPLY: Duration = Duration::from_millis(1);

/// What became of an entry.
pub(crate) struct AppliedEntry {
    replies: Vec<Reply>,
    /// Writing behind doesn't keep up, so the next entry waits for it.
    is_too_full: bool,
    was_slow: bool,
}

fn decode_applied(shard: ShardId, applied: &[u8]) -> Result<Applied, ConsensusError> {
    Applied::decode(&bytes::Bytes::copy_from_slice(applied)).map_err(|error| ConsensusError::Corrupt {
        what: format!("the applied position of shard {shard}"),
        detail: error.to_string(),
    })
}

/// Runs what blocks for long aside, so that it holds up no other group.
async fn aside<T: Send + 'static>(
    state: &Arc<State>,
    work: impl FnOnce(&State) -> Result<T, ConsensusError> + Send + 'static,
) -> io::Result<T> {
    let state = Arc::clone(state);
    match crate::aside(move || work(&state)).await {
        Ok(done) => done.map_err(|error| io::Error::other(error.to_string())),
        Err(error) => Err(io::Error::other(format!("the work was cut short: {error}"))),
    }
}

/// What openraft drives.
pub(crate) struct StateMachine {
    state: Arc<State>,
    log: Log,
    on_fatal: Arc<dyn Fn(String) + Send + Sync>,
    /// The last entry took long, and so may the next: it is applied aside, so that it doesn't keep one of the few threads
    /// that serve everything else.
    is_slow: bool,
}

impl StateMachine {
    pub(crate) fn new(state: Arc<State>, log: Log, on_fatal: Arc<dyn Fn(String) + Send + Sync>) -> StateMachine {
        StateMachine { state, log, on_fatal, is_slow: false }
    }
}

impl Drop for StateMachine {
    /// openraft doesn't notice when the task that applies panics, and would wait for it for ever.
    fn drop(&mut self) {
        if std::thread::panicking() {
            (self.on_fatal)(format!("a panic while applying entries of shard {}", self.state.shard));
        }
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotRows;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembers)> {
        let applied = self.state.applied();
        Ok((applied.log_id, applied.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut last = None;
        while let Some(next) = entries.next().await {
            let (entry, port) = next?;
            last = Some(entry.log_id);
            self.log.flushed(entry.log_id.index).await?;
            let applied = if self.is_slow {
                let state = Arc::clone(&self.state);
                crate::aside(move || state.apply(entry)).await.map_err(io::Error::other)??
            } else {
                self.state.apply(entry)?
            };
            self.is_slow = applied.was_slow;
            if let Some(port) = port {
                port.send(applied.replies);
            }
            if applied.is_too_full {
                aside(&self.state, |state| Ok(state.flush()?)).await?;
            }
            // A long catch-up must not starve the other groups' heartbeats of this thread.
            yield_now().await;
        }
        if let Some(last) = last {
            self.state.note_applied(last);
            self.state.dirty.notify_one();
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { state: Arc::clone(&self.state) }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, snapshot: SnapshotRows) -> io::Result<()> {
        let failed = |error: StorageError| io::Error::other(error.to_string());
        // The pair may say more than the snapshot does; with the snapshot on disk it would make a restarted clock fast.
        self.log.forget_pair().await.map_err(failed)?;
        aside(&self.state, move |state| {
            let loaded = match snapshot {
                SnapshotRows::Loaded(loaded) => loaded,
                SnapshotRows::In(other) => state.load(&other)?,
            };
            state.install(loaded)
        })
        .await?;
        let stamp = self.state.clock().map_err(|error| io::Error::other(error.to_string()))?;
        self.log.installed(stamp).await.map_err(failed)
    }

    /// What a member is sent that the log can't bring up to date.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let meta = self.state.snapshot_meta();
        Ok(meta.last_log_id.is_some().then(|| Snapshot { meta, snapshot: SnapshotRows::In(Arc::clone(&self.state)) }))
    }
}

pub(crate) struct SnapshotBuilder {
    state: Arc<State>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotRows;

    /// Writes what is applied, which is little: the rows lie in the engine already.
    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let meta = aside(&self.state, |state| Ok(state.checkpoint()?)).await?;
        Ok(Snapshot { meta, snapshot: SnapshotRows::In(Arc::clone(&self.state)) })
    }
}
