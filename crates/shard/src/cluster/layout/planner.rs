//! The planner, which runs on the leader of the system shard. It admits joining nodes, starts replica moves, removes
//! drained nodes, and balances the leaders.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use onceward_core::{
    cluster::{Generation, NodeId, REPLICATION_FACTOR, ShardId},
    layout::{ClusterHealthSnapshot, Layout, ReplicaMove, ReplicaRole},
};
use onceward_transport::{Request, TrafficClass};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use crate::{
    cluster::{
        layout::{
            IDLE_INTERVAL, STEP_TIMEOUT, compare_and_swap,
            survey::{self, NodeReport},
        },
        membership::{local_node::LocalNode, replacement},
    },
    protocol::wire::{self, Method},
    routing::router::Router,
};

/// How long a move waits for an unhealthy target node before it is reversed. A restart takes less time.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the planner runs while nodes join or drain, replicas move, or leaders change.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the planner whenever this node leads the system shard, until the node stops.
pub(crate) async fn run(node: Arc<LocalNode>, router: Arc<Router>) {
    let mut changes = router.context.layout.subscribe();
    let mut planner = Planner { node: &node, router: &router, stalled: BTreeMap::new(), leaderless_since: None };
    loop {
        let layout = changes.borrow_and_update().clone();
        let leads = router.local_replica(ShardId::SYSTEM).is_some_and(|system| system.check_leader().is_ok());
        let is_busy = leads && planner.run_round(&layout).await;
        if !leads {
            planner.stalled.clear();
        }
        // Either the layout has changed, or the time is up.
        let _ = timeout(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }, changes.changed()).await;
    }
}

struct Planner<'a> {
    node: &'a LocalNode,
    router: &'a Router,
    /// For each shard whose move is waiting for an unhealthy node, the time at which the wait began.
    stalled: BTreeMap<ShardId, Instant>,
    /// The time since which a moving shard has had no leader.
    leaderless_since: Option<Instant>,
}

