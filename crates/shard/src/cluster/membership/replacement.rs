//! Replaces a node that has lost its disk, at the request of an operator or of [`healing`](crate::cluster::healing).
//! The node is admitted under a new generation, gets its data as a learner, and becomes a voter wherever its
//! predecessor was one.
//!
//! Every node runs the same loop, and takes the steps for the shards that it leads. All steps are idempotent.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use itertools::Itertools;
use onceward_core::{
    cluster::{MemberId, NodeEntry, NodeId, ShardId},
    layout::Layout,
    query::{self, Query},
    system::{NodeRecord, NodeReply, ReplaceState, SystemCommand, SystemReply},
};
use onceward_transport::{Request, TrafficClass};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout_at},
};
use tracing::{info, warn};

use crate::{
    actor::shard_actor::Shard,
    cluster::membership::bootstrap,
    context::MemberContext,
    protocol::{
        outcome::{CommandOutcome, ServiceError},
        wire::{self, Method, ShardMembers},
    },
    routing::router::Router,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The loop's interval during a node's first seconds. It is short because the nodes of a new cluster wait for each
/// other.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(50);
const STARTUP_PERIOD: Duration = Duration::from_secs(5);
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads the registry of nodes from the local replica of the system shard. It is empty until it has first been written.
pub(crate) fn read_node_registry(router: &Router) -> Vec<NodeRecord> {
    let Some(system) = router.local_replica(ShardId::SYSTEM) else { return Vec::new() };
    let answer = system.group.read(|rows| query::answer(ShardId::SYSTEM, rows, &Query::Nodes));
    answer.ok().and_then(|answer| answer.try_into().ok()).unwrap_or_default()
}

/// Returns the registry's records of the current members, which excludes drained nodes.
pub(crate) fn member_records(router: &Router) -> Vec<NodeRecord> {
    let layout = router.context.layout();
    read_node_registry(router).into_iter().filter(|record| layout.nodes.contains_key(&record.entry.id)).collect()
}

/// Returns the members other than `without` that respond from their registered data directory, and that vote in all
/// their shards. A node whose replacement is pending doesn't count, because it may be wiped at any moment.
pub(crate) async fn live_nodes(router: &Router, records: &[NodeRecord], without: NodeId) -> BTreeSet<NodeId> {
    let (context, layout) = (&router.context, router.context.layout().with_latest_generations(records));
    let is_live = async |entry: &NodeEntry| {
        let is_in_service = match records.iter().find(|record| record.entry.id == entry.id) {
            Some(record) if record.replace == ReplaceState::Filling => {
                has_joined_all_shards(router, &layout, record).await
            }
            record => record.is_none_or(|record| record.replace == ReplaceState::No),
        };
        let answers = async || {
            let probed = wire::probe(context.links.as_ref(), entry.id).await;
            probed.is_some_and(|probed| probed.incarnation == entry.incarnation)
        };
        (is_in_service && (entry.id == context.me.node || answers().await)).then_some(entry.id)
    };
    let others = layout.nodes.values().map(|node| &node.entry).filter(|entry| entry.id != without);
    join_all(Vec::from_iter(others).into_iter().map(is_live)).await.into_iter().flatten().collect()
}

/// Fails unless the `live` nodes are a majority in each shard in which `node` votes.
pub(crate) fn check_majorities_without(router: &Router, node: NodeId, live: &BTreeSet<NodeId>) -> Result<(), String> {
    let layout = router.context.layout();
    let shards = layout.shards_losing_quorum_without(node, live);
    if shards.is_empty() {
        return Ok(());
    }
    let absent = layout.nodes.keys().filter(|other| **other != node && !live.contains(other));
    let absent = absent.map(|other| format!("; node {other} is down or being replaced")).join("");
    Err(format!("shards {} have no majority without node {node}{absent}", shards.iter().join(", ")))
}

/// Fails if `node` is still running, and has the only replica of some shard that is neither damaged nor down.
fn check_other_intact_replica(router: &Router, node: NodeId, live: &BTreeSet<NodeId>) -> Result<(), String> {
    let map = router.context.mesh.map.load();
    let intact =
        live.iter().copied().filter(|other| !map.node_health_matches(*other, |health| health.damaged_file.is_some()));
    let shards = router.context.layout().shards_only_on(node, &intact.collect());
    if shards.is_empty() || !map.0.contains_key(&node) {
        return Ok(());
    }
    Err(format!("the other replicas of shards {} are damaged or down", shards.iter().join(", ")))
}

/// Starts replacing a node that an operator reports to have lost its disk. The inner error says why the cluster can't
/// do without the node's data.
pub(crate) async fn begin(
    router: &Router,
    node: NodeId,
    deadline: Instant,
) -> Result<Result<NodeReply, String>, ServiceError> {
    // Check the layout and not the registry, because the registry also lists drained nodes.
    if !router.context.layout().nodes.contains_key(&node) {
        return Ok(Ok(NodeReply::NotFound));
    }
    let live = timeout_at(deadline, live_nodes(router, &read_node_registry(router), node)).await;
    let late = |_| ServiceError::Unavailable {
        reason: "the other nodes did not answer in time".to_owned(),
        retry_after_ms: 1_000,
    };
    let live = live.map_err(late)?;
    match check_majorities_without(router, node, &live).and_then(|()| check_other_intact_replica(router, node, &live)) {
        Ok(()) => submit_begin_replace(router, node, deadline).await.map(Ok),
        Err(why) => Ok(Err(why)),
    }
}

async fn submit_begin_replace(router: &Router, node: NodeId, deadline: Instant) -> Result<NodeReply, ServiceError> {
    let manifest = &router.context.manifest;
    let reply = submit_node_command(router, SystemCommand::BeginReplace { node }, deadline).await?;
    if reply != NodeReply::NotFound {
        return Ok(reply);
    }
    // The cluster is so new that its manifest isn't in the registry yet.
    let record = SystemCommand::RecordManifest { manifest: manifest.clone() };
    router.submit(ShardId::SYSTEM, record, deadline).await.into_result()?;
    submit_node_command(router, SystemCommand::BeginReplace { node }, deadline).await
}

/// Cancels a replacement, so that the node keeps its registered data directory. That is too late once a new directory
/// has been admitted.
pub(crate) async fn cancel(router: &Router, node: NodeId, deadline: Instant) -> Result<NodeReply, ServiceError> {
    let records: Vec<NodeRecord> = router.query(ShardId::SYSTEM, Query::Nodes, deadline).await.into_result()?;
    let layout = router.context.layout().with_latest_generations(&records);
    let found = records.into_iter().find(|record| record.entry.id == node && layout.nodes.contains_key(&node));
    let Some(mut record) = found else { return Ok(NodeReply::NotFound) };
    if record.replace == ReplaceState::Awaited {
        record = match submit_node_command(router, SystemCommand::AdmitReplacement { entry: record.entry }, deadline)
            .await?
        {
            NodeReply::Recorded(record) => record,
            other => return Ok(other),
        };
    } else if record.replace == ReplaceState::Filling {
        return Ok(NodeReply::NotAwaited(record));
    }
    // If the shards' members can't be confirmed in time, the leader of the system shard clears the mark later.
    if record.replace == ReplaceState::Filling
        && timeout_at(deadline, has_joined_all_shards(router, &layout, &record)).await == Ok(true)
    {
        return submit_node_command(
            router,
            SystemCommand::FinishReplace { node, generation: record.entry.generation },
            deadline,
        )
        .await;
    }
    Ok(NodeReply::Recorded(record))
}

async fn submit_node_command(
    router: &Router,
    command: SystemCommand,
    deadline: Instant,
) -> Result<NodeReply, ServiceError> {
    router.submit(ShardId::SYSTEM, command, deadline).await.downcast().into_result()
}

/// Runs the loop that adopts joining nodes and carries out replacements, until this node stops.
pub(crate) async fn run(router: Arc<Router>) {
    let start = Instant::now();
    // Change the shards' members in a separate task. Sending a shard's state can take long, and must not delay the
    // adoption of other nodes.
    let mut membership_changes = JoinSet::new();
    loop {
        let mut records = read_node_registry(&router);
        let layout = router.context.layout().with_latest_generations(&records);
        records.retain(|record| layout.nodes.contains_key(&record.entry.id));
        bootstrap::adopt_admitted_nodes(&router.context, &layout, router.cluster_format()).await;
        let leads_system = router.local_replica(ShardId::SYSTEM).is_some_and(|shard| shard.check_leader().is_ok());
        if leads_system && records.is_empty() {
            let manifest = router.context.manifest.clone();
            submit_system_command(&router, SystemCommand::RecordManifest { manifest }).await;
        }
        for record in records.iter().filter(|record| leads_system && record.replace == ReplaceState::Awaited) {
            admit_new_generation(&router, record).await;
        }
        while membership_changes.try_join_next().is_some() {}
        if membership_changes.is_empty() {
            membership_changes.spawn(reconcile_members(router.clone(), layout, records));
        }
        sleep(if start.elapsed() < STARTUP_PERIOD { STARTUP_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

/// Adds each connected node to the shards that this node leads and that it should hold, and records the replacements
/// that are complete. Once a layout is stored, [`reconfiguration`](crate::cluster::layout::reconfiguration) adds the
/// nodes instead.
async fn reconcile_members(router: Arc<Router>, layout: Layout, records: Vec<NodeRecord>) {
    for node in
        layout.nodes.values().filter(|node| !layout.is_stored() && is_connected_member(&router.context, &node.entry))
    {
        add_to_led_shards(&router, &layout, &node.entry).await;
    }
    for record in records.iter().filter(|record| record.replace == ReplaceState::Filling) {
        let leads_system = router.local_replica(ShardId::SYSTEM).is_some_and(|shard| shard.check_leader().is_ok());
        if leads_system && has_joined_all_shards(&router, &layout, record).await {
            let (node, generation) = (record.entry.id, record.entry.generation);
            info!(%node, "the replacement votes in all its shards");
            submit_system_command(&router, SystemCommand::FinishReplace { node, generation }).await;
        }
    }
}

/// Whether the node is connected as a member, with the data directory that the cluster expects. This node counts too,
/// because a replacement may be elected before its predecessor is removed.
fn is_connected_member(context: &MemberContext, entry: &NodeEntry) -> bool {
    let hello = context.links.peer_hello(entry.id);
    context.me == MemberId::new(entry.id, entry.generation)
        || hello.is_some_and(|hello| hello.cluster_id.is_some() && hello.incarnation == entry.incarnation)
}

async fn submit_system_command(router: &Router, command: SystemCommand) -> CommandOutcome<SystemReply> {
    router.submit(ShardId::SYSTEM, command, Instant::now() + STEP_TIMEOUT).await
}

/// Records the node's new, empty data directory as its next generation, if the node is connected.
async fn admit_new_generation(router: &Router, record: &NodeRecord) {
    let node = record.entry.id;
    let Some(probed) = wire::probe(router.context.links.as_ref(), node).await else { return };
    if probed.cluster_id.is_some() {
        return;
    }
    let MemberContext { tuning, me, links, stats, .. } = router.context.as_ref();
    if let Err(why) = tuning.common.check_peer_encryption_keys(me.node, links.as_ref(), node).await {
        return stats.stalls.record(node, format!("Node {node} is not let in: {why}."));
    }
    // The registry assigns the next generation itself, and ignores the one passed here.
    let entry = probed.to_node_entry(node, record.entry.generation);
    let admitted = submit_system_command(router, SystemCommand::AdmitReplacement { entry }).await.downcast();
    if let CommandOutcome::Applied(NodeReply::Recorded(record)) = admitted {
        info!(%node, generation = record.entry.generation.0, "an empty directory becomes the node's next generation");
    }
}

/// Adds a node's current generation to each shard that this node leads and that it should hold. It replaces an older
/// generation if the shard has one, and otherwise joins as a learner.
async fn add_to_led_shards(router: &Router, layout: &Layout, entry: &NodeEntry) {
    let new = MemberId::new(entry.id, entry.generation);
    for shard in router.local_shards() {
        if layout.shard(shard.id).replica_on(new.node).is_none() || shard.check_leader().is_err() {
            continue;
        }
        let status = shard.group.status();
        let mut present = status.voters.iter().chain(&status.learners).filter(|member| member.node == new.node);
        let changed = match present.clone().copied().find(|member| is_older_generation(*member, new)) {
            Some(old) => shard.group.replace_member(old, new).await,
            None if present.next().is_none() => shard.group.add_learner(new).await,
            None => continue,
        };
        match changed {
            Ok(()) => info!(shard = %shard.id, %new, "the node took its place in the shard"),
            Err(error) => warn!(shard = %shard.id, %new, %error, "the node is not in its place yet"),
        }
    }
}

fn is_older_generation(member: MemberId, new: MemberId) -> bool {
    member.node == new.node && member.generation < new.generation
}

/// Returns whether, in every shard that the node should hold, its new generation is a member and no older one is.
async fn has_joined_all_shards(router: &Router, layout: &Layout, record: &NodeRecord) -> bool {
    for shard in layout.shard_ids() {
        let Some(replica) = layout.shard(shard).replica_on(record.entry.id) else { continue };
        let new = MemberId::new(replica.node, record.entry.generation).with_serial(replica.serial);
        let Some(members) = fetch_shard_members(router, shard).await else { return false };
        let place = if replica.role.is_voter_after_move() { &members.voters } else { &members.learners };
        let mut all = members.voters.iter().chain(&members.learners);
        if !place.contains(&new.to_u64()) || all.any(|member| is_older_generation(MemberId::from_u64(*member), new)) {
            return false;
        }
    }
    true
}

/// Fetches the Raft members of a shard from its leader. It tries the presumed leader first, and then every voter.
async fn fetch_shard_members(router: &Router, shard: ShardId) -> Option<ShardMembers> {
    let believed = router.believed_leader(shard);
    for node in believed.into_iter().chain(router.context.layout().voters(shard)) {
        let members = if node == router.context.me.node {
            router.local_replica(shard).map(|shard| local_shard_members(&shard))
        } else {
            query_members(router, shard, node).await
        };
        if let Some(members) = members.filter(|members| members.led_here) {
            return Some(members);
        }
    }
    None
}

pub(crate) async fn query_members(router: &Router, shard: ShardId, node: NodeId) -> Option<ShardMembers> {
    let request = Request {
        class: TrafficClass::Control,
        method: Method::ShardMembers.code(),
        shard,
        body: Bytes::new(),
        timeout: STEP_TIMEOUT,
    };
    wire::decode(&router.context.links.call(node, request).await.ok()?).ok()
}

pub(crate) fn local_shard_members(shard: &Shard) -> ShardMembers {
    let status = shard.group.status();
    ShardMembers {
        led_here: shard.check_leader().is_ok() && !status.joint,
        voters: status.voters.iter().map(|member| member.to_u64()).collect(),
        learners: status.learners.iter().map(|member| member.to_u64()).collect(),
    }
}
