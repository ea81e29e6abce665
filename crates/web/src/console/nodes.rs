//! What the console of a node asks all nodes, this one too, and what each answers.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use onceward_api::{limits::refused, now_ms, webhooks::token_renewal};
use onceward_core::{cluster::NodeId, codec, format::Capability, webhooks::Inbox};
use onceward_dispatch::{Backlog, Dispatch, FailingEndpoint};
use onceward_gateway::proxy::{
    receiving::inboxes::{Refusals, Verifications},
    traffic::ByRoute,
};
use onceward_traffic::{Hour, Now, Tally};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{sync::Mutex, time::Instant};

use super::{Console, history::Activity};
use crate::slowed;

/// Answers are used again for this long, however many people look.
pub const FRESH: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
enum Question {
    /// → [`Now`]
    Now,
    /// → the last hour of each policy
    Policies,
    /// → [`Hour`]
    Policy(String),
    /// → [`NodeReport`]
    Node,
    /// → a list of [`FailingEndpoint`]
    Failing,
    /// → a list of [`Activity`]. Format 3.
    Activity,
    /// → [`Refusals`]. Format 4.
    Refusals(Inbox),
    /// → [`GatesReport`]. Format 5.
    Gates,
}

/// What a node knows of routes and inboxes.
#[derive(Debug, Serialize, Deserialize)]
pub struct GatesReport {
    pub last_hour: ByRoute,
    pub verifications: Vec<Verifications>,
    pub backlogs: Vec<Backlog>,
}

/// How a node is.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodeReport {
    pub disk_free_bytes: Option<u64>,
    pub disk_is_low: bool,
    pub log_bytes: u64,
    pub data_bytes: u64,
    /// Commands that wait for a log entry.
    pub commands_queued: u64,
    /// Deliveries to receivers.
    pub in_flight: u64,
    pub expiry_late_s: u64,
    pub replicas: Vec<Replica>,
}

/// A node's copy of a shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct Replica {
    pub shard: u16,
    pub leader: Option<u16>,
    pub term: Option<u64>,
    pub last_log_index: u64,
    pub applied_index: u64,
}

type Answers = Arc<BTreeMap<NodeId, Bytes>>;

/// The answers of the last second.
#[derive(Debug, Default)]
pub struct Asked(Mutex<HashMap<Bytes, (Instant, Answers)>>);

/// How this node answers another one. Empty if it doesn't know the question.
pub fn answer(console: &Console, question: &[u8]) -> Bytes {
    let answerers = [refused::answer, slowed::answer, token_renewal::answer];
    if let Some(answer) = answerers.into_iter().find_map(|answer| answer(&console.api, question)) {
        return answer;
    }
    match codec::decode(question) {
        _ if question == onceward_gateway::HAS_GATE_PORT => vec![console.gateway.has_port().into()].into(),
        Ok(Question::Now) => {
            let mut now = console.api.traffic.now(now_ms());
            if !console.api.service.format().has(Capability::Explanations) {
                now.refused.iter_mut().for_each(|rate| rate.reason = None);
            }
            codec::encode(&now)
        }
        Ok(Question::Policies) => codec::encode(&console.api.traffic.policies(now_ms())),
        Ok(Question::Policy(name)) => codec::encode(&console.api.traffic.hour(&name, now_ms())),
        Ok(Question::Node) => codec::encode(&report(console)),
        Ok(Question::Failing) => codec::encode(&failing_here(console)),
        Ok(Question::Activity) => codec::encode(&console.history.until(now_ms())),
        Ok(Question::Refusals(inbox)) => codec::encode(&console.gateway.inboxes.refusals(&inbox)),
        Ok(Question::Gates) => codec::encode(&gates_here(console)),
        Err(_) => Bytes::new(),
    }
}

fn report(console: &Console) -> NodeReport {
    let stats = console.api.service.stats();
    let replicas = console.api.service.shards().into_iter().filter(|shard| shard.term.is_some());
    NodeReport {
        disk_free_bytes: stats.disk_free_bytes,
        disk_is_low: stats.disk_is_low,
        log_bytes: stats.log_kept_bytes,
        data_bytes: stats.store.families.iter().map(|family| family.live_bytes).sum(),
        commands_queued: stats.commands_queued,
        in_flight: console.api.dispatch_stats().in_flight,
        expiry_late_s: stats.expiry_late.as_secs(),
        replicas: replicas
            .map(|shard| Replica {
                shard: shard.id.0,
                leader: shard.leader.map(|leader| leader.0),
                term: shard.term,
                last_log_index: shard.last_log_index.unwrap_or(0),
                applied_index: shard.applied_index.unwrap_or(0),
            })
            .collect(),
    }
}

