//! Tests of complete nodes with real connections and data directories. Each runs one or several nodes in this process.

mod older_cluster;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Once,
    time::Duration,
};

use bytes::Bytes;
use onceward_core::{
    cluster::{Generation, MemberId, NodeId},
    command::{BATCH_COMMANDS_MAX, Command},
    gates::{GateName, GateSpec, PathMatching, PathPattern, RouteSpec},
    idempotency::{Account, Key, OnLeaseExpiry},
    limits::{
        CheckCommand, CheckItem, CheckMode, EndHold, HoldCommand, HoldId, HoldReply, PolicyDraft, PolicyName,
        attempts_with_holds,
    },
    placement::Placement,
    query::{self, Answer, Query},
    system::ReplaceState,
    time::ShardTime,
    webhooks::{
        self, AppRef, AppSpec, AppView, CreateApp, CreateEndpoint, DeliveryOutcome, DeliveryVerdict, EndpointKey,
        EndpointSpec, Name, NewMessage, PageRequest, Publish, ReceiverResponse, RecordOutcomes, SealedSecret, Secret,
        SecretKind, WebhookAction, WebhookAnswer, WebhookQuery, WebhookReply,
    },
};
use onceward_storage::{LogWriter, RocksStore, Store, StoreOptions};
use onceward_transport::{CallerHandle, InboundRequest, Peer, PeerAuth, PeerAuthorizer as _, TcpConfig, TrafficClass};
use tempfile::TempDir;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use super::*;
use crate::{
    BeginOutcome, BeginRequest, CheckDecision, ClusterCalls, GateCalls, IdempotencyCalls, KeyRequest, KeyResult,
    LimitCalls, WebhookCalls,
    actor::{
        dispatch_handle::RecordOutcomesResult,
        endpoint_changes::ChangedEndpoints,
        shard_actor::{RESUMED, Shard, ShardMessage},
    },
    cluster::membership::replacement,
    config::{PeerConfig, Tuning},
    context::MemberContext,
    os_sources::{OsEntropy, SystemClock},
    peer_port,
    protocol::{
        outcome::NotApplied,
        wire::{self, ForwardBatch, ForwardItem, ForwardResponse, Method, WireOutcome},
    },
    services::{
        gates::PutGateOutcome,
        limits::{CheckRequest, Degraded},
        webhooks::{PreparedCommand, WebhookWrite},
    },
};

/// The timeout of every wait in these tests. It is far more than a busy machine needs.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// An in-process test cluster, bootstrapped by node 1.
struct TestCluster {
    peers: BTreeMap<NodeId, PeerConfig>,
    dirs: BTreeMap<u16, TempDir>,
    nodes: BTreeMap<u16, Node>,
    max_format: Format,
}

impl TestCluster {
    /// Bootstraps a cluster of `count` nodes with `count + 2` data shards, and waits until all nodes are ready.
    async fn start(count: u16) -> TestCluster {
        TestCluster::start_at(Format::NEWEST, count).await
    }

    async fn start_at(max_format: Format, count: u16) -> TestCluster {
        // Bind all listeners at once, so that no port is handed out twice.
        let listeners: Vec<_> = (1..=count).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let peers = (1..=count).zip(&listeners).map(|(node, listener)| {
            let address = listener.local_addr().unwrap().to_string();
            (NodeId(node), PeerConfig { peer_address: address.clone(), http_address: address })
        });
        let mut cluster =
            TestCluster { peers: peers.collect(), dirs: BTreeMap::new(), nodes: BTreeMap::new(), max_format };
        drop(listeners);
        for node in 1..=count {
            cluster.dirs.insert(node, tempfile::tempdir().unwrap());
        }
        init_first_node(cluster.dirs[&1].path(), count + 2).unwrap();
        for node in 1..=count {
            cluster.start_node(node).await;
        }
        cluster.wait_ready().await;
        cluster
    }

    async fn start_node(&mut self, id: u16) {
        let data_dir = self.dirs[&id].path().to_owned();
        let store: Arc<dyn Store> = Arc::new(RocksStore::open(&data_dir, &StoreOptions::default()).unwrap());
        let network = TcpConfig {
            listen: self.peers[&NodeId(id)].peer_address.parse().unwrap(),
            peers: self.peers.iter().map(|(node, peer)| (*node, peer.peer_address.clone())).collect(),
            security: PeerAuth::Hmac { secret: vec![7; 32], accepted: None },
            timing: Default::default(),
        };
        let node = Node::start(NodeConfig {
            node: NodeId(id),
            peers: self.peers.clone(),
            log_writer: LogWriter::start(store.clone(), Arc::new(|error| panic!("fatal: {error}"))),
            store,
            network: Arc::new(network),
            tuning: Tuning { max_format: self.max_format, ..Tuning::default() },
            clock: Arc::new(SystemClock),
            entropy: Arc::new(OsEntropy),
            on_fatal: Arc::new(|what| panic!("fatal: {what}")),
        });
        self.nodes.insert(id, node.await.unwrap());
    }

