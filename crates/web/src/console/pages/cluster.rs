//! The page *Cluster*: nodes, shards, and what needs attention.

use std::collections::BTreeMap;

use maud::{Markup, html};
use onceward_core::{
    cluster::{NodeId, ShardId},
    layout::{LayoutNode, ReplicaRole, ShardLayout},
};
use onceward_shard::ClusterStatus;

use super::{
    auto_refreshing,
    chart::{Chart, Series},
    pause_button,
};
use crate::{
    console::{
        history::{Activity, SLOT_S},
        nodes::{ActivityByNode, NodeReport, ReplicaReport},
    },
    page::{
        text::{format_number, pluralize},
        ui::{self, Tone, badge, notice},
    },
};

/// A replica with more entries to apply than this is shown as behind.
const LAG_MAX: u64 = 1_000;
const CLOCK_OFFSET_MAX_MS: i64 = 1_000;

pub fn content(now: &Markup) -> Markup {
    html! {
        (ui::heading("Cluster", "The nodes, and the shards that they replicate.", pause_button()))
        (auto_refreshing("/console/cluster/now", now))
    }
}

/// Returns a sentence for each problem that an operator should look at.
pub fn describe_problems(status: &ClusterStatus, reports: &BTreeMap<NodeId, NodeReport>) -> Vec<String> {
    let mut problems: Vec<String> = status.warnings.iter().map(|warning| format!("Settings: {warning}.")).collect();
    let (lost, summary) = describe_lost_majority(status).unwrap_or_default();
    problems.splice(0..0, (!lost.is_empty()).then_some(summary));
    problems.extend(status.broken_links.iter().chain(&status.notices).cloned());
    for node in status.nodes.iter().filter(|node| !is_draining(status, node.id)) {
        if let Some(Some(why)) = node.not_ready.as_ref().filter(|_| lost.is_empty()) {
            problems.push(format!("Node {} is not ready: {why}.", node.id));
        }
        problems.extend(node.slow_disk.clone());
        if let Some(why) = &node.refusal {
            problems.push(format!("Node {} is refused: {why}.", node.id));
        } else if !node.reachable && !lost.is_empty() {
            // The notice of the lost majority names it.
        } else if !node.reachable || (status.cluster_id.is_some() && !reports.contains_key(&node.id)) {
            problems.push(format!("Node {} can't be reached.", node.id));
        }
        if let Some(offset) = node.wall_clock_offset_ms.filter(|offset| offset.abs() > CLOCK_OFFSET_MAX_MS) {
            problems.push(format!("The clock of node {} differs by {} s.", node.id, offset / 1_000));
        }
    }
    for (node, report) in reports {
        if report.disk_is_low {
            problems.push(format!("The disk of node {node} is nearly full. It refuses writes that need space."));
        }
        if report.expiry_late_s > 60 {
            problems.push(format!("Node {node} removes expired rows {} s late.", report.expiry_late_s));
        }
        for replica in &report.replicas {
            if replica.leader.is_none()
                && !lost.contains(&replica.shard)
                && is_stable_replica(status, replica.shard, *node)
            {
                problems.push(format!("Node {node} knows no leader of shard {}.", replica.shard));
            }
        }
    }
    for shard in status.shards.iter().map(|shard| shard.id.0) {
        for (node, lag) in apply_lag_by_node(shard, reports)
            .into_iter()
            .filter(|(node, lag)| *lag > LAG_MAX && is_stable_replica(status, shard, *node))
        {
            problems.push(format!("Node {node} is {lag} entries behind in shard {shard}."));
        }
    }
    problems
}

/// Returns the shards of which most voters can't be reached, and one sentence in place of all that follows from that.
fn describe_lost_majority(status: &ClusterStatus) -> Option<(Vec<u16>, String)> {
    let (layout, down) = (status.layout.as_ref()?, status.nodes.iter().filter(|node| !node.reachable));
    let down = Vec::from_iter(down.map(|node| node.id));
    let lost = Vec::from_iter(layout.shard_ids().filter_map(|shard| {
        let voters = layout.voters(shard);
        (2 * voters.iter().filter(|node| down.contains(node)).count() >= voters.len()).then_some(shard.0)
    }));
    let nodes = Vec::from_iter(down.iter().map(|node| format!("node {node}"))).join(", ");
    let shards = match lost.len() == layout.shards.len() {
        true => "No shard can store anything".to_owned(),
        false => format!("{} of {} shards can't store anything", lost.len(), layout.shards.len()),
    };
    let text =
        format!("The majority is lost, because this node can't reach {nodes}. {shards} until more nodes are back.");
    Some((lost, text))
}