fn gates_here(console: &Console) -> GatesReport {
    GatesReport {
        last_hour: console.gateway.traffic.last_hour(console.api.clock.wall_ms()),
        verifications: console.gateway.inboxes.verifications(),
        backlogs: console.api.dispatch_stats().backlogs,
    }
}

/// All that this node remembers, because any number of them may be deleted by now.
fn failing_here(console: &Console) -> Vec<FailingEndpoint> {
    console.api.dispatch.get().map(Dispatch::failing).unwrap_or_default()
}

async fn ask<T: DeserializeOwned>(console: &Console, question: Question) -> BTreeMap<NodeId, T> {
    let question = codec::encode(&question);
    let mut asked = console.asked.0.lock().await;
    asked.retain(|_, (at, _)| at.elapsed() < FRESH);
    let answers = match asked.get(&question) {
        Some((_, answers)) => answers.clone(),
        None => {
            let answers = Arc::new(console.api.service.ask_all(question.clone()).await);
            asked.insert(question, (Instant::now(), answers.clone()));
            answers
        }
    };
    drop(asked);
    // A node of another version may answer something else.
    answers.iter().filter_map(|(node, answer)| Some((*node, codec::decode(answer).ok()?))).collect()
}

pub async fn now(console: &Console) -> Now {
    let mut sum = Now::default();
    ask::<Now>(console, Question::Now).await.into_values().for_each(|now| sum.add(now));
    sum
}

/// The checks of each policy in the last hour.
pub async fn policies(console: &Console) -> BTreeMap<String, Tally> {
    let mut sum: BTreeMap<String, Tally> = BTreeMap::new();
    for (name, tally) in ask::<BTreeMap<String, Tally>>(console, Question::Policies).await.into_values().flatten() {
        let known = sum.entry(name).or_default();
        *known = [*known, tally].into_iter().sum();
    }
    sum
}

pub async fn hour(console: &Console, policy: &str) -> Hour {
    let mut hours = ask::<Hour>(console, Question::Policy(policy.to_owned())).await.into_values();
    let mut sum = hours.next().unwrap_or_default();
    hours.for_each(|hour| sum.add(hour));
    sum
}

pub async fn reports(console: &Console) -> BTreeMap<NodeId, NodeReport> {
    ask(console, Question::Node).await
}

/// What each node did in the last minutes.
pub type Activities = BTreeMap<NodeId, Vec<Activity>>;

/// Before format 3, other nodes may not know the question, so there is only this node's answer.
pub async fn activity(console: &Console) -> Activities {
    if !console.api.service.format().has(Capability::NodeActivity) {
        return [(NodeId(console.api.frontend.node), console.history.until(now_ms()))].into();
    }
    ask(console, Question::Activity).await
}

/// Before format 5, there is only this node's report.
pub async fn gates(console: &Console) -> Vec<GatesReport> {
    if !console.api.service.format().has(Capability::GateTraffic) {
        return vec![gates_here(console)];
    }
    ask(console, Question::Gates).await.into_values().collect()
}

/// The requests that all nodes have refused for an inbox.
pub async fn refusals(console: &Console, inbox: &Inbox) -> Refusals {
    let mut sum = Refusals::new();
    for (cause, mut refused) in
        ask::<Refusals>(console, Question::Refusals(inbox.clone())).await.into_values().flatten()
    {
        let known = sum.entry(cause).or_default();
        refused.count += known.count;
        if refused.last_wall_ms >= known.last_wall_ms {
            *known = refused;
        } else {
            known.count = refused.count;
        }
    }
    sum
}

/// Failing endpoints, the oldest trouble first. A former leader may still know one: what was tried last counts.
pub async fn failing(console: &Console) -> Vec<FailingEndpoint> {
    let mut all: Vec<FailingEndpoint> =
        ask::<Vec<FailingEndpoint>>(console, Question::Failing).await.into_values().flatten().collect();
    all.sort_by_key(|found| (found.app, found.endpoint, std::cmp::Reverse(found.last_wall_ms)));
    all.dedup_by_key(|found| (found.app, found.endpoint));
    all.sort_by_key(|found| found.since_wall_ms);
    all
}
