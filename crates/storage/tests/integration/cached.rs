//! Tests that a cache-only read returns either the correct value or a miss.

use std::sync::Arc;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use onceward_core::rows::{ReadRows, Rows, Table};
use onceward_storage::{Family, RocksStore, ShardState, Store, StoreOptions, WriteSet};
use tempfile::tempdir;

/// The number of table files, which is more than RocksDB may keep open under the test's lower limit.
const FILES: u32 = 24;
const KEYS_IN_FILE: u32 = 2_000;

/// Returns a key's final value. Odd keys never have one, and some rows are deleted or overwritten.
fn value(key: u32) -> Option<Bytes> {
    match key % 10 {
        0 => Some(format!("the second value of {key}").into()),
        2 | 4 | 6 => Some(first_value(key)),
        _ => None,
    }
}

fn first_value(key: u32) -> Bytes {
    format!("the first value of {key}").into()
}

#[test]
fn cache_only_read_is_never_wrong_and_hits_after_an_ordinary_read() {
    let dir = tempdir().unwrap();
    let open = |open_files_max| {
        RocksStore::open(&dir.path().join("db"), &StoreOptions { open_files_max, ..StoreOptions::default() }).unwrap()
    };
    let (few, many, keys) = (20, StoreOptions::default().open_files_max, 0..FILES * KEYS_IN_FILE);
    // Each open turns the write-ahead log into a table file.
    for file in 0..FILES {
        let mut set = WriteSet::new();
        for key in (file * KEYS_IN_FILE..(file + 1) * KEYS_IN_FILE).step_by(2) {
            set.put(Family::State, key.to_be_bytes(), first_value(key));
        }
        open(many).write(&set).unwrap();
    }
    let mut set = WriteSet::new();
    for key in keys.clone().step_by(10) {
        set.put(Family::State, key.to_be_bytes(), value(key).unwrap());
        set.delete(Family::State, (key + 8).to_be_bytes());
    }
    open(many).write(&set).unwrap();

    for open_files_max in [few, many] {
        let store = open(open_files_max);
        // Returns whether the cache-only read is a hit.
        let is_hit = |key: u32| {
            let cached = store.get_cached(Family::State, &key.to_be_bytes());
            cached.inspect(|cached| assert_eq!(*cached, value(key), "key {key}")).is_some()
        };
        let known = keys.clone().filter(|&key| is_hit(key) && value(key).is_some()).count();
        assert_eq!(known, 0, "no row is read from the disk");
        let is_hit_after_read = |key: u32| {
            assert_eq!(store.get(Family::State, &key.to_be_bytes()).unwrap(), value(key));
            is_hit(key)
        };
        for key in keys.clone().step_by(201) {
            // Try several times, because a compaction may replace a file between the two reads. With few open files,
            // opening one may always close another.
            assert!((0..10).any(|_| is_hit_after_read(key)) || open_files_max == few, "key {key}");
        }
        keys.clone().for_each(|key| _ = is_hit(key));
    }

    let store = open(many);
    store.compact(Family::State);
    drop(store);
    let (store, mut reads) = (open(many), 0);
    for key in keys.clone().skip(1).step_by(2).map(u32::to_be_bytes) {
        let cached = store.get_cached(Family::State, &key).unwrap_or_else(|| {
            reads += 1;
            store.get(Family::State, &key).unwrap()
        });
        assert_eq!(cached, None);
    }
    assert!(reads < keys.len() / 2 / 50, "{reads} of the absent keys needed the disk");
}

#[test]
fn cache_only_read_of_a_shard_reflects_its_last_applied_position() {
    let dir = tempdir().unwrap();
    let open = || {
        let store = RocksStore::open(&dir.path().join("db"), &StoreOptions::default()).unwrap();
        ShardState::open(Arc::new(store), ShardId(1)).unwrap()
    };
    let cached = |state: &ShardState| ["kept", "changed", "deleted"].map(|key| state.rows().get_cached(key.as_bytes()));
    let (old, new) = (Some(Some(Bytes::from("old"))), Some(Some(Bytes::from("new"))));
    let (before, after) = ([old.clone(), old.clone(), old.clone()], [old, new, Some(None)]);

    let mut state = open();
    for key in ["kept", "changed", "deleted"] {
        state.put(Table::State, key.into(), "old".into());
    }
    state.set_applied("1".into());
    assert_eq!(cached(&state), before);
    state.flush().unwrap();
    state.put(Table::State, "changed".into(), "new".into());
    state.delete(Table::State, "deleted".into());
    assert_eq!(cached(&state), before, "the entry is not applied yet");
    state.set_applied("2".into());
    assert_eq!(cached(&state), after);
    let flush = state.rows().begin_flush().unwrap();
    assert_eq!(cached(&state), after);
    flush.write().unwrap();
    state.rows().end_flush(flush);
    assert_eq!(cached(&state), after);

    drop(state);
    let state = open();
    assert_eq!(state.rows().get_cached(b"kept"), None);
    state.rows().view().get(Table::State, b"kept").unwrap();
    assert_eq!(cached(&state), after);
}
