//! Tests of creating a new cluster from a backup or from surviving data directories. It must never reuse a fencing
//! token or a sequence number.

use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::{Child, Command},
    time::{Duration, Instant},
};

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::{Builder, Cluster},
    node::{Node, binary},
    receiver::{Behaviour, Delivery, Receiver},
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::{WAIT_MAX, command, fixed, item, space, until};

const SECRET: &str = "a key of this test, with more than 32 bytes";
/// The exit status of a command that refuses or fails.
const FAILED: i32 = 3;

fn builder(nodes: u16) -> Builder {
    let key = toml::Table::from_iter([("id".to_owned(), 7.into()), ("secret".to_owned(), SECRET.into())]);
    let builder = Cluster::builder().nodes(nodes).data_shards(2).set("storage.min_free_bytes", 0);
    builder.set("webhooks.allow_private", vec!["127.0.0.0/8"]).set("webhooks.keys", vec![key])
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Runs a command with the settings of a node, and returns its exit status with all that it printed.
fn offline(node: &Node, arguments: &[&str]) -> (i32, String) {
    let output = Node::run(&[arguments, &["--config", text(&node.config_file)]].concat());
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
fn assert_says((status, said): (i32, String), expected: i32, words: &str) -> String {
    assert!(status == expected && said.contains(words), "not {expected} and {words:?}, but {status}: {said}");
    said
}

/// Sends a call that is safe to repeat, until its outcome is known.
async fn post(api: &ApiClient, path: &str, body: Value) -> ApiResponse {
    let mut known = None;
    until(path, WAIT_MAX, async || {
        known = api.try_json("POST", path, &body).await.ok().filter(|answer| !matches!(answer.status, 503 | 504));
        known.is_some()
    })
    .await;
    known.unwrap()
}

async fn begin(api: &ApiClient, account: &str, key: &str) -> ApiResponse {
    let body = json!({ "account": account, "key": key, "fingerprint": "f", "attempt_id": "1", "lease_ms": 3_600_000 });
    post(api, "/v1/idempotency/begin", body).await
}

async fn start(api: &ApiClient, account: &str, key: &str) -> u64 {
    begin(api, account, key).await.expect_status(201).json()["token"].as_u64().unwrap()
}

/// Begins and completes a key, and returns its fencing token.
async fn pay(api: &ApiClient, account: &str, key: &str) -> u64 {
    let token = start(api, account, key).await;
    let body = json!({ "account": account, "key": key, "token": token, "response": { "status": 201, "body": key } });
    post(api, "/v1/idempotency/complete", body).await.expect_status(200);
    token
}

async fn publish(api: &ApiClient, event_id: &str) {
    let answer =
        post(api, "/api/v1/app/shop/msg", json!({ "eventType": "t", "eventId": event_id, "payload": {} })).await;
    assert!(matches!(answer.status, 200 | 202), "{answer:?}");
}

/// Returns the deliveries that the receiver accepted, by sequence number.
fn accepted(receiver: &Receiver) -> BTreeMap<u64, Delivery> {
    let answered = receiver.deliveries("/").into_iter().filter(|delivery| delivery.status == 204);
    answered.map(|delivery| (delivery.sequence(), delivery)).collect()
}

/// Runs a command against a node until it succeeds, and returns what it printed.
async fn run_until_success(cluster: &Cluster, node: u16, arguments: &[&str]) -> String {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match command(cluster, node, arguments) {
            (0, said) => return said,
            (_, said) => assert!(Instant::now() < deadline, "{arguments:?}: {said}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns all files below a directory, with their contents.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let of_entry =
        |path: PathBuf| if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() };
    fs::read_dir(dir).unwrap().flat_map(|entry| of_entry(entry.unwrap().path())).collect()
}

/// A command whose standard error is full, so that it hangs at its first line of progress. Dropping this kills it.
struct BlockedCommand {
    child: Child,
    _unread: UnixStream,
}

impl BlockedCommand {
    fn start(node: &Node, arguments: &[&str]) -> BlockedCommand {
        let (mut full, _unread) = UnixStream::pair().unwrap();
        full.set_nonblocking(true).unwrap();
        while full.write(&[0; 4_096]).is_ok() {}
        full.set_nonblocking(false).unwrap();
        let mut command = Command::new(binary());
        command.args(arguments).args(["--config", text(&node.config_file)]).stderr(OwnedFd::from(full));
        BlockedCommand { child: command.spawn().unwrap(), _unread }
    }
}

impl Drop for BlockedCommand {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cluster_of_another_size_reuses_no_token_or_sequence_and_holds_deliveries() {
    let (mut old, receiver) = (builder(1).start().await, Receiver::start().await);
    let (api, place) = (old.api(1), old.dir().join("backups"));
    api.put_policy_until_in_force("api", fixed(10)).await;
    let check = json!({ "checks": [{ "policy": "api", "key": "k" }], "request_id": "1" });
    until("a check is admitted", WAIT_MAX, async || api.try_check(&check).await.unwrap().status == 200).await;
    api.create_app("shop").await;
    let endpoint = api.create_endpoint("shop", &receiver, "/", json!({})).await;
    receiver.behave("/", Behaviour::Hang);
    publish(&api, "pending").await;
    receiver.wait("/", 1, WAIT_MAX).await;
    pay(&api, "shop", "paid").await;
    let open_token = start(&api, "shop", "open").await;
    assert_eq!(api.get("/v1/cluster/restored").await.json()["restored"], false);
    post(&api, "/v1/cluster/restored/release-deliveries", json!({})).await.expect_status(409);
    run_until_success(&old, 1, &["backup", "--to", text(&place)]).await;
    let (lost_token, old_id) = (pay(&api, "shop", "lost").await, api.cluster().await.cluster_id.unwrap());
    old.kill_all();
    receiver.behave("/", Behaviour::Answer(204));

    let mut new = builder(3).prepare();
    let restore = ["restore", "--from", text(&place), "--cluster-id", &old_id];
    assert_says(offline(new.node(2), &restore), 0, "may be missing");
    new.start(1);
    new.start(2);
    let hints = async || new.api(1).try_get("/readyz").await.is_ok_and(|it| it.body.contains("`onceward drain 3`"));
    until("a node says whom it waits for", WAIT_MAX, hints).await;
    new.start(3);
    new.wait_all_ready().await;
    let api = new.api(3);
    let status = api.cluster().await;
    assert_ne!(status.cluster_id.unwrap(), old_id);
    assert!(status.shards.iter().all(|shard| shard.members.len() == 3), "{:?}", status.shards);
    let shown: Value = serde_json::from_str(&run_until_success(&new, 1, &["restored", "--json"]).await).unwrap();
    let fields = ["former_cluster_id", "indeterminate_keys", "deliveries_held", "unknown_keys_doubted"];
    assert_eq!(json!(fields.map(|field| &shown[field])), json!([old_id, 1, true, true]));
    assert!(shown["lost_from"].as_str() < shown["restored_at"].as_str(), "{shown}");

    until("the bucket is as it was", WAIT_MAX, async || {
        let peek = api.check_items(&[item("api", "k", 0)], "peek").await;
        peek.status == 200 && peek.result().remaining == 9
    })
    .await;
    assert_eq!(begin(&api, "shop", "paid").await.expect_status(200).json()["response"]["body"], "paid");
    for key in ["open", "lost", "new"] {
        assert_eq!(begin(&api, "shop", key).await.expect_status(409).json()["code"], "indeterminate");
    }
    let abandon = json!({ "account": "shop", "key": "open", "token": open_token });
    assert_eq!(post(&api, "/v1/idempotency/abandon", abandon).await.json()["code"], "fenced");
    let settle = json!({ "account": "shop", "key": "lost", "response": { "status": 201, "body": "lost" } });
    post(&api, "/v1/idempotency/settle", settle).await.expect_status(200);
    run_until_success(&new, 1, &["restored", "trust-unknown-keys"]).await;
    assert_eq!(begin(&api, "shop", "lost").await.expect_status(200).json()["response"]["body"], "lost");
    let new_token = start(&api, "shop", "new").await;
    assert!(lost_token < new_token && new_token < 1 << 53, "{new_token}");

    publish(&api, "new").await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(accepted(&receiver).is_empty(), "{:?}", receiver.deliveries("/"));
    assert!(run_until_success(&new, 1, &["restored", "release-deliveries"]).await.contains("released"));
    until("both messages arrive", WAIT_MAX, async || accepted(&receiver).len() == 2).await;
    let sent = accepted(&receiver);
    let (&number, jumped) = sent.last_key_value().unwrap();
    assert!(!sent[&1].headers.contains_key("onceward-sequence-skipped") && jumped.is_signed_with(&endpoint.secret));
    assert_eq!(jumped.header("onceward-sequence-skipped"), format!("2-{}", number - 1));
    new.assert_equal_state().await;
    new.kill_all();

    // The same backup is restored again, by a command that is killed at first.
    let mut again = builder(1).prepare();
    let (node, restore) = (again.node(1), ["restore", "--from", text(&place)]);
    let hanging = BlockedCommand::start(node, &restore);
    until("the restore has begun", WAIT_MAX, async || node.data_dir.join("CURRENT").exists()).await;
    assert_says(offline(node, &restore), FAILED, "in use by another process");
    drop(hanging);
    assert_says(offline(node, &["init"]), FAILED, "has not finished");
    assert_says(offline(node, &["start"]), FAILED, "has not finished");
    assert_says(offline(node, &[&restore[..], &["--doubt-unknown-keys=false"]].concat()), 0, "runs again");
    again.start_all();
    again.wait_all_ready().await;
    assert!(start(&again.api(1), "shop", "new").await > new_token);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_cannot_be_restored_is_refused_and_leaves_nothing() {
    let (mut old, receiver) = (builder(1).start().await, Receiver::start().await);
    let (api, place, temporary) = (old.api(1), old.dir().join("backups"), old.dir().join("temporary"));
    api.create_app("shop").await;
    api.create_endpoint("shop", &receiver, "/", json!({})).await;
    run_until_success(&old, 1, &["backup", "--to", text(&place)]).await;
    fs::create_dir(&temporary).unwrap();
    let restore = ["restore", "--from", text(&place)];
    let verify = ["backup", "verify", "--from", text(&place), "--temp-dir", text(&temporary)];
    assert_says(offline(old.node(1), &verify), 0, "hashes of all shards match");
    assert_says(
        offline(old.node(1), &[&verify[..], &["--set", "webhooks.keys=[]", "--skip-keys"]].concat()),
        0,
        "not checked",
    );

    old.kill_all();
    let before = files(&old.node(1).data_dir);
    assert_says(offline(old.node(1), &restore), FAILED, "is not empty");
    assert_says(offline(old.node(1), &[&restore[..], &["--if-empty"]].concat()), 0, "nothing is restored");
    assert!(files(&old.node(1).data_dir) == before);

    let mut new = builder(1).prepare();
    let node = &*new.node(1);
    let refused = |more: &[&str], words: &str| {
        assert_says(offline(node, &[&restore[..], more].concat()), FAILED, words);
        assert_says(offline(node, &[&verify[..], more].concat()), FAILED, words);
        assert!(!node.data_dir.exists() && fs::read_dir(&temporary).unwrap().next().is_none(), "{words}");
    };
    refused(&["--cluster-id", &"0".repeat(32)], "of another cluster");
    refused(&["--set", "node.max_format=9"], "has format 10: remove node.max_format");
    refused(&["--set", "webhooks.keys=[]"], "the key 7, which webhooks.keys lacks");
    refused(&["--set", &format!("webhooks.keys=[{{ id = 7, secret = \"not {SECRET}\" }}]")], "can't decrypt");
    refused(&["--set", &format!("storage.min_free_bytes={}", 1_u64 << 44)], "too full");
    let mut shards = files(&place);
    shards.retain(|_, bytes| bytes.starts_with(b"ONCESNAP"));
    let ((path, whole), (_, other)) = (shards.pop_last().unwrap(), shards.pop_last().unwrap());
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for damaged in [&whole[..whole.len() - 1], &flipped, &other] {
        fs::write(&path, damaged).unwrap();
        refused(&[], "backup");
    }
    fs::remove_file(&path).unwrap();
    assert_says(offline(node, &["backup", "list", "--from", text(&place)]), 0, "damaged");

    // Replacing the file with a pipe blocks the command halfway.
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    for signal in [Signal::KILL, Signal::INT] {
        let mut running = Command::new(binary()).args(verify).arg("--config").arg(&node.config_file).spawn().unwrap();
        let pipe = fs::File::options().write(true).open(&path).unwrap();
        kill_process(Pid::from_child(&running), signal).unwrap();
        if signal == Signal::INT {
            until("the copies go", WAIT_MAX, async || fs::read_dir(&temporary).unwrap().next().is_none()).await;
        }
        drop(pipe);
        assert!(!running.wait().unwrap().success());
    }
    fs::remove_file(&path).unwrap();
    fs::write(&path, whole).unwrap();
    assert_says(offline(node, &restore), 0, "new cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_from_two_of_five_directories_uses_the_most_advanced_replicas() {
    let mut old = builder(5).data_shards(5).start().await;
    let account_on = |shard| (0..).map(|number| format!("a{number}")).find(|name| old.shard_of_account(name) == shard);
    let accounts: Vec<(String, Vec<u16>)> =
        (1..=5).map(|shard| (account_on(shard).unwrap(), old.voters(shard))).collect();
    let (api, old_id) = (old.api(1), old.api(1).cluster().await.cluster_id.unwrap());
    for (account, _) in &accounts {
        pay(&api, account, "early").await;
    }
    old.assert_equal_state().await;
    old.kill(3);
    let mut old_token = 0;
    for (account, _) in &accounts {
        old_token = old_token.max(pay(&api, account, "late").await);
    }
    let mut applied: BTreeMap<u16, u64> = BTreeMap::new();
    for node in [2, 4, 5] {
        for shard in old.api(node).cluster().await.shards {
            let index = applied.entry(shard.id).or_default();
            *index = shard.applied_index.unwrap_or(0).max(*index);
        }
    }
    until("node 1 has all entries", WAIT_MAX, async || {
        api.cluster()
            .await
            .shards
            .iter()
            .all(|shard| shard.applied_index.is_none_or(|index| index >= applied[&shard.id]))
    })
    .await;

    let (mut new, mut partial) = (builder(1).prepare(), builder(1).prepare());
    let (one, three) = (old.node(1).data_dir.clone(), old.node(3).data_dir.clone());
    let alone = ["recover", "--from", text(&one), "--confirm", &old_id];
    assert_says(offline(new.node(1), &alone), FAILED, "in use by another process");
    // The rows of the last entries are not on the disks yet, so they must come from the log.
    old.kill_together(&[1, 2, 4, 5]);
    let before = (files(&one), files(&three));
    let both = ["recover", "--from", text(&one), "--from", text(&three)];
    let plan = assert_says(offline(new.node(1), &both), 1, &format!("--confirm {old_id}"));
    for (shard, (_, voters)) in (1..).zip(&accounts) {
        let line = plan.lines().find(|line| line.starts_with(&format!("{shard} "))).unwrap();
        let best = if voters.contains(&1) { "node 1," } else { "node 3," };
        let may_lack = if voters.contains(&1) && voters.contains(&3) { "nothing" } else { "what came after entry" };
        assert!(line.contains(best) && line.contains(may_lack), "shard {shard} on {voters:?}: {plan}");
    }
    assert_says(offline(new.node(1), &alone), FAILED, "no directory has 2 of the shards");
    assert_says(
        offline(new.node(1), &[&both[..], &["--confirm", &"0".repeat(32)]].concat()),
        FAILED,
        "are of the cluster",
    );
    assert_says(offline(new.node(1), &[&alone[..], &["--from", text(&one)]].concat()), FAILED, "are both of node 1");
    assert_says(offline(old.node(1), &alone), FAILED, "move the old directory aside");
    assert!(!new.node(1).data_dir.exists());

    assert_says(offline(new.node(1), &[&both[..], &["--confirm", &old_id]].concat()), 0, "may be missing");
    let other = ["--from", text(&new.node(1).data_dir)];
    assert_says(offline(partial.node(1), &[&alone[..], &other].concat()), FAILED, "of different clusters");
    assert_says(offline(partial.node(1), &[&alone[..], &["--accept-lost-shards"]].concat()), 0, "everything");
    assert!((files(&one), files(&three)) == before);

    for (cluster, has_node_3) in [(&mut new, true), (&mut partial, false)] {
        cluster.start_all();
        cluster.wait_all_ready().await;
        let api = cluster.api(1);
        assert_eq!(begin(&api, "anybody", "unknown").await.json()["code"], "indeterminate");
        run_until_success(cluster, 1, &["restored", "trust-unknown-keys"]).await;
        for (account, voters) in &accounts {
            for (key, is_kept) in [("early", has_node_3 || voters.contains(&1)), ("late", voters.contains(&1))] {
                let answer = begin(&api, account, key).await.expect_status(if is_kept { 200 } else { 201 });
                assert!(is_kept || answer.json()["token"].as_u64() > Some(old_token), "{answer:?}");
            }
        }
        assert!(run_until_success(cluster, 1, &["restored"]).await.contains("held until"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_obeys_its_rate_limit_shows_progress_and_resumes_after_a_kill() {
    let old = builder(1).start().await;
    let place = old.dir().join("backups");
    for key in 0..100 {
        space::store(&old.api(1), key, 3_600_000).await;
    }
    run_until_success(&old, 1, &["backup", "--to", text(&place)]).await;
    // At this rate, the copies would take ten minutes.
    let mut new = builder(3).set("cluster.move_bytes_per_s", 65_536).prepare();
    assert_says(offline(new.node(1), &["restore", "--from", text(&place)]), 0, "may be missing");
    new.start_all();
    let shows_progress = async || {
        let said = command(&new, 2, &["status"]).1;
        said.matches("is being copied to node").count() == 1 && said.contains("of 9 replicas are there")
    };
    until("the status shows one copy", WAIT_MAX, shows_progress).await;
    new.kill_all();
    new.ids().for_each(|id| new.set(id, "cluster.restore_bytes_per_s", 1 << 30));
    new.start_all();
    new.wait_all_ready().await;
    new.assert_equal_state().await;
    for key in 0..100 {
        space::assert_stored(&new.api(3), key).await;
    }
}