fn find_layout_node(status: &ClusterStatus, node: NodeId) -> Option<&LayoutNode> {
    status.layout.as_ref()?.nodes.get(&node)
}

fn is_draining(status: &ClusterStatus, node: NodeId) -> bool {
    find_layout_node(status, node).is_some_and(|member| member.is_draining)
}

/// Returns `false` for a replica that is joining or leaving, for which it is normal to lag or to know no leader.
fn is_stable_replica(status: &ClusterStatus, shard: u16, node: NodeId) -> bool {
    let Some(shard) = status.layout.as_ref().and_then(|layout| layout.shards.get(usize::from(shard))) else {
        return true;
    };
    shard.replica_on(node).is_some_and(|replica| matches!(replica.role, ReplicaRole::Voter | ReplicaRole::Learner))
}

/// Describes the layout changes in progress: nodes that are joining or draining, and replicas that are moving.
fn describe_layout_changes(status: &ClusterStatus) -> Vec<String> {
    let Some(layout) = &status.layout else { return Vec::new() };
    let awaited = status
        .awaited
        .iter()
        .filter_map(|(node, why)| Some(format!("Node {node} is awaited at {}: {why}.", layout.awaited.get(node)?)));
    let draining = layout.nodes.iter().filter(|(_, node)| node.is_draining);
    let draining = draining.map(|(node, _)| format!("Node {node} is being drained."));
    let moves = layout.shard_ids().filter_map(|shard| {
        let with = |role| layout.shard(shard).nodes_with_role(role).next();
        Some(match (with(ReplicaRole::Leaving), with(ReplicaRole::Joining)) {
            (Some(from), Some(to)) => format!("Shard {shard} moves from node {from} to node {to}."),
            (None, Some(to)) => format!("Shard {shard} gets a voter on node {to}."),
            (Some(from), None) => format!("Shard {shard} gives up its voter on node {from}."),
            (None, None) => return None,
        })
    });
    let down =
        status.nodes.iter().filter(|node| !node.reachable && !is_draining(status, node.id) && !layout.is_stable());
    let down = down.map(|node| format!("Moves may wait for node {}, which is unreachable.", node.id));
    awaited.chain(draining).chain(moves).chain(down).collect()
}

/// Lists the nodes that have a replica of a shard.
fn replica_nodes(shard: &ShardLayout) -> String {
    let holders = shard.replicas.iter().map(|replica| match replica.role {
        ReplicaRole::Voter => replica.node.to_string(),
        ReplicaRole::Joining => format!("{} (joining)", replica.node),
        ReplicaRole::Leaving => format!("{} (leaving)", replica.node),
        ReplicaRole::Learner => format!("{} (learner)", replica.node),
    });
    holders.collect::<Vec<_>>().join(", ")
}

fn find_replica_report(report: &NodeReport, shard: u16) -> Option<&ReplicaReport> {
    report.replicas.iter().find(|replica| replica.shard == shard)
}

/// Returns how many entries of a shard each node has yet to apply.
fn apply_lag_by_node(shard: u16, reports: &BTreeMap<NodeId, NodeReport>) -> BTreeMap<NodeId, u64> {
    let replicas = reports.iter().filter_map(|(node, report)| Some((*node, find_replica_report(report, shard)?)));
    let replicas: Vec<(NodeId, &ReplicaReport)> = replicas.collect();
    // Compare with the highest applied index, because the leader's last entries may not be committed yet.
    let newest = replicas.iter().map(|(_, replica)| replica.applied_index).max().unwrap_or(0);
    replicas.into_iter().map(|(node, replica)| (node, newest - replica.applied_index)).collect()
}

