//! The status of the cluster and the readiness of this node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::{join, join_all, join5};
use onceward_core::backup::read_backup_state;
use onceward_core::cluster::{MemberId, NodeEntry, NodeId, ShardId};
use onceward_core::format::Format;
use onceward_core::layout::{Layout, ReplicaRole};
use onceward_core::restore::RestoreRecord;
use onceward_core::system::ReplaceState;
use onceward_transport::{BuildInfo, CallError, Request, TrafficClass};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::{
    actor::shard_actor::Shard,
    cluster::{
        admission_rules,
        common_settings::{CommonSettings, mismatch_notices, missing_key_warnings},
        healing,
        layout::stalls,
        membership::{floor, format_upgrade, local_node::LocalNode, replacement},
        speeds::SlowComponent,
    },
    context::MemberContext,
    protocol::wire::{self, Method, ProbeResponse},
    routing::router::Router,
    state_hash::{Hashes, StateHashStatus},
};

/// How long a status request waits for another node. The round-trip time to that node is added, if it is below
/// [`ROUND_TRIP_MAX`].
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const ROUND_TRIP_MAX: Duration = Duration::from_millis(1_400);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    /// `None` until the node is a member.
    pub cluster_id: Option<u128>,
    pub node: NodeId,
    /// `None` until the node is a member.
    pub format: Option<Format>,
    /// Messages that describe how this node's settings or data directory contradict the cluster.
    pub warnings: Vec<String>,
    /// Messages about conditions that need an operator's attention: features that are paused after a restore, a wrong
    /// date, a stalled move, a zone that a shard depends on, slow links, a damaged file, a replacement, a healing, a
    /// failed backup, log output that nothing reads, or a setting that differs between nodes.
    pub notices: Vec<String>,
    /// Whether this node knows that the cluster has never had a good backup.
    pub never_backed_up: bool,
    /// A message for each link that is broken although both its nodes are up.
    pub broken_links: Vec<String>,
    pub nodes: Vec<NodeStatus>,
    pub shards: Vec<ShardStatus>,
    /// `None` until the node is a member.
    pub layout: Option<Arc<Layout>>,
    /// For each node that the cluster expects to join, the reason why it hasn't joined yet.
    pub awaited: BTreeMap<NodeId, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    pub id: NodeId,
    pub http_address: String,
    pub peer_address: String,
    pub reachable: bool,
    /// The reason why the cluster rejects the process at this node's address, if it does.
    pub refusal: Option<String>,
    /// The node's build, or `None` if the node is unreachable.
    pub build: Option<BuildInfo>,
    /// The reason why the node is not ready. `Some(None)` means that it is ready, and `None` that it didn't respond.
    pub not_ready: Option<Option<String>>,
    /// A message that is set if the node's disk is far slower than those of the other nodes.
    pub slow_disk: Option<String>,
    pub damaged_file: Option<String>,
    /// The node's wall clock minus the local one, accurate to within a round trip.
    pub wall_clock_offset_ms: Option<i64>,
}

/// The status of a shard as this node sees it. Without a local replica, only the leader and the members are known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardStatus {
    pub id: ShardId,
    pub leader: Option<NodeId>,
    pub term: Option<u64>,
    pub format: Option<Format>,
    pub last_log_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub members: Vec<NodeId>,
    pub state_hash: Option<StateHashStatus>,
}

/// Whether a load balancer should send requests here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readiness {
    pub ready: bool,
    pub detail: String,
    /// Shards whose replica here has no leader, has not caught up since the start, or does not vote yet although it
    /// should.
    pub waiting_shards: Vec<ShardId>,
}

impl Readiness {
    pub(crate) fn not_ready_reason(self) -> Option<String> {
        (!self.ready).then_some(self.detail)
    }

    fn not_ready(detail: impl Into<String>) -> Readiness {
        Readiness { ready: false, detail: detail.into(), waiting_shards: Vec::new() }
    }
}

