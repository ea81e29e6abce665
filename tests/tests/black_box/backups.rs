//! Tests of backing up real clusters, by command and by schedule, while nodes die and disks fill.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
};

use onceward_tests::{
    client::{ApiClient, applied_indexes},
    cluster::Cluster,
    node::{Node, binary},
    prerequisites::skip,
    rng::SeededRng,
};
use serde_json::{Value, json};

use crate::{WAIT_MAX, command, until};

const LAST_GOOD: &str = "onceward_backup_last_success_timestamp_seconds";
/// A real backup of two data shards. It has the policy `api`, a completed key, and an endpoint whose secret is
/// encrypted.
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/backup/golden/format-3");

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Retries a call until its outcome is known, and returns the response body.
async fn call_until_definite(api: &ApiClient, method: &str, path: &str, body: Value) -> Value {
    let mut last = None;
    until(path, WAIT_MAX, async || last.insert(api.try_json(method, path, &body).await.unwrap()).status < 500).await;
    let answer = last.unwrap();
    assert!(answer.status < 300, "{answer:?}");
    answer.json()
}

fn list(place: &Path) -> Vec<Value> {
    let output = Node::run(&["backup", "list", "--json", "--from", text(place)]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn complete(place: &Path) -> Vec<Value> {
    list(place).into_iter().filter(|it| it["state"] == "complete").map(|it| it["manifest"].clone()).collect()
}

/// A running backup process. It uses node 1, and can fall back on the other nodes.
struct BackupProcess(Child);

impl BackupProcess {
    /// Returns when the backup has begun to write a shard, or has ended.
    async fn begin(cluster: &Cluster, place: &Path) -> BackupProcess {
        let mut command = Command::new(binary());
        command.args(["backup", "--to", text(place)]).stdout(Stdio::null());
        command.args(cluster.apis().iter().flat_map(|api| ["--url", &api.url]));
        let folders = || fs::read_dir(place).map_or(0, Iterator::count);
        let (before, running) = (folders(), BackupProcess(command.spawn().unwrap()));
        until("the backup has a folder", WAIT_MAX, async || folders() > before).await;
        running
    }

    fn succeeds(mut self) -> bool {
        self.0.wait().unwrap().success()
    }
}

impl Drop for BackupProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_matches_the_clusters_rows_and_survives_killed_processes() {
    let builder = Cluster::builder().data_shards(1).set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]);
    let mut cluster = builder.set("backup.bytes_per_s", 1 << 20).start().await;
    let (api, place) = (cluster.api(1), cluster.dir().join("backups"));
    call_until_definite(&api, "POST", "/api/v1/app?get_if_exists=true", json!({ "name": "shop", "uid": "shop" })).await;
    call_until_definite(
        &api,
        "POST",
        "/api/v1/app/shop/endpoint",
        json!({ "url": "http://127.0.0.1:9/", "disabled": true }),
    )
    .await;
    // These records fill several chunks, which take two seconds at the configured rate.
    for n in 0..10 {
        let (key, response) =
            (format!("key-{n}"), json!({ "status": 200, "body": SeededRng::new(n, "body").letters(220_000) }));
        let begin = json!({ "account": "shop", "key": key, "fingerprint": "f", "attempt_id": "attempt-number-one", "lease_ms": 600_000 });
        let token = &call_until_definite(&api, "POST", "/v1/idempotency/begin", begin).await["token"];
        let done = json!({ "account": "shop", "key": key, "token": token, "response": response });
        call_until_definite(&api, "POST", "/v1/idempotency/complete", done).await;
    }
    assert_eq!(api.metric(LAST_GOOD).await, 0.0);

    // The backup is taken through a follower, right after the last response.
    let acknowledged = applied_indexes(&cluster.apis()).await[&1];
    let follower = cluster.leader_of_shard(1).await % 3 + 1;
    let (status, printed) = command(&cluster, follower, &["backup", "--to", text(&place)]);
    assert!(status == 0 && printed.contains("2/2: shard 0") && printed.contains("in clear text"), "{printed}");
    let first = complete(&place).remove(0);
    assert!(printed.starts_with(first["id"].as_str().unwrap()), "{printed}");
    assert!(first["ended_ms"].as_u64().unwrap() - first["began_ms"].as_u64().unwrap() >= 2_000, "it kept its pace");
    // The hash covers the shard clock, so it can be compared only if no entry has come since.
    let hash = cluster.assert_equal_data().await.remove(&1).unwrap();
    let index = api.cluster().await.shards[1].applied_index.unwrap();
    assert!(first["shards"][1]["hash"] == hash || first["shards"][1]["index"].as_u64().unwrap() < index, "{first}");
    assert!(first["shards"][1]["index"].as_u64().unwrap() >= acknowledged, "{first}");
    let began_s = first["began_ms"].as_f64().unwrap() / 1e3;
    for api in cluster.apis() {
        until("every node knows the backup", WAIT_MAX, async || api.metric(LAST_GOOD).await == began_s).await;
    }

    // The test starts three backups and kills the first. Then it kills the node that sends a shard to the other two.
    let leader = cluster.leader_of_shard(1).await;
    drop(BackupProcess::begin(&cluster, &place).await);
    let running = [BackupProcess::begin(&cluster, &place).await, BackupProcess::begin(&cluster, &place).await];
    cluster.kill(leader);
    assert_eq!(running.map(BackupProcess::succeeds), [true, true]);
    let all = complete(&place);
    assert!(all.len() >= 3 && list(&place).len() == 4, "{:#?}", list(&place));
    for manifest in all {
        assert!(manifest["shards"][1]["rows"].as_u64().unwrap() > 30, "each key has three rows: {manifest}");
        let id = manifest["id"].as_str().unwrap();
        let output = Node::run(&["backup", "verify", "--from", text(&place), "--backup", id]);
        assert!(output.status.success(), "{output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_backups_survive_a_broken_store_and_a_dead_node_and_prune_old_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (place, broken) = (dir.path().join("backups"), dir.path().join("file"));
    fs::write(&broken, "").unwrap();
    let builder = Cluster::builder().data_shards(1).set("backup.every_s", 1).set("backup.keep", 2);
    let mut cluster = builder.env(1, "ONCEWARD_BACKUP__TO", text(&broken.join("backups"))).start().await;
    let api = cluster.api(1);
    until("node 1 fails", WAIT_MAX, async || api.metric("onceward_backups_failed_total").await > 0.0).await;
    assert_eq!(api.metric(LAST_GOOD).await, 0.0);
    let failure = "The last scheduled backup of node 1 has failed";
    until("another node's status says so, and succeeds", WAIT_MAX, async || {
        let (status, said) = crate::command(&cluster, 2, &["status"]);
        status == 0 && said.lines().any(|line| line.starts_with(failure) && line.contains(text(&broken)))
    })
    .await;

    for node in [2, 3] {
        cluster.kill(node);
        cluster.set(node, "backup.to", text(&place));
        cluster.start(node);
    }
    let mut seen = Vec::new();
    let mut keeps_two_after = async |count: usize| {
        until("old backups make way", WAIT_MAX, async || {
            let kept = complete(&place);
            seen.extend(kept.iter().filter(|it| !seen.contains(*it)).cloned().collect::<Vec<_>>());
            seen.len() >= count && kept.len() == 2
        })
        .await;
    };
    keeps_two_after(3).await;
    let taker = if cluster.node(2).log().contains("a scheduled backup is stored") { 2 } else { 3 };
    cluster.kill(taker);
    let heir = cluster.node(5 - taker);
    heir.wait_log(heir.log().len(), "a scheduled backup is stored", WAIT_MAX).await;
    keeps_two_after(4).await;
    until("node 1 knows of it", WAIT_MAX, async || api.metric(LAST_GOOD).await > 0.0).await;
    until("the failure is obsolete", WAIT_MAX, async || !api.get("/v1/cluster").await.body.contains(failure)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_and_console_warn_until_the_first_backup_and_the_status_still_succeeds() {
    const WARNING: &str = "The cluster has never been backed up.";
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let all_show = async |cluster: &Cluster, is_shown: bool| {
        for node in 1..=3 {
            until("the status and the console agree", WAIT_MAX, async || {
                let (status, said) = command(cluster, node, &["status"]);
                let page = cluster.api(node).get("/console").await;
                (status, page.status, said.contains(WARNING), page.body.contains(WARNING))
                    == (0, 200, is_shown, is_shown)
            })
            .await;
        }
    };
    all_show(&cluster, true).await;
    assert_eq!(command(&cluster, 1, &["backup", "--to", text(&cluster.dir().join("backups"))]).0, 0);
    all_show(&cluster, false).await;
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    all_show(&cluster, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_backup_names_the_cause_and_works_once_it_is_fixed() {
    let token = |name: &str, rights: &[&str]| {
        let token = json!({ "name": name, "secret": format!("the-secret-of-{name}"), "rights": rights });
        toml::Value::try_from(token).unwrap()
    };
    let tokens = vec![token("cron", &["backups"]), token("ops", &["cluster", "webhooks", "keys"])];
    let builder = Cluster::builder().nodes(1).data_shards(1).set("auth.tokens", tokens);
    let cluster = builder.start().await;
    let place = cluster.dir().join("backups");
    let back_up = |cluster: &Cluster, name: &str, to: &str| {
        command(cluster, 1, &["backup", "--to", to, "--token", &format!("the-secret-of-{name}")])
    };
    let refused = |(status, printed): (i32, String), cause: &str| {
        assert!(status == 3 && printed.contains(cause), "{cause}: {printed}");
    };
    refused(back_up(&cluster, "ops", text(&place)), r#"lacks the right "backups""#);
    refused(back_up(&cluster, "cron", "ftp://127.0.0.1/backups"), "neither a directory nor");
    assert!(!place.exists());

    // The disk exists only in a mount namespace, and disappears with it.
    if !rustix::process::geteuid().is_root() {
        return skip("mounting a small disk takes root");
    }
    fs::create_dir(&place).unwrap();
    let script = r#"mount -t tmpfs -o size=256k small "$PLACE" && head -c 252k /dev/zero >"$PLACE/ballast" &&
        ! "$@" && test "$(ls "$PLACE")" = ballast && rm "$PLACE/ballast" && "$@""#;
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "sh", "-c", script, "sh"]).env("PLACE", &place).arg(binary());
    shell.args(["backup", "--to", text(&place), "--url", &cluster.api(1).url, "--token", "the-secret-of-cron"]);
    let output = shell.output().unwrap();
    assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains("No space left"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_golden_backup_of_format_3_is_restored() {
    let key = toml::Value::try_from(json!({ "id": 7, "secret": "the key of the golden backup, which is no secret" }));
    let mut cluster = Cluster::builder().nodes(1).data_shards(2).set("webhooks.keys", vec![key.unwrap()]).prepare();
    let output = Node::run(&["restore", "--from", GOLDEN, "--config", text(&cluster.node(1).config_file)]);
    assert!(output.status.success(), "{output:?}");
    cluster.start_all();
    cluster.wait_all_ready().await;
    let api = cluster.api(1);
    assert_eq!(call_until_definite(&api, "GET", "/v1/policies/api", json!({})).await["rate"], "100/min");
    let begin = json!({ "account": "shop", "key": "order-17", "fingerprint": "9f86d081" });
    assert_eq!(call_until_definite(&api, "POST", "/v1/idempotency/begin", begin).await["response"]["body"], "paid");
    let secret = call_until_definite(&api, "GET", "/api/v1/app/shop/endpoint/orders/secret", json!({})).await;
    assert_eq!(secret["key"], "whsec_YSBnb2xkZW4gc2VjcmV0IG9mIDMyIGJ5dGVzIGxvbmc=");

    // A backup of it needs the same key, and has no secret in clear text.
    let place = cluster.dir().join("backups");
    let (status, printed) = command(&cluster, 1, &["backup", "--to", text(&place)]);
    assert!(status == 0 && !printed.contains("clear text"), "{printed}");
    assert_eq!(complete(&place)[0]["key_ids"], json!([7]));
}
