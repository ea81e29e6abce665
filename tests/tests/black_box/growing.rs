//! Tests of joining and draining nodes while the cluster serves, with the commands that an operator uses.

use std::collections::{BTreeMap, BTreeSet};

use onceward_tests::{
    client::{ApiClient, RequestOutcome},
    cluster::Cluster,
    load::Load,
    receiver::Receiver,
};
use serde_json::{Value, json};

use crate::{
    WAIT_MAX,
    attempts::{same, until_undisturbed},
    command,
    disturbances::Watch,
    fixed, until,
};

const BURST: u64 = 1_000_000_000;

fn peer_address(cluster: &mut Cluster, node: u16) -> String {
    format!("127.0.0.1:{}", cluster.node(node).peer_port)
}

/// Runs a command that must succeed, and returns what it printed. Other tasks go on meanwhile.
fn run(cluster: &Cluster, asked: u16, arguments: &[&str]) -> String {
    let (status, shown) = tokio::task::block_in_place(|| command(cluster, asked, arguments));
    assert_eq!(status, 0, "{arguments:?}: {shown}");
    shown
}

/// Starts a new node, and orders it to join without waiting.
pub fn add(cluster: &mut Cluster, asked: u16) -> u16 {
    let node = cluster.add_node();
    cluster.start(node);
    let address = peer_address(cluster, node);
    run(cluster, asked, &["join", &node.to_string(), &address, "--no-wait"]);
    node
}

/// Drains nodes, retrying if the drain is refused because a node didn't respond in time, which happens on a busy
/// machine.
pub async fn drain(cluster: &Cluster, asked: u16, nodes: &[&str]) {
    until("the drain is accepted", WAIT_MAX, async || {
        let (status, shown) = command(cluster, asked, &[&["drain", "--no-wait"], nodes].concat());
        assert!(status == 0 || shown.contains("are down"), "{shown}");
        status == 0
    })
    .await;
}

async fn status(api: &ApiClient) -> Value {
    api.get("/v1/cluster").await.expect_status(200).json()
}

fn ids(list: &Value, field: &str) -> Vec<u16> {
    list.as_array().unwrap().iter().map(|item| item[field].as_u64().unwrap() as u16).collect()
}

/// Waits until each of these nodes is ready and says that the cluster is settled with just them. Returns the voters of
/// each shard.
pub async fn settled(cluster: &Cluster, nodes: &[u16]) -> Vec<Vec<u16>> {
    let mut seen = Value::Null;
    for node in nodes {
        let api = cluster.api(*node);
        until(&format!("node {node} is settled among {nodes:?}"), 3 * WAIT_MAX, async || {
            if !api.is_ready().await {
                return false;
            }
            seen = status(&api).await;
            seen["settled"] == true && ids(&seen["nodes"], "id") == nodes
        })
        .await;
    }
    let voters = |shard: &Value| {
        let voters = shard["replicas"].as_array().unwrap().iter().filter(|replica| replica["role"] == "voter");
        ids(&voters.cloned().collect(), "node")
    };
    seen["shards"].as_array().unwrap().iter().map(voters).collect()
}

async fn begin(api: &ApiClient, account: &str) -> Option<Value> {
    let body = json!({ "account": account, "key": "k", "fingerprint": "f", "attempt_id": "a", "lease_ms": 600_000 });
    let answer = api.try_json("POST", "/v1/idempotency/begin", &body).await.ok()?;
    (answer.status < 300).then(|| answer.json())
}