pub(crate) fn readiness(node: &LocalNode) -> Readiness {
    if node.is_stopping() {
        return Readiness::not_ready("the node is stopping");
    }
    let Some(serving) = node.serving.load_full() else { return Readiness::not_ready(node.standby_reason()) };
    let mut readiness = member_readiness(&serving.router);
    if !readiness.waiting_shards.is_empty()
        && let Some(refusal) = node.last_rejection_by(serving.router.context.other_members())
    {
        readiness.detail = format!("{}; another node refuses this one: {refusal}", readiness.detail);
    }
    readiness
}

fn member_readiness(router: &Router) -> Readiness {
    let (context, layout) = (&router.context, router.context.layout());
    let waiting = router.local_shards().filter(|shard| shard.is_settled() && !is_ready(router, &layout, shard));
    let waiting_shards: Vec<ShardId> = waiting.map(|shard| shard.id).collect();
    if !router.has_format(Format::FLOOR) {
        let detail = format!(
            "the cluster has format {}, and serves once most nodes run this version and have upgraded it to format {}",
            router.cluster_format(),
            Format::FLOOR
        );
        Readiness { ready: false, detail, waiting_shards }
    } else if !waiting_shards.is_empty() {
        let list = waiting_shards.iter().map(ShardId::to_string).collect::<Vec<_>>().join(", ");
        let detail = format!("no leader heard of or reached, not caught up, or no vote yet, in shards {list}");
        Readiness { ready: false, detail, waiting_shards }
    } else if context.disk.is_low() {
        Readiness::not_ready(context.disk.describe())
    } else if layout.nodes.get(&context.me.node).is_none_or(|node| node.is_draining) {
        Readiness::not_ready("the node is being drained")
    } else if layout.is_forming {
        let awaited = layout
            .awaited
            .keys()
            .map(|id| format!(". Node {id} is awaited: start it, or end the wait with `onceward drain {id}`"));
        let (present, wanted) = layout.current_and_target_voter_counts();
        Readiness::not_ready(format!(
            "the restored shards have yet to reach the other nodes: {present} of {wanted} replicas are there{}",
            awaited.collect::<String>()
        ))
    } else {
        Readiness { ready: true, detail: "serving".to_owned(), waiting_shards }
    }
}

fn is_ready(router: &Router, layout: &Layout, shard: &Shard) -> bool {
    let status = shard.group.status();
    shard.live_leader().is_some_and(|leader| can_call(&router.context, leader))
        && is_voter_if_required(layout, shard, &status.voters)
        && shard.catch_up.is_reached(&status)
        && shard.has_served_format()
}

/// Returns whether this node can call `node`. A link may carry heartbeats although calls over it fail.
fn can_call(context: &MemberContext, node: NodeId) -> bool {
    let (me, next) = (context.me.node, context.mesh.relay_to(node).unwrap_or(node));
    node == me || context.links.is_connected(node) && !context.mesh.map.load().carries_only_heartbeats(me, next)
}

/// Returns false if the layout makes this node a voter of the shard, but it isn't yet the only generation of this node
/// that votes. That takes a while after a replacement. Meanwhile no other node may be stopped, or the shard loses its
/// majority.
fn is_voter_if_required(layout: &Layout, shard: &Shard, voters: &BTreeSet<MemberId>) -> bool {
    let me = shard.group.me();
    layout.shard(shard.id).replica_on(me.node).is_none_or(|replica| replica.role != ReplicaRole::Voter)
        || is_only_voting_generation(me, voters)
}

/// Whether this generation of the node votes and no earlier one does. While both vote, both count for the majority.
fn is_only_voting_generation(me: MemberId, voters: &BTreeSet<MemberId>) -> bool {
    voters.iter().filter(|voter| voter.node == me.node).eq([&me])
}

