//! Tests with disks that fill up. A node's data is on a small file system, whose space a ballast file takes up.
//! Mounting needs root. Without it, these tests are skipped, or fail with `CI=true`.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use onceward_tests::{
    client::{ApiClient, ApiResponse, RequestOutcome},
    cluster::{Builder, Cluster},
    prerequisites::skip,
    rng::SeededRng,
};
use serde_json::{Value, json};

use crate::fixed;

/// The size of the small disk. The write-ahead log and the table files of a new node take about 40 MiB.
const SIZE_MIB: u64 = 224;
const WATERMARK_BYTES: u64 = 32 << 20;
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A small file system for a node's data directory. Dropping this unmounts it.
struct SmallDisk {
    dir: PathBuf,
}

impl SmallDisk {
    /// Moves a node's data to a small disk. `None` if this process may not mount.
    async fn under(cluster: &mut Cluster, id: u16) -> Option<SmallDisk> {
        Self::sized(cluster, id, SIZE_MIB).await
    }

    async fn sized(cluster: &mut Cluster, id: u16, size_mib: u64) -> Option<SmallDisk> {
        if !rustix::process::geteuid().is_root() {
            skip("mounting a small disk takes root");
            return None;
        }
        cluster.node(id).stop().await;
        let dir = cluster.node(id).data_dir.clone();
        let aside = dir.with_extension("aside");
        fs::rename(&dir, &aside).unwrap();
        fs::create_dir(&dir).unwrap();
        run("mount", &["-t", "tmpfs", "-o", &format!("size={size_mib}m"), "onceward-test", text(&dir)]);
        let disk = SmallDisk { dir };
        run("cp", &["-a", &format!("{}/.", text(&aside)), text(&disk.dir)]);
        fs::remove_dir_all(&aside).unwrap();
        cluster.node(id).start();
        cluster.wait_ready(id).await;
        Some(disk)
    }

    fn free_bytes(&self) -> u64 {
        let system = rustix::fs::statvfs(&self.dir).unwrap();
        system.f_bavail * system.f_frsize
    }

    /// Fills the disk until only this much is free.
    fn fill_up_to(&self, free_bytes: u64) {
        let mut ballast = File::options().create(true).append(true).open(self.ballast()).unwrap();
        let piece = [0; 4096];
        while self.free_bytes() > free_bytes {
            match ballast.write_all(&piece) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::StorageFull => return,
                Err(error) => panic!("{error}"),
            }
        }
    }

    fn free_space(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }

    fn ballast(&self) -> PathBuf {
        self.dir.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because the node may still have open files. It will be gone soon.
        let _ = Command::new("umount").args(["-l", text(&self.dir)]).status();
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary directories have plain names")
}

fn run(program: &str, arguments: &[&str]) {
    let status = Command::new(program).args(arguments).status();
    assert!(status.as_ref().is_ok_and(|status| status.success()), "{program} {arguments:?}: {status:?}");
}

fn builder() -> Builder {
    Cluster::builder().set("storage.min_free_bytes", WATERMARK_BYTES as i64)
}

async fn post(api: &ApiClient, call: &str, body: &Value) -> ApiResponse {
    api.try_json("POST", &format!("/v1/idempotency/{call}"), body).await.unwrap()
}

async fn begin(api: &ApiClient, key: &str) -> ApiResponse {
    post(api, "begin", &json!({ "account": "a", "key": key, "fingerprint": "f", "lease_ms": 600_000 })).await
}

async fn token(api: &ApiClient, key: &str) -> u64 {
    begin(api, key).await.expect_status(201).json()["token"].as_u64().unwrap()
}

fn complete(key: &str, token: u64, body: &str) -> Value {
    json!({ "account": "a", "key": key, "token": token, "response": { "status": 201, "headers": {}, "body": body } })
}

fn says_nearly_full(answer: &ApiResponse) -> bool {
    answer.status == 503 && answer.json()["code"] == "unavailable" && answer.body.contains("nearly full")
}

#[track_caller]
fn expect_nearly_full(answer: &ApiResponse) {
    assert!(says_nearly_full(answer), "{answer:?}");
}