/// Names the replicas of a shard that are behind or haven't reported. It is in sync only if there are none.
fn describe_lag(status: &ClusterStatus, shard: ShardId, reports: &BTreeMap<NodeId, NodeReport>) -> String {
    let lags = apply_lag_by_node(shard.0, reports);
    let holders = status
        .nodes
        .iter()
        .filter(|node| status.layout.as_ref().is_none_or(|layout| layout.shard(shard).replica_on(node.id).is_some()));
    let behind = Vec::from_iter(holders.filter_map(|node| match lags.get(&node.id).filter(|_| node.reachable) {
        Some(0) => None,
        Some(lag) => Some(format!("node {}: {lag}", node.id)),
        None => Some(format!("node {}: unknown", node.id)),
    }));
    if behind.is_empty() { "In sync".to_owned() } else { behind.join(", ") }
}

fn format_bytes(value: u64) -> String {
    const GIB: f64 = (1_u64 << 30) as f64;
    let gib = value as f64 / GIB;
    if gib >= 1.0 { format!("{gib:.1} GiB") } else { format!("{:.0} MiB", gib * 1_024.0) }
}

pub fn render_live_fragment(
    status: &ClusterStatus,
    reports: &BTreeMap<NodeId, NodeReport>,
    activity: &ActivityByNode,
) -> Markup {
    let (problems, changes) = (describe_problems(status, reports), describe_layout_changes(status));
    html! {
        @if status.cluster_id.is_none() { (notice(Tone::Info, "This node waits to join its cluster.")) }
        @else if problems.is_empty() && changes.is_empty() { (notice(Tone::Good, "All nodes are healthy.")) }
        @for problem in &problems { (notice(Tone::Bad, problem)) }
        @for change in &changes { (notice(Tone::Info, change)) }
        (render_nodes_table(status, reports))
        div.columns {
            (render_per_node_chart("decided", "Checks decided", activity, |slot| slot.checks))
            (render_per_node_chart("logged", "Commands logged", activity, |slot| slot.commands))
        }
        (render_shards_table(status, reports))
    }
}

fn render_per_node_chart(id: &str, title: &str, activity: &ActivityByNode, count: fn(&Activity) -> u64) -> Markup {
    const COLOURS: [&str; 6] = ["one", "two", "three", "four", "five", "six"];
    let series = activity.iter().zip(COLOURS.into_iter().cycle()).map(|((node, slots), colour)| Series {
        name: format!("Node {node}"),
        colour,
        counts: slots.iter().map(count).collect(),
    });
    Chart { id, title, slot_s: SLOT_S, series: series.collect() }.card()
}

fn render_nodes_table(status: &ClusterStatus, reports: &BTreeMap<NodeId, NodeReport>) -> Markup {
    let zone = |node| find_layout_node(status, node).map_or("", |member| member.zone.as_str());
    let has_zones = status.nodes.iter().any(|node| !zone(node.id).is_empty());
    let format = html! {
        @if let Some(format) = status.format {
            span {
                "The cluster has format " (format) "."
                @if status.nodes.iter().all(|node| node.build.is_some_and(|build| build.max_format > format)) {
                    " All nodes support a newer one. To upgrade it, run " code { "onceward upgrade finish" } "."
                }
            }
        }
    };
    let table = html! {
        table {
            thead {
                tr {
                    th { "Node" } th { "Status" } @if has_zones { th { "Zone" } } th { "Version" }
                    @for name in ["Leads", "Queued", "Sending", "Data", "Log", "Free disk"] { th.number { (name) } }
                }
            }
            tbody {
                @for node in &status.nodes {
                    @let report = reports.get(&node.id);
                    tr {
                        td.name { "Node " (node.id) " " div.quiet { (node.http_address) } }
                        td data-label="Status" {
                            @if is_draining(status, node.id) { (badge(Tone::Info, "Draining")) }
                            @else if node.refusal.is_some() { (badge(Tone::Bad, "Refused")) }
                            @else if !node.reachable || report.is_none() { (badge(Tone::Bad, "Unreachable")) }
                            @else if matches!(node.not_ready, Some(Some(_))) { (badge(Tone::Warning, "Not ready")) }
                            @else { (badge(Tone::Good, "Ready")) }
                        }
                        @if has_zones { td data-label="Zone" { (zone(node.id)) } }
                        td data-label="Version" { @if let Some(build) = node.build { (build.version_string()) } }
                        @if let Some(report) = report {
                            @let led = report.replicas.iter().filter(|replica| replica.leader == Some(node.id.0)).count();
                            td.number data-label="Leads" { (pluralize(led as u64, "shard")) }
                            td.number data-label="Queued" { (format_number(report.commands_queued)) }
                            td.number data-label="Sending" { (format_number(report.in_flight)) }
                            td.number data-label="Data" { (format_bytes(report.data_bytes)) }
                            td.number data-label="Log" { (format_bytes(report.log_bytes)) }
                            td.number data-label="Free disk" { @if let Some(free) = report.disk_free_bytes { (format_bytes(free)) } }
                        } @else {
                            td colspan="6" {}
                        }
                    }
                }
            }
        }
    };
    ui::card("Nodes", format, table)
}

