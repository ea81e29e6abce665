//! The tests run a cluster in one process. Its members use simulated disks and in-memory links, and a test can cut
//! their links and their power.

mod crash;
mod groups;
mod members;
mod storage;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use onceward_core::{
    cluster::{Generation, MemberId, NodeId, REPLICATION_FACTOR, ShardId},
    command::{Command, Reply},
    limits::{Escrow, OnUnavailable, Policy, PolicyKind, PolicyName, PolicySpec, Rate, RateUnit},
    query::{Answer, Query, answer},
    seams::Clock,
    system::{PolicyReply, SystemCommand, SystemReply},
};
use onceward_storage::{Family, LogWriter, MemoryStore, StorageError, Store, StoreStats, StoreView, WriteOp, WriteSet};
use onceward_transport::{CallError, Links, RefusalCode, Request, TrafficClass};
use tokio::time::{Instant, sleep, timeout};

use crate::{Group, GroupConfig, ProposeError, RaftTiming, StateHash};

/// Every wait in these tests times out after this long, which is far more than a busy machine needs.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn member(node: u16, generation: u32) -> MemberId {
    MemberId::new(NodeId(node), Generation(generation))
}

/// Polls `condition` until it returns a value.
pub(crate) async fn wait_for<T, F: Future<Output = Option<T>>>(what: &str, mut condition: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        assert!(Instant::now() < deadline, "waited in vain: {what}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// A monotonic clock and a wall clock that both follow Tokio's time.
pub(crate) struct TokioClock(pub(crate) Instant);

impl Clock for TokioClock {
    fn monotonic_us(&self) -> u64 {
        self.0.elapsed().as_micros() as u64
    }

    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + self.0.elapsed().as_millis() as u64
    }
}

/// A simulated disk whose syncs take a while, so that a power cut catches unsynced writes.
pub(crate) struct SlowDisk {
    disk: MemoryStore,
    sync: Duration,
    /// Holding the write lock stalls the writes of rows.
    pub(crate) rows: Arc<RwLock<()>>,
    /// Holding the write lock stalls the reads of single rows, which applying an entry makes.
    pub(crate) reads: Arc<RwLock<()>>,
    /// The number of single-row reads that have begun.
    pub(crate) reads_begun: Arc<AtomicUsize>,
    /// Writes of log entries wait while this is set.
    pub(crate) stall_log: Arc<AtomicBool>,
}

impl SlowDisk {
    pub(crate) fn new(disk: MemoryStore, sync: Duration) -> SlowDisk {
        SlowDisk {
            disk,
            sync,
            rows: Arc::default(),
            reads: Arc::default(),
            reads_begun: Arc::default(),
            stall_log: Arc::default(),
        }
    }
}

impl Store for SlowDisk {
    fn integrity(&self) -> &dyn onceward_storage::StoreIntegrity {
        self.disk.integrity()
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let _not_stalled = (family == Family::State).then(|| {
            self.reads_begun.fetch_add(1, Ordering::SeqCst);
            self.reads.read().unwrap()
        });
        self.disk.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<onceward_core::rows::Row>, StorageError> {
        self.disk.scan(family, from, to, limit, bytes_max)
    }

    fn scan_back(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<onceward_core::rows::Row>, StorageError> {
        self.disk.scan_back(family, from, to, limit, bytes_max)
    }

    fn write(&self, set: &WriteSet) -> Result<(), StorageError> {
        let of_rows = |op: WriteOp<'_>| matches!(op, WriteOp::Put { family: Family::State, .. });
        let _not_stalled = set.iter().any(of_rows).then(|| self.rows.read().unwrap());
        let of_log = |op: WriteOp<'_>| matches!(op, WriteOp::Put { family: Family::RaftLog, .. });
        while self.stall_log.load(Ordering::SeqCst) && set.iter().any(of_log) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.disk.write(set)
    }

    fn sync(&self) -> Result<(), StorageError> {
        std::thread::sleep(self.sync);
        self.disk.sync()
    }

    fn view(&self) -> Box<dyn StoreView + '_> {
        self.disk.view()
    }

    fn stats(&self) -> StoreStats {
        self.disk.stats()
    }
}

/// The simulated network: the group that runs on each node, and the links that are cut.
#[derive(Default)]
pub(crate) struct TestNetwork {
    nodes: Mutex<BTreeMap<NodeId, Group>>,
    cut: Mutex<BTreeSet<(NodeId, NodeId)>>,
    /// A node to which appends with entries are delayed, and the delay.
    pub(crate) slow: Mutex<Option<(NodeId, Duration)>>,
    /// The largest body size of any append with entries so far.
    pub(crate) largest_append: AtomicUsize,
}

impl TestNetwork {
    pub(crate) fn isolate(&self, node: u16, others: impl IntoIterator<Item = u16>) {
        let mut cut = self.cut.lock().unwrap();
        for other in others {
            cut.insert((NodeId(node), NodeId(other)));
            cut.insert((NodeId(other), NodeId(node)));
        }
    }

    pub(crate) fn heal(&self) {
        self.cut.lock().unwrap().clear();
    }

    fn reachable_group(&self, from: NodeId, to: NodeId) -> Option<Group> {
        if self.cut.lock().unwrap().contains(&(from, to)) {
            return None;
        }
        self.nodes.lock().unwrap().get(&to).cloned()
    }
}

pub(crate) struct TestLinks {
    pub(crate) me: MemberId,
    pub(crate) network: Arc<TestNetwork>,
}

impl Links for TestLinks {
    fn call(&self, to: NodeId, request: Request) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let (me, network) = (self.me, Arc::clone(&self.network));
        Box::pin(async move {
            let group =
                network.reachable_group(me.node, to).ok_or_else(|| CallError::NotSent("the wire is cut".to_owned()))?;
            if request.class == TrafficClass::Log {
                network.largest_append.fetch_max(request.body.len(), Ordering::Relaxed);
                let slow = *network.slow.lock().unwrap();
                if let Some((_, delay)) = slow.filter(|(node, _)| *node == to) {
                    sleep(delay).await;
                }
            }
            let answered =
                timeout(request.timeout, group.handle(me, request.class, request.method, request.body)).await;
            // The response is lost if the link was cut in the meantime.
            network.reachable_group(me.node, to).ok_or_else(|| CallError::Lost("the wire is cut".to_owned()))?;
            match answered {
                Ok(Ok(body)) => Ok(body),
                Ok(Err(message)) => Err(CallError::Refused { code: RefusalCode::WrongMember, message }),
                Err(_) => Err(CallError::TimedOut),
            }
        })
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.network.reachable_group(self.me.node, to).is_some()
    }
}

/// Returns how long a member's disk takes to sync. Every third disk is so slow that the other members commit without
/// it, and its own log lags behind the committed position.
fn sync_time(me: MemberId) -> Duration {
    Duration::from_millis(if me.node.0.is_multiple_of(3) { 20 } else { 2 })
}

pub(crate) fn config(me: MemberId) -> GroupConfig {
    let mut config = GroupConfig::new(ShardId::SYSTEM, me);
    config.voter_index = usize::from(me.node.0.saturating_sub(1)) % REPLICATION_FACTOR;
    config.timing = RaftTiming {
        heartbeat: Duration::from_millis(60),
        election_min: Duration::from_millis(250),
        election_max: Duration::from_millis(450),
        ..RaftTiming::default()
    };
    config.flush_after = Duration::from_millis(10);
    config
}

/// One member of a test cluster, with its disk, its configuration and the fatal errors that it has reported.
pub(crate) struct TestMember {
    pub(crate) me: MemberId,
    pub(crate) group: Group,
    pub(crate) disk: MemoryStore,
    pub(crate) config: GroupConfig,
    pub(crate) fatal: Arc<Mutex<Vec<String>>>,
}

/// A test cluster, which runs only the system shard's group.
pub(crate) struct TestCluster {
    pub(crate) network: Arc<TestNetwork>,
    pub(crate) members: BTreeMap<u16, TestMember>,
    clock: Arc<TokioClock>,
    tune: fn(&mut GroupConfig),
}

impl TestCluster {
    /// Bootstraps a group of `nodes` members.
    pub(crate) async fn bootstrap(nodes: u16, tune: fn(&mut GroupConfig)) -> TestCluster {
        let mut cluster = TestCluster {
            network: Arc::default(),
            members: BTreeMap::new(),
            clock: Arc::new(TokioClock(Instant::now())),
            tune,
        };
        for node in 1..=nodes {
            cluster.start(member(node, 0), MemoryStore::new()).await;
        }
        let voters = cluster.members.values().map(|member| member.me).collect();
        cluster.members[&1].group.initialize(voters).await.unwrap();
        cluster
    }

    /// Starts a member on `disk`.
    pub(crate) async fn start(&mut self, me: MemberId, disk: MemoryStore) {
        let mut config = config(me);
        (self.tune)(&mut config);
        let fatal: Arc<Mutex<Vec<String>>> = Arc::default();
        let group = self.open(me, &disk, &config, &fatal).await;
        group.run();
        self.network.nodes.lock().unwrap().insert(me.node, group.clone());
        self.members.insert(me.node.0, TestMember { me, group, disk, config, fatal });
    }

    /// Opens a group on `disk` without running it.
    pub(crate) async fn open(
        &self,
        me: MemberId,
        disk: &MemoryStore,
        config: &GroupConfig,
        fatal: &Arc<Mutex<Vec<String>>>,
    ) -> Group {
        let store: Arc<dyn Store> = Arc::new(SlowDisk::new(disk.clone(), sync_time(me)));
        let (of_writer, of_group) = (Arc::clone(fatal), Arc::clone(fatal));
        let writer = LogWriter::start(
            Arc::clone(&store),
            Arc::new(move |error: StorageError| of_writer.lock().unwrap().push(error.to_string())),
        );
        let links = Arc::new(TestLinks { me, network: Arc::clone(&self.network) });
        let on_fatal = Arc::new(move |what: String| of_group.lock().unwrap().push(what));
        let opened = Group::open(config.clone(), store, writer, links, self.clock.clone(), on_fatal).await;
        opened.unwrap_or_else(|error| panic!("member {me} doesn't start: {error}"))
    }

    /// Cuts a member's power and returns its disk as it is at that moment. Nothing that the member does afterwards is
    /// visible.
    pub(crate) async fn kill(&mut self, node: u16, seed: u64) -> (MemberId, MemoryStore) {
        let member = self.members.remove(&node).unwrap();
        assert_eq!(*member.fatal.lock().unwrap(), [""; 0], "of member {}", member.me);
        self.network.nodes.lock().unwrap().remove(&NodeId(node));
        // The member runs until it is stopped, and must not acknowledge what it syncs after the cut.
        member.disk.fail_after(0);
        let disk = member.disk.crash_seeded(seed);
        member.group.stop().await;
        (member.me, disk)
    }

    pub(crate) fn groups(&self) -> Vec<Group> {
        self.members.values().map(|member| member.group.clone()).collect()
    }

    /// Waits for a member that leads and is ready to serve, and returns it.
    pub(crate) async fn leader(&self) -> Group {
        let groups = self.groups();
        leader_of(&groups).await
    }

    /// Waits until all members have applied the same entries, and asserts that their states are equal.
    pub(crate) async fn wait_until_converged(&self) -> StateHash {
        let groups = self.groups();
        wait_for("all members at the same index", || async {
            let leader = leader_of(&groups).await;
            let last = leader.status().last_log_index;
            groups.iter().all(|group| group.status().applied_index == last).then_some(())
        })
        .await;
        let mut hashes = Vec::new();
        for group in &groups {
            hashes.push(group.state_hash().await.unwrap());
        }
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "states differ: {hashes:?}");
        hashes.remove(0)
    }
}

