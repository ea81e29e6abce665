//! Tests that a store's files shrink to about what its live rows need, and that reclaiming space changes no row.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use onceward_core::{cluster::ShardId, format::Format};
use onceward_storage::{
    Family, RocksStore, Store, StoreIntegrity, StoreOptions, WriteSet, keys, limits::RECLAIM_BYTES,
};
use tempfile::tempdir;
use xxhash_rust::xxh3::xxh3_128_with_seed;

const MIB: u64 = 1 << 20;

fn open(dir: &Path, format: Format) -> RocksStore {
    if !dir.join("VERSION").exists() {
        fs::write(dir.join("VERSION"), format!("0.1.1, format {format}")).unwrap();
    }
    let store = RocksStore::open(dir, &StoreOptions { memtable_bytes: 8 << 20, ..StoreOptions::default() }).unwrap();
    store.upgrade_format(format).unwrap();
    store
}

/// Returns bytes that can't be compressed.
pub fn random_bytes(seed: u64, bytes: u64) -> Vec<u8> {
    Vec::from_iter((0..bytes / 16).map(|at| xxh3_128_with_seed(&at.to_be_bytes(), seed).to_be_bytes())).into_flattened()
}

/// Returns the key of a row. Reversing the bits spreads consecutive numbers over the whole shard.
fn key(shard: u8, number: u64) -> Vec<u8> {
    [&[0, shard, 0, 0, 0, 0][..], &number.reverse_bits().to_be_bytes()].concat()
}

fn change(store: &RocksStore, rows: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>) {
    let mut set = WriteSet::new();
    for (key, value) in rows {
        match value {
            Some(value) => set.put(Family::State, key, value),
            None => set.delete(Family::State, key),
        }
        if set.bytes() > 100_000 {
            store.write(&std::mem::take(&mut set)).unwrap();
        }
    }
    store.write(&set).unwrap();
}

fn files(dir: &Path, endings: &[&str]) -> BTreeMap<String, u64> {
    let sized = |file: fs::DirEntry| Some((file.file_name().into_string().ok()?, file.metadata().ok()?.len()));
    let all = fs::read_dir(dir).unwrap().flatten().filter_map(sized);
    all.filter(|(name, _)| endings.iter().any(|ending| name.ends_with(ending))).collect()
}

fn bytes(dir: &Path) -> u64 {
    files(dir, &[".sst", ".blob", ".log"]).values().sum()
}

#[track_caller]
fn wait_for(mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(120));
        thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn space_of_deleted_rows_is_reclaimed_for_any_row_size_and_deletion_pattern() {
    let case = |format, row_bytes: u64, kept_one_in: u64, restarts: bool| {
        let (dir, numbers) = (tempdir().unwrap(), 0..16 * MIB / row_bytes);
        let (dir, is_kept) = (dir.path(), |number: &u64| number % kept_one_in == kept_one_in - 1);
        let mut store = open(dir, format);
        change(&store, numbers.clone().map(|number| (key(1, number), Some(random_bytes(number, row_bytes)))));
        store.compact(Family::State);
        assert_eq!(files(dir, &[".blob"]).is_empty(), format < Format::SIX || row_bytes < 1_024);
        change(&store, numbers.clone().filter(|number| !is_kept(number)).map(|number| (key(1, number), None)));
        if restarts {
            drop(store);
            if format < Format::SIX {
                // Simulate a directory of an older release, which doesn't count its deleted bytes.
                fs::remove_file(dir.join("DELETED")).unwrap();
            }
            store = open(dir, format);
        }
        wait_for(|| bytes(dir) < 16 * MIB / kept_one_in + 2 * MIB);
        for number in numbers {
            let found = store.get(Family::State, &key(1, number)).unwrap().map(Vec::from);
            assert!(found == is_kept(&number).then(|| random_bytes(number, row_bytes)), "{number}");
        }
    };
    thread::scope(|scope| {
        for (format, row_bytes) in
            [(Format::FIVE, 4_000), (Format::SIX, 800), (Format::SIX, 4_000), (Format::SIX, 200_000)]
        {
            scope.spawn(move || case(format, row_bytes, u64::MAX, true));
            scope.spawn(move || case(format, row_bytes, 7, false));
        }
    });
}

