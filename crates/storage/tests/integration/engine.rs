//! Tests of which writes RocksDB keeps after a kill or a torn write-ahead log, and that damage is reported with the
//! file's name.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use onceward_core::cluster::ShardId;
use onceward_storage::{Family, RocksStore, StorageError, Store, StoreOptions, WriteSet, keys};
use tempfile::tempdir;

pub fn open(dir: &Path) -> Result<RocksStore, StorageError> {
    RocksStore::open(dir, &StoreOptions::default())
}

pub fn append(store: &dyn Store, index: u64) {
    let mut set = WriteSet::new();
    set.put(Family::RaftLog, keys::log_entry(ShardId(1), index), vec![index as u8; 100]);
    set.put(Family::State, index.to_be_bytes(), b"row of the same write");
    store.write(&set).unwrap();
}

pub fn count(store: &dyn Store, family: Family) -> usize {
    store.scan(family, &[], &[255; 11], usize::MAX, usize::MAX).unwrap().len()
}

/// Copies the directory as the next process would find it if this one were killed now. The copy lacks whatever is only
/// in this process's memory. It has no sync mark, so that a test can treat the end of the log as if it had not been
/// synced.
pub fn copy_as_if_killed(dir: &Path, into: &Path) {
    fs::create_dir_all(into).unwrap();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| !path.ends_with("SYNCED")) {
        fs::copy(&path, into.join(path.file_name().unwrap())).unwrap();
    }
}

pub fn newest_file(dir: &Path, extension: &str) -> PathBuf {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|e| e == extension)).max().unwrap()
}

#[test]
fn synced_writes_survive_a_kill_and_closing_syncs_the_rest() {
    let dir = tempdir().unwrap();
    let db = dir.path().join("db");
    let store = open(&db).unwrap();
    (0..20).for_each(|index| append(&store, index));
    store.sync().unwrap();
    append(&store, 20);
    copy_as_if_killed(&db, &dir.path().join("killed"));
    let survivor = open(&dir.path().join("killed")).unwrap();
    assert!(count(&survivor, Family::RaftLog) >= 20);
    drop(store);
    assert_eq!(count(&open(&db).unwrap(), Family::RaftLog), 21);
}

#[test]
fn wal_torn_at_any_byte_leaves_a_prefix_of_complete_writes() {
    let dir = tempdir().unwrap();
    let db = dir.path().join("db");
    let store = open(&db).unwrap();
    (0..20).for_each(|index| append(&store, index));
    store.sync().unwrap();
    let length = fs::metadata(newest_file(&db, "log")).unwrap().len();
    let mut counts = Vec::new();
    for missing in [1, 50, 171, 172, 400, 1000] {
        let torn = dir.path().join(format!("torn-{missing}"));
        copy_as_if_killed(&db, &torn);
        fs::OpenOptions::new().write(true).open(newest_file(&torn, "log")).unwrap().set_len(length - missing).unwrap();
        let survivor = open(&torn).unwrap();
        let entries = count(&survivor, Family::RaftLog);
        assert_eq!(count(&survivor, Family::State), entries, "no part of a write survives alone");
        let last = survivor.last(Family::RaftLog, &[], &[255; 11]).unwrap();
        assert_eq!(last.and_then(|(key, _)| keys::log_index(&key)), (entries as u64).checked_sub(1));
        counts.push(entries);
    }
    assert!(counts.iter().all(|entries| *entries < 20) && counts.is_sorted_by(|a, b| a >= b), "{counts:?}");
}

#[test]
fn wal_is_truncated_at_the_first_page_lost_in_a_power_failure() {
    const PAGE: usize = 4 << 10;
    let dir = tempdir().unwrap();
    let db = dir.path().join("db");
    let store = open(&db).unwrap();
    (0..20).for_each(|index| append(&store, index));
    store.sync().unwrap();
    let synced = fs::metadata(newest_file(&db, "log")).unwrap().len() as usize;
    // One large write spans many pages, and it is followed by small writes that share pages.
    let mut large = WriteSet::new();
    large.put(Family::RaftLog, keys::log_entry(ShardId(1), 20), vec![20; 200_000]);
    store.write(&large).unwrap();
    (21..400).for_each(|index| append(&store, index));
    store.sync().unwrap();
    let pages = fs::metadata(newest_file(&db, "log")).unwrap().len() as usize / PAGE;
    let first = synced.div_ceil(PAGE);
    let mut counts = Vec::new();
    for missing in [first, first + 1, first + 7, first + 8, pages - 9, pages - 2] {
        let torn = dir.path().join(format!("without-page-{missing}"));
        copy_as_if_killed(&db, &torn);
        let log = newest_file(&torn, "log");
        let mut bytes = fs::read(&log).unwrap();
        bytes[missing * PAGE..][..PAGE].fill(0);
        fs::write(&log, bytes).unwrap();
        let survivor = open(&torn).unwrap();
        let entries = count(&survivor, Family::RaftLog);
        let last = survivor.last(Family::RaftLog, &[], &[255; 11]).unwrap();
        assert_eq!(last.and_then(|(key, _)| keys::log_index(&key)), (entries as u64).checked_sub(1), "no gap");
        counts.push(entries);
    }
    assert_eq!(counts[..4], [20; 4], "what was synced, and nothing from the hole on");
    assert!(counts[4] > 21 && counts[4] < counts[5] && counts[5] < 400, "{counts:?}");
}