async fn leader_of(groups: &[Group]) -> Group {
    wait_for("a leader", || async { groups.iter().find(|group| group.leadership().borrow().am_leader).cloned() }).await
}

pub(crate) fn put_policy(name: &str, burst: u64) -> Command {
    let rate = Rate { amount: 100, every: 1, unit: RateUnit::Minute };
    let spec = PolicySpec {
        kind: PolicyKind::TokenBucket,
        rate,
        burst,
        on_unavailable: OnUnavailable::Deny,
        timeout_ms: 100,
        exempt: Vec::new().into(),
        overrides: BTreeMap::new(),
        escrow: Escrow::Off,
        plans: BTreeMap::new(),
        denies_default: false,
        is_shadow: false,
        ban_ms: 0,
    };
    Command::System(SystemCommand::PutPolicy { name: PolicyName::parse(name).unwrap(), spec })
}

pub(crate) async fn propose(group: &Group, command: Command) -> Result<Vec<Reply>, ProposeError> {
    propose_all(group, vec![command]).await
}

pub(crate) async fn propose_all(group: &Group, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
    if group.shard_clock().is_none() {
        group.start_shard_clock(group.estimate_shard_time());
    }
    let term = group.leadership().borrow().term;
    group.propose(onceward_core::command::EntryBatch { stamp: group.estimate_shard_time(), commands, term }).await
}

