//! Tests that after any damage to a file, a store either has all that it has synced, or fails with the file's name.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use onceward_core::format::Format;
use onceward_storage::{
    Family, RocksStore, StorageError, Store, StoreIntegrity, StoreOptions, WriteSet, open_working_copy, quarantine,
};
use tempfile::tempdir;

use crate::engine::{append, copy_as_if_killed, count, newest_file, open};
use crate::space::random_bytes;

/// Fills a store and closes it, leaving 100 writes in table and blob files, and 200 in the write-ahead log.
pub fn write_and_close(dir: &Path) {
    for indexes in [0..100, 100..300] {
        let store = open(dir).unwrap();
        store.upgrade_format(Format::NEWEST).unwrap();
        for index in indexes {
            let (mut set, value) = (WriteSet::new(), value_of(index));
            set.put(Family::RaftLog, index.to_be_bytes(), &value);
            set.put(Family::State, index.to_be_bytes(), &value);
            store.write(&set).unwrap();
        }
    }
}

fn copy(dir: &Path, into: &Path) {
    copy_as_if_killed(dir, into);
    drop(fs::copy(dir.join("SYNCED"), into.join("SYNCED")));
}

fn open_accepting_loss(dir: &Path) -> RocksStore {
    RocksStore::open(dir, &StoreOptions { accepts_loss: true, ..StoreOptions::default() }).unwrap()
}

pub fn count_all(store: RocksStore) -> Result<usize, StorageError> {
    Family::ALL.into_iter().map(|family| Ok(store.scan(family, &[], &[255; 11], usize::MAX, usize::MAX)?.len())).sum()
}

/// Returns damaged versions of a file. `None` stands for its deletion.
fn damaged_versions(bytes: &[u8]) -> Vec<Option<Vec<u8>>> {
    let offsets = (0..bytes.len()).step_by(bytes.len() / 4 + 1).chain(bytes.len().checked_sub(1));
    let at = |offset: usize| {
        let (mut zeroed, mut flipped) = (bytes.to_vec(), bytes.to_vec());
        zeroed.iter_mut().skip(offset / 4096 * 4096).take(4096).for_each(|byte| *byte = 0);
        flipped[offset] ^= 4;
        [bytes[..offset].to_vec(), zeroed, flipped]
    };
    offsets.flat_map(at).map(Some).chain([None]).collect()
}

#[test]
fn damage_to_any_file_of_a_closed_store_never_loses_a_write_silently() {
    let original = tempdir().unwrap();
    write_and_close(original.path());
    for file in fs::read_dir(original.path()).unwrap().map(Result::unwrap).filter(|it| it.file_name() != "VERSION") {
        let name = file.file_name().into_string().unwrap();
        for (case, left) in damaged_versions(&fs::read(file.path()).unwrap()).into_iter().enumerate() {
            let dir = tempdir().unwrap();
            let (dir, file) = (dir.path(), dir.path().join(&name));
            copy(original.path(), dir);
            left.as_ref().map_or_else(|| fs::remove_file(&file), |left| fs::write(&file, left)).unwrap();
            match open(dir).and_then(count_all).map_err(|error| error.to_string()) {
                Ok(rows) => assert_eq!(rows, 600, "{name}, case {case}"),
                Err(said) => {
                    assert!(
                        name != "SYNCED" && said.contains(&name) && said.contains("onceward replace"),
                        "{name}: {said}"
                    );
                    assert_eq!(fs::read(&file).ok(), left, "nothing is made worse");
                }
            }
            if name.ends_with(".log") {
                let store = open_accepting_loss(dir);
                let entries = count(&store, Family::RaftLog);
                assert!(store.loss().is_some() && (100..300).contains(&entries), "case {case}: {entries}");
                drop(store);
                assert_eq!(open(dir).and_then(count_all), Ok(2 * entries), "case {case}");
            }
        }
    }
}

#[test]
fn open_store_records_its_synced_log_length() {
    let (dir, began) = (tempdir().unwrap(), Instant::now());
    let store = open(dir.path()).unwrap();
    for index in 0..2 {
        append(&store, index);
        store.sync().unwrap();
        let misses_last_byte = || {
            let crashed = tempdir().unwrap();
            copy(dir.path(), crashed.path());
            let log = fs::File::options().write(true).open(newest_file(crashed.path(), "log")).unwrap();
            log.set_len(log.metadata().unwrap().len() - 1).unwrap();
            open(crashed.path()).is_err()
        };
        while !misses_last_byte() {
            assert!(began.elapsed() < Duration::from_secs(60));
        }
    }
}