/// Waits until `/readyz` says that the disk is nearly full. A node that starts doesn't listen yet, or says at first
/// that a shard has no leader.
async fn wait_nearly_full(api: &ApiClient) {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let answer = api.try_get("/readyz").await;
        if answer.as_ref().is_ok_and(says_nearly_full) {
            return;
        }
        assert!(Instant::now() < deadline, "{answer:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nearly_full_single_node_rejects_new_data_allows_cleanup_and_recovers_with_free_space() {
    let mut cluster = builder().nodes(1).start().await;
    let Some(disk) = SmallDisk::under(&mut cluster, 1).await else { return };
    let api = cluster.api(1);
    // For two seconds after a start, the shards accept no policy change.
    while api.put_policy("tight", fixed(5)).await.status == 202 {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let (held, given_up) = (token(&api, "held").await, token(&api, "given-up").await);
    let stored = token(&api, "stored").await;
    post(&api, "complete", &complete("stored", stored, "as it was")).await.expect_status(200);

    disk.fill_up_to(WATERMARK_BYTES / 2);
    wait_nearly_full(&api).await;
    assert_eq!(api.metric("onceward_disk_refusing").await, 1.0);
    assert!((1.0..WATERMARK_BYTES as f64).contains(&api.metric("onceward_disk_free_bytes").await));
    expect_nearly_full(&begin(&api, "new").await);
    expect_nearly_full(&api.put_policy("wide", fixed(9)).await);
    api.check("tight", "k").await.expect_status(503);

    assert_eq!(api.remaining("tight", "k").await, 5, "a look takes nothing");
    begin(&api, "stored").await.expect_status(200);
    post(&api, "complete", &complete("held", held, "done")).await.expect_status(200);
    let given_up = json!({ "account": "a", "key": "given-up", "token": given_up });
    post(&api, "abandon", &given_up).await.expect_status(200);
    let deleted = api.send("DELETE", "/v1/idempotency/a/stored", &[], Vec::new()).await.unwrap();
    deleted.expect_status(204);
    assert!(disk.free_bytes() > 0, "the process lives by what is kept free");

    disk.free_space();
    cluster.wait_ready(1).await;
    begin(&api, "new").await.expect_status(201);
    api.check("tight", "k").await.expect_status(200);
    begin(&api, "held").await.expect_status(200);
    assert_eq!(api.metric("onceward_disk_refusing").await, 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn completely_full_disk_makes_the_node_exit_without_losing_acknowledged_writes() {
    let mut cluster = builder().nodes(1).start().await;
    let Some(disk) = SmallDisk::under(&mut cluster, 1).await else { return };
    let api = cluster.api(1);
    // Together, the responses exceed the space that the storage engine preallocates for its log.
    let response = SeededRng::new(1, "body").letters(200_000);
    let mut tokens = Vec::new();
    for n in 0..200 {
        tokens.push((format!("k{n}"), token(&api, &format!("k{n}")).await));
    }
    let mut acknowledged = Vec::new();
    for (key, token) in &tokens {
        // Even the first write to a full disk may fail, and the steps below need two completed keys.
        if acknowledged.len() == 2 {
            disk.fill_up_to(0);
        }
        let answer = api.try_json("POST", "/v1/idempotency/complete", &complete(key, *token, &response)).await;
        match RequestOutcome::of(&answer) {
            RequestOutcome::Done => acknowledged.push(key),
            RequestOutcome::NotApplied | RequestOutcome::Unknown => break,
            other => panic!("{other:?}: {answer:?}"),
        }
    }
    let status = cluster.node(1).wait_exit(WAIT_MAX).await;
    assert_eq!(status.code(), Some(4), "{status}");
    assert!(cluster.node(1).log().contains("No space left on device"));

    // The node still starts, serves reads, and accepts deletions.
    disk.fill_up_to(0);
    cluster.node(1).start();
    wait_nearly_full(&api).await;
    begin(&api, acknowledged[0]).await.expect_status(200);
    expect_nearly_full(&begin(&api, "new").await);
    let removed = acknowledged.pop().unwrap();
    api.send("DELETE", &format!("/v1/idempotency/a/{removed}"), &[], Vec::new()).await.unwrap().expect_status(204);

    disk.free_space();
    cluster.wait_ready(1).await;
    assert_eq!(api.metric("onceward_disk_damaged").await, 0.0, "a lack of space is no damage");
    println!("{} completions before the disk was full", acknowledged.len());
    for key in acknowledged {
        let answer = begin(&api, key).await.expect_status(200);
        assert_eq!(answer.json()["response"]["body"], Value::from(response.as_str()), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nearly_full_node_gives_up_leadership_and_the_cluster_rejects_no_request() {
    let mut cluster = builder().start().await;
    let Some(disk) = SmallDisk::under(&mut cluster, 1).await else { return };
    // The other nodes hand their leaderships to node 1, the last one that is left.
    for id in [2, 3] {
        cluster.node(id).stop().await;
    }
    for id in [2, 3] {
        cluster.node(id).start();
    }
    cluster.wait_all_ready().await;
    let (full, other) = (cluster.api(1), cluster.api(2));
    assert!(full.metric("onceward_shards_led").await > 0.0);
    disk.fill_up_to(WATERMARK_BYTES / 2);
    let deadline = Instant::now() + WAIT_MAX;
    let mut number = 0;
    while full.metric("onceward_shards_led").await > 0.0 || !says_nearly_full(&full.get("/readyz").await) {
        for api in [&full, &other] {
            number += 1;
            begin(api, &format!("k{number}")).await.expect_status(201);
        }
        assert!(Instant::now() < deadline, "node 1 still leads, or does not say why not");
    }
    // It still appends the entries of other leaders to its log, and it hands over the leaderships that it got when node
    // 3 stopped.
    cluster.node(3).stop().await;
    for api in [&full, &other] {
        number += 1;
        let key = format!("k{number}");
        while begin(api, &key).await.status == 503 {
            assert!(Instant::now() < deadline + WAIT_MAX, "nobody leads the shard of {key}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    cluster.node(3).start();
    disk.free_space();
    cluster.wait_all_ready().await;
    cluster.assert_equal_state().await;
}

/// The directory contains signing secrets and stored responses, so its permissions must be fixed even if it already
/// exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_is_private_to_its_owner_even_if_it_already_existed() {
    fn walk(path: &Path, visit: &mut impl FnMut(&Path, bool)) {
        let is_dir = path.is_dir();
        visit(path, is_dir);
        for entry in is_dir.then(|| fs::read_dir(path).unwrap()).into_iter().flatten() {
            walk(&entry.unwrap().path(), visit);
        }
    }
    let mut node = Cluster::builder().nodes(1).start().await;
    let dir = node.node(1).data_dir.clone();
    let open_to_others = || {
        let mut found = Vec::new();
        walk(&dir, &mut |path, is_dir| {
            // RocksDB may remove files at any time.
            let Ok(metadata) = fs::metadata(path) else { return };
            if metadata.permissions().mode() & 0o777 != if is_dir { 0o700 } else { 0o600 } {
                found.push(path.to_owned());
            }
        });
        found
    };
    assert_eq!(open_to_others(), Vec::<PathBuf>::new());
    node.node(1).stop().await;
    walk(&dir, &mut |path, is_dir| {
        fs::set_permissions(path, Permissions::from_mode(if is_dir { 0o755 } else { 0o644 })).unwrap();
    });
    assert!(open_to_others().len() > 5);
    node.start(1);
    node.wait_ready(1).await;
    assert_eq!(open_to_others(), Vec::<PathBuf>::new());
}

/// Returns pseudo-random text that can't be compressed.
fn noise(bytes: usize, mut seed: u64) -> String {
    const CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let next = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        char::from(CHARACTERS[(seed >> 58) as usize])
    };
    std::iter::repeat_with(next).take(bytes).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_given_more_data_than_fits_rejects_writes_in_time_and_can_restart() {
    let mut cluster = Cluster::builder().set("storage.min_free_bytes", 16 << 20).nodes(1).start().await;
    let Some(disk) = SmallDisk::sized(&mut cluster, 1, 300).await else { return };
    let api = cluster.api(1);
    let (mut stored, mut refused) = (Vec::new(), 0);
    for number in 0..1_000 {
        let key = format!("k{number}");
        let begun = begin(&api, &key).await;
        if says_nearly_full(&begun) {
            refused += 1;
            continue;
        }
        let token = begun.expect_status(201).json()["token"].as_u64().unwrap();
        let response = noise(256 << 10, number);
        post(&api, "complete", &complete(&key, token, &response)).await.expect_status(200);
        stored.push((key, response));
    }
    println!("{} stored, {refused} refused, {} bytes free", stored.len(), disk.free_bytes());
    assert!(stored.len() > 100 && refused > 0);

    // Each start uses some disk space before it can free any.
    for _ in 0..5 {
        cluster.node(1).kill();
        cluster.node(1).start();
        let deadline = Instant::now() + WAIT_MAX;
        while api.try_get("/v1/cluster").await.is_err() || begin(&api, "k0").await.status != 200 {
            assert!(Instant::now() < deadline, "{}", cluster.node(1).log());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    for (key, response) in &stored {
        let answer = begin(&api, key).await.expect_status(200);
        assert!(answer.json()["response"]["body"] == response.as_str(), "{key}");
    }
    for (key, _) in &stored {
        api.send("DELETE", &format!("/v1/idempotency/a/{key}"), &[], Vec::new()).await.unwrap().expect_status(204);
    }
    cluster.wait_ready(1).await;
    begin(&api, "new").await.expect_status(201);
}
