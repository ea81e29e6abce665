//! `onceward join`, `drain` and `replicas`: each changes the cluster's desired layout, and waits until the cluster has
//! reached it.

use std::{cell::Cell, process::ExitCode, time::Duration};

use clap::Args;
use hyper::Method;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    client::{ApiRequest, Client},
    error::CliError,
    output::print,
    status::{ClusterStatus, describe_layout_changes},
    target::ClusterOptions,
};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The most attempts to submit a change while the cluster responds with 503 or 504, or mistakes a busy node for one
/// that is down.
const TRIES_MAX: u32 = 10;
/// Waiting fails after this many consecutive polls without a response.
const FAILED_POLLS_MAX: u32 = 100;
/// A join stops waiting once a member has been unreachable for this many consecutive polls.
const POLLS_UNTIL_DOWN: u32 = 20;

/// Start the node with an empty data directory, before or after this. The token needs the permission `cluster`.
#[derive(Args)]
pub struct JoinArgs {
    /// Its node.id.
    #[arg(value_name = "NODE_ID", value_parser = clap::value_parser!(u16).range(1..))]
    node: u16,
    /// Its peer port, as the other nodes reach it.
    #[arg(value_name = "HOST:PORT")]
    peer_address: String,
    #[command(flatten)]
    options: LayoutChangeOptions,
}

/// The nodes may be down. The token needs the permission `cluster`.
#[derive(Args)]
pub struct DrainArgs {
    /// Several are drained together or not at all, and no replica moves to one of them.
    #[arg(value_name = "NODE_ID", required = true, value_parser = clap::value_parser!(u16).range(1..))]
    nodes: Vec<u16>,
    #[command(flatten)]
    options: LayoutChangeOptions,
}

/// The token needs the permission `cluster`.
#[derive(Args)]
pub struct ReplicasArgs {
    /// 3 or 5.
    #[arg(value_name = "COUNT")]
    replicas: u8,
    #[command(flatten)]
    options: LayoutChangeOptions,
}

#[derive(Args)]
struct LayoutChangeOptions {
    /// Returns once the cluster has accepted the change. It continues in the background, even after Ctrl-C.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: ClusterOptions,
}

pub async fn join(JoinArgs { node, peer_address, options }: JoinArgs) -> Result<ExitCode, CliError> {
    let (client, waits) = (options.target.client()?, !options.no_wait);
    let body = json!({ "peer_address": peer_address });
    submit_change(&client, ApiRequest::post(&["v1", "cluster", "nodes", &node.to_string(), "join"], body)).await?;
    let polls_down = Cell::new(0);
    let outcome = |cluster: &ClusterStatus| {
        cluster.nodes.iter().find(|it| it.id == node && !it.draining && it.reachable)?;
        if cluster.settled {
            return Some(format!("Node {node} is a member, and has its share of the replicas."));
        }
        // A busy node may appear unreachable in a single poll.
        let down = cluster.nodes.iter().find(|it| !it.reachable && !it.draining).map(|it| it.id);
        polls_down.set(if down.is_some() { polls_down.get() + 1 } else { 0 });
        let down = down.filter(|_| polls_down.get() >= POLLS_UNTIL_DOWN)?;
        Some(format!(
            "Node {node} is a member. It gets its share of the replicas when node {down} is back, or is drained."
        ))
    };
    wait_for_layout(waits.then_some(&client), outcome).await
}

pub async fn drain(DrainArgs { nodes, options }: DrainArgs) -> Result<ExitCode, CliError> {
    let (client, waits) = (options.target.client()?, !options.no_wait);
    let cluster: ClusterStatus =
        client.send(&ApiRequest::get(&["v1", "cluster"])).await?.error_for_status()?.parse()?;
    if waits && nodes.contains(&cluster.node_id) {
        let why =
            format!("node {} can't tell how its own draining ends: ask a node that stays, with --url", cluster.node_id);
        return Err(CliError::new(why));
    }
    submit_change(&client, ApiRequest::post(&["v1", "cluster", "drain"], json!({ "nodes": nodes }))).await?;
    let (awaited, members): (Vec<u16>, Vec<u16>) =
        nodes.iter().partition(|id| cluster.awaited.iter().any(|it| it.id == **id));
    awaited.iter().try_for_each(|node| print(&format!("Node {node} is no longer awaited.")))?;
    if members.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    let list = members.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    let done = || format!("Drained: {list}. Stop them, and delete their data directories.");
    wait_for_layout(waits.then_some(&client), |cluster| {
        cluster.nodes.iter().all(|it| !nodes.contains(&it.id)).then(done)
    })
    .await
}

pub async fn replicas(ReplicasArgs { replicas, options }: ReplicasArgs) -> Result<ExitCode, CliError> {
    let (client, waits) = (options.target.client()?, !options.no_wait);
    submit_change(
        &client,
        ApiRequest::new(Method::PUT, &["v1", "cluster", "replicas"], Some(json!({ "replicas": replicas }))),
    )
    .await?;
    let done = || format!("Each data shard has {replicas} replicas, if there are that many nodes.");
    wait_for_layout(waits.then_some(&client), |cluster| {
        (cluster.settled && cluster.replicas == Some(replicas)).then(done)
    })
    .await
}

async fn submit_change(client: &Client, request: ApiRequest) -> Result<(), CliError> {
    let mut response = client.send(&request).await?;
    for _ in 1..TRIES_MAX {
        if !matches!(response.status, 503 | 504) && !response.text.contains("are down") {
            break;
        }
        sleep(POLL_INTERVAL).await;
        response = client.send(&request).await?;
    }
    match response.status {
        200 => Ok(()),
        404 if response.text.contains("it was drained") => Ok(()),
        _ => Err(response.to_error()),
    }
}

/// Polls the cluster and prints each change as it begins, until `outcome` returns a final message. Without a client, it
/// returns at once.
async fn wait_for_layout(
    client: Option<&Client>,
    outcome: impl Fn(&ClusterStatus) -> Option<String>,
) -> Result<ExitCode, CliError> {
    let Some(client) = client else {
        print("The cluster has the order. `onceward status` shows how it goes on.")?;
        return Ok(ExitCode::SUCCESS);
    };
    let (mut printed, mut silent) = (Vec::new(), 0);
    loop {
        let response = client.send(&ApiRequest::get(&["v1", "cluster"])).await;
        match response.and_then(|response| response.error_for_status()?.parse::<ClusterStatus>()) {
            Ok(cluster) => {
                if let Some(outcome) = outcome(&cluster) {
                    return print(&outcome).map(|()| ExitCode::SUCCESS);
                }
                let now = describe_layout_changes(&cluster);
                now.iter().filter(|change| !printed.contains(*change)).try_for_each(|change| print(change))?;
                (printed, silent) = (now, 0);
            }
            Err(failure) if silent >= FAILED_POLLS_MAX => return Err(failure),
            Err(_) => silent += 1,
        }
        sleep(POLL_INTERVAL).await;
    }
}