/// Returns an account on each data shard.
fn accounts(cluster: &Cluster) -> Vec<String> {
    let named = (0..500).map(|n| format!("account-{n}")).map(|name| (cluster.shard_of_account(&name), name));
    named.collect::<BTreeMap<_, _>>().into_values().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_grows_to_three_and_nine_and_shrinks_to_three_others_under_load() {
    let builder =
        Cluster::builder().nodes(1).data_shards(3).set("raft.snapshot_entries", 100).set("raft.snapshot_bytes", 16_384);
    let mut cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]).start().await;
    let (first, receiver) = (cluster.api(1), Receiver::start().await);
    first.put_policy_until_in_force("p", fixed(BURST)).await;
    first.create_event_type("order.paid").await;
    let (keys, accounts) = (cluster.key_on_every_shard("p"), accounts(&cluster));
    for account in &accounts {
        first.create_app(account).await;
        first.create_endpoint(account, &receiver, "/hook", json!({})).await;
    }
    let load = Load::start(std::slice::from_ref(&first), "p", &keys, 2);

    add(&mut cluster, 1);
    // This node is ordered to join before it runs.
    let third = cluster.add_node();
    let address = peer_address(&mut cluster, third);
    run(&cluster, 1, &["join", "3", &address, "--no-wait"]);
    until("node 3 is awaited", WAIT_MAX, async || command(&cluster, 1, &["status"]).1.contains("Node 3 is awaited at"))
        .await;
    cluster.start(third);
    assert!(run(&cluster, 1, &["join", "3", &address]).contains("Node 3 is a member"));
    assert!(settled(&cluster, &[1, 2, 3]).await.iter().all(|voters| voters.len() == 3));

    for _ in 4..=9 {
        let node = cluster.add_node();
        cluster.set(node, "webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]);
        cluster.start(node);
        let address = peer_address(&mut cluster, node);
        run(&cluster, 2, &["join", &node.to_string(), &address, "--no-wait"]);
    }
    let voters = settled(&cluster, &[1, 2, 3, 4, 5, 6, 7, 8, 9]).await;
    assert_eq!(voters[0].len(), 5);
    assert_eq!(voters[1..].concat().into_iter().collect::<BTreeSet<_>>().len(), 9, "each node has one replica");

    // Node 9 has one data shard, and has not sent a request to the others.
    until("the status knows all leaders", WAIT_MAX, async || command(&cluster, 9, &["status"]).0 == 0).await;

    let everywhere = Load::start(&cluster.apis(), "p", &keys, 2);
    drain(&cluster, 9, &["1", "2", "3", "4", "5", "6"]).await;
    assert!(run(&cluster, 9, &["drain", "6"]).contains("Drained: 6"));
    assert!(settled(&cluster, &[7, 8, 9]).await.iter().all(|voters| voters.len() == 3));
    let mut tally = load.stop().await;
    tally.add(everywhere.stop().await);
    tally.assert_only_expected_statuses();
    until("node 1 serves no more", WAIT_MAX, async || first.get("/readyz").await.body.contains("was drained")).await;
    first.check("p", &keys[0]).await.expect_status(503);
    (1..=6).for_each(|node| cluster.kill(node));

    // None of the original nodes is left, and the settings of the others list no nodes.
    cluster.kill_together(&[7, 8, 9]);
    (7..=9).for_each(|node| cluster.start(node));
    settled(&cluster, &[7, 8, 9]).await;
    cluster.wait_serving_through(&[7], "p").await;
    for key in &keys {
        let (used, admitted) = (BURST - cluster.api(7).remaining("p", key).await, tally.admitted[key]);
        let unknown = tally.unknown.get(key).copied().unwrap_or(0) + tally.degraded;
        assert!((admitted..=admitted + unknown).contains(&used), "{key}: {used} are used, {tally:?}");
    }
    for account in &accounts {
        let message = json!({ "eventType": "order.paid", "eventId": "e", "payload": {} }).to_string();
        let is_published = async || cluster.api(8).try_publish(account, &message).await.is_ok_and(|it| it.status < 500);
        until("a message is published", WAIT_MAX, is_published).await;
    }
    until("the replicas that moved deliver", WAIT_MAX, async || receiver.distinct("/hook") == accounts.len()).await;
    cluster.assert_equal_state_of(&[7, 8, 9]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_replicas_survive_two_dead_nodes_and_three_replicas_are_spread_over_the_zones() {
    let mut cluster = Cluster::builder().nodes(5).data_shards(5).set("cluster.replicas", 5).prepare();
    let zones = ["a", "a", "a", "b", "c"];
    cluster.ids().for_each(|node| cluster.set(node, "node.zone", zones[usize::from(node) - 1]));
    cluster.node(1).init();
    cluster.start_all();
    cluster.wait_all_ready().await;
    until("five replicas are wanted", WAIT_MAX, async || status(&cluster.api(1)).await["replicas"] == 5).await;
    run(&cluster, 1, &["replicas", "5"]);
    let all = [1, 2, 3, 4, 5];
    assert!(settled(&cluster, &all).await.iter().all(|voters| voters.len() == 5));

    assert!(command(&cluster, 4, &["status"]).1.contains("The loss of the zone \"a\" would stop these shards: 0, 1,"));
    cluster.kill_together(&[1, 2]);
    for account in accounts(&cluster) {
        until(&account, WAIT_MAX, async || begin(&cluster.api(4), &account).await.is_some()).await;
    }
    let (_, shown) = command(&cluster, 4, &["drain", "5"]);
    assert!(shown.contains("need 5 of the nodes, and 4 would stay"), "{shown}");
    cluster.start(1);
    cluster.start(2);

    run(&cluster, 4, &["replicas", "3"]);
    for voters in &settled(&cluster, &all).await {
        assert_eq!(
            voters.iter().map(|node| zones[usize::from(*node) - 1]).collect::<BTreeSet<_>>().len(),
            3,
            "{voters:?}"
        );
        assert_eq!(voters.len(), 3);
    }
    cluster.kill_together(&[1, 2, 3]);
    let put = async || cluster.api(4).put_policy("p", fixed(10)).await.status < 300;
    until("the system shard serves without the zone", WAIT_MAX, put).await;
    let (_, shown) = command(&cluster, 4, &["drain", "5"]);
    assert!(shown.contains("node 1, node 2") || shown.contains("not applied"), "{shown}");
}

async fn until_status_says(cluster: &Cluster, asked: u16, words: &str) {
    until(words, WAIT_MAX, async || command(cluster, asked, &["status"]).1.contains(words)).await;
}

pub fn restart_with(cluster: &mut Cluster, node: u16, name: &str, value: impl Into<toml::Value>) {
    cluster.kill(node);
    cluster.set(node, name, value);
    cluster.start(node);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_nodes_give_up_their_replicas_and_a_move_without_free_space_is_reported() {
    let mut cluster = Cluster::builder().data_shards(2).start().await;
    let (accounts, mut tokens) = (accounts(&cluster), Vec::new());
    for account in &accounts {
        tokens.push(begin(&cluster.api(1), account).await.unwrap()["token"].clone());
    }
    (1..=3).for_each(|node| restart_with(&mut cluster, node, "storage.min_free_bytes", 1_i64 << 44));
    until_status_says(&cluster, 1, "all 3 shards have a leader").await;

    // This node is above its watermark, and below twice that.
    let disk = rustix::fs::statvfs(cluster.dir()).unwrap();
    let tight = cluster.add_node();
    cluster.set(tight, "storage.min_free_bytes", (disk.f_bavail * disk.f_frsize / 3 * 2) as i64);
    cluster.start(tight);
    let address = peer_address(&mut cluster, tight);
    run(&cluster, 1, &["join", "4", &address, "--no-wait"]);
    for asked in 1..=3 {
        until_status_says(&cluster, asked, "can't be sent to node 4: ").await;
    }
    until("a metric shows it", WAIT_MAX, async || {
        let mut stalled = 0.0;
        for node in 1..=3 {
            stalled += cluster.api(node).metric("onceward_moves_stalled").await;
        }
        stalled > 0.0
    })
    .await;

    restart_with(&mut cluster, tight, "storage.min_free_bytes", 0);
    for _ in 5..=6 {
        let node = add(&mut cluster, 1);
        cluster.wait_ready(node).await;
    }
    drain(&cluster, 5, &["1", "2", "3"]).await;
    cluster.kill(2);
    cluster.start(2);
    settled(&cluster, &[4, 5, 6]).await;
    for (account, token) in accounts.iter().zip(&tokens) {
        let has_token = async || begin(&cluster.api(4), account).await.is_some_and(|begun| begun["token"] == *token);
        until(account, WAIT_MAX, has_token).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_the_clusters_encryption_keys_cannot_join() {
    let keys = |secret: &str| toml::Value::try_from(json!([{ "id": 7, "secret": secret.repeat(32) }])).unwrap();
    let mut cluster = Cluster::builder().data_shards(1).set("webhooks.keys", keys("a")).prepare();
    cluster.set(3, "webhooks.keys", keys("b"));
    cluster.node(1).init();
    cluster.start_all();
    let differs = "webhooks.keys of node 3 has another secret for the key 7";
    until(differs, WAIT_MAX, async || {
        cluster.api(1).try_get("/readyz").await.is_ok_and(|it| it.body.contains(differs))
    })
    .await;
    restart_with(&mut cluster, 3, "webhooks.keys", keys("a"));
    cluster.wait_all_ready().await;

    let new = add(&mut cluster, 1);
    until_status_says(&cluster, 2, "webhooks.keys of node 4 lacks the key 7").await;
    cluster.kill(3);
    cluster.node(3).wipe();
    cluster.set(3, "webhooks.keys", keys("b"));
    cluster.start(3);
    until("node 3 may come back", WAIT_MAX, async || command(&cluster, 2, &["replace", "3"]).0 == 0).await;
    until_status_says(&cluster, 1, &format!("Node 3 is not let in: {differs}")).await;
    assert_eq!(ids(&status(&cluster.api(1)).await["awaited"], "id"), [new]);
    [3, new].into_iter().for_each(|node| restart_with(&mut cluster, node, "webhooks.keys", keys("a")));
    settled(&cluster, &[1, 2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encryption_keys_rotate_one_node_at_a_time_and_a_member_without_them_exits() {
    let keys = |ids: &[u8]| {
        let keys = ids.iter().map(|id| json!({ "id": id, "secret": id.to_string().repeat(32) }));
        toml::Value::try_from(keys.collect::<Value>()).unwrap()
    };
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    restart_with(&mut cluster, 1, "webhooks.keys", keys(&[1]));
    // This node dies before its turn in the key rotation.
    restart_with(&mut cluster, 2, "webhooks.keys", keys(&[]));
    cluster.wait_all_ready().await;
    until_status_says(&cluster, 2, "Settings: webhooks.keys of node 2 lacks the key 1").await;
    for ids in [&[1][..], &[1, 2], &[2, 1], &[2]] {
        for node in 1..=3 {
            restart_with(&mut cluster, node, "webhooks.keys", keys(ids));
            cluster.wait_all_ready().await;
        }
    }
    for ids in [&[][..], &[1]] {
        cluster.kill(3);
        cluster.set(3, "webhooks.keys", keys(ids));
        let (node, words) = (cluster.node(3), "webhooks.keys of node 3 lacks the key 2");
        let logged = node.log().len();
        node.start();
        assert_eq!(node.wait_exit(WAIT_MAX).await.code(), Some(3));
        assert!(node.log()[logged..].contains(words), "{}", node.log());
        cluster.set(3, "webhooks.keys", keys(&[2]));
        cluster.start(3);
        cluster.wait_all_ready().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_pinned_to_an_older_format_also_needs_the_encryption_keys() {
    let keys = toml::Value::try_from(json!([{ "id": 7, "secret": "a".repeat(32) }])).unwrap();
    let mut cluster = Cluster::builder().data_shards(1).set("node.max_format", 9).set("webhooks.keys", keys).prepare();
    cluster.set(3, "webhooks.keys", Vec::<toml::Value>::new());
    cluster.node(1).init();
    cluster.start_all();
    let lacks = "webhooks.keys of node 3 lacks the key 7";
    until(lacks, WAIT_MAX, async || cluster.api(1).try_get("/readyz").await.is_ok_and(|it| it.body.contains(lacks)))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_names_settings_that_differ_between_nodes() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    restart_with(&mut cluster, 2, "webhooks.header_prefixes", vec!["svix", "webhook"]);
    restart_with(&mut cluster, 3, "webhooks.retention_days", 7);
    let differs = "webhooks.retention_days must be the same on all nodes: node 1 has 90, node 2 has 90, node 3 has 7.";
    until(differs, WAIT_MAX, async || status(&cluster.api(1)).await["notices"] == json!([differs])).await;
    until_status_says(&cluster, 2, differs).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_node_is_replaced_as_the_runbook_says_and_a_refused_drain_changes_nothing() {
    let mut cluster = Cluster::builder().data_shards(2).start().await;
    cluster.kill(3);
    let new = cluster.add_node();
    cluster.start(new);
    let address = peer_address(&mut cluster, new);
    assert!(run(&cluster, 1, &["join", "4", &address]).contains("when node 3 is back, or is drained"));
    for (nodes, refusal) in
        [(&["3", "4"][..], "2 would stay"), (&["3", "7"], "there is no node 7"), (&["7"], "there is no node 7")]
    {
        let (code, shown) = command(&cluster, 1, &[&["drain"], nodes].concat());
        assert!(code != 0 && shown.contains(refusal) && !shown.contains("Drained"), "{shown}");
        let seen = status(&cluster.api(1)).await;
        assert!(ids(&seen["nodes"], "id") == [1, 2, 3, 4] && !seen.to_string().contains("\"draining\":true"), "{seen}");
    }
    drain(&cluster, 1, &["3"]).await;
    settled(&cluster, &[1, 2, 4]).await;
    assert!(run(&cluster, 1, &["drain", "3"]).contains("Drained: 3"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_moves_survive_kills_and_a_reused_node_id_gets_new_replica_names() {
    let mut cluster = Cluster::builder().data_shards(4).start().await;
    cluster.api(1).put_policy_until_in_force("p", fixed(10)).await;
    let (accounts, mut tokens) = (accounts(&cluster), Vec::new());
    for account in &accounts {
        tokens.push(begin(&cluster.api(1), account).await.unwrap()["token"].clone());
    }
    let names = async |cluster: &Cluster| -> BTreeSet<String> {
        let seen = status(&cluster.api(1)).await;
        let shards = seen["shards"].as_array().unwrap().iter();
        let on_4 =
            |shard: &Value| Some(shard["replicas"].as_array()?.iter().find(|it| it["node"] == 4)?["serial"].clone());
        shards.filter_map(|shard| Some(format!("{} {}", shard["id"], on_4(shard)?))).collect()
    };

    add(&mut cluster, 1);
    cluster.node(4).wait_log(0, "the shard's actor runs", WAIT_MAX).await;
    cluster.kill_all();
    cluster.start_all();
    settled(&cluster, &[1, 2, 3, 4]).await;
    let before = names(&cluster).await;
    assert_eq!(before.len(), 4, "the system shard, and three of twelve replicas");

    // A dead node is drained, and its directory is refused afterwards.
    cluster.kill(4);
    drain(&cluster, 1, &["4"]).await;
    settled(&cluster, &[1, 2, 3]).await;
    cluster.start(4);
    let says_so = async || cluster.api(4).try_get("/readyz").await.is_ok_and(|it| it.body.contains("was drained"));
    until("node 4 knows that it was drained", WAIT_MAX, says_so).await;
    cluster.kill(4);

    cluster.node(4).wipe();
    cluster.start(4);
    let address = peer_address(&mut cluster, 4);
    run(&cluster, 1, &["join", "4", &address]);
    settled(&cluster, &[1, 2, 3, 4]).await;
    assert!(names(&cluster).await.is_disjoint(&before));

    // The bootstrap node loses its disk, and `init` runs again as it does at each start of a pod.
    cluster.kill(1);
    cluster.node(1).wipe();
    cluster.node(1).init();
    cluster.start(1);
    until("node 1 may come back", WAIT_MAX, async || command(&cluster, 2, &["replace", "1"]).0 == 0).await;
    settled(&cluster, &[1, 2, 3, 4]).await;
    cluster.kill(2);
    cluster.wait_serving("p").await;
    for (account, token) in accounts.iter().zip(&tokens) {
        let has_token = async || begin(&cluster.api(1), account).await.is_some_and(|begun| begun["token"] == *token);
        until(account, WAIT_MAX, has_token).await;
        let other = json!({ "account": account, "key": "k", "fingerprint": "other" });
        let is_taken =
            async || cluster.api(1).try_json("POST", "/v1/idempotency/begin", &other).await.unwrap().status == 422;
        until(account, WAIT_MAX, is_taken).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_a_leader_costs_no_rate_limit_tokens() {
    until_undisturbed("a join and a drain", async |_| {
        let mut cluster = Cluster::builder().data_shards(3).start().await;
        cluster.api(1).put_policy_until_in_force("p", json!({ "rate": "1000/s", "burst": 1_000_000 })).await;
        let watch = Watch::begin(&cluster.apis()).await.despite_degraded();
        let load = Load::start(&cluster.apis(), "p", &cluster.key_on_every_shard("p"), 2);
        let new = add(&mut cluster, 1);
        cluster.wait_ready(new).await;
        watch.judge(no_token_is_taken(&cluster, &[1, 2, 3, new]).await).await?;

        let old = cluster.leader_of_shard(1).await;
        let nodes: Vec<u16> = cluster.ids().filter(|node| *node != old).collect();
        let watch = Watch::despite_loss_of(old, &cluster.apis()).await;
        drain(&cluster, nodes[0], &[&old.to_string()]).await;
        settled(&cluster, &nodes).await;
        cluster.kill(old);
        let outcome = no_token_is_taken(&cluster, &nodes).await;
        assert!(load.stop().await.count(&RequestOutcome::Done) > 0);
        watch.judge(outcome).await
    })
    .await;
}

async fn no_token_is_taken(cluster: &Cluster, nodes: &[u16]) -> Result<(), String> {
    settled(cluster, nodes).await;
    // A debit is charged only after the previous leader's lease has ended, and when its bucket is next used.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    for node in nodes {
        same(cluster.api(*node).metric("onceward_tokens_taken_for_former_leaders_total").await, 0.0)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_join_and_drain_requests_are_rejected_with_a_reason() {
    let mut cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let refused = async |api: &ApiClient, method: &str, path: &str, body: Value, status: u16, reason: &str| {
        let answer = api.try_json(method, &format!("/v1/cluster/{path}"), &body).await.unwrap().expect_status(status);
        assert!(answer.json()["detail"].as_str().unwrap().contains(reason), "{answer:?}");
    };
    let api = cluster.api(1);
    for address in ["", "host", "host:0", "http://host:1", "a b:1", "a\n:1", &format!("{}:1", "a".repeat(300))] {
        refused(&api, "POST", "nodes/2/join", json!({ "peer_address": address }), 400, "must be host:port").await;
    }
    refused(&api, "POST", "nodes/0/drain", json!({}), 400, "from 1 to 65535").await;
    refused(&api, "PUT", "replicas", json!({ "replicas": 4 }), 400, "must be 3 or 5").await;
    refused(&api, "POST", "nodes/1/drain", json!({}), 409, "let another node join first").await;
    refused(&api, "POST", "nodes/2/drain", json!({}), 404, "there is no node 2").await;
    refused(&api, "PUT", "replicas", json!({ "replicas": 5 }), 409, "let more nodes join first").await;

    // A node with a different secret never joins, and the status says why.
    let stranger = cluster.add_node();
    cluster.set(stranger, "peers.secret", "another secret that is long enough");
    cluster.start(stranger);
    let address = peer_address(&mut cluster, stranger);
    run(&cluster, 1, &["join", "2", &address, "--no-wait"]);
    until("the reason is shown", WAIT_MAX, async || command(&cluster, 1, &["status"]).1.contains("secret")).await;
    run(&cluster, 1, &["drain", "2"]);
    settled(&cluster, &[1]).await;
}
