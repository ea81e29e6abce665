//! A cluster of real processes in a temporary directory. Dropping it removes everything. If a test panics, the end of
//! each node's log is printed.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use onceward_core::cluster::{Generation, Manifest, NodeEntry, NodeId, ShardId};
use onceward_core::placement::Placement;
use serde_json::json;
use tempfile::TempDir;

use crate::{
    client::{ApiClient, ClusterStatus, RequestOutcome},
    config::{NodeAddress, Settings, TOKEN},
    failpoints::{self, Failpoints},
    layout::Layout,
    links::{Network, NetworkKind},
    node::Node,
    process_stats::disk_bytes,
};

/// How long a node may take to become ready. It is generous, because a machine with two cores may also be compiling
/// something.
const READY_MAX: Duration = Duration::from_secs(60);
/// How many lines of each node's log a failed test shows.
const LOG_LINES_SHOWN: usize = 60;

pub struct Cluster {
    nodes: Vec<Node>,
    clients: Vec<ApiClient>,
    gates: Vec<ApiClient>,
    network: Option<Network>,
    settings: BTreeMap<u16, Settings>,
    data_shards: u16,
    dir: TempDir,
}

pub struct Builder {
    nodes: u16,
    data_shards: u16,
    settings: Vec<(String, toml::Value)>,
    environment: Vec<(u16, String, String)>,
    network: NetworkKind,
    with_gates: bool,
    has_memory_limit: bool,
    /// The program to run if the nodes have failpoints.
    with_failpoints: Option<PathBuf>,
    /// The nodes that run a program of their own.
    programs: BTreeMap<u16, PathBuf>,
}

impl Builder {
    pub fn nodes(mut self, count: u16) -> Builder {
        self.nodes = count;
        self
    }

    pub fn data_shards(mut self, count: u16) -> Builder {
        self.data_shards = count;
        self
    }

    /// Sets a setting of all nodes, by its dotted name.
    pub fn set(mut self, name: &str, value: impl Into<toml::Value>) -> Builder {
        self.settings.push((name.to_owned(), value.into()));
        self
    }

    /// Sets an environment variable of one node.
    pub fn env(mut self, node: u16, name: &str, value: &str) -> Builder {
        self.environment.push((node, name.to_owned(), value.to_owned()));
        self
    }

    /// Chooses the network between the nodes, and between clients and nodes.
    pub fn network(mut self, kind: NetworkKind) -> Builder {
        self.network = kind;
        self
    }

    /// Enables gates on the nodes, with any port of this machine allowed as an upstream.
    pub fn with_gates(mut self) -> Builder {
        self.with_gates = true;
        self
    }

    /// Lets each node allocate only the 1 GiB of the sizing guide. It aborts if it needs more.
    pub fn with_memory_limit(mut self) -> Builder {
        self.has_memory_limit = true;
        self
    }

    /// Runs a program that reads [`Failpoints`], and gives them to each node.
    pub fn with_failpoints(mut self, program: PathBuf) -> Builder {
        self.with_failpoints = Some(program);
        self
    }

    /// Runs this program on one node, instead of the one that the others run. [`Node::program`] changes it later.
    pub fn program(mut self, node: u16, program: PathBuf) -> Builder {
        self.programs.insert(node, program);
        self
    }

    /// Bootstraps the cluster on node 1, starts all nodes, and waits until all are ready.
    pub async fn start(self) -> Cluster {
        let with_gates = self.with_gates;
        let mut cluster = self.prepare();
        cluster.node(1).init();
        cluster.start_all();
        cluster.wait_all_ready().await;
        if with_gates {
            cluster.wait_linked().await;
        }
        cluster
    }