impl ClusterStatus {
    /// The status of a node that doesn't serve as a member yet.
    pub(crate) fn for_standby_node(node: &LocalNode) -> ClusterStatus {
        let is_beside_older_cluster = node.outdated_format().is_some() || floor::recent_refusal(node).is_some();
        ClusterStatus {
            cluster_id: None,
            node: node.config.node,
            format: None,
            warnings: Vec::from_iter(is_beside_older_cluster.then(|| node.standby_reason())),
            notices: Vec::new(),
            never_backed_up: false,
            broken_links: Vec::new(),
            nodes: Vec::new(),
            shards: Vec::new(),
            layout: None,
            awaited: BTreeMap::new(),
        }
    }
}

pub(crate) async fn cluster_status(node: &LocalNode, router: &Arc<Router>, state_hash: bool) -> ClusterStatus {
    let context = &router.context;
    let (manifest, layout) = (&context.manifest, context.layout());
    let nodes = join_all(layout.nodes.values().map(|member| node_status(node, router, &member.entry)));
    let awaited = join_all(layout.awaited.keys().map(async |id| (*id, pending_join_reason(node, *id).await)));
    let hashes = async {
        let hash = || hash_local_replicas(router.clone());
        if state_hash { node.hashing.get_or_start(hash).await.unwrap_or_default() } else { Arc::default() }
    };
    let leaders = join_all(manifest.shards().map(|id| find_leader(router, &layout, id)));
    let reports = join(collect_node_notices(router, &layout), collect_common_settings(context, &layout));
    let (nodes, awaited, hashes, leaders, (of_nodes, settings)) = join5(nodes, awaited, hashes, leaders, reports).await;
    let shard = |(id, leader)| ShardStatus { leader, ..shard_status(router, id, hashes.get(&id).cloned()) };
    let shards = manifest.shards().zip(leaders).map(shard).collect();
    ClusterStatus {
        cluster_id: Some(manifest.cluster_id),
        node: context.me.node,
        format: Some(router.cluster_format()),
        warnings: [node.peer_config_warnings(&layout), missing_key_warnings(&settings)].concat(),
        notices: [notices(router, &nodes), of_nodes, critical_zone_notices(&layout), mismatch_notices(&settings)]
            .concat(),
        never_backed_up: is_never_backed_up(router),
        broken_links: context.mesh.broken_links(),
        nodes,
        shards,
        layout: Some(layout),
        awaited: awaited.into_iter().collect(),
    }
}

/// Returns the leader of a shard. Without a settled replica, this node knows the leader only from its last request, so
/// it queries the voters.
async fn find_leader(router: &Router, layout: &Layout, shard: ShardId) -> Option<NodeId> {
    let (believed, me) = (router.believed_leader(shard), router.context.me.node);
    if router.settled_replica(shard).is_some() || believed == Some(me) {
        return believed;
    }
    let leads = async |node| {
        let members = timeout(PROBE_TIMEOUT, replacement::query_members(router, shard, node)).await.ok()??;
        members.led_here.then_some(node)
    };
    join_all(layout.voters(shard).into_iter().map(leads)).await.into_iter().flatten().next()
}

fn notices(router: &Router, nodes: &[NodeStatus]) -> Vec<String> {
    let wrong_date = router.context.stats.wrong_date.lock().map(|wrong| wrong.to_string());
    let speeds = &router.context.speeds;
    let slow_links = speeds.slow().into_iter().filter_map(|node| speeds.slowness_message(node, SlowComponent::Links));
    let map = router.context.mesh.map.load();
    let unread = map.0.iter().filter(|(_, health)| health.drops_log_lines);
    let unread =
        unread.map(|(node, _)| format!("Node {node} can't write its log: check what reads its standard error."));
    // The map may have changed since `nodes` were read, and a status must not contradict itself.
    let damaged = nodes.iter().filter_map(|NodeStatus { id: node, damaged_file, .. }| {
        let file = damaged_file.as_ref()?;
        Some(format!(
            "Node {node} has damage in {file}, so it may exit, and may not start again. It must heal itself, or be \
             replaced with `onceward replace {node}`."
        ))
    });
    let healed = healing::recently_healed_nodes(router).into_iter();
    let healed = healed.map(|node| format!("Node {node} had to heal itself within the last day: check its disk."));
    restore_notices(router)
        .into_iter()
        .map(str::to_owned)
        .chain(wrong_date)
        .chain(slow_links)
        .chain(map.slow_links())
        .chain(unread)
        .chain(damaged)
        .chain(replacement_notices(router))
        .chain(healed)
        .collect()
}