impl Planner<'_> {
    /// Returns whether the planner may change the layout. A cluster keeps its initial layout until an operator requests
    /// a change, or the settings name a zone or a different number of replicas.
    fn may_change_layout(&self, layout: &Layout) -> bool {
        let tuning = &self.node.config.tuning;
        let is_asked_for = !tuning.zone.is_empty() || usize::from(tuning.replicas) != REPLICATION_FACTOR;
        layout.is_stored() || is_asked_for
    }

    /// Makes at most one change to the layout or the leaders, and returns whether more may follow soon.
    async fn run_round(&mut self, layout: &Layout) -> bool {
        let mut reports =
            survey::collect_reports(self.node, layout.nodes.keys().chain(layout.awaited.keys()).copied()).await;
        for id in layout.awaited.keys() {
            if reports.contains_key(id) && self.node.check_peer_encryption_keys(*id).await.is_err() {
                reports.remove(id);
            }
        }
        let survey = survey::summarize_reports(layout, &reports);
        if !self.may_change_layout(layout) {
            return self.balance_leaders(layout, survey).await;
        }
        let mut next = layout.clone();
        if !layout.is_stored() {
            next.replicas = self.node.config.tuning.replicas;
        }
        self.apply_reports(&mut next, &reports);
        let drained = next.remove_drained_nodes();
        self.reverse_stalled_moves(&mut next, &survey);
        let awaits_leader = self.should_wait_for_leader(&next, &survey);
        // The restore's rate limit applies to all copies together, so shards are copied in parallel only if there is
        // none.
        let is_unthrottled = self.node.config.tuning.restore_bytes_per_s.is_none();
        let chosen = next.next_move(&survey).or_else(|| next.next_parallel_copy(&survey).filter(|_| is_unthrottled));
        let begun = chosen.filter(|_| !awaits_leader).inspect(|chosen| next.begin_move(*chosen));
        next.is_forming &= !next.is_stable();
        if next == *layout {
            self.record_full_disk_stall(layout, &survey);
            return !layout.is_stable() || self.balance_leaders(layout, survey).await;
        }
        match compare_and_swap(self.router, next, Instant::now() + STEP_TIMEOUT).await {
            Ok(true) => {
                drained.iter().for_each(|node| info!(%node, "the node is drained, and no longer a member"));
                if let Some(begun) = begun {
                    let [from, to] = [begun.from, begun.to].map(|node| node.map(|node| node.0));
                    info!(shard = %begun.shard, from, to, "a replica begins to move");
                }
            }
            outcome => debug!(?outcome, "the layout is not changed yet"),
        }
        true
    }

    /// Updates the members' zones and addresses in `layout`, and admits the joining nodes that respond from an empty
    /// data directory.
    fn apply_reports(&self, layout: &mut Layout, reports: &BTreeMap<NodeId, NodeReport>) {
        for (id, report @ NodeReport { probed, zone, .. }) in reports {
            if let Some(address) = layout.awaited.get(id).filter(|_| probed.cluster_id.is_none()) {
                let previous =
                    replacement::read_node_registry(self.router).into_iter().find(|record| record.entry.id == *id);
                // Generation 0 is reserved for the nodes that bootstrap the cluster.
                let generation =
                    Generation(previous.map_or(0, |previous| previous.entry.generation.0).saturating_add(1));
                let mut entry = probed.to_node_entry(*id, generation);
                entry.peer_address.clone_from(address);
                layout.admit_node(entry, zone.clone());
            } else if survey::is_from_member(layout, *id, report)
                && let Some(node) = layout.nodes.get_mut(id)
            {
                node.zone.clone_from(zone);
                node.entry.http_address.clone_from(&probed.http_address);
                // A node without `cluster.nodes` reports its listen address, which may be a wildcard that peers can't
                // dial.
                let is_any =
                    probed.peer_address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
                if !node.has_joined && !is_any {
                    node.entry.peer_address.clone_from(&probed.peer_address);
                }
            }
        }
    }

    /// Records, for the cluster's status, that a replica move is stalled if only full disks keep it from starting.
    fn record_full_disk_stall(&self, layout: &Layout, survey: &ClusterHealthSnapshot) {
        let ignoring_full_disks = ClusterHealthSnapshot { healthy: &survey.healthy | &survey.full, ..survey.clone() };
        if let Some(ReplicaMove { shard, to: Some(to), .. }) =
            layout.next_move(&ignoring_full_disks).filter(|_| !survey.full.is_empty())
        {
            let why = format!("Shard {shard} can't move to node {to}, whose disk is nearly full.");
            self.node.stats.stalls.record(to, why);
        }
    }

    fn reverse_stalled_moves(&mut self, layout: &mut Layout, survey: &ClusterHealthSnapshot) {
        for shard in layout.shard_ids() {
            if layout.shard(shard).nodes_with_role(ReplicaRole::Joining).all(|node| survey.healthy.contains(&node)) {
                self.stalled.remove(&shard);
            } else if self.stalled.entry(shard).or_insert_with(Instant::now).elapsed() > STALL_TIMEOUT {
                warn!(%shard, "a move is turned around, because its node is down or has a full disk");
                self.stalled.remove(&shard);
                layout.reverse_move(shard);
            }
        }
    }

    /// Returns whether to postpone new moves because a moving shard has no leader. That is normal during a handover, so
    /// other shards move first only if it lasts longer than [`STALL_TIMEOUT`].
    fn should_wait_for_leader(&mut self, layout: &Layout, survey: &ClusterHealthSnapshot) -> bool {
        let is_leaderless = |shard| layout.shard(shard).is_moving() && !survey.leaders.contains_key(&shard);
        let since = self.leaderless_since.unwrap_or_else(Instant::now);
        self.leaderless_since = layout.shard_ids().any(is_leaderless).then_some(since);
        self.leaderless_since.is_some_and(|since| since.elapsed() < STALL_TIMEOUT)
    }

    /// Requests one handover from a node that leads too many shards, and returns whether it succeeded.
    async fn balance_leaders(&self, layout: &Layout, mut survey: ClusterHealthSnapshot) -> bool {
        let map = self.router.context.mesh.map.load_full();
        survey.on_probation.extend(
            layout.nodes.keys().filter(|node| !map.node_health_matches(**node, |health| !health.is_on_probation)),
        );
        let Some((shard, to)) = layout.next_handover(&survey) else { return false };
        request_handover(self.router, shard, survey.leaders[&shard], to).await
    }
}

/// Requests that the leader of a shard hand it over to the node `to`, and returns whether that succeeded.
async fn request_handover(router: &Router, shard: ShardId, leader: NodeId, to: NodeId) -> bool {
    if leader == router.context.me.node {
        let Some(shard) = router.local_replica(shard) else { return false };
        return shard.hand_over_to(&[to].into()).await.is_ok();
    }
    let (method, body) = (Method::HandOver.code(), wire::encode(&to));
    let request = Request { class: TrafficClass::Control, method, shard, body, timeout: STEP_TIMEOUT };
    router.context.links.call(leader, request).await.is_ok()
}