#[test]
fn torn_log_tail_after_the_synced_length_is_repaired_automatically() {
    let dir = tempdir().unwrap();
    write_and_close(dir.path());
    let log = newest_file(dir.path(), "log");
    fs::write(&log, [fs::read(&log).unwrap(), vec![0; 9_000], vec![7; 4_096]].concat()).unwrap();
    assert_eq!(open(dir.path()).and_then(count_all), Ok(600));
}

/// Writes enough for several flushes. One family gets far more than the other.
fn write_unevenly(dir: &Path) -> RocksStore {
    let store = RocksStore::open(dir, &StoreOptions { memtable_bytes: 8 << 20, ..StoreOptions::default() }).unwrap();
    for index in 0..700_u64 {
        let mut set = WriteSet::new();
        set.put(Family::State, index.to_be_bytes(), [index as u8; 20_000]);
        set.put(Family::RaftMeta, index.to_be_bytes(), "applied");
        store.write(&set).unwrap();
        store.sync().unwrap();
    }
    store
}

/// Releases up to 0.4.0 don't update the sync mark, so a stale one must be harmless.
#[test]
fn stale_sync_mark_never_prevents_opening() {
    let dir = tempdir().unwrap();
    let (dir, file, mut marks) = (dir.path(), dir.path().join("SYNCED"), Vec::new());
    let runs: [fn(&Path); 3] = [|dir| drop(open(dir)), write_and_close, |dir| drop(write_unevenly(dir))];
    for run in [0, 0, 1, 0, 2, 0] {
        runs[run](dir);
        marks.push(fs::read(&file).unwrap());
        for mark in &marks {
            let later = tempdir().unwrap();
            copy(dir, later.path());
            fs::write(later.path().join("SYNCED"), mark).unwrap();
            open(later.path()).unwrap();
        }
    }
}

#[test]
fn store_is_consistent_across_column_families_after_losing_its_wal() {
    let dir = tempdir().unwrap();
    drop(write_unevenly(dir.path()));
    fs::remove_file(newest_file(dir.path(), "log")).unwrap();
    let store = open_accepting_loss(dir.path());
    let rows = count(&store, Family::State);
    assert!(rows > 0 && rows == count(&store, Family::RaftMeta), "{rows}");
}

#[test]
fn open_store_flushes_its_memtables_if_its_wal_is_deleted_or_truncated() {
    for (length, is_marked) in [(None, false), (None, true), (Some(0), false), (Some(0), true), (Some(300), true)] {
        let (dir, began) = (tempdir().unwrap(), Instant::now());
        let (store, log) = (open(dir.path()).unwrap(), newest_file(dir.path(), "log"));
        (0..50).for_each(|index| append(&store, index));
        store.sync().unwrap();
        while is_marked && !dir.path().join("SYNCED").exists() {
            assert!(began.elapsed() < Duration::from_secs(60));
        }
        let cut = |length| fs::File::options().write(true).open(&log)?.set_len(length);
        length.map_or_else(|| fs::remove_file(&log), cut).unwrap();
        append(&store, 50);
        drop(store);
        assert_eq!(open(dir.path()).and_then(count_all), Ok(102), "{length:?}, {is_marked}");
    }
}

#[test]
fn read_of_corrupt_data_always_calls_the_error_handler() {
    for (extension, offset) in [("sst", 5), ("blob", 500)] {
        let dir = tempdir().unwrap();
        write_and_close(dir.path());
        let table = newest_file(dir.path(), extension);
        let mut bytes = fs::read(&table).unwrap();
        bytes[offset] ^= 1;
        fs::write(&table, bytes).unwrap();
        let (store, (report, reported)) = (open(dir.path()).unwrap(), mpsc::channel());
        store.set_error_handler(Arc::new(move |error| report.send(error).unwrap()));
        assert_eq!(count_all(store).unwrap_err(), reported.try_recv().unwrap());
        assert_eq!(open(dir.path()).unwrap().damaged_file().as_deref(), table.to_str());
    }
}