/// Writes a policy through whichever member accepts it, and retries after every definite refusal. Returns the policy's
/// revision, or `None` if the outcome is unknown.
pub(crate) async fn put(groups: &[Group], name: &str, burst: u64) -> Option<u64> {
    wait_for("a leader that takes a write", || async {
        for group in groups {
            match timeout(Duration::from_secs(5), propose(group, put_policy(name, burst))).await {
                Ok(Ok(replies)) => match &replies[..] {
                    [Reply::System(SystemReply::Policy(PolicyReply::Stored { policy, .. }))] => {
                        return Some(Some(policy.revision));
                    }
                    other => panic!("{other:?}"),
                },
                Ok(Err(ProposeError::NotLeader { .. })) => {}
                Ok(Err(ProposeError::TooLarge { bytes })) => panic!("{bytes} bytes are too many"),
                Ok(Err(ProposeError::Unknown(_))) | Err(_) => return Some(None),
            }
        }
        None
    })
    .await
}

/// Writes a new policy. Returns false if the outcome is unknown.
pub(crate) async fn write(groups: &[Group], name: &str) -> bool {
    put(groups, name, 100).await.is_some()
}

pub(crate) fn policy(group: &Group, name: &str) -> Option<Policy> {
    let query = Query::Policy { name: name.to_owned() };
    match group.read(|rows| answer(ShardId::SYSTEM, rows, &query)).unwrap() {
        Answer::Policy(policy) => policy,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn has_policy(group: &Group, name: &str) -> bool {
    policy(group, name).is_some()
}
