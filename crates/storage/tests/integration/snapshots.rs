//! These tests cover snapshots: round trips, damage, full disks, and crashes during an install.

use std::sync::Arc;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use onceward_core::rows::{ReadRows, Rows, Table};
use onceward_storage::{DiskSpace, Family, MemoryStore, ShardState, StateHash, StorageError, Store, keys};

use crate::disks;

const SHARD: ShardId = ShardId(3);

/// Returns a flushed state with `rows` rows of a kilobyte each. A few thousand of them fill several chunks.
fn filled_state(store: &Arc<dyn Store>, rows: u32, applied: &'static [u8]) -> ShardState {
    let mut state = ShardState::open(Arc::clone(store), SHARD).unwrap();
    for number in 0..rows {
        state.put(Table::State, Bytes::copy_from_slice(&number.to_be_bytes()), vec![number as u8; 1000].into());
        state.put(Table::Expiry, Bytes::copy_from_slice(&number.to_le_bytes()), Bytes::new());
    }
    state.set_applied(Bytes::from_static(applied));
    state.flush().unwrap();
    state
}

fn disk_space(state: &ShardState) -> DiskSpace {
    DiskSpace::new(Arc::clone(state.rows().store()), 0)
}

/// Returns all chunks of a snapshot of `state`.
fn chunks(state: &mut ShardState) -> Vec<Bytes> {
    state.flush().unwrap();
    state.rows().freeze().unwrap().chunks().map(|chunk| chunk.unwrap().0.into()).collect()
}

fn small(shard: ShardId) -> Vec<Bytes> {
    let mut state = ShardState::open(Arc::new(MemoryStore::new()), shard).unwrap();
    state.put(Table::State, Bytes::from_static(b"key"), Bytes::from_static(b"value"));
    state.put(Table::State, Bytes::from_static(b"other"), Bytes::new());
    state.put(Table::Expiry, Bytes::from_static(b"due"), Bytes::from_static(b"key"));
    state.set_applied(Bytes::from_static(b"applied at 7"));
    chunks(&mut state)
}

fn install(state: &mut ShardState, snapshot: &[Bytes]) -> Result<(), StorageError> {
    let mut install = state.begin_install(disk_space(state));
    snapshot.iter().try_for_each(|chunk| install.load_chunk(chunk))?;
    state.switch_to(install.finish()?)?;
    state.rows().store().sync()
}

fn hash(state: &mut ShardState) -> StateHash {
    state.flush().unwrap();
    state.rows().freeze().unwrap().hash().unwrap()
}

/// Counts a family's stored rows in all generations.
fn count_stored_rows(store: &dyn Store, family: Family) -> usize {
    store.scan(family, &[], &[255; 3], usize::MAX, usize::MAX).unwrap().len()
}

#[test]
fn snapshot_round_trip_preserves_the_state_on_every_store() {
    for source in disks::each() {
        let mut sender = filled_state(&source.store, 3000, b"at 3000");
        let sent = chunks(&mut sender);
        assert!(sent.len() >= 5, "header, several chunks, footer");
        let bytes: usize = sent.iter().map(Bytes::len).sum();
        assert!(bytes < 1_000_000, "3 MB of the same bytes are packed");
        for target in disks::each() {
            let mut receiver = filled_state(&target.store, 10, b"at 10");
            receiver.put(Table::State, Bytes::from_static(b"flushed"), Bytes::new());
            receiver.flush().unwrap();
            receiver.put(Table::State, Bytes::from_static(b"not flushed"), Bytes::new());
            install(&mut receiver, &sent).unwrap();
            assert_eq!(receiver.applied(), Some(&b"at 3000"[..]));
            assert_eq!(receiver.rows().dirty_rows(), 0);
            for gone in [&b"flushed"[..], b"not flushed"] {
                assert_eq!(receiver.get(Table::State, gone).unwrap(), None);
            }
            assert_eq!(hash(&mut receiver), hash(&mut sender), "from {} to {}", source.name, target.name);
            let mut reopened = ShardState::open(Arc::clone(&target.store), SHARD).unwrap();
            assert_eq!(hash(&mut reopened), hash(&mut sender));
        }
    }
}