/// Returns a notice for each node that is being replaced. None may begin with "Node N is awaited", because the Helm
/// chart's scripts take that to mean a joining node.
fn replacement_notices(router: &Router) -> impl Iterator<Item = String> {
    replacement::member_records(router).into_iter().filter_map(|record| {
        let node = record.entry.id;
        Some(match record.replace {
            ReplaceState::No => return None,
            ReplaceState::Awaited if record.healing.permit.is_some() => {
                format!("Node {node} has the permit to heal itself.")
            }
            ReplaceState::Awaited => format!(
                "The replacement of node {node} is pending: start it with an empty data directory, or use `onceward \
                 replace {node} --cancel`."
            ),
            ReplaceState::Filling => format!("Node {node} is being replaced, and gets its data."),
        })
    })
}

/// Calls `method` on a node, and returns its response if it arrives in time.
async fn query_node<T: DeserializeOwned>(context: &MemberContext, node: NodeId, method: Method) -> Option<T> {
    let round_trip = Duration::from_millis(context.mesh.map.load().most_ms(context.me.node, node).into());
    let time = PROBE_TIMEOUT + if round_trip < ROUND_TRIP_MAX { round_trip } else { Duration::ZERO };
    let request = Request {
        class: TrafficClass::Control,
        method: method.code(),
        shard: ShardId::SYSTEM,
        body: Bytes::new(),
        timeout: time,
    };
    wire::decode(&timeout(time, context.links.call(node, request)).await.ok()?.ok()?).ok()
}

/// Calls `method` on all other members, and returns the responses that arrive in time.
async fn query_other_nodes<T: DeserializeOwned>(
    context: &MemberContext,
    layout: &Layout,
    method: Method,
) -> Vec<(NodeId, T)> {
    let ask = async |id| Some((id, query_node(context, id, method).await?));
    let others = layout.nodes.keys().copied().filter(|id| *id != context.me.node);
    join_all(others.map(ask)).await.into_iter().flatten().collect()
}

async fn collect_node_notices(router: &Router, layout: &Layout) -> Vec<String> {
    let others = query_other_nodes::<Vec<String>>(&router.context, layout, Method::Notices).await;
    local_stall_and_backup_notices(router)
        .into_iter()
        .chain(others.into_iter().flat_map(|(_, notices)| notices))
        .collect()
}

/// Returns the notices that only this node knows: its stalled moves, and its failed backup.
pub(crate) fn local_stall_and_backup_notices(router: &Router) -> Vec<String> {
    let failed = router.context.stats.failed_backup.lock().clone();
    let failed = failed.filter(|failed| failed.last_good_ms == last_backup_ms(router)).map(|failed| failed.notice);
    stalls::local_notices(router).into_iter().chain(failed).collect()
}

/// Returns when the last good backup began, as far as this node knows.
pub(crate) fn last_backup_ms(router: &Router) -> Option<u64> {
    Some(router.local_replica(ShardId::SYSTEM)?.group.read(|rows| read_backup_state(rows)).ok()?.last?.began_ms)
}

/// Returns `false` while this node's replica of the system shard catches up, because it may lack the last backup.
fn is_never_backed_up(router: &Router) -> bool {
    let system = router.settled_replica(ShardId::SYSTEM);
    system.is_some_and(|shard| shard.catch_up.is_reached(&shard.group.status())) && last_backup_ms(router).is_none()
}

