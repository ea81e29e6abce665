//! Collects a report from each node about its health and the shards that it leads.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::{NodeId, ShardId},
    layout::{ClusterHealthSnapshot, Layout},
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{
    cluster::membership::local_node::LocalNode,
    protocol::wire::{self, Method, ProbeResponse},
};

/// How long to wait for the nodes' reports. It is short, so that an operator's request has most of its own timeout
/// left.
const REPORT_TIMEOUT: Duration = Duration::from_millis(700);

/// A node's report of its own health and leaderships, for the planner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub probed: ProbeResponse,
    pub zone: String,
    /// Whether the node is a serving member and is not stopping.
    pub serves: bool,
    /// The shards that the node leads, each with the size of its rows in bytes.
    pub leads: Vec<(ShardId, u64)>,
}

pub(crate) fn local_report(node: &LocalNode) -> NodeReport {
    let serving = node.serving.load_full().filter(|_| !node.is_stopping());
    let led =
        serving.iter().flat_map(|serving| serving.router.local_shards()).filter(|shard| shard.check_leader().is_ok());
    NodeReport {
        probed: node.probe_response(),
        zone: node.config.tuning.zone.clone(),
        serves: serving.is_some(),
        leads: led.map(|shard| (shard.id, shard.group.state_bytes())).collect(),
    }
}

/// Queries the nodes for their reports, and returns those that arrive in time.
pub(super) async fn collect_reports(
    node: &LocalNode,
    nodes: impl Iterator<Item = NodeId>,
) -> BTreeMap<NodeId, NodeReport> {
    let ask = async |id| {
        if id == node.config.node {
            return Some((id, local_report(node)));
        }
        Some((
            id,
            timeout(REPORT_TIMEOUT, wire::call_and_decode(node.links().as_ref(), id, Method::Report)).await.ok()??,
        ))
    };
    join_all(nodes.map(ask)).await.into_iter().flatten().collect()
}

pub(super) fn summarize_reports(layout: &Layout, reports: &BTreeMap<NodeId, NodeReport>) -> ClusterHealthSnapshot {
    let mut survey = ClusterHealthSnapshot::default();
    for (id, report) in reports.iter().filter(|(id, report)| is_from_member(layout, **id, report)) {
        if report.serves {
            if report.probed.disk_is_low { &mut survey.full } else { &mut survey.healthy }.insert(*id);
        }
        for (shard, bytes) in report.leads.iter().filter(|(shard, _)| usize::from(shard.0) < layout.shards.len()) {
            survey.leaders.insert(*shard, *id);
            survey.bytes.insert(*shard, *bytes);
        }
    }
    survey
}

/// Returns whether the report comes from the data directory that the cluster knows for the node.
pub(super) fn is_from_member(layout: &Layout, id: NodeId, report: &NodeReport) -> bool {
    layout.nodes.get(&id).is_some_and(|node| node.entry.incarnation == report.probed.incarnation)
}
