//! Bills under default options. One table of [`stories`] runs against a gate and each middleware, and in the end the
//! export must equal the books that the handlers have kept at the bank. A plain quota costs 1 for each request that was served,
//! and a reserved one costs what the handler has reported.

mod servers;
mod stories;
mod teams;

use std::{collections::HashMap, time::Duration};

use futures::future::{join, join_all};
use jiff::Timestamp;
use onceward_tests::{
    client::ApiClient,
    cluster::Cluster,
    links::{Flow, LinkCondition, NetworkKind, Party},
    node::binary,
};
use serde_json::{Map, json};
use stories::{COST, Stage};
use teams::{Books, Team};
use tokio::{
    process::Command,
    time::{Instant, sleep},
};

use super::{ROOT, WAIT_MAX, apps::chosen, eventually, javascript_project, succeeds};
use crate::scripts::{GO, JAVASCRIPT, PYTHON};

const DATA_SHARDS: u16 = 3;
/// The shard of all teams, so that each of them loses its leader in the kill.
const SHARD: u16 = 1;
/// The name, algorithm and rate of each policy.
const POLICIES: [(&str, &str, &str); 5] = [
    ("calls", "calendar", "10/month"),
    ("orders", "calendar", "1000/month"),
    ("requests", "calendar", "1000/month"),
    ("tokens", "calendar", "1000000/month"),
    ("users", "token_bucket", "2/hour"),
];
/// How long a bill may be wrong. The clients retry a refund or a settlement for a minute.
const SETTLED_MAX: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_export_equals_the_books_behind_a_gate_and_each_middleware() {
    require!(PYTHON, JAVASCRIPT, GO);
    let builder = Cluster::builder().data_shards(DATA_SHARDS).network(NetworkKind::Proxies).with_gates();
    // The test is the proxy that has authenticated the team, and that reports the user's address.
    let mut cluster = builder.set("http.trusted_proxies", vec!["127.0.0.1"]).start().await;
    put_policies(&cluster, &[]).await;
    let javascript = javascript_project(ROOT.as_ref()).await;
    let start = |name| servers::start(name, &cluster, javascript.path());
    let apps = join_all(chosen(&servers::NAMES).into_iter().map(start)).await;
    let stories = stories::all();
    let teams: Vec<_> = (0..)
        .zip(&stories)
        .flat_map(|(number, story)| apps.iter().map(move |app| Team::new(app, story, number)))
        .filter(|team| team.story.own_rate.is_none_or(|(policy, _)| servers::applies(team.app, policy)))
        .collect();
    put_policies(&cluster, &teams).await;
    cluster.wait_leaders_balanced().await;

    let nodes = Nodes::of(&mut cluster).await;
    let mut faults = play(&teams, Stage::Healthy, nodes.gate_port).await;
    faults.extend(lose_checks(&mut cluster, &teams).await);
    let nodes = Nodes::of(&mut cluster).await;
    faults.extend(kill_the_leader(&mut cluster, &teams, &nodes).await);
    // A gate's settlements that are still being retried would die with its node.
    let api = cluster.api(nodes.gate);
    faults.extend(remaining_faults(async || open_reservations(&api, &teams).await).await);
    cluster.kill(nodes.third);
    faults.extend(play(&teams, Stage::MajorityDown, nodes.gate_port).await);
    cluster.kill(nodes.gate);
    faults.extend(play(&teams, Stage::AllDown, nodes.gate_port).await);

    cluster.start_all();
    cluster.wait_all_ready().await;
    cluster.wait_serving("calls").await;
    faults.extend(remaining_faults(async || audit(&api, &teams).await).await);
    faults.sort();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

async fn put_policies(cluster: &Cluster, teams: &[Team<'_>]) {
    for (name, algorithm, rate) in POLICIES {
        let overrides = Map::from_iter(teams.iter().filter_map(|team| {
            let (_, rate) = team.story.own_rate.filter(|(policy, _)| *policy == name)?;
            Some((team.name.clone(), json!({ "rate": rate })))
        }));
        let policy = json!({ "algorithm": algorithm, "rate": rate, "overrides": overrides });
        cluster.api(1).put_policy_until_in_force(name, policy).await;
    }
}

/// The roles of the three nodes.
struct Nodes {
    /// The leader of [`SHARD`].
    leader: u16,
    /// The node whose gate is called. Its checks cross a link, and its calls survive the leader.
    gate: u16,
    gate_port: u16,
    third: u16,
}

impl Nodes {
    async fn of(cluster: &mut Cluster) -> Nodes {
        let leader = cluster.leader_of_shard(SHARD).await;
        let gate = leader % 3 + 1;
        let gate_port = cluster.gates()[usize::from(gate) - 1].url.rsplit(':').next().unwrap().parse().unwrap();
        Nodes { leader, gate, gate_port, third: gate % 3 + 1 }
    }

    /// Returns the flows that carry the responses to checks.
    fn responses(&self) -> Vec<Flow> {
        let to_clients = (1..=3).map(|node| Flow::new(Party::Node(node), Party::Clients));
        to_clients.chain([Flow::between_nodes(self.leader, self.gate)]).collect()
    }
}

/// Plays a stage of one story after the other, against all applications at once.
async fn play(teams: &[Team<'_>], stage: Stage, gate_port: u16) -> Vec<String> {
    let mut faults = Vec::new();
    for teams in teams.chunk_by(|one, other| one.story.name == other.story.name) {
        let plays = teams.iter().map(|team| team.play(stage, gate_port));
        faults.extend(join_all(plays).await.into_iter().flatten());
    }
    faults
}

async fn lose_checks(cluster: &mut Cluster, teams: &[Team<'_>]) -> Vec<String> {
    let nodes = Nodes::of(cluster).await;
    play_without_first_responses(cluster, teams, Stage::CheckLost, &nodes, |_| ()).await
}

async fn kill_the_leader(cluster: &mut Cluster, teams: &[Team<'_>], nodes: &Nodes) -> Vec<String> {
    let held = || teams.iter().filter(|team| team.has(Stage::KillInHandler));
    held().for_each(|team| team.app.bank.hold(&team.order(COST)));
    let kill = |cluster: &mut Cluster| {
        cluster.kill(nodes.leader);
        held().for_each(|team| team.app.bank.release(&team.order(COST)));
    };
    let (in_handlers, in_checks) = join(play(teams, Stage::KillInHandler, nodes.gate_port), async {
        join_all(held().map(async |team| team.app.wait_for_charge(&team.order(COST)).await)).await;
        play_without_first_responses(cluster, teams, Stage::KillInCheck, nodes, kill).await
    })
    .await;
    [in_handlers, in_checks].concat()
}

/// Plays a stage, and holds back all responses to checks until the leader has counted one for each team. Then it calls
/// `meanwhile`, and resets the connections with those responses.
async fn play_without_first_responses(
    cluster: &mut Cluster,
    teams: &[Team<'_>],
    stage: Stage,
    nodes: &Nodes,
    meanwhile: impl FnOnce(&mut Cluster),
) -> Vec<String> {
    // Unlike a hold, a delay lets new connections carry their requests.
    let delayed = LinkCondition { delay: WAIT_MAX, ..LinkCondition::default() };
    cluster.network().set(&nodes.responses().into_iter().map(|flow| (flow, delayed)).collect::<Vec<_>>());
    let leader = cluster.api(nodes.leader);
    let is_counted = async |team: &Team<'_>| {
        let (used, reserved) = usage(&leader, "calls", team).await?;
        (used + reserved > 0).then_some(())
    };
    let (faults, ()) = join(play(teams, stage, nodes.gate_port), async {
        let callers = teams.iter().filter(|team| team.has(stage));
        join_all(callers.map(async |team| eventually(&team.fault("a check"), async || is_counted(team).await).await))
            .await;
        meanwhile(cluster);
        cluster.network().heal();
        for flow in nodes.responses() {
            cluster.network().reset(flow).await;
        }
    })
    .await;
    faults
}

/// Returns what a team has used and reserved, or `None` while its shard has no leader.
async fn usage(api: &ApiClient, policy: &str, team: &Team<'_>) -> Option<(u64, u64)> {
    let usage = api.get(&format!("/v1/limits/{policy}/{}", team.name)).await.json();
    usage["used"].as_u64().zip(usage["reserved"].as_u64())
}

async fn open_reservations(api: &ApiClient, teams: &[Team<'_>]) -> Vec<String> {
    let mut faults = Vec::new();
    for team in teams {
        let reserved = usage(api, "tokens", team).await.map(|(_, reserved)| reserved);
        faults.extend((reserved != Some(0)).then(|| team.fault(&format!("{reserved:?} tokens stay reserved"))));
    }
    faults
}

/// Compares the export with the books. A team that owes nothing has no line.
async fn audit(api: &ApiClient, teams: &[Team<'_>]) -> Vec<String> {
    let exports = join_all(["calls", "requests", "orders", "tokens"].map(|policy| export(api, policy))).await;
    let mut faults = Vec::new();
    for team in teams {
        let Books { runs, served, cost } = team.books();
        if runs != team.story.runs {
            faults.push(team.fault(&format!("the handler ran {runs} times instead of {}", team.story.runs)));
        }
        let billed = Vec::from_iter(exports.iter().map(|export| export.get(&team.name).copied()));
        let cost = if servers::applies(team.app, "tokens") { cost } else { 0 };
        let right = [served, served, served, cost].map(|owed| (owed > 0).then_some(owed));
        if billed != right {
            faults.push(team.fault(&format!("calls, requests, orders and tokens are {billed:?} instead of {right:?}")));
        }
    }
    faults
}

/// Returns what each key was charged in this month.
async fn export(api: &ApiClient, policy: &str) -> HashMap<String, u64> {
    let month = Timestamp::now().strftime("%Y-%m").to_string();
    let csv =
        succeeds(Command::new(binary()).args(["limit", "export", policy, "--period", &month, "--url", &api.url])).await;
    let mut rows = csv.lines().map(|line| line.split(',').collect::<Vec<_>>());
    let charged = rows.next().unwrap().iter().position(|column| *column == "charged").unwrap();
    rows.map(|row| (row[0].to_owned(), row[charged].parse().unwrap())).collect()
}

/// Looks for faults until there are none, or until the clients have stopped retrying.
async fn remaining_faults(look: impl AsyncFn() -> Vec<String>) -> Vec<String> {
    let end = Instant::now() + SETTLED_MAX;
    loop {
        let faults = look().await;
        if faults.is_empty() || Instant::now() >= end {
            return faults;
        }
        sleep(Duration::from_secs(1)).await;
    }
}