#[test]
fn crash_at_any_step_of_a_snapshot_install_leaves_the_old_state_or_the_new_one() {
    let mut sender = filled_state(&(Arc::new(MemoryStore::new()) as Arc<dyn Store>), 3000, b"new");
    let (snapshot, new_hash) = (chunks(&mut sender), hash(&mut sender));
    let base = MemoryStore::new();
    let old_hash = hash(&mut filled_state(&(Arc::new(base.clone()) as Arc<dyn Store>), 10, b"old"));
    base.sync().unwrap();

    let (mut old, mut new) = (0, 0);
    for operations in 0.. {
        let disk = base.crash();
        let mut state = ShardState::open(Arc::new(disk.clone()), SHARD).unwrap();
        disk.fail_after(operations);
        let installed = install(&mut state, &snapshot).is_ok();
        for kept in 0..=disk.unsynced_writes() {
            let survivor: Arc<dyn Store> = Arc::new(disk.crash_keeping(kept));
            let mut state = ShardState::open(Arc::clone(&survivor), SHARD).unwrap();
            let (applied, rows) = match hash(&mut state) {
                hash if hash == old_hash => (b"old", 10),
                hash if hash == new_hash => (b"new", 3000),
                _ => panic!("a mix after {operations} operations, {kept} unsynced writes kept"),
            };
            assert_eq!(state.applied(), Some(&applied[..]));
            assert!(!installed || applied == b"new", "an install that returned was lost");
            for family in [Family::State, Family::Expiry] {
                assert_eq!(count_stored_rows(&*survivor, family), rows, "rows of another generation are left");
            }
            if applied == b"old" { old += 1 } else { new += 1 }
        }
        if installed {
            break;
        }
    }
    assert!(old > 3 && new >= 2, "the crashes came before and after the flip: {old} and {new}");
}

#[test]
fn abandoned_snapshot_install_is_deleted_and_does_not_affect_the_next_one() {
    for disk in disks::each() {
        let large = chunks(&mut filled_state(&(Arc::new(MemoryStore::new()) as Arc<dyn Store>), 3000, b"large"));
        let small = chunks(&mut filled_state(&(Arc::new(MemoryStore::new()) as Arc<dyn Store>), 5, b"small"));
        let mut state = filled_state(&disk.store, 10, b"old");
        for taken in [2, large.len()] {
            let mut install = state.begin_install(disk_space(&state));
            large[..taken].iter().for_each(|chunk| install.load_chunk(chunk).unwrap());
            assert!(count_stored_rows(&*disk.store, Family::State) > 10);
            if taken == large.len() {
                drop(install.finish().unwrap())
            } else {
                drop(install)
            }
            assert_eq!(count_stored_rows(&*disk.store, Family::State), 10, "{}", disk.name);
        }
        install(&mut state, &small).unwrap();
        assert_eq!(state.scan(Table::State, &[], None, usize::MAX).unwrap().len(), 5);
        assert_eq!(count_stored_rows(&*disk.store, Family::State), 5, "{}", disk.name);
    }
}

#[test]
fn snapshot_install_detects_every_corrupt_or_missing_byte() {
    let good = small(SHARD);
    let mut state = ShardState::open(Arc::new(MemoryStore::new()), SHARD).unwrap();
    let mut refused = |snapshot: &[Bytes]| {
        let error = install(&mut state, snapshot).expect_err("the damage is noticed");
        assert!(matches!(error, StorageError::Snapshot { .. }), "{error}");
    };
    for at in 0..good.len() {
        let mut damaged = good.clone();
        for byte in 0..good[at].len() {
            let mut chunk = good[at].to_vec();
            chunk[byte] ^= 0x41;
            damaged[at] = chunk.into();
            refused(&damaged);
            damaged[at] = good[at].slice(..byte);
            refused(&damaged);
        }
        damaged.remove(at);
        refused(&damaged);
        damaged.insert(at, good[at].clone());
        damaged.insert(at, good[at].clone());
        refused(&damaged);
    }
    refused(&small(ShardId(4)));
}

#[test]
fn snapshot_install_fails_without_enough_free_space() {
    let mut state = filled_state(&(Arc::new(MemoryStore::new()) as Arc<dyn Store>), 3000, b"applied");
    let snapshot = chunks(&mut state);
    let [_, disk] = disks::each();
    let full = DiskSpace::new(Arc::clone(&disk.store), u64::MAX / 2);
    assert!(disk.store.free_bytes().unwrap() < u64::MAX / 2, "a real disk");
    let mut install = state.begin_install(full);
    install.load_chunk(&snapshot[0]).unwrap();
    assert!(matches!(install.load_chunk(&snapshot[1]), Err(StorageError::NoSpace { .. })));
}

/// Pins a snapshot's bytes in backups and between nodes. If they change, the format has changed and needs a new
/// version.
#[test]
fn snapshot_encoding_matches_the_golden_file() {
    let bytes = small(SHARD).concat();
    let hex: String =
        bytes.chunks(16).map(|line| line.iter().map(|b| format!("{b:02x}")).collect::<String>() + "\n").collect();
    assert_eq!(hex, include_str!("../golden/snapshot-v2.hex"), "{hex}");
}

#[test]
fn deleting_one_shards_log_leaves_the_other_shards_logs_intact() {
    for disk in disks::each() {
        let mut set = onceward_storage::WriteSet::new();
        for shard in [2, 3, 4] {
            (0..3).for_each(|index| set.put(Family::RaftLog, keys::log_entry(ShardId(shard), index), b"entry"));
        }
        let range = keys::log_range(SHARD);
        set.delete_range(Family::RaftLog, range.from, range.to);
        disk.store.write(&set).unwrap();
        let left = disk.store.scan(Family::RaftLog, &[], &[255; 10], 100, usize::MAX).unwrap();
        assert_eq!(left.len(), 6, "{}", disk.name);
    }
}