async fn collect_common_settings(context: &MemberContext, layout: &Layout) -> BTreeMap<NodeId, CommonSettings> {
    let others = query_other_nodes(context, layout, Method::CommonSettings).await;
    others.into_iter().chain([(context.me.node, context.tuning.common.clone())]).collect()
}

/// Fails if most members use an encryption key that this node is missing. It polls the members until all have responded
/// or this node is ready.
pub(crate) async fn check_majority_encryption_keys(router: &Router) -> Result<(), String> {
    let context = &router.context;
    loop {
        let (was_ready, layout) = (member_readiness(router).ready, context.layout());
        let (own, all) = (&context.tuning.common, collect_common_settings(context, &layout).await);
        match own.missing_majority_key_error(context.me.node, &all, layout.nodes.len()) {
            Some(why) => return Err(format!("{why}, with which most nodes encrypt: start it with their keys")),
            None if was_ready || all.len() == layout.nodes.len() => return Ok(()),
            None => sleep(PROBE_TIMEOUT).await,
        }
    }
}

fn critical_zone_notices(layout: &Layout) -> Vec<String> {
    let describe = |(zone, shards): (&str, Vec<ShardId>)| {
        let shards = shards.iter().map(ShardId::to_string).collect::<Vec<_>>().join(", ");
        format!("The loss of the zone {zone:?} would stop these shards: {shards}.")
    };
    layout
        .critical_zones()
        .into_iter()
        .filter(|(zone, _)| !zone.is_empty() && layout.is_stable())
        .map(describe)
        .collect()
}

pub(crate) fn read_restore_record(router: &Router) -> Option<RestoreRecord> {
    router.local_replica(ShardId::SYSTEM)?.group.read(|rows| RestoreRecord::load(rows)).ok()?
}

fn restore_notices(router: &Router) -> Vec<&'static str> {
    let Some(restored) = read_restore_record(router) else { return Vec::new() };
    let deliveries = "The cluster was restored, and sends no webhook until `onceward restored release-deliveries`.";
    let keys =
        "The cluster was restored, and refuses new idempotency keys until `onceward restored trust-unknown-keys`.";
    restored.holds_deliveries.then_some(deliveries).into_iter().chain(restored.doubts_keys.then_some(keys)).collect()
}

async fn pending_join_reason(node: &LocalNode, id: NodeId) -> String {
    let (method, body) = (Method::Probe.code(), Bytes::new());
    let request =
        Request { class: TrafficClass::Control, method, shard: ShardId::SYSTEM, body, timeout: PROBE_TIMEOUT };
    let why = match node.links().call(id, request).await.map(|body| wire::decode::<ProbeResponse>(&body)) {
        Ok(Ok(ProbeResponse { cluster_id: None, .. })) => node
            .check_peer_encryption_keys(id)
            .await
            .err()
            .unwrap_or_else(|| "it answers, and is about to be admitted".to_owned()),
        Ok(_) => "its data directory is not empty".to_owned(),
        Err(CallError::NotSent(why)) => why,
        Err(error) => error.to_string(),
    };
    match node.config.peers.get(&id) {
        Some(peer) => format!("{why} (this node dials {}, which its cluster.nodes names)", peer.peer_address),
        None => why,
    }
}

/// Returns the status of each shard as this node sees it.
pub(crate) fn shards(router: &Router) -> Vec<ShardStatus> {
    router.context.manifest.shards().map(|id| shard_status(router, id, None)).collect()
}

