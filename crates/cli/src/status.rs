//! `onceward status`: shows whether the cluster is healthy.

use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;

use crate::{
    EXIT_NO,
    client::{ApiRequest, ApiResponse},
    error::CliError,
    output::{ReadOptions, format_table},
    target::ClusterOptions,
};

/// The exit status is 1 if a node is unreachable, refused or not ready, a disk is slow, a file is damaged, a link is broken, a
/// shard has no leader, or the settings contradict the cluster.
#[derive(Args)]
pub struct StatusArgs {
    #[command(flatten)]
    reading: ReadOptions,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
pub struct ClusterStatus {
    /// The node that responded.
    pub node_id: u16,
    version: String,
    format: Option<u16>,
    #[serde(default)]
    warnings: Vec<String>,
    #[serde(default)]
    notices: Vec<String>,
    #[serde(default)]
    needs_first_backup: bool,
    #[serde(default)]
    broken_links: Vec<String>,
    pub nodes: Vec<NodeStatus>,
    shards: Vec<ShardStatus>,
    pub replicas: Option<u8>,
    #[serde(default)]
    pub settled: bool,
    #[serde(default)]
    pub awaited: Vec<AwaitedNode>,
}

#[derive(Deserialize)]
pub struct AwaitedNode {
    pub id: u16,
    peer_address: String,
    detail: String,
}

#[derive(Deserialize)]
struct ReplicaStatus {
    node: u16,
    role: String,
}

#[derive(Deserialize)]
pub struct NodeStatus {
    pub id: u16,
    http_address: String,
    pub reachable: bool,
    refusal: Option<String>,
    /// The reason why the node is not ready.
    detail: Option<String>,
    slow_disk: Option<String>,
    damaged_file: Option<String>,
    version: Option<String>,
    max_format: Option<u16>,
    wall_clock_offset_ms: Option<i64>,
    zone: Option<String>,
    #[serde(default)]
    pub draining: bool,
}

#[derive(Deserialize)]
struct ShardStatus {
    id: u16,
    leader: Option<u16>,
    format: Option<u16>,
    #[serde(default)]
    replicas: Vec<ReplicaStatus>,
}

pub async fn run(args: StatusArgs) -> Result<ExitCode, CliError> {
    let request = ApiRequest::get(&["v1", "cluster"]);
    args.reading.fetch_and_print(&args.target.client()?, request, render_status).await
}

fn render_status(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !response.is_success() {
        return Err(response.to_error());
    }
    let cluster: ClusterStatus = response.parse()?;
    if let ([], [warning, ..]) = (&cluster.nodes[..], &cluster.warnings[..]) {
        return Ok((format!("Node {} is not ready: {warning}.", cluster.node_id), ExitCode::from(EXIT_NO)));
    }
    if cluster.nodes.is_empty() {
        let text = format!(
            "Node {} is not a member of a cluster yet. It waits for the other nodes, or for `onceward init` on exactly one of them. Its /readyz says more.",
            cluster.node_id
        );
        return Ok((text, ExitCode::from(EXIT_NO)));
    }
    let leaderless = cluster.shards.iter().filter(|shard| shard.leader.is_none());
    let leaderless: Vec<String> = leaderless.map(|shard| shard.id.to_string()).collect();
    let up = cluster.nodes.iter().filter(|node| node.reachable).count();
    let shards = match leaderless.is_empty() {
        true => format!("all {} shards have a leader", cluster.shards.len()),
        false => format!("no leader for shards {}", leaderless.join(", ")),
    };
    let rows = cluster.nodes.iter().map(|node| node_table_row(node, &cluster));
    let mut text = format!(
        "{up} of {} nodes are up, {shards} (seen from node {}, version {})\n\n{}",
        cluster.nodes.len(),
        cluster.node_id,
        cluster.version,
        format_table(["NODE", "HTTP", "STATE", "LEADS", "CLOCK", "VERSION", "REPLICAS", "ZONE"], rows)
    );
    let not_ready = cluster
        .nodes
        .iter()
        .filter(|node| !node.draining)
        .filter_map(|node| Some(format!("Node {} is not ready: {}.", node.id, node.detail.as_ref()?)));
    let slow_disks = cluster.nodes.iter().filter_map(|node| node.slow_disk.clone());
    let refused = cluster
        .nodes
        .iter()
        .filter_map(|node| Some(format!("Node {} is refused: {}.", node.id, node.refusal.as_ref()?)));
    let problems: Vec<String> = refused
        .chain(not_ready)
        .chain(slow_disks)
        .chain(cluster.broken_links.iter().cloned())
        .chain(cluster.warnings.iter().map(|warning| format!("Settings: {warning}.")))
        .collect();
    let no_backup = "The cluster has never been backed up. Schedule backups with backup.to, or run `onceward backup`.";
    let notes: Vec<String> = describe_format(&cluster)
        .into_iter()
        .chain(describe_layout_changes(&cluster))
        .chain(cluster.needs_first_backup.then(|| no_backup.to_owned()))
        .chain(problems.iter().cloned())
        .collect();
    if !notes.is_empty() {
        text = format!("{}\n\n{}", text.trim_end(), notes.join("\n"));
    }
    // The damaged file is already named in one of the cluster's notices.
    let is_damaged = cluster.nodes.iter().any(|node| node.damaged_file.is_some());
    let healthy = up == cluster.nodes.len() && !is_damaged && leaderless.is_empty() && problems.is_empty();
    Ok((text, if healthy { ExitCode::SUCCESS } else { ExitCode::from(EXIT_NO) }))
}

/// Describes the layout changes in progress: nodes that are joining or draining, replicas that are moving, and anything
/// that needs an operator.
pub fn describe_layout_changes(cluster: &ClusterStatus) -> Vec<String> {
    let awaited =
        cluster.awaited.iter().map(|it| format!("Node {} is awaited at {}: {}.", it.id, it.peer_address, it.detail));
    let draining =
        cluster.nodes.iter().filter(|node| node.draining).map(|node| format!("Node {} is being drained.", node.id));
    let moves = cluster.shards.iter().filter_map(|shard| {
        let with = |role| shard.replicas.iter().find(|replica| replica.role == role).map(|replica| replica.node);
        Some(match (with("leaving"), with("joining")) {
            (Some(from), Some(to)) => format!("Shard {} moves from node {from} to node {to}.", shard.id),
            (None, Some(to)) => format!("Shard {} gets a voter on node {to}.", shard.id),
            (Some(from), None) => format!("Shard {} gives up its voter on node {from}.", shard.id),
            (None, None) => return None,
        })
    });
    let is_waiting = cluster.replicas.is_some() && !cluster.settled;
    let down = cluster.nodes.iter().filter(|node| is_waiting && !node.reachable && !node.draining);
    let down = down.map(|node| format!("Moves may wait for node {}, which is unreachable.", node.id));
    awaited.chain(draining).chain(moves).chain(down).chain(cluster.notices.iter().cloned()).collect()
}

fn replica_count_on(node: u16, cluster: &ClusterStatus) -> usize {
    cluster.shards.iter().filter(|shard| shard.replicas.iter().any(|replica| replica.node == node)).count()
}

/// Describes the cluster's format and the progress of an upgrade. Returns `None` if the node is no member.
fn describe_format(cluster: &ClusterStatus) -> Option<String> {
    let format = cluster.format?;
    let upgrading = cluster.shards.iter().filter(|shard| shard.format.is_some_and(|own| own < format)).count();
    Some(if upgrading > 0 {
        format!("The cluster is being upgraded to format {format}. Shards that are left: {upgrading}.")
    } else if cluster.nodes.iter().all(|node| node.max_format > Some(format)) {
        format!(
            "The cluster has format {format}. All nodes support a newer one: `onceward upgrade finish` upgrades to it."
        )
    } else {
        format!("The cluster has format {format}.")
    })
}

fn node_table_row(node: &NodeStatus, cluster: &ClusterStatus) -> [String; 8] {
    let leads = cluster.shards.iter().filter(|shard| shard.leader == Some(node.id)).count();
    let clock = match node.wall_clock_offset_ms {
        _ if node.id == cluster.node_id => "–".to_owned(),
        Some(offset_ms) => format!("{offset_ms:+} ms"),
        None => "unknown".to_owned(),
    };
    let state = match (node.reachable, &node.detail) {
        _ if node.refusal.is_some() => "refused",
        (false, _) => "unreachable",
        _ if node.draining => "draining",
        (true, Some(_)) => "not ready",
        (true, None) => "up",
    };
    let leads = format!("{leads} {}", if leads == 1 { "shard" } else { "shards" });
    [
        node.id.to_string(),
        node.http_address.clone(),
        state.to_owned(),
        leads,
        clock,
        node.version.clone().unwrap_or_else(|| "unknown".to_owned()),
        replica_count_on(node.id, cluster).to_string(),
        node.zone.clone().unwrap_or_else(|| "–".to_owned()),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_names_each_problem_of_an_unhealthy_cluster() {
        let waiting = json!({ "node_id": 2, "version": "0.1.0", "nodes": [], "shards": [] });
        let (shown, code) = render_status(&ApiResponse { status: 200, etag: None, text: waiting.to_string() }).unwrap();
        assert!(shown.starts_with("Node 2 is not a member") && code == ExitCode::from(EXIT_NO));

        let node = |id: u16, reachable: bool, offset: Option<i64>| {
            json!({ "id": id, "http_address": format!("10.0.0.{id}:4001"), "reachable": reachable,
                "wall_clock_offset_ms": offset })
        };
        let body = json!({ "node_id": 1, "version": "0.1.0",
            "nodes": [node(1, true, Some(0)), node(2, true, Some(-3)), node(3, false, None)],
            "shards": [{ "id": 0, "leader": 2 }, { "id": 1, "leader": null }] });
        let (text, code) = render_status(&ApiResponse { status: 200, etag: None, text: body.to_string() }).unwrap();
        assert_eq!(code, ExitCode::from(EXIT_NO));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "2 of 3 nodes are up, no leader for shards 1 (seen from node 1, version 0.1.0)");
        assert_eq!(lines[4], "2      10.0.0.2:4001   up            1 shard    -3 ms     unknown   0          –");
        assert_eq!(lines[5], "3      10.0.0.3:4001   unreachable   0 shards   unknown   unknown   0          –");
    }
}