    async fn wait_ready(&self) {
        for (id, node) in &self.nodes {
            wait_until(|| node.readiness().ready)
                .await
                .unwrap_or_else(|()| panic!("node {id}: {:?}", node.readiness()));
        }
    }

    async fn stop_node(&mut self, id: u16) {
        self.nodes.remove(&id).unwrap().stop().await;
    }

    /// Simulates a lost disk by restarting the node with an empty data directory.
    async fn lose_disk(&mut self, id: u16) {
        self.stop_node(id).await;
        self.dirs.insert(id, tempfile::tempdir().unwrap());
        self.start_node(id).await;
    }

    async fn stop(mut self) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop_node(node).await;
        }
    }
}

fn init_first_node(
    dir: &std::path::Path,
    data_shards: u16,
) -> Result<bootstrap::InitializedCluster, bootstrap::BootstrapError> {
    let store = RocksStore::open(dir, &StoreOptions::default())?;
    bootstrap::init_cluster(NodeId(1), &store, data_shards, None, &OsEntropy)
}

async fn wait_until(condition: impl Fn() -> bool) -> Result<(), ()> {
    let deadline = Instant::now() + WAIT_MAX;
    while Instant::now() < deadline {
        if condition() {
            return Ok(());
        }
        sleep(Duration::from_millis(20)).await;
    }
    Err(())
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

async fn put_policy(node: &Node) {
    let draft = PolicyDraft { rate: Some("1/h".to_owned()), burst: Some(3), ..PolicyDraft::default() };
    // Use the longest timeout, so that one slow sync doesn't fail a test.
    let draft = PolicyDraft { timeout_ms: Some(2_000), ..draft };
    let name = PolicyName::parse("p").unwrap();
    node.put_policy(name, draft.validate().unwrap(), None, deadline()).await.unwrap();
}

async fn check(node: &Node, key: &str) -> CheckDecision {
    let items = vec![CheckItem::new("p", key, 1)];
    let request = CheckRequest { mode: CheckMode::Enforce, items: &items, request_id: None, deadline: deadline() };
    node.check(request).await.unwrap()
}

/// Runs a check, asserts that it wasn't degraded, and returns the remaining tokens.
async fn remaining_after_check(node: &Node, key: &str) -> u64 {
    let answer = check(node, key).await;
    assert_eq!(answer.degraded, [None]);
    answer.decision.results[0].remaining
}

/// Acts as another multi-shard check. With `ends` as `None`, it holds all tokens of the key's bucket under the policy
/// `p`. `Some(true)` spends that hold, and `Some(false)` releases it. The key must be a number, which is also the
/// hold's id.
async fn hold(node: &Node, key: &str, ends: Option<bool>) {
    let serving = node.serving_node().unwrap();
    let items = vec![CheckItem::new("p", key, 3)];
    let (id, attempt) = (HoldId(key.parse().unwrap()), 1);
    let shard = Placement::Key.shard("p", key, serving.router.context.manifest.data_shards);
    match ends {
        None => {
            // The deciding shard doesn't exist, so the hold stays however long the test takes.
            let hold = HoldCommand { id, attempt, decider: ShardId(99), items, request_id: None };
            let reply = serving.router.submit(shard, hold, deadline()).await.into_result().unwrap();
            assert!(matches!(reply, HoldReply::Decided(decision) if decision.allowed));
        }
        Some(spent) => {
            let settle = EndHold { id, attempt, is_admitted: spent };
            let reply = serving.router.submit(shard, settle, deadline()).await.into_result().unwrap();
            assert!(reply);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn check_waits_for_other_holds_without_writing_and_is_denied_only_at_its_timeout() {
    let cluster = TestCluster::start(1).await;
    let node = &cluster.nodes[&1];
    let draft = PolicyDraft { rate: Some("1/h".to_owned()), burst: Some(3), ..PolicyDraft::default() };
    let draft = PolicyDraft { timeout_ms: Some(1_000), ..draft };
    node.put_policy(PolicyName::parse("p").unwrap(), draft.validate().unwrap(), None, deadline()).await.unwrap();
    // Find one key on each of the three shards.
    let keys = [1, 2, 3].map(|shard| {
        let manifest = &node.serving_node().unwrap().router.context.manifest;
        (0..)
            .map(|n| n.to_string())
            .find(|key| Placement::Key.shard("p", key, manifest.data_shards) == ShardId(shard))
            .unwrap()
    });
    let is_allowed = async |keys: &[String]| {
        let item = |key: &String| CheckItem::new("p", key, 1);
        let items: Vec<_> = keys.iter().map(item).collect();
        let request = CheckRequest { mode: CheckMode::Enforce, items: &items, request_id: None, deadline: deadline() };
        let answer = node.check(request).await.unwrap();
        assert!(answer.degraded.iter().all(Option::is_none), "the shards answered: {answer:?}");
        answer.decision.allowed
    };
    let entries = |shard| {
        *node.serving_node().unwrap().router.local_replica(ShardId(shard)).unwrap().group.applied_index().borrow()
    };
    for (shard, held, asked) in [(1, &keys[0], &keys[..1]), (2, &keys[1], &keys[1..])] {
        hold(node, held, None).await;
        let before = entries(shard);
        assert!(!is_allowed(asked).await);
        let written = entries(shard) - before;
        // One entry is the check's own, and the node may write background entries meanwhile. The check polls ten times,
        // and that must write none.
        assert!(written <= 3, "{asked:?}: {written} entries, but looking again is none");
        let give_back = async {
            sleep(Duration::from_millis(50)).await;
            hold(node, held, Some(false)).await;
        };
        assert!(tokio::join!(is_allowed(asked), give_back).0, "{asked:?}");
    }
    let other = ["1000000".to_owned()];
    hold(node, &other[0], None).await;
    assert!(!tokio::join!(is_allowed(&other), hold(node, &other[0], Some(true))).0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crashed_shard_actor_is_restarted_and_the_node_keeps_serving() {
    let cluster = TestCluster::start(1).await;
    let node = &cluster.nodes[&1];
    put_policy(node).await;
    assert_eq!(remaining_after_check(node, "k").await, 2);

    let serving = node.serving_node().unwrap();
    let before: Vec<_> = serving.router.local_shards().map(|shard| shard.actor_id()).collect();
    for shard in serving.router.local_shards() {
        shard.notify_actor(ShardMessage::Panic);
    }
    let restarted = || serving.router.local_shards().zip(&before).all(|(shard, before)| shard.actor_id() != *before);
    wait_until(restarted).await.expect("every actor was restarted");

    assert_eq!(remaining_after_check(node, "k").await, 1);
    drop(serving);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_format_is_refused_until_the_cluster_is_upgraded() {
    let mut cluster = TestCluster::start_at(Format::FLOOR, 1).await;
    let check = |node: &Node| node.serving_node().unwrap().router.check_format(Format::NEWEST);
    cluster.stop_node(1).await;
    cluster.max_format = Format::NEWEST;
    cluster.start_node(1).await;
    cluster.wait_ready().await;
    let refusal = NotApplied::NeedsUpgrade { needed: Format::NEWEST, format: Format::FLOOR };
    assert_eq!(check(&cluster.nodes[&1]), Err(refusal));
    cluster.nodes[&1].finish_upgrade(deadline()).await.unwrap();
    assert_eq!(check(&cluster.nodes[&1]), Ok(()));
    cluster.stop().await;
}

/// A mock caller that sends each part of a streamed response to a channel.
struct PartCollector(mpsc::UnboundedSender<Bytes>);

impl CallerHandle for PartCollector {
    fn send_part(&self, body: Bytes) {
        self.0.send(body).unwrap();
    }

    fn release_permit(&self) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_shard_does_not_block_commands_for_other_shards_in_the_same_bundle() {
    let cluster = TestCluster::start(1).await;
    let serving = cluster.nodes[&1].serving_node().unwrap();
    serving.router.local_replica(ShardId(1)).unwrap().notify_actor(ShardMessage::Stall);

    let command = Command::Expire { up_to: ShardTime::ZERO, limit: 1 };
    let items = [1, 2, 1, 3].map(|shard| ForwardItem {
        shard: ShardId(shard),
        remaining_ms: WAIT_MAX.as_millis() as u32,
        command: command.clone(),
    });
    let (sender, mut parts) = mpsc::unbounded_channel();
    let request = InboundRequest {
        from: Peer {
            hello: PeerRequestHandler::new(&cluster.nodes[&1].local).hello(),
            address: ([127, 0, 0, 1], 1).into(),
        },
        class: TrafficClass::Data,
        method: Method::ForwardBatch.code(),
        shard: ShardId::SYSTEM,
        body: wire::encode(&ForwardBatch { items: items.into() }),
        deadline: Instant::now() + WAIT_MAX,
        caller: Arc::new(PartCollector(sender)),
    };
    let router = serving.router.clone();
    let answer =
        tokio::spawn(async move { peer_port::commands::execute_forwarded_batch(&router, request).await.unwrap() });
    let places = |part: Bytes| {
        let ForwardResponse { outcomes } = wire::decode(&part).unwrap();
        assert!(outcomes.iter().all(|(_, outcome)| matches!(outcome, WireOutcome::Applied(_))), "{outcomes:?}");
        outcomes.into_iter().map(|(place, _)| place).collect::<BTreeSet<u16>>()
    };
    let mut answered = BTreeSet::new();
    while answered.len() < 2 {
        answered.extend(places(parts.recv().await.unwrap()));
    }
    assert_eq!(answered, BTreeSet::from([1, 3]), "those of the shards that work");
    RESUMED.notify_one();
    answered.extend(places(answer.await.unwrap()));
    while let Some(part) = parts.recv().await {
        answered.extend(places(part));
    }
    assert_eq!(answered, BTreeSet::from([0, 1, 2, 3]));
    drop(serving);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conflict_in_a_batch_does_not_wait_for_the_later_entries_of_its_group() {
    let cluster = TestCluster::start(1).await;
    let (node, account) = (&cluster.nodes[&1], Account::parse("ann").unwrap());
    let begin = |key: &str| BeginRequest {
        account: account.clone(),
        key: Key::parse(key).unwrap(),
        fingerprint: "f".to_owned(),
        request: None,
        ttl_ms: 600_000,
        lease_ms: 600_000,
        on_lease_expiry: OnLeaseExpiry::Hold,
        attempt_id: None,
        wait_ms: 0,
        replay_bytes_max: None,
        deadline: deadline(),
    };
    node.begin(begin("held")).await.unwrap();
    let serving = node.serving_node().unwrap();
    let shard = serving.router.local_replica(serving.idempotency.shard_for_account(&account)).unwrap();
    // The shard stalls after the batch's first entry, until the conflict in that entry has been reported.
    let stall = Once::new();
    let on_result = |index, result| match (index, result) {
        (0, KeyResult::Begin(Ok(BeginOutcome::InProgress { .. }))) => RESUMED.notify_one(),
        (1.., KeyResult::Begin(Ok(BeginOutcome::Started { .. }))) => {
            stall.call_once(|| shard.notify_actor(ShardMessage::Stall));
        }
        other => panic!("{other:?}"),
    };
    let requests = [begin("held")].into_iter().chain((0..4 * BATCH_COMMANDS_MAX).map(|key| begin(&key.to_string())));
    node.decide_keys(requests.map(KeyRequest::Begin).enumerate().collect(), Instant::now() + WAIT_MAX, &on_result)
        .await;
    drop(shard);
    drop(serving);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_bundle_of_forwarded_commands_drops_only_those_past_their_deadline() {
    let cluster = TestCluster::start(1).await;
    let (node, long_ms) = (&cluster.nodes[&1], WAIT_MAX.as_millis() as u32);
    put_policy(node).await;
    assert_eq!(remaining_after_check(node, "k").await, 2);
    let router = node.serving_node().unwrap().router.clone();
    let (shard, items) =
        (Placement::Key.shard("p", "k", router.context.manifest.data_shards), vec![CheckItem::new("p", "k", 1)]);
    let check =
        |request_id: Option<&str>| CheckCommand { items: items.clone(), request_id: request_id.map(Into::into) };
    let items = [(None, 2_000), (Some("late"), 2_000), (Some("timely"), long_ms)]
        .map(|(id, remaining_ms)| ForwardItem { shard, remaining_ms, command: Command::Check(check(id)) });
    let (sender, mut parts) = mpsc::unbounded_channel();
    let request = InboundRequest {
        from: Peer { hello: PeerRequestHandler::new(&node.local).hello(), address: ([127, 0, 0, 1], 1).into() },
        class: TrafficClass::Data,
        method: Method::ForwardBatch.code(),
        shard: ShardId::SYSTEM,
        body: wire::encode(&ForwardBatch { items: items.into() }),
        deadline: Instant::now() + WAIT_MAX - Duration::from_secs(3),
        caller: Arc::new(PartCollector(sender)),
    };
    let last = peer_port::commands::execute_forwarded_batch(&router, request).await.unwrap();
    let outcomes = |part: Bytes| wire::decode::<ForwardResponse>(&part).unwrap().outcomes;
    assert_eq!(
        parts.try_recv().map(outcomes),
        Ok(vec![(0, WireOutcome::DeadlinePassed), (1, WireOutcome::DeadlinePassed)])
    );
    assert!(matches!(outcomes(last)[..], [(2, WireOutcome::Applied(_))]));
    assert_eq!(remaining_after_check(node, "k").await, 0);
    drop(router);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_keeps_its_buckets_and_a_second_init_changes_nothing() {
    let mut cluster = TestCluster::start(1).await;
    put_policy(&cluster.nodes[&1]).await;
    assert_eq!(remaining_after_check(&cluster.nodes[&1], "k").await, 2);
    cluster.stop_node(1).await;

    let again = init_first_node(cluster.dirs[&1].path(), 2).unwrap();
    assert_eq!((again.is_new, again.data_shards), (false, 3));

    cluster.start_node(1).await;
    cluster.wait_ready().await;
    assert_eq!(remaining_after_check(&cluster.nodes[&1], "k").await, 1);
    cluster.stop().await;
}

/// Stores a gate for `host` that exempts every request from limits.
async fn put_gate(node: &Node, host: &str) -> PutGateOutcome {
    let route = RouteSpec {
        anonymous: None,
        path: PathPattern::parse("/**").unwrap(),
        methods: Vec::new(),
        exempt: true,
        limits: Vec::new(),
        idempotency: None,
        timeouts: Default::default(),
        receive: None,
    };
    let spec = GateSpec {
        upstream: "http://127.0.0.1:1".to_owned(),
        hosts: vec![host.to_owned()],
        account: None,
        jwt: None,
        paths: PathMatching::Any,
        cors_origins: Vec::new(),
        routes: vec![route],
        options: Default::default(),
    };
    node.put_gate(GateName::parse("g").unwrap(), spec, Instant::now() + Duration::from_secs(2)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gate_is_active_on_every_node_when_its_write_returns() {
    let mut cluster = TestCluster::start(3).await;
    let has = |node: &Node, host: &str| node.local_gates().is_some_and(|gates| gates.for_host(host).is_some());
    for (writer, host) in [(1, "a"), (2, "b"), (3, "c")] {
        let PutGateOutcome::Stored { created, pending_nodes, .. } = put_gate(&cluster.nodes[&writer], host).await
        else {
            panic!("the host is free");
        };
        assert_eq!((created, pending_nodes), (writer == 1, vec![]));
        assert!(cluster.nodes.values().all(|node| has(node, host)));
    }

    cluster.stop_node(3).await;
    let PutGateOutcome::Stored { pending_nodes, .. } = put_gate(&cluster.nodes[&1], "d").await else { panic!() };
    assert_eq!(pending_nodes, [NodeId(3)]);
    assert!(has(&cluster.nodes[&2], "d") && !has(&cluster.nodes[&2], "c"));
    cluster.start_node(3).await;
    wait_until(|| has(&cluster.nodes[&3], "d")).await.expect("it catches up");

    let name = GateName::parse("g").unwrap();
    let delete = async || cluster.nodes[&3].delete_gate(name.clone(), deadline()).await.unwrap();
    assert_eq!(delete().await, Some(vec![]));
    assert!(!cluster.nodes.values().any(|node| has(node, "d")));
    assert_eq!(delete().await, None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_all_serve_checks_and_a_learner_of_the_system_shard_can_be_replaced() {
    let mut cluster = TestCluster::start(5).await;
    put_policy(&cluster.nodes[&4]).await;
    for (id, node) in &cluster.nodes {
        for key in 0..16 {
            assert_eq!(remaining_after_check(node, &format!("{id}-{key}")).await, 2);
        }
    }

    cluster.lose_disk(4).await;
    assert!(!cluster.nodes[&4].readiness().ready);
    cluster.nodes[&2].replace_node(NodeId(4), deadline()).await.unwrap().unwrap();
    cluster.wait_ready().await;
    let serving = cluster.nodes[&4].serving_node().unwrap();
    let MemberContext { me, manifest, .. } = serving.router.context.as_ref();
    for shard in serving.router.local_shards() {
        assert_eq!(
            shard.group.status().voters.contains(me),
            manifest.voters(shard.id).contains(&me.node),
            "{}",
            shard.id
        );
    }
    drop(serving);
    let finished = || {
        cluster.nodes.values().all(|node| {
            let records = replacement::read_node_registry(&node.serving_node().unwrap().router);
            let record = records.iter().find(|record| record.entry.id == NodeId(4));
            record.is_some_and(|record| (record.replace, record.entry.generation) == (ReplaceState::No, Generation(1)))
        })
    };
    wait_until(finished).await.expect("the replacement is finished, and every node knows it");
    for key in 0..16 {
        assert_eq!(remaining_after_check(&cluster.nodes[&4], &format!("1-{key}")).await, 1);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacement_node_that_becomes_leader_removes_its_predecessor_itself() {
    let mut cluster = TestCluster::start(3).await;
    cluster.lose_disk(3).await;
    cluster.nodes[&1].replace_node(NodeId(3), deadline()).await.unwrap().unwrap();
    cluster.wait_ready().await;
    let shard = |node| cluster.nodes[&node].serving_node().unwrap().router.local_replica(ShardId(1)).unwrap();
    let (predecessor, by) = (MemberId::new(NodeId(3), Generation(0)), Instant::now() + WAIT_MAX);
    // An election in the middle of a replacement leaves the predecessor as a voter. The test uses a learner, which is
    // easier to set up.
    while shard(3).group.add_learner(predecessor).await.is_err() {
        assert!(Instant::now() < by, "the replacement never leads");
        for node in [1, 2] {
            drop(shard(node).hand_over_to(&[NodeId(3)].into()).await);
        }
        sleep(Duration::from_millis(20)).await;
    }
    // Wait for any reply from the Raft group, because that comes after it has published the new members.
    drop(shard(3).group.read_index().await);
    wait_until(|| shard(3).group.status().learners.is_empty()).await.expect("the predecessor is removed");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_replica_notices_when_a_shard_regains_its_quorum() {
    let mut cluster = TestCluster::start(5).await;
    put_policy(&cluster.nodes[&5]).await;
    let shard = ShardId(1);
    let key = {
        let serving = cluster.nodes[&5].serving_node().unwrap();
        let manifest = &serving.router.context.manifest;
        assert_eq!(manifest.voters(shard), [2, 3, 4].map(NodeId));
        (0..).map(|n| n.to_string()).find(|key| Placement::Key.shard("p", key, manifest.data_shards) == shard).unwrap()
    };
    assert_eq!(remaining_after_check(&cluster.nodes[&5], &key).await, 2);

    cluster.stop_node(3).await;
    cluster.stop_node(4).await;
    for _ in 0..10 {
        assert_eq!(check(&cluster.nodes[&5], &key).await.degraded, [Some(Degraded::Local)]);
    }
    let lost = || cluster.nodes[&5].serving_node().unwrap().router.quorum_is_lost(shard);
    wait_until(lost).await.expect("the shard is given up");

    cluster.start_node(3).await;
    cluster.start_node(4).await;
    let deadline = Instant::now() + WAIT_MAX;
    while check(&cluster.nodes[&5], &key).await.degraded != [None] {
        assert!(Instant::now() < deadline, "it answers by itself for ever");
        sleep(Duration::from_millis(20)).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_replica_detects_a_lost_quorum_without_any_request() {
    let mut cluster = TestCluster::start(3).await;
    cluster.stop_node(2).await;
    cluster.stop_node(3).await;
    wait_until(|| cluster.nodes[&1].serving_node().unwrap().router.quorum_is_lost(ShardId(1)))
        .await
        .expect("it is lost");
    cluster.start_node(2).await;
    wait_until(|| !cluster.nodes[&1].serving_node().unwrap().router.quorum_is_lost(ShardId(1)))
        .await
        .expect("it is back");
    cluster.stop().await;
}

fn create_app(uid: Option<&str>) -> WebhookWrite {
    let spec = AppSpec { name: "an application".to_owned(), rate_limit: None, metadata: BTreeMap::new() };
    let uid = uid.map(|uid| Name::parse_uid(uid).unwrap());
    let create = CreateApp { uid, spec, get_if_exists: false };
    WebhookWrite { action: WebhookAction::CreateApp(create), request: None }
}

fn create_endpoint(app: AppRef, url: &str) -> WebhookWrite {
    let spec = EndpointSpec {
        url: url.to_owned(),
        password: None,
        description: String::new(),
        rate_limit: None,
        disabled: false,
        event_types: None,
        channels: None,
        metadata: BTreeMap::new(),
        ordering: onceward_core::webhooks::DeliveryOrder::BestEffort,
        retry_schedule_s: None,
        polled: false,
        options: Default::default(),
    };
    let secret = Secret::new(SecretKind::Hmac, SealedSecret::Clear(vec![7; 24].into())).unwrap();
    let create = CreateEndpoint { app, uid: None, spec, headers: BTreeMap::new(), secret, retention_us: 1 };
    WebhookWrite { action: WebhookAction::CreateEndpoint(create), request: None }
}

fn publish(app: AppRef, event_id: Option<&str>) -> WebhookWrite {
    let message = NewMessage {
        event_type: Name::parse("paid").unwrap(),
        event_id: event_id.map(|id| Name::parse(id).unwrap()),
        channels: Vec::new(),
        tags: Vec::new(),
        payload: "{}".into(),
        payload_retention_us: None,
        ordering_key: None,
        plain_digest: None,
    };
    WebhookWrite {
        action: WebhookAction::Publish(Publish { app, message, retention_us: 1_000_000, only: None }),
        request: None,
    }
}

async fn app(node: &Node, call: WebhookWrite) -> AppView {
    match node.webhook_write(call, deadline()).await.unwrap() {
        WebhookReply::App { app, created: true } => app,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn application_list_merges_all_shards_and_its_iterator_survives_a_restart() {
    let mut cluster = TestCluster::start(1).await;
    let mut expected = Vec::new();
    // A uid's shard is given by a stable hash. Applications without a uid get a random shard.
    let uids = (0..6).map(|number| Some(format!("shop-{number}")));
    for uid in uids.chain([const { None }; 6]) {
        expected.push(app(&cluster.nodes[&1], create_app(uid.as_deref())).await);
    }
    let shards: BTreeSet<_> = expected[..6].iter().map(|app| app.id.shard()).collect();
    assert_eq!(shards.len(), 3, "every data shard has some: {shards:?}");
    expected.sort_by_key(|app| app.id);

    let mut page = PageRequest { cursor: None, backwards: false, descending: false, limit: 5 };
    let first = cluster.nodes[&1].list_apps(page, deadline()).await.unwrap();
    assert_eq!((first.items.as_slice(), first.done), (&expected[..5], false));
    cluster.stop_node(1).await;
    cluster.start_node(1).await;
    cluster.wait_ready().await;
    page.cursor = Some(expected[4].id.0);
    let second = cluster.nodes[&1].list_apps(page, deadline()).await.unwrap();
    assert_eq!((second.items.as_slice(), second.done), (&expected[5..10], false));
    page.cursor = Some(expected[9].id.0);
    let third = cluster.nodes[&1].list_apps(page, deadline()).await.unwrap();
    assert_eq!((third.items.as_slice(), third.done), (&expected[10..], true));

    page.backwards = true;
    let back = cluster.nodes[&1].list_apps(page, deadline()).await.unwrap();
    assert_eq!((back.items.as_slice(), back.done), (&expected[4..9], false));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operational_endpoints_are_copied_to_all_shards_before_the_response_or_in_the_background() {
    let cluster = TestCluster::start(1).await;
    let serving = cluster.nodes[&1].serving_node().unwrap();
    let copied = |shard: &Shard| {
        let query = Query::Webhook(WebhookQuery::OperationalRevision);
        shard.group.read(|rows| query::answer(shard.id, rows, &query)).unwrap()
    };
    let all_at = |revision| {
        let expected = Answer::Webhook(WebhookAnswer::OperationalRevision(revision));
        serving.router.local_shards().all(|shard| copied(&shard) == expected)
    };
    assert!(all_at(0));
    cluster.nodes[&1]
        .webhook_write(create_endpoint(AppRef::Operational, "https://ops.example/1"), deadline())
        .await
        .unwrap();
    assert!(all_at(1), "with the answer");

    // Simulate a node that received the call and stopped before it copied anything to the data shards.
    let PreparedCommand { shard, command, .. } =
        serving.webhooks.prepare_command(create_endpoint(AppRef::Operational, "https://ops.example/2")).unwrap();
    assert_eq!(shard, ShardId::SYSTEM);
    serving.router.submit(shard, command, deadline()).await.into_result().unwrap();
    wait_until(|| all_at(2)).await.expect("the reconciler brings it to every shard");
    drop(serving);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resent_webhook_command_does_not_undo_later_changes() {
    let cluster = TestCluster::start(1).await;
    let node = &cluster.nodes[&1];
    let serving = node.serving_node().unwrap();
    let first = app(node, create_app(Some("tenant"))).await;
    let named = AppRef::Uid(first.uid.clone().unwrap());

    let call = WebhookWrite { action: WebhookAction::DeleteApp { app: named.clone() }, request: None };
    let PreparedCommand { shard, command, is_idempotent: lands_once } = serving.webhooks.prepare_command(call).unwrap();
    assert!(lands_once);
    let deleted = serving.router.submit(shard, command.clone(), deadline()).await.into_result().unwrap();
    assert_eq!(deleted, WebhookReply::Done);
    let second = app(node, create_app(Some("tenant"))).await;
    assert_eq!(serving.router.submit(shard, command, deadline()).await.into_result().unwrap(), deleted);
    let found = node.webhook_query(WebhookQuery::App { app: named.clone() }, deadline()).await.unwrap();
    assert_eq!(found, WebhookAnswer::App(second));

    let lands_once =
        |event_id| serving.webhooks.prepare_command(publish(named.clone(), event_id)).unwrap().is_idempotent;
    assert!(lands_once(Some("e1")) && !lands_once(None));
    drop(serving);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dispatcher_is_notified_of_due_deliveries_and_records_their_outcomes() {
    let cluster = TestCluster::start(1).await;
    let node = &cluster.nodes[&1];
    let ports = node.dispatch_handles().await;
    assert_eq!(ports.iter().map(|port| port.shard().0).collect::<Vec<_>>(), [1, 2, 3]);
    let app = app(node, create_app(None)).await;
    let port = ports.iter().find(|port| port.shard() == app.id.shard()).unwrap();
    let named = AppRef::Id(app.id);
    let call = create_endpoint(named.clone(), "https://receiver.example/");
    let WebhookReply::Endpoint { endpoint, .. } = node.webhook_write(call, deadline()).await.unwrap() else { panic!() };
    let endpoint = EndpointKey { app: app.id, endpoint: endpoint.id };
    let touched = ChangedEndpoints::Endpoints([endpoint].into());
    assert_eq!(port.changed_endpoints().await, touched);

    let WebhookReply::Published { message, .. } = node.webhook_write(publish(named, None), deadline()).await.unwrap()
    else {
        panic!()
    };
    assert_eq!(port.changed_endpoints().await, touched);
    assert!(port.is_leader() && port.leader_term().is_some() && port.read_barrier().await);
    let now = port.now().unwrap();
    let (due, _) = port.read(|rows| webhooks::due_deliveries(rows, endpoint, now, None, 9)).unwrap();
    assert_eq!(due.iter().map(|due| due.item.message).collect::<Vec<_>>(), [message.id]);

    let answer = ReceiverResponse {
        status_code: 200,
        body: String::new(),
        truncated: false,
        duration_ms: 1,
        started_wall_ms: 1,
        url: String::new(),
        retry_after_ms: None,
    };
    let outcome = DeliveryOutcome {
        app: app.id,
        endpoint: endpoint.endpoint,
        message: message.id,
        tries_before: 0,
        resends_requested: None,
        nonce: [0; 6],
        response: answer,
        verdict: DeliveryVerdict::Succeeded,
    };
    let report = RecordOutcomes { outcomes: vec![outcome], disable_after_us: 1, retention_us: 1, wall_ms: 1 };
    assert_eq!(port.record_outcomes(report.clone(), deadline()).await, RecordOutcomesResult::Applied { changed: 1 });
    assert_eq!(
        port.record_outcomes(report, deadline()).await,
        RecordOutcomesResult::Applied { changed: 0 },
        "repeated"
    );
    cluster.stop().await;
}

/// Holds one token of the key `k` for a check that is then abandoned, and returns the key's shard.
async fn create_abandoned_hold(node: &Node) -> Arc<Shard> {
    put_policy(node).await;
    let shard = Placement::Key.shard("p", "k", 3);
    let (items, decider) = (vec![CheckItem::new("p", "k", 1)], ShardId(shard.0 % 3 + 1));
    let hold = HoldCommand { id: HoldId(1), attempt: 1, decider, items, request_id: None };
    let router = node.serving_node().unwrap().router.clone();
    let reply = router.submit(shard, hold, deadline()).await.into_result().unwrap();
    assert!(matches!(reply, HoldReply::Decided(decision) if decision.allowed));
    router.local_replica(shard).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_waits_until_existing_holds_have_ended() {
    let cluster = TestCluster::start(1).await;
    let shard = create_abandoned_hold(&cluster.nodes[&1]).await;
    let export = cluster.nodes[&1].export_shard(shard.id, u64::MAX, deadline()).await.unwrap().unwrap();
    assert_eq!(shard.group.read(attempts_with_holds).unwrap(), BTreeSet::new());
    drop((export, shard));
    cluster.stop().await;
}

/// Returns how many tokens a key has lost once an abandoned hold has been resolved.
async fn cost_of_abandoned_hold() -> u64 {
    let cluster = TestCluster::start(1).await;
    let shard = create_abandoned_hold(&cluster.nodes[&1]).await;
    wait_until(move || shard.group.read(attempts_with_holds).unwrap().is_empty()).await.expect("the hold ends");
    let remaining = remaining_after_check(&cluster.nodes[&1], "k").await;
    cluster.stop().await;
    2 - remaining
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_of_a_check_that_was_never_admitted_is_released() {
    assert_eq!(cost_of_abandoned_hold().await, 0);
}

#[cfg(feature = "faults")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a fault holds for the whole process, so this has to run alone"]
async fn injected_fault_spends_the_hold_of_a_check_that_was_never_admitted() {
    onceward_core::faults::enable(onceward_core::faults::Fault::CommitUnasked);
    assert_eq!(cost_of_abandoned_hold().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_row_fails_only_the_reads_of_that_row() {
    use onceward_core::{
        idempotency::{Account, Key},
        rows::{Rows, Table},
    };

    use crate::{IdempotencyCalls, protocol::outcome::NotApplied};

    let cluster = TestCluster::start(3).await;
    let shard = cluster.nodes[&1].serving_node().unwrap().router.context.manifest.account_shard("a");
    for node in cluster.nodes.values() {
        node.serving_node().unwrap().router.local_replica(shard).unwrap().group.freeze_state().unwrap();
        let mut state = onceward_storage::ShardState::open(node.local.config.store.clone(), shard).unwrap();
        state.put(Table::State, onceward_core::codec::keys::record("a", "bad"), Bytes::from_static(b"nonsense"));
        state.set_applied(state.applied().unwrap().to_vec().into());
        state.flush().unwrap();
    }
    for node in cluster.nodes.values() {
        let read = |key| node.get_record(Account::parse("a").unwrap(), Key::parse(key).unwrap(), deadline());
        assert_eq!(read("bad").await.unwrap_err(), NotApplied::Unreadable.into());
        assert!(read("other").await.unwrap().is_none());
    }
    cluster.stop().await;
}