    /// Makes the network and writes the settings of all nodes. It runs no program, so no node has a data directory yet.
    pub fn prepare(self) -> Cluster {
        let dir = tempfile::Builder::new().prefix("onceward-test-").tempdir().expect("a temporary directory");
        let layout = Layout::new(self.network, self.nodes);
        let mut nodes = Vec::new();
        let mut settings = BTreeMap::new();
        for address in &layout.addresses {
            let mut node = Node::new(address, layout.observer(address.id), dir.path().join(address.id.to_string()));
            for (_, name, value) in self.environment.iter().filter(|(node, ..)| *node == address.id) {
                node.env(name, value);
            }
            if let Some(program) = &self.with_failpoints {
                node.program(program.clone());
                let file = failpoints_file(dir.path(), address.id);
                Failpoints::default().write(&file);
                node.env(failpoints::VARIABLE, file.to_str().expect("temporary directories have plain names"));
            }
            if let Some(program) = self.programs.get(&address.id) {
                node.program(program.clone());
            }
            let mut prefix = Vec::new();
            if let Some(Network::Namespaces(namespaces)) = &layout.network {
                prefix = namespaces.prefix(address.id);
            }
            if self.has_memory_limit {
                prefix.extend(["prlimit".to_owned(), format!("--data={}", 1 << 30)]);
            }
            node.set_command_prefix(prefix);
            let mut own = Settings::new(address, &layout.as_seen_by(address.id), &node.data_dir, self.data_shards);
            if self.with_gates {
                own.set("gates.listen", address.gate.to_string().into());
                own.set(
                    "gates.upstreams",
                    toml::Value::Array(vec![format!("http://{}:*", layout.clients_address()).into()]),
                );
            }
            for (name, value) in &self.settings {
                own.set(name, value.clone());
            }
            own.write(&node.config_file);
            settings.insert(address.id, own);
            nodes.push(node);
        }
        let clients = layout.addresses.iter().map(|address| layout.client(address.id)).collect();
        let gates = layout.addresses.iter().map(|address| layout.gate(address.id)).collect();
        let network = layout.network;
        Cluster { nodes, clients, gates, network, settings, data_shards: self.data_shards, dir }
    }
}

impl Cluster {
    pub fn builder() -> Builder {
        Builder {
            nodes: 3,
            data_shards: 8,
            settings: Vec::new(),
            environment: Vec::new(),
            network: NetworkKind::Direct,
            with_gates: false,
            has_memory_limit: false,
            with_failpoints: None,
            programs: BTreeMap::new(),
        }
    }

