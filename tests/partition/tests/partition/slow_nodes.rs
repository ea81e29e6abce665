//! A node with a slow disk or bad links hands its leaderships over, and gets its share back only when it is healthy
//! again.

use std::time::Duration;

use onceward_partition::{availability::probe_shard, test_cluster::program};
use onceward_tests::{
    client::{ApiClient, ApiResponse, metric, slow_syncs},
    cluster::{Builder, Cluster},
    failpoints::Failpoints,
    links::{Flow, FlowMode, LinkCondition, NetworkKind},
    node::Node,
};
use serde_json::json;
use tokio::time::{Instant, sleep};

/// The fsync delay of a slow disk. It is longer than a call may take, so a call that waits for such a disk fails.
const SYNC: Duration = Duration::from_secs(4);
/// How long a test watches for changes. A node evaluates its health twice within this time.
const OBSERVATION_TIME: Duration = Duration::from_secs(7);
const WAIT_MAX: Duration = Duration::from_secs(90);

/// A cluster, and a client that begins new keys on all its shards.
struct Fixture {
    cluster: Cluster,
    keys: u32,
}

async fn begin(api: &ApiClient, number: u32, wait_ms: u32) -> ApiResponse {
    let body = json!({ "account": format!("a{number}"), "key": "k", "fingerprint": "f", "wait_ms": wait_ms });
    api.try_json("POST", "/v1/idempotency/begin", &body).await.unwrap()
}

impl Fixture {
    async fn start(builder: Builder) -> Fixture {
        Fixture { cluster: builder.data_shards(6).with_failpoints(program().unwrap()).start().await, keys: 0 }
    }

    fn delay_syncs(&self, node: u16, delay: Duration) {
        self.cluster
            .set_failpoints(node, &Failpoints { sync_delay_ms: delay.as_millis() as u64, ..Failpoints::default() });
    }

    async fn begin(&mut self, through: u16) -> ApiResponse {
        self.keys += 1;
        sleep(Duration::from_millis(50)).await;
        begin(&self.cluster.api(through), self.keys, 0).await
    }

    /// Returns the leader and the term of each shard.
    async fn leaders(&self) -> Vec<(Option<u16>, Option<u64>)> {
        self.cluster.api(2).cluster().await.shards.iter().map(|shard| (shard.leader, shard.term)).collect()
    }

    /// Returns the shards that node 1 leads, if all have a leader.
    async fn led(&self) -> Option<Vec<usize>> {
        let leaders: Vec<u16> = self.leaders().await.iter().map(|(leader, _)| *leader).collect::<Option<_>>()?;
        Some((0..leaders.len()).filter(|shard| leaders[*shard] == 1).collect())
    }

    async fn write_until(&mut self, what: &str, holds: impl AsyncFn(&Fixture) -> bool) {
        let deadline = Instant::now() + WAIT_MAX;
        while !holds(self).await {
            assert!(Instant::now() < deadline, "not within {WAIT_MAX:?}: {what}\n{}", self.status().1);
            self.begin(2).await;
        }
    }

    async fn assert_calls_pass_and_no_leader_moves(&mut self, through: &[u16]) {
        let (before, until) = (self.leaders().await, Instant::now() + OBSERVATION_TIME);
        for node in through.iter().cycle().take_while(|_| Instant::now() < until) {
            self.begin(*node).await.expect_status(201);
        }
        assert_eq!(self.leaders().await, before);
    }

    /// Waits until every shard serves through these nodes.
    async fn wait_serving(&mut self, through: &[u16]) {
        let serves = async |fixture: &Fixture| {
            for (node, shard) in through.iter().flat_map(|node| (0..=6).map(move |shard| (*node, shard))) {
                if probe_shard(&fixture.cluster.api(node), shard, 6, &format!("{node}-{}", fixture.keys)).await.is_err()
                {
                    return false;
                }
            }
            true
        };
        self.write_until("all shards serve", serves).await;
    }

