//! Asks the nodes how they are, and what they lead.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::{NodeId, ShardId},
    layout::{Layout, Survey},
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{
    cluster::membership::local_node::LocalNode,
    protocol::wire::{self, Method, Probed},
};

/// An order waits this long for the nodes, which leaves it most of its time.
const REPORT_TIMEOUT: Duration = Duration::from_millis(700);

/// What a node says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub probed: Probed,
    pub zone: String,
    /// It is a member, and is not stopping.
    pub serves: bool,
    /// The shards that it leads, with the bytes of their rows.
    pub leads: Vec<(ShardId, u64)>,
}

pub(crate) fn report(node: &LocalNode) -> Report {
    let serving = node.serving.load_full().filter(|_| !node.is_stopping());
    let led = serving.iter().flat_map(|serving| serving.router.local_shards()).filter(|shard| shard.leads().is_ok());
    Report {
        probed: node.probed(),
        zone: node.config.tuning.zone.clone(),
        serves: serving.is_some(),
        leads: led.map(|shard| (shard.id, shard.group.state_bytes())).collect(),
    }
}

/// Returns the reports of the nodes that answer.
pub(super) async fn ask(node: &LocalNode, nodes: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, Report> {
    let ask = async |id| {
        if id == node.config.node {
            return Some((id, report(node)));
        }
        Some((id, timeout(REPORT_TIMEOUT, wire::ask(node.links().as_ref(), id, Method::Report)).await.ok()??))
    };
    join_all(nodes.map(ask)).await.into_iter().flatten().collect()
}

pub(super) fn of(layout: &Layout, reports: &BTreeMap<NodeId, Report>) -> Survey {
    let mut survey = Survey::default();
    for (id, report) in reports.iter().filter(|(id, report)| is_of_member(layout, **id, report)) {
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
pub(super) fn is_of_member(layout: &Layout, id: NodeId, report: &Report) -> bool {
    layout.nodes.get(&id).is_some_and(|node| node.entry.incarnation == report.probed.incarnation)
}