#[test]
fn power_loss_with_an_unfinished_blob_file_leaves_only_complete_writes() {
    let original = tempdir().unwrap();
    write_and_close(original.path());
    let (log, blobs) = (newest_file(original.path(), "log"), fs::read(newest_file(original.path(), "blob")).unwrap());
    let (bytes, mut kept) = (fs::read(&log).unwrap(), 100);
    for page in (0..bytes.len() / 4_096).step_by(3) {
        let (dir, mut bytes) = (tempdir().unwrap(), bytes.clone());
        copy_as_if_killed(original.path(), dir.path());
        bytes[page * 4_096..][..4_096].fill(0);
        fs::write(dir.path().join(log.file_name().unwrap()), bytes).unwrap();
        fs::write(dir.path().join("000099.blob"), &blobs[..blobs.len() / 2]).unwrap();
        let store = open(dir.path()).unwrap();
        let rows = store.scan(Family::State, &[], &[255], usize::MAX, usize::MAX).unwrap();
        assert!(rows.len() >= kept && rows.len() == count(&store, Family::RaftLog), "page {page}");
        assert!((0..).zip(&rows).all(|(index, (_, found))| *found == value_of(index)), "page {page}");
        assert!(!dir.path().join("000099.blob").exists());
        kept = rows.len();
    }
    assert!(kept > 250);
}

fn value_of(index: u64) -> Vec<u8> {
    random_bytes(index, if index.is_multiple_of(10) { 5_000 } else { 64 })
}

#[test]
fn recovery_from_a_blob_file_with_a_damaged_end_loses_only_the_rows_there() {
    let (dir, mut set) = (tempdir().unwrap(), WriteSet::new());
    let (store, value) = (open(dir.path()).unwrap(), |key: u8| random_bytes(key.into(), 4_096));
    store.upgrade_format(Format::SIX).unwrap();
    (0..10).for_each(|key| set.put(Family::State, [key], value(key)));
    store.write(&set).unwrap();
    store.compact(Family::State);
    drop(store);
    let mut files = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
    let file = files.find(|file| file.extension().is_some_and(|extension| extension == "blob")).unwrap();
    let whole = fs::read(&file).unwrap();
    let flipped = (0..30).chain(whole.len() - 32..whole.len()).step_by(2).chain([13]).map(|at| {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        (bytes, 10)
    });
    let (zeroed, cut) = ([&[0; 4_096], &whole[4_096..]].concat(), whole[..whole.len() - 100].to_vec());
    for (bytes, expected) in flipped.chain([(zeroed, 9), (cut, 9)]) {
        fs::write(&file, &bytes).unwrap();
        let copy = tempdir().unwrap();
        let (store, _lock) = open_working_copy(dir.path(), copy.path(), &StoreOptions::default()).unwrap();
        let found = (0..10).filter_map(|key| Some((key, store.get(Family::State, &[key]).ok()??)));
        assert_eq!(found.inspect(|(key, found)| assert!(*found == value(*key))).count(), expected);
        assert!(fs::read(&file).unwrap() == bytes);
    }
}

fn wait_for(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(60), "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn open_with_verifier(dir: &Path, every_s: u64) -> RocksStore {
    let options = StoreOptions { verify_every: Some(Duration::from_secs(every_s)), ..StoreOptions::default() };
    RocksStore::open(dir, &options).unwrap()
}

#[test]
fn verifier_finds_damage_in_unread_data_and_marks_the_store_without_failing() {
    let week = 604_800;
    for (name, offset, every_s) in [
        ("sst", 5, 1),
        ("blob", 500, 1),
        ("blob", 500, week),
        ("log", 20, week),
        ("MANIFEST", 20, week),
        ("CURRENT", 2, week),
        ("VERSION", 8, week),
    ] {
        let dir = tempdir().unwrap();
        write_and_close(dir.path());
        let (store, (report, reported)) = (open_with_verifier(dir.path(), every_s), mpsc::channel());
        store.set_error_handler(Arc::new(move |error| report.send(error).unwrap()));
        let mark = || fs::read(dir.path().join("SYNCED")).unwrap_or_default();
        let former = mark();
        append(&store, 1_000);
        store.sync().unwrap();
        wait_for("the new log and manifest are known to be synced", || mark() != former);
        let sound = store.start_verification();
        wait_for("a sound store is verified", || store.has_verified(sound));
        let file = match name {
            "MANIFEST" => dir.path().join(fs::read_to_string(dir.path().join("CURRENT")).unwrap().trim()),
            "CURRENT" | "VERSION" => dir.path().join(name),
            extension => newest_file(dir.path(), extension),
        };
        let byte = fs::read(&file).unwrap()[offset];
        fs::File::options().write(true).open(&file).unwrap().write_all_at(&[byte ^ 1], offset as u64).unwrap();
        // With a weekly interval, no verification round starts unless one is requested.
        let requested = (every_s > 1).then(|| store.start_verification());
        wait_for(name, || store.damaged_file().as_deref() == file.to_str());
        assert!(requested.is_none_or(|round| !store.has_verified(round)) && reported.try_recv().is_err());
        drop(store);
        if matches!(name, "sst" | "blob") {
            assert_eq!(open(dir.path()).unwrap().damaged_file().as_deref(), file.to_str());
        }
    }
}