fn render_shards_table(status: &ClusterStatus, reports: &BTreeMap<NodeId, NodeReport>) -> Markup {
    let table = html! {
        table {
            thead { tr { th { "Shard" } th { "Leader" } th { "Replicas on nodes" } th { "Lag" } th.number { "Log entries" } } }
            tbody {
                @for shard in &status.shards {
                    @let entries = reports.values().filter_map(|report| Some(find_replica_report(report, shard.id.0)?.last_log_index)).max();
                    tr {
                        td.name { @if shard.id.is_system() { "System" } @else { "Shard " (shard.id) } }
                        td data-label="Leader" { @if let Some(leader) = shard.leader { "Node " (leader) } @else { (badge(Tone::Bad, "None")) } }
                        td data-label="Replicas on nodes" { @if let Some(layout) = &status.layout { (replica_nodes(layout.shard(shard.id))) } }
                        td data-label="Lag" { (describe_lag(status, shard.id, reports)) }
                        td.number data-label="Log entries" { @if let Some(entries) = entries { (format_number(entries)) } }
                    }
                }
            }
        }
    };
    ui::card("Shards", "", table)
}

#[cfg(test)]
mod tests {
    use onceward_core::format::Format;
    use onceward_core::{
        cluster::{Generation, Manifest, NodeEntry},
        layout::Layout,
    };

    use super::*;

    #[test]
    fn cluster_page_lists_joining_and_draining_nodes_and_moving_replicas() {
        let entry = |id| NodeEntry {
            id: NodeId(id),
            generation: Generation(0),
            incarnation: 1,
            http_address: String::new(),
            peer_address: String::new(),
        };
        let nodes = (1..=3).map(entry).collect();
        let mut layout = Layout::initial(&Manifest { cluster_id: 1, data_shards: 1, nodes, format: Format::NEWEST });
        layout.awaited.insert(NodeId(4), "four:4101".to_owned());
        layout.nodes.get_mut(&NodeId(3)).unwrap().is_draining = true;
        let replicas = &mut layout.shards[1].replicas;
        replicas.sort_by_key(|replica| replica.node);
        (replicas[1].role, replicas[2].role) = (ReplicaRole::Joining, ReplicaRole::Leaving);
        assert_eq!(replica_nodes(&layout.shards[1]), "1, 2 (joining), 3 (leaving)");
        let status = ClusterStatus {
            cluster_id: Some(1),
            node: NodeId(1),
            format: Some(Format::NEWEST),
            warnings: Vec::new(),
            notices: Vec::new(),
            never_backed_up: false,
            broken_links: Vec::new(),
            nodes: Vec::new(),
            shards: Vec::new(),
            layout: Some(layout.into()),
            awaited: [(NodeId(4), "it is silent".to_owned())].into(),
        };
        let leaderless = || ReplicaReport { shard: 1, leader: None, term: None, last_log_index: 0, applied_index: 0 };
        let report = |node| (NodeId(node), NodeReport { replicas: vec![leaderless()], ..NodeReport::default() });
        assert_eq!(describe_problems(&status, &(1..=3).map(report).collect()), ["Node 1 knows no leader of shard 1."]);
        let page = render_live_fragment(&status, &BTreeMap::new(), &BTreeMap::new()).into_string();
        let told = [
            "Node 4 is awaited at four:4101: it is silent.",
            "Node 3 is being drained.",
            "moves from node 3 to node 2.",
        ];
        assert!(told.iter().all(|sentence| page.contains(sentence)), "{page}");
    }

    #[test]
    fn sizes_have_binary_units() {
        assert_eq!([format_bytes(5 << 20), format_bytes(3 << 29)], ["5 MiB", "1.5 GiB"]);
    }
}