    fn status(&self) -> (Option<i32>, String) {
        let output = Node::run(&["status", "--url", &self.cluster.api(2).url]);
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_slow_disk_delays_no_call_and_leads_again_after_it_recovers() {
    let mut fixture = Fixture::start(Cluster::builder()).await;
    let (slow, fast) = (fixture.cluster.api(1), fixture.cluster.api(2));
    fixture.delay_syncs(1, SYNC);
    fixture.write_until("node 1 leads nothing", async |fixture| fixture.led().await == Some(vec![])).await;
    fixture.assert_calls_pass_and_no_leader_moves(&[1, 2, 3]).await;

    let (code, said) = fixture.status();
    let disk = format!("The disk of node 1 ({}", fixture.cluster.dir().display());
    assert!(code == Some(1) && said.contains(&disk), "{said}");
    let metrics = slow.get("/metrics").await.body;
    assert!(metric(&metrics, "onceward_disk_slow") == 1.0 && slow_syncs(&metrics) > 0.0, "{metrics}");
    assert!(fast.metric("onceward_commit_seconds_count").await > 0.0);

    let token = begin(&fast, 0, 0).await.expect_status(201).json()["token"].clone();
    let began = Instant::now();
    let complete = async {
        sleep(Duration::from_millis(300)).await;
        let body = json!({ "account": "a0", "key": "k", "token": token, "response": { "status": 201, "body": "" } });
        fast.try_json("POST", "/v1/idempotency/complete", &body).await.unwrap().expect_status(200);
    };
    tokio::join!(begin(&slow, 0, 10_000), complete).0.expect_status(200);
    assert!(began.elapsed() < SYNC, "a duplicate has waited for the slow replica");

    fixture.delay_syncs(1, Duration::ZERO);
    fixture.assert_calls_pass_and_no_leader_moves(&[1, 2, 3]).await;
    fixture
        .write_until("node 1 leads its share", async |fixture| fixture.led().await.is_some_and(|led| led.len() >= 2))
        .await;
    fixture.write_until("the status is healthy", async |fixture| fixture.status().0 == Some(0)).await;
    fixture.cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_leader_moves_while_every_majority_needs_a_slow_disk() {
    let mut fixture = Fixture::start(Cluster::builder()).await;
    (1..=3).for_each(|node| fixture.delay_syncs(node, Duration::from_millis(80)));
    fixture.assert_calls_pass_and_no_leader_moves(&[1, 2, 3]).await;
    assert_eq!(fixture.status().0, Some(0));

    fixture.cluster.kill(3);
    let is_led =
        async |fixture: &Fixture| fixture.leaders().await.iter().all(|(leader, _)| matches!(leader, Some(1 | 2)));
    fixture.write_until("the others lead", is_led).await;
    fixture.delay_syncs(2, Duration::ZERO);
    fixture.assert_calls_pass_and_no_leader_moves(&[1, 2]).await;
    fixture.cluster.start(3);
    fixture.delay_syncs(3, Duration::ZERO);
    fixture.write_until("node 1 leads nothing", async |fixture| fixture.led().await == Some(vec![])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_slow_links_leads_no_shard_despite_leader_balancing() {
    let mut fixture = Fixture::start(Cluster::builder().network(NetworkKind::Proxies).set("node.zone", "a")).await;
    let slow = LinkCondition { delay: Duration::from_millis(70), ..LinkCondition::default() };
    let flows = [(1, 2), (2, 1), (1, 3), (3, 1)].map(|(from, to)| (Flow::between_nodes(from, to), slow));
    fixture.cluster.network().set(&flows);
    fixture.write_until("node 1 leads nothing", async |fixture| fixture.led().await == Some(vec![])).await;
    fixture.assert_calls_pass_and_no_leader_moves(&[1, 2, 3]).await;
    let (code, said) = fixture.status();
    assert!(code == Some(0) && said.contains("The links of node 1 are slow"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_waits_for_a_slow_leader_while_its_heartbeats_arrive() {
    let mut fixture = Fixture::start(Cluster::builder().network(NetworkKind::Proxies)).await;
    let slow = LinkCondition { delay: Duration::from_millis(800), ..LinkCondition::default() };
    fixture.cluster.network().set(&[2, 3].map(|to| (Flow::between_nodes(1, to), slow)));
    let api = fixture.cluster.api(1);
    fixture.write_until("node 1 leads nothing", async |fixture| fixture.led().await == Some(vec![])).await;
    fixture.write_until("a read through node 1 is served", async |_| api.get("/v1/policies").await.status == 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_shard_elects_a_leader_with_one_dead_node_and_one_very_slow_disk() {
    for sync_ms in [600, 1_500] {
        let mut fixture = Fixture::start(Cluster::builder()).await;
        fixture.delay_syncs(1, Duration::from_millis(sync_ms));
        fixture.cluster.kill(3);
        let is_led =
            async |fixture: &Fixture| fixture.leaders().await.iter().all(|(leader, _)| matches!(leader, Some(1 | 2)));
        fixture.write_until("the others lead", is_led).await;
        if sync_ms == 600 {
            fixture.wait_serving(&[2]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_serve_during_partial_link_failures_and_status_names_the_links() {
    let with = |passage| LinkCondition { mode: passage, ..LinkCondition::default() };
    let slow = LinkCondition { delay: Duration::from_millis(300), ..LinkCondition::default() };
    for (links, condition, through, (code, named)) in [
        (&[(1, 2), (1, 3)][..], slow, &[2, 3][..], (0, "The links of node 1 are slow")),
        (
            &[(1, 2), (1, 3)],
            LinkCondition { delay: 2 * slow.delay, ..slow },
            &[2, 3],
            (0, "The links of node 1 are slow"),
        ),
        (&[(1, 3)], slow, &[1, 2, 3], (0, "The link between node 1 and node 3 is slow")),
        (&[(1, 2), (1, 3)], with(FlowMode::SmallOnly), &[2, 3], (1, "Node 1 reaches node 3 only with small")),
        (&[(2, 1), (3, 1)], with(FlowMode::AnswersOnly), &[2, 3], (1, "Node 2 can't reach node 1")),
        (&[(1, 3), (3, 1)], LinkCondition::hold(), &[1, 2, 3], (1, "Node 1 can't reach node 3")),
    ] {
        let mut fixture = Fixture::start(Cluster::builder().network(NetworkKind::Proxies)).await;
        let flows: Vec<_> = links.iter().map(|(from, to)| (Flow::between_nodes(*from, *to), condition)).collect();
        fixture.cluster.network().set(&flows);
        fixture
            .write_until(
                named,
                async |fixture| matches!(fixture.status(), (Some(it), said) if it == code && said.contains(named)),
            )
            .await;
        fixture.wait_serving(through).await;
        let (is_linked, api) = (through.contains(&1), fixture.cluster.api(1));
        fixture
            .write_until("only a linked node leads", async |fixture| {
                fixture.led().await.is_some_and(|led| led.is_empty() != is_linked)
            })
            .await;
        fixture
            .write_until("a node is ready if it serves", async |_| api.is_ready().await == (is_linked || code == 0))
            .await;
        fixture.cluster.network().heal();
        fixture.write_until("the status is healthy", async |fixture| fixture.status().0 == Some(0)).await;
        fixture.cluster.assert_equal_state().await;
    }
}