#[test]
fn corruption_found_while_copying_marks_the_store_and_is_not_fatal() {
    let dir = tempdir().unwrap();
    write_and_close(dir.path());
    let file = newest_file(dir.path(), "blob");
    fs::File::options().write(true).open(&file).unwrap().write_all_at(&[0; 8], 500).unwrap();
    let (store, (report, reported)) = (open(dir.path()).unwrap(), mpsc::channel());
    store.set_error_handler(Arc::new(move |error| report.send(error).unwrap()));
    let copied =
        Family::ALL.into_iter().try_for_each(|family| store.view().visit(family, &[], &[255], &mut |_, _| Ok(())));
    assert!(matches!(copied, Err(StorageError::Corrupt { .. })) && reported.try_recv().is_err(), "{copied:?}");
    assert_eq!(store.damaged_file().as_deref(), file.to_str());
}

#[test]
fn verification_resumes_after_a_restart() {
    let dir = tempdir().unwrap();
    let (store, mut set) = (open(dir.path()).unwrap(), WriteSet::new());
    store.upgrade_format(Format::NEWEST).unwrap();
    (0..4_000_u32).for_each(|index| set.put(Family::State, index.to_be_bytes(), random_bytes(index.into(), 8_000)));
    store.write(&set).unwrap();
    store.compact(Family::State);
    drop(store);
    let file = newest_file(dir.path(), "blob");
    let mut bytes = fs::read(&file).unwrap();
    let at = bytes.len() - 1_000;
    bytes[at] ^= 1;
    let (store, position) = (open_with_verifier(dir.path(), 604_800), dir.path().join("VERIFIED"));
    wait_for("the round begins", || position.exists());
    drop(store);
    fs::write(&file, bytes).unwrap();
    // The interrupted round began less than a week ago, so only resuming it can find the damage.
    let store = open_with_verifier(dir.path(), 604_800);
    wait_for("the damage at the end is found", || store.damaged_file().is_some());
}

#[test]
fn interrupted_quarantine_keeps_all_rows_recoverable_and_the_store_opens_empty() {
    let original = tempdir().unwrap();
    write_and_close(original.path());
    let rows_in = |dir: &Path| {
        let scratch = tempdir().unwrap();
        open_working_copy(dir, scratch.path(), &StoreOptions::default()).and_then(|(store, _)| count_all(store))
    };
    let names = fs::read_dir(original.path()).unwrap().map(|entry| entry.unwrap().file_name());
    let names = Vec::from_iter(names.filter(|name| name != "LOCK"));
    for moved in 0..=names.len() {
        let dir = tempdir().unwrap();
        let dir = dir.path();
        names.iter().for_each(|name| _ = fs::copy(original.path().join(name), dir.join(name)).unwrap());
        fs::write(dir.join("notes.txt"), "").unwrap();
        quarantine::mark_pending(dir).unwrap();
        names[..moved]
            .iter()
            .for_each(|name| fs::rename(dir.join(name), dir.join("damaged.moving").join(name)).unwrap());
        assert_eq!(rows_in(dir), Ok(600), "{moved}");
        assert_eq!(open(dir).and_then(count_all), Ok(0), "{moved}");
        assert_eq!(rows_in(&dir.join("damaged-1")), Ok(600), "{moved}");
        assert_eq!(fs::read_dir(dir.join("damaged-1")).unwrap().count(), names.len(), "{names:?}");
        open(dir).unwrap().delete_quarantined().unwrap();
        assert!(!dir.join("damaged-1").exists() && dir.join("notes.txt").exists());
    }
}

#[test]
fn working_copy_has_all_rows_even_if_the_current_file_is_corrupt() {
    let dir = tempdir().unwrap();
    write_and_close(dir.path());
    for text in ["", "\n", "MANIFEST-0", "\0\0\0\0"] {
        fs::write(dir.path().join("CURRENT"), text).unwrap();
        let scratch = tempdir().unwrap();
        let opened = open_working_copy(dir.path(), scratch.path(), &StoreOptions::default());
        assert_eq!(opened.and_then(|(store, _)| count_all(store)), Ok(600), "{text:?}");
        assert!(matches!(open(dir.path()), Err(StorageError::Corrupt { .. })), "{text:?}");
    }
}
