//! `onceward join`, `drain` and `replicas`: they change what the cluster should look like, and wait until it does.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use hyper::Method;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    client::{Client, Question},
    failure::Failure,
    output::print,
    status::{Cluster, changes},
    target::Target,
};

const LOOK_EVERY: Duration = Duration::from_millis(300);
/// An order is sent this often while the cluster answers 503 or 504, or takes a busy node for one that is down.
const TRIES_MAX: u32 = 10;
/// The wait ends after this many looks in a row at which no member answers.
const SILENT_LOOKS_MAX: u32 = 100;

/// Start the node with an empty data directory, before or after this. The token needs the right `cluster`.
#[derive(Args)]
pub struct JoinArgs {
    /// Its node.id.
    #[arg(value_name = "NODE_ID", value_parser = clap::value_parser!(u16).range(1..))]
    node: u16,
    /// Its peer port, as the other nodes reach it.
    #[arg(value_name = "HOST:PORT")]
    peer_address: String,
    #[command(flatten)]
    asking: Asking,
}

/// The nodes may be down. The token needs the right `cluster`.
#[derive(Args)]
pub struct DrainArgs {
    /// With several, no replica moves to one of the others.
    #[arg(value_name = "NODE_ID", required = true, value_parser = clap::value_parser!(u16).range(1..))]
    nodes: Vec<u16>,
    #[command(flatten)]
    asking: Asking,
}

/// The token needs the right `cluster`.
#[derive(Args)]
pub struct ReplicasArgs {
    /// 3 or 5.
    #[arg(value_name = "COUNT")]
    replicas: u8,
    #[command(flatten)]
    asking: Asking,
}

#[derive(Args)]
struct Asking {
    /// Returns once the cluster has the order. The cluster goes on by itself, also after Ctrl-C.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: Target,
}

pub async fn join(JoinArgs { node, peer_address, asking }: JoinArgs) -> Result<ExitCode, Failure> {
    let (client, waits) = (asking.target.client()?, !asking.no_wait);
    let body = json!({ "peer_address": peer_address });
    order(&client, Question::post(&["v1", "cluster", "nodes", &node.to_string(), "join"], body)).await?;
    let is_done = |cluster: &Cluster| cluster.settled && cluster.nodes.iter().any(|it| it.id == node && !it.draining);
    wait(waits.then_some(&client), is_done, &format!("Node {node} is a member, and has its share of the replicas."))
        .await
}

pub async fn drain(DrainArgs { nodes, asking }: DrainArgs) -> Result<ExitCode, Failure> {
    let (client, waits) = (asking.target.client()?, !asking.no_wait);
    let cluster: Cluster = client.ask(&Question::get(&["v1", "cluster"])).await?.succeeded()?.parse()?;
    if waits && nodes.contains(&cluster.node_id) {
        let why =
            format!("node {} can't tell how its own draining ends: ask a node that stays, with --url", cluster.node_id);
        return Err(Failure::new(why));
    }
    for node in &nodes {
        let question = Question::new(Method::POST, &["v1", "cluster", "nodes", &node.to_string(), "drain"], None);
        if !order(&client, question).await? {
            print(&format!("The cluster has no node {node}."))?;
        }
    }
    let is_done = |cluster: &Cluster| cluster.nodes.iter().all(|it| !nodes.contains(&it.id));
    let list = nodes.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    wait(waits.then_some(&client), is_done, &format!("Drained: {list}. Stop them, and delete their data directories."))
        .await
}

pub async fn replicas(ReplicasArgs { replicas, asking }: ReplicasArgs) -> Result<ExitCode, Failure> {
    let (client, waits) = (asking.target.client()?, !asking.no_wait);
    order(&client, Question::new(Method::PUT, &["v1", "cluster", "replicas"], Some(json!({ "replicas": replicas }))))
        .await?;
    let is_done = |cluster: &Cluster| cluster.settled && cluster.replicas == Some(replicas);
    wait(
        waits.then_some(&client),
        is_done,
        &format!("Each data shard has {replicas} replicas, if there are that many nodes."),
    )
    .await
}

/// Returns false if the order names a node that the cluster doesn't have.
async fn order(client: &Client, question: Question) -> Result<bool, Failure> {
    let mut answer = client.ask(&question).await?;
    for _ in 1..TRIES_MAX {
        if !matches!(answer.status, 503 | 504) && !answer.text.contains("are down") {
            break;
        }
        sleep(LOOK_EVERY).await;
        answer = client.ask(&question).await?;
    }
    match answer.status {
        404 if answer.text.contains("there is no node") => Ok(false),
        200 => Ok(true),
        _ => {
            Err(answer.failure().advise("not_found", "The node that was asked has an older version. Upgrade it first."))
        }
    }
}

/// Prints each change as it begins, until `is_done` holds. Without a client it returns at once.
async fn wait(client: Option<&Client>, is_done: impl Fn(&Cluster) -> bool, done: &str) -> Result<ExitCode, Failure> {
    let Some(client) = client else {
        print("The cluster has the order. `onceward status` shows how it goes on.")?;
        return Ok(ExitCode::SUCCESS);
    };
    let (mut told, mut silent) = (Vec::new(), 0);
    loop {
        let answer = client.ask(&Question::get(&["v1", "cluster"])).await;
        match answer.and_then(|answer| answer.succeeded()?.parse::<Cluster>()) {
            Ok(cluster) if is_done(&cluster) => return print(done).map(|()| ExitCode::SUCCESS),
            Ok(cluster) => {
                let now = changes(&cluster);
                now.iter().filter(|change| !told.contains(*change)).try_for_each(|change| print(change))?;
                (told, silent) = (now, 0);
            }
            Err(failure) if silent >= SILENT_LOOKS_MAX => return Err(failure),
            Err(_) => silent += 1,
        }
        sleep(LOOK_EVERY).await;
    }
}