/// Returns the status of a node. It shows the addresses that the node reports, or else those in this node's settings,
/// or else those in `entry`.
async fn node_status(node: &LocalNode, router: &Router, entry: &NodeEntry) -> NodeStatus {
    let context = &router.context;
    let (probed, not_ready) = if entry.id == context.me.node {
        (Some((node.probe_response(), 0)), Some(readiness(node).not_ready_reason()))
    } else {
        join(probe_with_clock_offset(context, entry.id), query_node(context, entry.id, Method::Readiness)).await
    };
    let (http_address, peer_address) = match (&probed, node.config.peers.get(&entry.id)) {
        (Some((probed, _)), _) => (&probed.http_address, &probed.peer_address),
        (None, Some(configured)) => (&configured.http_address, &configured.peer_address),
        (None, None) => (&entry.http_address, &entry.peer_address),
    };
    NodeStatus {
        id: entry.id,
        http_address: http_address.clone(),
        peer_address: peer_address.clone(),
        reachable: probed.is_some(),
        refusal: if probed.is_none() { admission_rules::rejection_reason(node, router, entry.id) } else { None },
        build: format_upgrade::member_build_info(context, entry.id).filter(|_| probed.is_some()),
        not_ready,
        slow_disk: context.speeds.slowness_message(entry.id, SlowComponent::Disk),
        damaged_file: context.mesh.map.load().0.get(&entry.id).and_then(|health| health.damaged_file.clone()),
        wall_clock_offset_ms: probed.as_ref().map(|(_, offset_ms)| *offset_ms),
    }
}

/// Probes a node, and also returns the offset of its wall clock in milliseconds. The offset assumes that the clock was
/// read half-way through the round trip.
async fn probe_with_clock_offset(context: &MemberContext, node: NodeId) -> Option<(ProbeResponse, i64)> {
    let clock = &context.clock;
    let sent_ms = clock.wall_ms();
    let probed: ProbeResponse = query_node(context, node, Method::Probe).await?;
    let here_ms = sent_ms.midpoint(clock.wall_ms());
    let offset_ms = i64::try_from(probed.wall_ms).ok()?.saturating_sub(i64::try_from(here_ms).ok()?);
    Some((probed, offset_ms))
}

fn shard_status(router: &Router, id: ShardId, state_hash: Option<StateHashStatus>) -> ShardStatus {
    let leader = router.believed_leader(id);
    let Some(shard) = router.local_replica(id) else {
        return ShardStatus {
            id,
            leader,
            term: None,
            format: None,
            last_log_index: None,
            applied_index: None,
            members: router.context.layout().shard(id).replicas.iter().map(|replica| replica.node).collect(),
            state_hash: None,
        };
    };
    let status = shard.group.status();
    let mut members: Vec<NodeId> = status.voters.iter().chain(&status.learners).map(|member| member.node).collect();
    members.sort();
    members.dedup();
    ShardStatus {
        id,
        leader,
        term: Some(status.term),
        format: shard.group.format().ok(),
        last_log_index: status.last_log_index,
        applied_index: status.applied_index,
        members,
        state_hash,
    }
}

/// Hashes one replica after the other, to leave the disk and the processors to requests.
async fn hash_local_replicas(router: Arc<Router>) -> Hashes {
    let mut hashes = Hashes::new();
    for shard in router.local_shards() {
        if let Some(hash) = hash_replica(&shard).await {
            hashes.insert(shard.id, hash);
        }
    }
    hashes
}

async fn hash_replica(shard: &Shard) -> Option<StateHashStatus> {
    match shard.group.state_hash().await {
        _ if shard.group.has_stopped() => None,
        Ok(hash) => Some(StateHashStatus { applied_index: hash.applied_index, hash: hash.hash }),
        Err(error) => {
            warn!(shard = %shard.id, %error, "no state hash");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use onceward_core::cluster::Generation;

    use super::*;

    #[test]
    fn replacement_counts_as_voter_only_once_its_predecessor_no_longer_votes() {
        let member = |node, generation| MemberId::new(NodeId(node), Generation(generation));
        let votes = |generations: &[u32]| {
            let voters = [member(1, 0), member(2, 4)].into_iter().chain(generations.iter().map(|it| member(3, *it)));
            is_only_voting_generation(member(3, 1), &voters.collect())
        };
        assert_eq!([&[][..], &[0], &[0, 1], &[1]].map(votes), [false, false, false, true]);
    }
}