    /// Writes the settings of one more node on loopback, which name no other node. It is not started, and is no member.
    pub fn add_node(&mut self) -> u16 {
        assert!(self.network.is_none(), "only nodes without a network between them can be added");
        let id = self.nodes.len() as u16 + 1;
        let address = NodeAddress { id, ..Layout::new(NetworkKind::Direct, 1).addresses.remove(0) };
        let node = Node::new(
            &address,
            ApiClient::new(format!("http://{}", address.http)),
            self.dir.path().join(id.to_string()),
        );
        let own = Settings::new(&address, std::slice::from_ref(&address), &node.data_dir, self.data_shards);
        own.write(&node.config_file);
        self.settings.insert(id, own);
        self.clients.push(node.api.clone());
        self.nodes.push(node);
        id
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn ids(&self) -> impl Iterator<Item = u16> + Clone + use<> {
        1..=self.nodes.len() as u16
    }

    pub fn node(&mut self, id: u16) -> &mut Node {
        &mut self.nodes[usize::from(id) - 1]
    }

    pub fn api(&self, id: u16) -> ApiClient {
        self.nodes[usize::from(id) - 1].api.clone()
    }

    pub fn apis(&self) -> Vec<ApiClient> {
        self.nodes.iter().map(|node| node.api.clone()).collect()
    }

    /// Like [`Cluster::apis`], but over links that the network can make fail.
    pub fn clients(&self) -> Vec<ApiClient> {
        self.clients.clone()
    }

    /// Returns a client for the gates of each node, see [`Builder::with_gates`].
    pub fn gates(&self) -> Vec<ApiClient> {
        self.gates.clone()
    }

    /// The network that the builder has made.
    pub fn network(&mut self) -> &mut Network {
        self.network.as_mut().expect("a cluster with a network that can fail")
    }

    /// Sets what goes wrong on a node with failpoints, from now on.
    pub fn set_failpoints(&self, id: u16, failpoints: &Failpoints) {
        failpoints.write(&failpoints_file(self.dir.path(), id));
    }

    /// Returns the shards on which a node with failpoints has answered checks that it has not applied yet. If the node
    /// was killed, this is the state in which it died.
    pub fn unapplied(&self, id: u16) -> Vec<u16> {
        let told = std::fs::read(failpoints_file(self.dir.path(), id).with_extension("unapplied"));
        let shards = (0..).zip(told.unwrap_or_default());
        shards.filter(|(_, some)| *some != 0).map(|(shard, _)| shard).collect()
    }

    /// The size of a node's data directory, without the reserve for a full disk.
    pub fn data_bytes(&self, id: u16) -> u64 {
        let dir = &self.nodes[usize::from(id) - 1].data_dir;
        disk_bytes(dir).saturating_sub(dir.join("reserve").metadata().map_or(0, |reserve| reserve.len()))
    }

    pub fn data_shards(&self) -> u16 {
        self.data_shards
    }

    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Node::pid).collect()
    }

    /// Changes a setting of one node. It takes effect at the node's next start.
    pub fn set(&mut self, id: u16, name: &str, value: impl Into<toml::Value>) {
        let file = self.node(id).config_file.clone();
        let settings = self.settings.get_mut(&id).expect("a node of this cluster");
        settings.set(name, value.into());
        settings.write(&file);
    }

    pub fn start(&mut self, id: u16) {
        if let Some(network) = &mut self.network {
            network.up(id);
        }
        self.node(id).start();
    }

    /// Sends SIGKILL, and returns when the process is gone.
    pub fn kill(&mut self, id: u16) {
        self.node(id).kill();
        self.mark_exited(id);
    }

    /// Tells the network that a node's process has exited. Call this when it has exited by itself.
    pub fn mark_exited(&mut self, id: u16) {
        if let Some(network) = &mut self.network {
            network.down(id);
        }
    }

    pub fn start_all(&mut self) {
        self.ids().for_each(|id| self.start(id));
    }

    /// Sends SIGKILL to all nodes before it waits for any. This is like a power cut of the whole rack, except that the
    /// page cache survives.
    pub fn kill_all(&mut self) {
        let all: Vec<u16> = self.ids().collect();
        self.kill_together(&all);
    }

    /// Sends SIGKILL to these nodes before it waits for any of them.
    pub fn kill_together(&mut self, ids: &[u16]) {
        for id in ids {
            if self.node(*id).is_running() {
                self.node(*id).signal(rustix::process::Signal::KILL);
            }
        }
        ids.iter().for_each(|id| self.kill(*id));
    }

    pub async fn wait_ready(&mut self, id: u16) {
        let deadline = Instant::now() + READY_MAX;
        while !self.api(id).is_ready().await {
            assert!(self.node(id).is_running(), "node {id} ended");
            if Instant::now() >= deadline {
                panic!("node {id} is not ready after {READY_MAX:?}: {:?}", self.api(id).try_get("/readyz").await);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub async fn wait_all_ready(&mut self) {
        for id in self.ids() {
            self.wait_ready(id).await;
        }
    }

    /// Waits until all nodes lead about as many data shards, so that no more are handed over.
    pub async fn wait_leaders_balanced(&self) {
        let deadline = Instant::now() + 3 * READY_MAX;
        loop {
            let shards = self.api(1).cluster().await.shards;
            let led = |node| shards[1..].iter().filter(|shard| shard.leader == Some(node)).count();
            let is_even = self.ids().all(|node| self.ids().all(|other| led(node) <= led(other) + 1));
            if is_even && shards.iter().all(|shard| shard.leader.is_some()) {
                return;
            }
            assert!(Instant::now() < deadline, "the leaders are not spread: {shards:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until every node reaches all others. A node is ready before that, but a write of a gate or a domain would
    /// get 202.
    pub async fn wait_linked(&self) {
        let deadline = Instant::now() + READY_MAX;
        for mut api in self.clients.clone() {
            if api.try_get("/v1/cluster").await.is_ok_and(|answer| answer.status == 401) {
                api = ApiClient::with_token(api.url, TOKEN, Ipv4Addr::LOCALHOST.into());
            }
            loop {
                let answer = api.try_get("/v1/cluster").await.expect("a ready node answers");
                let answer = answer.expect_status(200);
                if !answer.body.contains("\"reachable\":false") {
                    break;
                }
                assert!(Instant::now() < deadline, "the nodes don't reach each other: {answer:?}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Returns the data shard (1 …) that holds a bucket of an inline rate, or of a policy that this build has created.
    pub fn shard_of(&self, policy: &str, key: &str) -> u16 {
        let placement = if policy.starts_with('=') { Placement::PolicyAndKey } else { Placement::Key };
        placement.shard(policy, key, self.data_shards).0
    }

    /// The data shard (1 …) that has an account.
    pub fn shard_of_account(&self, account: &str) -> u16 {
        self.placement().account_shard(account).0
    }

    /// Returns the nodes that vote in a shard when the cluster is bootstrapped.
    pub fn voters(&self, shard: u16) -> Vec<u16> {
        self.placement().voters(ShardId(shard)).iter().map(|node| node.0).collect()
    }

    /// Returns the placement of shards on nodes, as the bootstrap node decides it.
    fn placement(&self) -> Manifest {
        let node = |id| NodeEntry {
            id: NodeId(id),
            generation: Generation(0),
            incarnation: 0,
            http_address: String::new(),
            peer_address: String::new(),
        };
        Manifest {
            cluster_id: 0,
            data_shards: self.data_shards,
            nodes: self.ids().map(node).collect(),
            format: Default::default(),
        }
    }

    /// A key of this policy whose bucket is on the shard. Each `nth` gives another key.
    pub fn key_on(&self, shard: u16, policy: &str, nth: usize) -> String {
        (0..).map(|n| format!("key-{n}")).filter(|key| self.shard_of(policy, key) == shard).nth(nth).expect("endless")
    }

    /// One key for every data shard, at whichever format the policy was created.
    pub fn key_on_every_shard(&self, policy: &str) -> Vec<String> {
        let placements = [Placement::Key, Placement::PolicyAndKey];
        let is_on = |shard, key: &str| placements.iter().all(|by| by.shard(policy, key, self.data_shards).0 == shard);
        let key_on = |shard| (0..).map(|n| format!("key-{n}")).find(|key| is_on(shard, key)).expect("endless");
        (1..=self.data_shards).map(key_on).collect()
    }

    /// The newest term of a shard that a running node knows.
    pub async fn term(&self, shard: u16) -> u64 {
        let mut newest = None;
        for api in self.apis() {
            if let Ok(answer) = api.try_get("/v1/cluster").await {
                let status: ClusterStatus = answer.expect_status(200).parse();
                newest =
                    newest.max(status.shards.iter().find(|status| status.id == shard).and_then(|status| status.term));
            }
        }
        newest.expect("a running node has a replica of the shard")
    }

    /// The leader of a bucket's shard, according to the first running node that knows it.
    pub async fn leader_of(&mut self, policy: &str, key: &str) -> u16 {
        let shard = self.shard_of(policy, key);
        self.leader_of_shard(shard).await
    }

    pub async fn leader_of_shard(&mut self, shard: u16) -> u16 {
        let deadline = Instant::now() + READY_MAX;
        loop {
            for id in self.ids() {
                if !self.node(id).is_running() {
                    continue;
                }
                let status = self.api(id).cluster().await;
                let leader = status.shards.iter().find(|status| status.id == shard).and_then(|status| status.leader);
                // A node that has just died is still named as the leader by nodes that don't know of another one yet.
                if let Some(leader) = leader
                    && self.node(leader).is_running()
                {
                    return leader;
                }
            }
            assert!(Instant::now() < deadline, "no node knows a leader of shard {shard}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until a check on every data shard succeeds through every running node.
    ///
    /// `policy` must exist, and should deny when its shard is unavailable. Otherwise a degraded answer would count as
    /// success.
    pub async fn wait_serving(&mut self, policy: &str) {
        let running: Vec<u16> = self.ids().filter(|id| self.node(*id).is_running()).collect();
        self.wait_serving_through(&running, policy).await;
    }

    pub async fn wait_serving_through(&self, nodes: &[u16], policy: &str) {
        let keys = self.key_on_every_shard(policy);
        let deadline = Instant::now() + READY_MAX;
        for &id in nodes {
            let api = self.api(id);
            for key in &keys {
                let peek = json!({ "checks": [{ "policy": policy, "key": key, "cost": 0 }], "mode": "peek" });
                while RequestOutcome::of(&api.try_check(&peek).await) != RequestOutcome::Done {
                    assert!(Instant::now() < deadline, "node {id} does not serve {policy}/{key} after {READY_MAX:?}");
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
    }

    /// Asks all nodes for the state hashes of their shards until the replicas of each shard have the same index. Panics
    /// if replicas with the same index have different hashes. Nothing may write meanwhile.
    pub async fn assert_equal_state(&mut self) -> BTreeMap<u16, String> {
        self.assert_equal_state_of(&self.ids().collect::<Vec<_>>()).await
    }

    /// Like [`Cluster::assert_equal_state`], for a cluster that has only these nodes.
    pub async fn assert_equal_state_of(&self, nodes: &[u16]) -> BTreeMap<u16, String> {
        let deadline = Instant::now() + READY_MAX;
        loop {
            let mut statuses = Vec::new();
            for api in nodes.iter().map(|id| self.api(*id)) {
                statuses.push(api.get("/v1/cluster?state_hash=true").await.expect_status(200).parse::<ClusterStatus>());
            }
            let hashes = compare_hashes(&statuses);
            if hashes.len() > usize::from(self.data_shards) {
                return hashes;
            }
            assert!(Instant::now() < deadline, "the nodes do not come to the same index: {statuses:#?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Like [`Cluster::assert_equal_state`], but only for the data shards: the system shard records its nodes some time
    /// after the cluster was bootstrapped.
    pub async fn assert_equal_data(&mut self) -> BTreeMap<u16, String> {
        let mut hashes = self.assert_equal_state().await;
        hashes.remove(&0);
        hashes
    }

    /// Stops all running nodes gracefully.
    pub async fn stop_all(&mut self) {
        for node in &mut self.nodes {
            if node.is_running() {
                node.stop().await;
            }
        }
    }
}

fn failpoints_file(cluster: &Path, node: u16) -> PathBuf {
    cluster.join(format!("failpoints-{node}.toml"))
}

/// The hash of each shard whose replicas all have the same index. Panics if hashes differ at the same index.
fn compare_hashes(statuses: &[ClusterStatus]) -> BTreeMap<u16, String> {
    let mut by_shard: BTreeMap<u16, Vec<(u16, String, u64)>> = BTreeMap::new();
    for status in statuses {
        for shard in &status.shards {
            if let Some(state) = &shard.state_hash {
                by_shard.entry(shard.id).or_default().push((status.node_id, state.hash.clone(), state.applied_index));
            }
        }
    }
    let mut agreed = BTreeMap::new();
    for (shard, copies) in by_shard {
        for (node, hash, index) in &copies {
            let (first, first_hash, _) =
                copies.iter().find(|(_, _, other)| other == index).expect("at least this copy itself");
            assert_eq!(hash, first_hash, "shard {shard} at index {index}: node {node} differs from node {first}");
        }
        if copies.iter().all(|(_, _, index)| *index == copies[0].2) {
            agreed.insert(shard, copies[0].1.clone());
        }
    }
    agreed
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for node in &self.nodes {
            let log = node.log();
            // openraft repeats the same lines with every heartbeat while a node is down.
            let lines: Vec<&str> = log.lines().filter(|line| !line.contains(" openraft::")).collect();
            let shown = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
            eprintln!("--- the end of the log of node {} ---\n{}", node.id, shown.join("\n"));
        }
    }
}