#[test]
fn reclaiming_completes_when_it_needs_several_compaction_steps() {
    let (dir, row, numbers) = (tempdir().unwrap(), random_bytes(0, MIB), 0..3 * RECLAIM_BYTES as u64 / MIB);
    let store = open(dir.path(), Format::FIVE);
    change(&store, numbers.clone().map(|number| (number.to_be_bytes().to_vec(), Some(row.clone()))));
    change(&store, numbers.skip(1).map(|number| (number.to_be_bytes().to_vec(), None)));
    wait_for(|| bytes(dir.path()) < 8 * MIB);
    assert_eq!(crate::engine::count(&store, Family::State), 1);
}

#[test]
fn space_pinned_by_a_view_is_reclaimed_after_the_view_is_dropped() {
    let dir = tempdir().unwrap();
    let store = open(dir.path(), Format::SIX);
    change(&store, (0..2_000).map(|number| (key(1, number), Some(random_bytes(number, 8_000)))));
    let view = store.view();
    change(&store, (0..2_000).filter(|number| number % 20 > 0).map(|number| (key(1, number), None)));
    // Give the reclaimer time to compact while the view is still open, which it must not do.
    thread::sleep(Duration::from_secs(3));
    assert_eq!(view.get(Family::State, &key(1, 1)).unwrap().unwrap(), random_bytes(1, 8_000));
    drop(view);
    wait_for(|| bytes(dir.path()) < 3 * MIB);
}

#[test]
fn rows_updated_during_blob_garbage_collection_keep_their_latest_values() {
    let dir = tempdir().unwrap();
    let (store, mut model) = (open(dir.path(), Format::SIX), BTreeMap::new());
    let mut apply = |rows: Vec<_>| {
        change(&store, rows.clone());
        model.extend(rows);
    };
    apply((0..30_000).map(|number| (key(1, number), Some(random_bytes(number, 1_024)))).collect());
    store.compact(Family::State);
    let first_files = files(dir.path(), &[".blob"]);
    apply((0..15_000).map(|number| (key(1, 2 * number), None)).collect());
    // Each row changes once, so that no later write hides a lost one.
    let mut numbers = (0..12_000).map(|number| 2 * (number * 7_919 % 15_000) + 1);
    wait_for(|| {
        for number in numbers.by_ref().take(100) {
            apply(vec![(key(1, number), (number % 3 == 0).then(|| random_bytes(!number, 1_024)))]);
            thread::sleep(Duration::from_micros(300));
        }
        first_files.keys().all(|name| !dir.path().join(name).exists())
    });
    for (key, value) in model {
        assert!(store.get(Family::State, &key).unwrap().map(Vec::from) == value, "{key:?}");
    }
}

#[test]
fn purged_log_entries_are_reclaimed_even_if_they_share_files_with_another_shard() {
    let (dir, mut set) = (tempdir().unwrap(), WriteSet::new());
    let store = open(dir.path(), Format::SIX);
    for index in 0..200 {
        set.put(Family::RaftLog, keys::log_entry(ShardId(1), index), vec![0; 100_000]);
        set.put(Family::RaftLog, keys::log_entry(ShardId(2), index), random_bytes(index, 800));
        store.write(&std::mem::take(&mut set)).unwrap();
    }
    store.compact(Family::RaftLog);
    assert!(files(dir.path(), &[".sst"]).values().sum::<u64>() < MIB / 10, "compactions don't rewrite entries");
    assert!(files(dir.path(), &[".blob"]).values().sum::<u64>() > 19 * MIB, "entries are not compressed");
    set.delete_range(Family::RaftLog, keys::log_range(ShardId(1)).from, keys::log_range(ShardId(1)).to);
    store.write(&set).unwrap();
    wait_for(|| bytes(dir.path()) < 2 * MIB);
    for index in 0..200 {
        assert_eq!(
            store.get(Family::RaftLog, &keys::log_entry(ShardId(2), index)).unwrap().unwrap(),
            random_bytes(index, 800)
        );
    }
}

