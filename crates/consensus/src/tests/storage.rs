//! Tests of the storage beneath openraft. They run openraft's own storage suite on RocksDB and on the simulated disk,
//! and check this crate's further guarantees about when data is on disk.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use onceward_core::{
    cluster::ShardId,
    command::{Command, EntryBatch},
    machine::ShardStateMachine,
    time::ShardTime,
};
use onceward_storage::{Family, LogWriter, MemoryStore, RocksStore, Store, StoreOptions, WriteSet, keys};
use openraft::{
    RaftLogReader, StorageError,
    storage::{IOFlushed, RaftLogStorage, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
    type_config::TypeConfigExt,
};
use tempfile::TempDir;
use tokio::time::Instant;

use super::{SlowDisk, TokioClock, config, member, put_policy};
use crate::{
    clock::GroupClock,
    error::ConsensusError,
    log::{RaftLog, positions_on_disk},
    state::{ReplicaState, StateMachine},
    types::{Batch, Entry, Payload, RaftTypes, Vote, log_id},
};

struct Builder<S>(S);

const SHARD: ShardId = ShardId(1);

impl<S: Fn(&TempDir) -> Arc<dyn Store> + Send + Sync> StoreBuilder<RaftTypes, RaftLog, StateMachine, TempDir>
    for Builder<S>
{
    async fn build(&self) -> Result<(TempDir, RaftLog, StateMachine), StorageError<RaftTypes>> {
        let dir = tempfile::tempdir().unwrap();
        let (log, machine) = open((self.0)(&dir));
        Ok((dir, log, machine))
    }
}

fn open(store: Arc<dyn Store>) -> (RaftLog, StateMachine) {
    let (log, state) = open_state(store);
    let machine = StateMachine::new(state, log.clone(), Arc::new(|what| panic!("{what}")));
    (log, machine)
}

fn open_state(store: Arc<dyn Store>) -> (RaftLog, Arc<ReplicaState>) {
    let writer = LogWriter::start(Arc::clone(&store), Arc::new(|error| panic!("{error}")));
    let clock = Arc::new(GroupClock::new(Arc::new(TokioClock(Instant::now())), None));
    // openraft's suite uses the node id 0.
    let mut config = config(member(0, 0));
    config.shard = SHARD;
    let log = RaftLog::open(SHARD, config.me, Arc::clone(&store), writer, clock).unwrap();
    (log, Arc::new(ReplicaState::open(&config, store).unwrap()))
}

fn blank(term: u64, index: u64) -> Entry {
    Entry { log_id: log_id(term, index), payload: Payload::Blank }
}

/// Appends entries and waits until they are durable.
async fn append(log: &mut RaftLog, entries: Vec<Entry>) {
    let (sender, receiver) = RaftTypes::oneshot();
    log.append(entries, IOFlushed::signal(sender)).await.unwrap();
    receiver.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_storage_suite_passes_on_rocksdb() {
    let builder = Builder(|dir: &TempDir| {
        let store = RocksStore::open(&dir.path().join("store"), &StoreOptions::default()).unwrap();
        Arc::new(store) as Arc<dyn Store>
    });
    Suite::test_all(builder).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_storage_suite_passes_on_the_simulated_disk() {
    let builder =
        Builder(|_: &TempDir| Arc::new(SlowDisk::new(MemoryStore::new(), Duration::from_millis(1))) as Arc<dyn Store>);
    Suite::test_all(builder).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_is_applied_only_after_it_is_durable_locally() {
    let disk = MemoryStore::new();
    // The sync takes longer than anything else in this test.
    let (mut log, mut machine) = open(Arc::new(SlowDisk::new(disk.clone(), Duration::from_millis(200))));
    let entry = blank(1, 0);
    log.append([entry.clone()], IOFlushed::noop()).await.unwrap();
    machine.apply(futures::stream::iter([Ok((entry, None))])).await.unwrap();
    assert_eq!(positions_on_disk(&disk.crash(), SHARD).unwrap().last, Some(log_id(1, 0)));
}

/// Returns an entry whose timestamp equals its index.
fn stamped_entry(index: u64, commands: Vec<Command>) -> Entry {
    let batch = EntryBatch { stamp: ShardTime(index), commands, term: 1 };
    Entry { log_id: log_id(1, index), payload: Payload::Normal(Batch::new(&batch)) }
}

#[test]
fn slow_read_neither_blocks_nor_sees_later_entries() {
    let state = ReplicaState::open(&config(member(1, 0)), Arc::new(MemoryStore::new())).unwrap();
    state.apply(stamped_entry(1, Vec::new())).unwrap();
    // If the read held a lock that applying or flushing needs, this would deadlock.
    state.read(|rows| {
        state.apply(stamped_entry(2, Vec::new())).unwrap();
        state.flush().unwrap();
        assert_eq!(ShardStateMachine::new(SHARD).clock(rows).unwrap(), ShardTime(1));
    });
    assert_eq!(state.last_applied_stamp().unwrap(), ShardTime(2));
}

#[test]
fn reads_and_flushes_proceed_while_applying_an_entry_waits_for_the_disk() {
    let disk = SlowDisk::new(MemoryStore::new(), Duration::ZERO);
    let (reads, begun) = (Arc::clone(&disk.reads), Arc::clone(&disk.reads_begun));
    let state = ReplicaState::open(&config(member(1, 0)), Arc::new(disk)).unwrap();
    let state = &state;
    state.apply(stamped_entry(1, Vec::new())).unwrap();
    std::thread::scope(|scope| {
        let stalled = reads.write().unwrap();
        let before = begun.load(Ordering::SeqCst);
        let applying = scope.spawn(|| state.apply(stamped_entry(2, vec![put_policy("cold", 1)])));
        while begun.load(Ordering::SeqCst) == before {
            std::thread::yield_now();
        }
        assert_eq!((state.last_applied_stamp().unwrap(), state.applied_index()), (ShardTime(1), Some(1)));
        state.flush().unwrap();
        assert_eq!(state.dirty_rows(), 0);
        assert!(!applying.is_finished());
        drop(stalled);
        applying.join().unwrap().unwrap();
    });
    assert_eq!(state.last_applied_stamp().unwrap(), ShardTime(2));
    assert!(state.apply_stats().engine_reads > 0);
}

#[test]
fn applies_and_reads_proceed_while_a_flush_is_stalled() {
    let disk = SlowDisk::new(MemoryStore::new(), Duration::ZERO);
    let stall = Arc::clone(&disk.rows);
    let state = ReplicaState::open(&config(member(1, 0)), Arc::new(disk)).unwrap();
    let state = &state;
    state.apply(stamped_entry(1, Vec::new())).unwrap();
    std::thread::scope(|scope| {
        let stalled = stall.write().unwrap();
        let writing = scope.spawn(|| state.flush());
        while state.dirty_rows() > 0 {
            std::thread::yield_now();
        }
        state.apply(stamped_entry(2, Vec::new())).unwrap();
        assert_eq!(state.last_applied_stamp().unwrap(), ShardTime(2));
        assert!(!writing.is_finished());
        drop(stalled);
        writing.join().unwrap().unwrap();
    });
    assert_eq!(state.dirty_rows(), 1, "what came meanwhile is written by the next one");
    state.flush().unwrap();
    assert_eq!((state.dirty_rows(), state.last_applied_stamp().unwrap()), (0, ShardTime(2)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_rows_are_flushed_after_a_snapshot_install_fails_to_sync() {
    let disk = MemoryStore::new();
    let (log, state) = open_state(Arc::new(disk.clone()));
    let (_, elsewhere) = open_state(Arc::new(MemoryStore::new()));
    elsewhere.apply(stamped_entry(1, Vec::new())).unwrap();
    let snapshot = state.to_raft_snapshot(state.load_from_local_replica(&elsewhere).unwrap()).unwrap();
    let mut machine = StateMachine::new(Arc::clone(&state), log, Arc::new(|what| panic!("{what}")));
    disk.fail_next_sync();
    machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap_err();
    state.flush().unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vote_is_synced_at_once_and_the_commit_index_with_the_next_append() {
    let disk = MemoryStore::new();
    let (mut log, _machine) = open(Arc::new(disk.clone()));
    let vote = Vote::new_committed(7, 3);
    log.save_vote(&vote).await.unwrap();
    assert_eq!(positions_on_disk(&disk.crash(), SHARD).unwrap().vote, Some(vote));

    append(&mut log, vec![blank(7, 0)]).await;
    log.save_committed(Some(log_id(7, 0))).await.unwrap();
    assert_eq!(positions_on_disk(&disk.crash(), SHARD).unwrap().committed, None);
    append(&mut log, vec![blank(7, 1)]).await;
    assert_eq!(positions_on_disk(&disk.crash(), SHARD).unwrap().committed, Some(log_id(7, 0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncations_purges_and_appends_reach_the_disk_in_order() {
    let disk = MemoryStore::new();
    let (mut log, _machine) = open(Arc::new(disk.clone()));
    append(&mut log, (0..10).map(|index| blank(1, index)).collect()).await;
    let all = log.bytes();
    log.truncate_after(Some(log_id(1, 5))).await.unwrap();
    log.purge(log_id(1, 2)).await.unwrap();
    append(&mut log, vec![blank(2, 6)]).await;
    assert_eq!(log.bytes(), all * 4 / 10);
    let mut reader = log.get_log_reader().await;
    let found = reader.try_get_log_entries(..).await.unwrap();
    assert_eq!(
        found.iter().map(|entry| entry.log_id).collect::<Vec<_>>(),
        [log_id(1, 3), log_id(1, 4), log_id(1, 5), log_id(2, 6)]
    );
    assert_eq!(log.index_bytes_before(6, all * 2 / 10).unwrap(), Some(4), "5 and 6 are two entries");
    assert_eq!(log.index_bytes_before(6, all).unwrap(), None);

    // A snapshot reaches beyond the end of the log, and the log then starts again after it.
    log.purge(log_id(3, 20)).await.unwrap();
    assert_eq!(log.bytes(), 0);
    append(&mut log, vec![blank(3, 21)]).await;
    let found = positions_on_disk(&disk.crash(), SHARD).unwrap();
    assert_eq!((found.purged, found.first, found.last), (Some(log_id(3, 20)), 21, Some(log_id(3, 21))));
    assert_eq!(found.last_bytes - found.purged_bytes, all / 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_with_a_missing_or_corrupt_entry_is_rejected() {
    let disk = MemoryStore::new();
    let (mut log, _machine) = open(Arc::new(disk.clone()));
    append(&mut log, (0..3).map(|index| blank(1, index)).collect()).await;
    for (key, value) in [(keys::log_entry(SHARD, 0), None), (keys::log_entry(SHARD, 2), Some(b"\x07garbage"))] {
        let damaged = disk.crash();
        let mut set = WriteSet::new();
        match value {
            None => set.delete(Family::RaftLog, key),
            Some(value) => set.put(Family::RaftLog, key, value),
        }
        damaged.write(&set).unwrap();
        let refused = positions_on_disk(&damaged, SHARD).unwrap_err();
        assert!(matches!(refused, ConsensusError::Corrupt { .. }), "{refused}");
    }
}
