//! Tests that back up a fake cluster into real directories.

use std::{
    fs,
    future::pending,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use onceward_core::{
    cluster::ShardId,
    format::Format,
    rows::{Rows, Table},
};
use onceward_storage::{MemoryStore, ShardState};
use tempfile::TempDir;
use tokio::sync::Notify;

use crate::location::{ByteStream, FileStore, FolderListing, NewFile};
use crate::{BackupJob, BackupSource, ClusterInfo, Error, Location, Manifest, S3Config, ShardStream, take_backup};

const HOUR_MS: u64 = 3_600_000;

/// A fault to inject into the next snapshot stream of shard 2.
#[derive(Clone, Copy)]
enum StreamFault {
    EndsEarly,
    FlipsABit,
    LacksItsRows,
    OtherCluster,
    Hangs,
}

#[derive(Default)]
struct FakeCluster {
    cluster: u128,
    hour: u64,
    faults: Mutex<Vec<StreamFault>>,
    hangs: Notify,
    calls: Mutex<Vec<String>>,
}

fn chunks(shard: ShardId) -> Vec<Vec<u8>> {
    let mut state = ShardState::open(Arc::new(MemoryStore::new()), shard).unwrap();
    state.put(Table::State, Bytes::from_static(b"\xfekey"), format!("a row of shard {shard}").into());
    state.set_applied(Bytes::from_static(b"position"));
    state.flush().unwrap();
    state.rows().freeze().unwrap().chunks().map(|chunk| chunk.unwrap().0).collect()
}

#[async_trait]
impl BackupSource for FakeCluster {
    async fn cluster(&self) -> Result<ClusterInfo, Error> {
        let cluster_id = format!("{:032x}", self.cluster.reverse_bits());
        Ok(ClusterInfo { cluster_id, format: Format::THREE, data_shards: 2, now_ms: self.hour * HOUR_MS })
    }

    async fn shard(&self, shard: ShardId) -> Result<ShardStream, Error> {
        self.calls.lock().unwrap().push(shard.to_string());
        let (mut cluster_id, mut snapshot) = (self.cluster().await?.cluster_id, chunks(shard));
        let fault = if shard.0 == 2 { self.faults.lock().unwrap().pop() } else { None };
        match fault {
            Some(StreamFault::EndsEarly) => _ = snapshot.pop(),
            Some(StreamFault::FlipsABit) => snapshot[1][12] ^= 1,
            Some(StreamFault::LacksItsRows) => _ = snapshot.remove(1),
            Some(StreamFault::OtherCluster) => cluster_id = "f".repeat(32),
            Some(StreamFault::Hangs) => {
                self.hangs.notify_one();
                pending().await
            }
            None => {}
        }
        let parts: Vec<_> = snapshot.concat().chunks(7).map(|part| Ok(Bytes::copy_from_slice(part))).collect();
        Ok(ShardStream { cluster_id, term: 2, index: 40, parts: stream::iter(parts).boxed() })
    }

    async fn record_backup(&self, _: &Manifest) -> Result<(), Error> {
        self.calls.lock().unwrap().push("note".to_owned());
        Ok(())
    }
}

struct TestLocation {
    dir: PathBuf,
    location: Location,
    _temporary: TempDir,
}

impl TestLocation {
    fn new() -> TestLocation {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("not/there/yet");
        TestLocation { location: open(&dir), dir, _temporary: temporary }
    }

    fn plan<'a>(&'a self, source: &'a FakeCluster) -> BackupJob<'a> {
        BackupJob { source, location: &self.location, scheduled: true, retry_for: Duration::MAX, progress: &|_| {} }
    }

    async fn take(&self, cluster: u128, hour: u64) -> Manifest {
        take_backup(&self.plan(&FakeCluster { cluster, hour, ..FakeCluster::default() }), pending()).await.unwrap()
    }

    fn file(&self, manifest: &Manifest, name: &str) -> PathBuf {
        self.dir.join(&manifest.id).join(name)
    }

    async fn ids(&self) -> Vec<String> {
        self.location.list().await.unwrap().iter().map(|listed| listed.id().to_owned()).collect()
    }

    async fn verify(&self, id: Option<&str>) -> Result<Manifest, Error> {
        let backup = self.location.select_backup(id, None).await?;
        backup.verify().await.map(|()| backup.manifest)
    }

    async fn verify_error(&self, id: Option<&str>) -> String {
        self.verify(id).await.unwrap_err().to_string()
    }
}

fn open(dir: &Path) -> Location {
    Location::open(dir.to_str().unwrap(), &S3Config::default()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn corrupt_shard_stream_is_retried_and_the_system_shard_is_copied_last() {
    let store = TestLocation::new();
    let faults = vec![StreamFault::EndsEarly, StreamFault::FlipsABit, StreamFault::LacksItsRows].into();
    let source = FakeCluster { faults, ..FakeCluster::default() };
    let manifest = take_backup(&store.plan(&source), pending()).await.unwrap();
    assert_eq!(source.calls.lock().unwrap().join(" "), "1 2 2 2 2 0 note");

    // The backup's own folder can be opened as a location, too.
    let backup = open(&store.dir.join(&manifest.id)).select_backup(None, None).await.unwrap();
    assert_eq!(backup.manifest, manifest);
    for shard in (0..=2).map(ShardId) {
        let mut read = backup.open_shard(shard).await.unwrap();
        for chunk in chunks(shard) {
            assert_eq!(read.next_chunk().await.unwrap().unwrap(), chunk);
        }
        assert_eq!(read.next_chunk().await, Ok(None));
    }
    let mode = |name| fs::metadata(store.file(&manifest, name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["", "manifest.json", "shard-01.rows"].map(mode), [0o700, 0o600, 0o600]);
}

#[tokio::test]
async fn failed_or_cancelled_backup_removes_only_its_own_files() {
    let store = TestLocation::new();
    for (fault, cause, calls) in [
        (StreamFault::EndsEarly, "stopped sending", "1 2 2 2"),
        (StreamFault::OtherCluster, "different clusters", "1 2"),
    ] {
        let source = FakeCluster { faults: vec![fault; 3].into(), ..FakeCluster::default() };
        let error =
            take_backup(&BackupJob { retry_for: Duration::ZERO, ..store.plan(&source) }, pending()).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
        assert_eq!(source.calls.lock().unwrap().join(" "), calls);
        assert_eq!(fs::read_dir(&store.dir).unwrap().count(), 0);
    }

    // While this backup is half done, another one that began in the same second runs to completion.
    let (source, mut other) = (FakeCluster { faults: vec![StreamFault::Hangs].into(), ..FakeCluster::default() }, None);
    let stop = async {
        source.hangs.notified().await;
        other = Some(store.take(0, 0).await);
        assert_eq!(store.ids().await.len(), 2);
    };
    assert!(take_backup(&store.plan(&source), stop).await.unwrap_err().to_string().contains("stopped"));
    assert_eq!(store.ids().await.len(), 1);
    assert_eq!(store.verify(None).await.ok(), other);
}

#[tokio::test]
async fn verification_detects_every_changed_missing_or_added_byte() {
    let store = TestLocation::new();
    let manifest = store.take(1, 1).await;
    for name in ["manifest.json", "shard-01.rows"] {
        let file = store.file(&manifest, name);
        let whole = fs::read(&file).unwrap();
        let flipped = (0..whole.len()).map(|at| [&whole[..at], &[whole[at] ^ 1], &whole[at + 1..]].concat());
        let cut = (0..whole.len()).map(|at| whole[..at].to_vec());
        let replaced = fs::read(store.file(&manifest, "shard-02.rows")).unwrap();
        for bytes in flipped.chain(cut).chain([[&whole[..], b" "].concat(), replaced]) {
            fs::write(&file, &bytes).unwrap();
            let error = store.verify(None).await.unwrap_err();
            assert!(error.is_damage() && error.to_string().contains(name), "{error}");
        }
        fs::remove_file(&file).unwrap();
        assert!(store.verify_error(None).await.contains("is cut off"));
        fs::write(&file, whole).unwrap();
    }
    assert_eq!(store.verify(None).await, Ok(manifest.clone()));

    // These manifests have valid checksums, but don't describe the files.
    for (change, cause) in [
        ((|it| it.shards[1].sha256 = it.shards[2].sha256.clone()) as fn(&mut Manifest), "checksum is not the one"),
        (|it| it.shards[1].hash = it.shards[2].hash.clone(), "rows are not those"),
        (|it| it.shards.swap(1, 2), "each shard once"),
        (|it| it.format = Format(Format::NEWEST.0 + 1), "or a later one"),
    ] {
        let mut changed = manifest.clone();
        change(&mut changed);
        fs::write(store.file(&manifest, "manifest.json"), changed.encode()).unwrap();
        assert!(store.verify_error(None).await.contains(cause), "{cause}");
    }
}

#[tokio::test]
async fn newest_complete_backup_is_chosen_unless_it_is_damaged_or_ambiguous() {
    let store = TestLocation::new();
    assert!(store.verify_error(None).await.contains("there is no backup in"));
    let (newer, older, cut_off) = (store.take(1, 2).await, store.take(1, 1).await, store.take(1, 3).await);
    fs::remove_file(store.file(&cut_off, "manifest.json")).unwrap();
    assert_eq!(store.verify(None).await, Ok(newer.clone()));
    assert!(store.verify_error(Some(&cut_off.id)).await.contains("is cut off"));
    assert!(store.verify_error(Some("../other")).await.contains("there is no backup ../other"));

    fs::write(store.file(&newer, "manifest.json"), "{}").unwrap();
    assert!(store.verify_error(None).await.contains("is damaged"));
    let (other, newest) = (store.take(2, 4).await, store.take(1, 5).await);
    for manifest in [&other, &newest] {
        assert_eq!(&store.location.select_backup(None, Some(&manifest.cluster_id)).await.unwrap().manifest, manifest);
        assert!(store.verify_error(None).await.contains(&manifest.cluster_id));
    }
    assert!(store.verify_error(None).await.contains("backups of 2 clusters"));
    assert_eq!(store.verify(Some(&older.id)).await, Ok(older));
}

#[tokio::test]
async fn retention_counts_only_complete_scheduled_backups_of_its_own_cluster() {
    let store = TestLocation::new();
    let (foreign, foreign_cut_off) = (store.take(2, 1).await, store.take(2, 2).await);
    let source = FakeCluster { cluster: 1, hour: 3, ..FakeCluster::default() };
    let by_hand = take_backup(&BackupJob { scheduled: false, ..store.plan(&source) }, pending()).await.unwrap();
    let (killed, oldest, older) = (store.take(1, 4).await, store.take(1, 5).await, store.take(1, 6).await);
    let (broken, running) = (store.take(1, 7).await, store.take(1, 8).await);
    for backup in [&foreign_cut_off, &killed, &running] {
        fs::remove_file(store.file(backup, "manifest.json")).unwrap();
    }
    fs::write(store.file(&broken, "shard-01.rows"), "").unwrap();
    let stay = |more: &[&Manifest]| -> Vec<String> {
        [&[&foreign, &foreign_cut_off, &by_hand], more].concat().iter().map(|it| it.id.clone()).collect()
    };

    let newest = store.take(1, 30).await;
    assert_eq!(store.location.prune(&newest, 2).await, Ok(vec![oldest.id]));
    assert_eq!(store.ids().await, stay(&[&older, &broken, &running, &newest]));

    // The clock is set back, and a backup's folder contains an unrelated file.
    fs::write(store.file(&newest, "notes.txt"), "").unwrap();
    let last = store.take(1, 9).await;
    assert_eq!(store.location.prune(&last, 1).await, Ok(vec![newest.id.clone(), older.id]));
    assert_eq!(store.verify(Some(&last.id)).await, Ok(last));
    assert!(store.file(&newest, "notes.txt").exists());
}

/// A location in which one folder's files can't be deleted.
struct LockedFolder(Arc<dyn FileStore>, String);

#[async_trait]
impl FileStore for LockedFolder {
    async fn list(&self, folder: &str) -> Result<FolderListing, Error> {
        self.0.list(folder).await
    }

    async fn read(&self, folder: &str, name: &str) -> Result<Option<ByteStream>, Error> {
        self.0.read(folder, name).await
    }

    async fn create(&self, folder: &str, name: &str) -> Result<Box<dyn NewFile>, Error> {
        self.0.create(folder, name).await
    }

    async fn remove(&self, folder: &str, name: &str) -> Result<(), Error> {
        if folder == self.1 {
            Err(Error::Refused("it is locked".to_owned()))
        } else {
            self.0.remove(folder, name).await
        }
    }
}

#[tokio::test]
async fn retention_reports_and_skips_a_backup_that_cannot_be_deleted() {
    let mut store = TestLocation::new();
    let (oldest, locked, newest) = (store.take(1, 1).await, store.take(1, 2).await, store.take(1, 3).await);
    store.location.files = Arc::new(LockedFolder(store.location.files.clone(), locked.id.clone()));
    assert_eq!(store.location.prune(&newest, 1).await, Err(Error::Refused("it is locked".to_owned())));
    assert!(!store.ids().await.contains(&oldest.id));
    assert_eq!(store.verify(Some(&locked.id)).await, Ok(locked));
}

#[tokio::test]
async fn unreadable_backup_does_not_block_other_backups() {
    let store = TestLocation::new();
    let (oldest, unreadable) = (store.take(1, 1).await, store.take(1, 3).await);
    // File permissions don't stop root, but reading a directory as a file fails for every user.
    fs::remove_file(store.file(&unreadable, "manifest.json")).unwrap();
    fs::create_dir(store.file(&unreadable, "manifest.json")).unwrap();
    assert!(store.verify_error(None).await.contains(&unreadable.id), "no older one is taken unasked");
    assert_eq!(store.verify(Some(&oldest.id)).await, Ok(oldest.clone()));

    let newest = store.take(1, 4).await;
    assert_eq!(store.verify(None).await, Ok(newest.clone()));
    assert_eq!(store.location.prune(&newest, 1).await, Ok(vec![oldest.id]));
}