#[test]
fn shard_size_includes_blob_files_and_a_store_without_garbage_is_not_rewritten() {
    let dir = tempdir().unwrap();
    let store = open(dir.path(), Format::SIX);
    let row = |shard, number, bytes| (key(shard, number), Some(random_bytes(number, bytes)));
    change(&store, (0..2_000).flat_map(|number| [row(1, number, 8_000), row(2, number, 800), row(3, number, 2_000)]));
    store.compact(Family::State);
    change(&store, [row(4, 0, 16)]);
    drop(store);
    for has_hint in [true, false] {
        if !has_hint {
            fs::write(dir.path().join("BLOB_SIZES"), "damaged").unwrap();
        }
        let store = open(dir.path(), Format::SIX);
        let before = files(dir.path(), &[".sst", ".blob"]);
        for (shard, bytes) in [(1, 8_000), (2, 800), (3, 2_000)] {
            wait_for(|| {
                (bytes * 1_900..bytes * 2_200).contains(&store.size_of(Family::State, &[0, shard], &[0, shard + 1]))
            });
        }
        drop(store);
        assert_eq!(files(dir.path(), &[".sst", ".blob"]), before);
    }
}

#[test]
fn blob_values_are_compressed_and_survive_garbage_collection() {
    let (dir, value) = (tempdir().unwrap(), |number| random_bytes(number, 4_000).repeat(4));
    let store = open(dir.path(), Format::SIX);
    change(&store, (0..2_000).map(|number| (key(1, number), Some(value(number)))));
    store.compact(Family::State);
    assert!(files(dir.path(), &[".blob"]).values().sum::<u64>() < 9 * MIB);
    change(&store, (0..2_000).filter(|number| number % 20 > 0).map(|number| (key(1, number), None)));
    wait_for(|| bytes(dir.path()) < 2 * MIB);
    assert_eq!(store.get(Family::State, &key(1, 20)).unwrap().unwrap(), value(20));
}

#[test]
fn values_of_an_older_format_stay_compressed_when_moved_to_blob_files() {
    for restarts in [false, true] {
        let dir = tempdir().unwrap();
        let mut store = open(dir.path(), Format::FIVE);
        let put_and_compact = |store: &RocksStore, numbers: &mut dyn Iterator<Item = u64>| {
            let (mut set, families) = (WriteSet::new(), [Family::State, Family::RaftLog]);
            for number in numbers {
                families
                    .iter()
                    .for_each(|family| set.put(*family, key(1, number), random_bytes(number, 800).repeat(100)));
            }
            store.write(&set).unwrap();
            families.into_iter().for_each(|family| store.compact(family));
        };
        put_and_compact(&store, &mut (0..200));
        store.upgrade_format(Format::SIX).unwrap();
        if restarts {
            drop(store);
            store = open(dir.path(), Format::SIX);
        }
        put_and_compact(&store, &mut (0..2));
        let blob_bytes: u64 = files(dir.path(), &[".blob"]).values().sum();
        assert!((MIB / 4..MIB).contains(&blob_bytes), "{blob_bytes}");
    }
}

#[test]
fn damaged_blob_file_is_removed_when_its_last_row_is_deleted() {
    let dir = tempdir().unwrap();
    let store = open(dir.path(), Format::SIX);
    change(&store, (0..1_000).map(|number| (key(1, number), Some(random_bytes(number, 8_000)))));
    store.compact(Family::State);
    drop(store);
    let (name, size) = files(dir.path(), &[".blob"]).pop_first().unwrap();
    fs::write(dir.path().join(&name), vec![0; size as usize]).unwrap();
    fs::write(dir.path().join("DAMAGED"), name).unwrap();
    let store = open(dir.path(), Format::SIX);
    change(&store, (0..1_000).map(|number| (key(1, number), None)));
    wait_for(|| bytes(dir.path()) < MIB);
    assert_eq!(store.damaged_file(), None);
}