/// Returns the offset of each record in a log of small writes, and the offset at which the last one ends. A record is a
/// header of checksum, length and type, followed by that many bytes.
fn record_offsets(log: &[u8]) -> Vec<usize> {
    let mut begins = vec![0];
    while let Some(header) = log.get(begins[begins.len() - 1]..).filter(|rest| rest.len() > 7) {
        begins.push(begins[begins.len() - 1] + 7 + usize::from(u16::from_le_bytes([header[4], header[5]])));
    }
    begins
}

#[test]
fn newer_wal_is_discarded_if_the_older_one_is_torn() {
    const WRITES: usize = 120;
    const SWITCHED_AFTER: usize = 80;
    let dir = tempdir().unwrap();
    let db = dir.path().join("db");
    let store = open(&db).unwrap();
    (0..WRITES as u64).for_each(|index| append(&store, index));
    store.sync().unwrap();
    // RocksDB switches to a new write-ahead log when a memtable is full. Until the next sync, either log may lack data
    // on disk. The test splits one log in two to imitate that.
    let whole = fs::read(newest_file(&db, "log")).unwrap();
    let begins = record_offsets(&whole);
    assert!(begins.len() == WRITES + 1 && whole.len() < 32 << 10, "one block");
    let (older, younger) = whole.split_at(begins[SWITCHED_AFTER]);
    let entries = |name: &str, older: &[u8]| {
        let lost = dir.path().join(name);
        copy_as_if_killed(&db, &lost);
        fs::write(newest_file(&lost, "log"), older).unwrap();
        fs::write(lost.join("000900.log"), younger).unwrap();
        let survivor = open(&lost).unwrap();
        let entries = count(&survivor, Family::RaftLog);
        assert_eq!(count(&survivor, Family::State), entries);
        let last = survivor.last(Family::RaftLog, &[], &[255; 11]).unwrap();
        assert_eq!(last.and_then(|(key, _)| keys::log_index(&key)), (entries as u64).checked_sub(1), "{name}: no gap");
        append(&survivor, entries as u64);
        drop(survivor);
        assert_eq!(count(&open(&lost).unwrap(), Family::RaftLog), entries + 1, "{name}: it goes on from there");
        entries
    };
    assert_eq!(entries("whole", older), WRITES);
    assert_eq!(entries("torn", &older[..older.len() - 5]), SWITCHED_AFTER - 1);
    assert_eq!(entries("torn-between-writes", &older[..begins[70]]), 70);
    let hole = |from: usize| {
        let mut older = older.to_vec();
        older[from..(from + 1).next_multiple_of(4 << 10)].fill(0);
        older
    };
    assert_eq!(entries("a-page-missing", &hole(8 << 10)), begins.partition_point(|begin| *begin <= 8 << 10) - 1);
    assert_eq!(entries("a-page-as-it-was-before", &hole(begins[30])), 30);
}

#[test]
fn open_fails_if_an_older_wal_lost_synced_data() {
    let dir = tempdir().unwrap();
    let db = dir.path().join("db");
    drop(open(&db).unwrap());
    // Releases up to 0.4.0 flush each family separately, so their directories often have several write-ahead logs.
    let mut options = rocksdb::Options::default();
    options.set_track_and_verify_wals_in_manifest(true);
    let earlier = rocksdb::DB::open_cf(&options, &db, Family::ALL.map(Family::name)).unwrap();
    let family = |family: Family| earlier.cf_handle(family.name()).unwrap();
    let files = |extension: &str| {
        let files = fs::read_dir(&db).unwrap().map(|entry| entry.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|e| e == extension)).collect::<Vec<PathBuf>>()
    };
    // One unflushed row in another family makes RocksDB keep the oldest log, although its other rows are flushed.
    earlier.put_cf(family(Family::RaftLog), "key", "value").unwrap();
    earlier.put_cf(family(Family::State), "key", [7; 20_000]).unwrap();
    earlier.flush_cf(family(Family::State)).unwrap();
    earlier.put_cf(family(Family::State), "key", "value").unwrap();
    earlier.flush_wal(true).unwrap();
    assert_eq!((files("log").len(), files("sst").len()), (2, 1));
    let oldest = files("log").into_iter().min().unwrap();
    let name = oldest.file_name().unwrap();
    let bytes = fs::read(&oldest).unwrap();
    let mut with_hole = bytes.clone();
    with_hole[8 << 10..12 << 10].fill(0);
    for (what, left) in [("torn", &bytes[..bytes.len() - 5]), ("a-page-missing", &with_hole[..])] {
        let damaged = dir.path().join(what);
        copy_as_if_killed(&db, &damaged);
        fs::write(damaged.join(name), left).unwrap();
        let error = open(&damaged).err().unwrap_or_else(|| panic!("{what}: it starts without what was acknowledged"));
        assert!(matches!(&error, StorageError::Corrupt { .. }), "{what}: {error}");
        assert!(error.to_string().contains(name.to_str().unwrap()), "{what}: {error}");
        assert_eq!(fs::read(damaged.join(name)).unwrap(), left, "{what}: nothing is made worse");
        let accepting =
            RocksStore::open(&damaged, &StoreOptions { accepts_loss: true, ..StoreOptions::default() }).unwrap();
        assert_eq!((accepting.loss(), count(&accepting, Family::RaftLog)), (Some(&error), 1), "{what}");
    }
}

#[test]
fn open_fails_on_corruption_in_the_middle_of_the_wal() {
    let dir = tempdir().unwrap();
    let db = dir.path().join("db");
    let store = open(&db).unwrap();
    (0..20).for_each(|index| append(&store, index));
    store.sync().unwrap();
    let damaged = dir.path().join("damaged");
    copy_as_if_killed(&db, &damaged);
    let log = newest_file(&damaged, "log");
    let mut bytes = fs::read(&log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    fs::write(&log, bytes).unwrap();
    let error = open(&damaged).err().expect("the damage is noticed");
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
    assert!(error.to_string().contains(log.file_name().unwrap().to_str().unwrap()), "{error}");
}

#[test]
fn missing_or_damaged_table_file_is_named_in_the_error() {
    let dir = tempdir().unwrap();
    let db = dir.path().join("db");
    // With small memtables, a few writes are enough to produce table files.
    let options = StoreOptions { memtable_bytes: 1 << 20, ..StoreOptions::default() };
    let store = RocksStore::open(&db, &options).unwrap();
    let mut set = WriteSet::new();
    for index in 0..40_000u64 {
        set.put(Family::State, index.to_be_bytes(), [index as u8; 100]);
        if set.bytes() > 100_000 {
            store.write(&set).unwrap();
            set.clear();
        }
    }
    drop(store);
    let table = newest_file(&db, "sst");
    let name = table.file_name().unwrap().to_str().unwrap().to_owned();
    let bytes = fs::read(&table).unwrap();

    let mut damaged = bytes.clone();
    damaged[100] ^= 0xff;
    fs::write(&table, damaged).unwrap();
    let error = match open(&db) {
        Err(error) => error,
        Ok(store) => store.scan(Family::State, &[], &[255; 11], usize::MAX, usize::MAX).unwrap_err(),
    };
    assert!(matches!(&error, StorageError::Corrupt { .. }) && error.to_string().contains(&name), "{error}");

    fs::remove_file(&table).unwrap();
    let error = open(&db).err().expect("a missing file is noticed");
    assert!(error.to_string().contains(&name), "{error}");
}

#[test]
fn directory_without_its_current_file_is_not_treated_as_empty() {
    let dir = tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    append(&store, 1);
    drop(store);
    fs::remove_file(dir.path().join("CURRENT")).unwrap();
    let error = open(dir.path()).err().expect("it is refused");
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
    assert!(error.to_string().contains("CURRENT"), "{error}");
}

#[test]
fn locked_or_invalid_data_directory_is_named_in_the_error() {
    let dir = tempdir().unwrap();
    let _first = open(dir.path()).unwrap();
    let error = open(dir.path()).err().expect("one process at a time");
    assert_eq!(error, StorageError::Locked { dir: dir.path().to_owned() });
    assert!(error.to_string().contains(&dir.path().display().to_string()));

    let file = dir.path().join("a file");
    fs::write(&file, b"").unwrap();
    let error = open(&file).err().unwrap();
    assert!(error.to_string().contains("a file"), "{error}");
}

#[test]
fn stats_count_writes_syncs_and_rows() {
    let dir = tempdir().unwrap();
    let store: Arc<dyn Store> = Arc::new(open(dir.path()).unwrap());
    (0..5).for_each(|index| append(&*store, index));
    store.sync().unwrap();
    let stats = store.stats();
    assert_eq!((stats.writes, stats.syncs), (5, 1));
    assert!(stats.bytes_written > 500 && stats.memtable_bytes > 0);
    assert_eq!(stats.family(Family::RaftLog).rows_estimate, 5);
}
