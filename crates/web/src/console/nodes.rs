//! The queries that a console sends to all nodes, including its own, and how each node responds to them.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use maud::{Markup, html};
use onceward_core::{cluster::NodeId, codec, webhooks::QualifiedInboxName};
use onceward_dispatch::{DispatchService, FailingEndpoint, InboxBacklog};
use onceward_gates::{
    receiving::inboxes::{RejectionsByCause, VerificationStats},
    traffic::CountsByRoute,
};
use onceward_services::{limits::refusal_list, now_ms, webhooks::token_renewal};
use onceward_traffic::{CheckCounts, HourReport, LiveReport};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{sync::Mutex, time::Instant};

use super::{Console, history::Activity};
use crate::{
    page::ui::{self, Tone},
    slowed_endpoints,
};

/// How long the nodes' responses are cached, so that the load doesn't grow with the number of viewers.
pub const CACHE_TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
enum NodeQuery {
    /// Requests the current traffic, as a [`Now`].
    Now,
    /// Requests the totals of each policy in the last hour.
    Policies,
    /// Requests one policy's last hour, as an [`HourReport`].
    Policy(String),
    /// Requests a [`NodeReport`].
    Node,
    /// Requests a list of [`FailingEndpoint`].
    Failing,
    /// Requests a list of [`Activity`].
    Activity,
    /// Requests the [`Refusals`] of an inbox.
    Refusals(QualifiedInboxName),
    /// Requests a [`GatesReport`].
    Gates,
}

/// One node's statistics of gate routes and inboxes.
#[derive(Debug, Serialize, Deserialize)]
pub struct GatesReport {
    pub last_hour: CountsByRoute,
    pub verifications: Vec<VerificationStats>,
    pub backlogs: Vec<InboxBacklog>,
}

/// One node's status: its disk, its queues and its replicas.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodeReport {
    pub disk_free_bytes: Option<u64>,
    pub disk_is_low: bool,
    pub log_bytes: u64,
    pub data_bytes: u64,
    /// The number of commands that are waiting for a log entry.
    pub commands_queued: u64,
    /// The number of webhook deliveries in flight.
    pub in_flight: u64,
    pub expiry_late_s: u64,
    pub replicas: Vec<ReplicaReport>,
}

/// The state of a node's replica of one shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub shard: u16,
    pub leader: Option<u16>,
    pub term: Option<u64>,
    pub last_log_index: u64,
    pub applied_index: u64,
}

type NodeResponses = Arc<BTreeMap<NodeId, Bytes>>;

/// A cache of the nodes' responses from the last second, keyed by the encoded query.
#[derive(Debug, Default)]
pub struct ResponseCache(Mutex<HashMap<Bytes, (Instant, NodeResponses)>>);

/// Returns this node's response to a console's query. It is empty if the query is unknown.
pub fn handle_query(console: &Console, query: &[u8]) -> Bytes {
    let answerers =
        [refusal_list::handle_peer_request, slowed_endpoints::handle_peer_request, token_renewal::handle_peer_request];
    if let Some(answer) = answerers.into_iter().find_map(|answer| answer(&console.services, query)) {
        return answer;
    }
    match codec::decode(query) {
        _ if query == onceward_gates::HAS_GATE_PORT => vec![console.gateway.has_listener().into()].into(),
        Ok(NodeQuery::Now) => codec::encode(&console.services.traffic.live_report(now_ms())),
        Ok(NodeQuery::Policies) => codec::encode(&console.services.traffic.policies(now_ms())),
        Ok(NodeQuery::Policy(name)) => codec::encode(&console.services.traffic.hour_report(&name, now_ms())),
        Ok(NodeQuery::Node) => codec::encode(&local_node_report(console)),
        Ok(NodeQuery::Failing) => codec::encode(&local_failing_endpoints(console)),
        Ok(NodeQuery::Activity) => codec::encode(&console.history.finished_slots(now_ms())),
        Ok(NodeQuery::Refusals(inbox)) => codec::encode(&console.gateway.inboxes.refusals(&inbox)),
        Ok(NodeQuery::Gates) => codec::encode(&local_gates_report(console)),
        Err(_) => Bytes::new(),
    }
}

fn local_node_report(console: &Console) -> NodeReport {
    let stats = console.services.node.stats();
    let replicas = console.services.node.shard_statuses().into_iter().filter(|shard| shard.term.is_some());
    NodeReport {
        disk_free_bytes: stats.disk_free_bytes,
        disk_is_low: stats.disk_is_low,
        log_bytes: stats.log_kept_bytes,
        data_bytes: stats.store.families.iter().map(|family| family.live_bytes).sum(),
        commands_queued: stats.commands_queued,
        in_flight: console.services.dispatch_stats().in_flight,
        expiry_late_s: stats.expiry_late.as_secs(),
        replicas: replicas
            .map(|shard| ReplicaReport {
                shard: shard.id.0,
                leader: shard.leader.map(|leader| leader.0),
                term: shard.term,
                last_log_index: shard.last_log_index.unwrap_or(0),
                applied_index: shard.applied_index.unwrap_or(0),
            })
            .collect(),
    }
}

fn local_gates_report(console: &Console) -> GatesReport {
    GatesReport {
        last_hour: console.gateway.traffic.last_hour(console.services.clock.wall_ms()),
        verifications: console.gateway.inboxes.verification_stats(),
        backlogs: console.services.dispatch_stats().backlogs,
    }
}

/// Returns all failing endpoints that this node knows. The list isn't truncated, because any number of them may have
/// been deleted since.
fn local_failing_endpoints(console: &Console) -> Vec<FailingEndpoint> {
    console.services.dispatch.get().map(DispatchService::failing_endpoints).unwrap_or_default()
}

async fn query_all_nodes<T: DeserializeOwned>(console: &Console, query: NodeQuery) -> BTreeMap<NodeId, T> {
    let query = codec::encode(&query);
    let mut asked = console.response_cache.0.lock().await;
    asked.retain(|_, (at, _)| at.elapsed() < CACHE_TTL);
    let responses = match asked.get(&query) {
        Some((_, responses)) => responses.clone(),
        None => {
            let responses = Arc::new(console.services.node.query_all_nodes(query.clone()).await);
            asked.insert(query, (Instant::now(), responses.clone()));
            responses
        }
    };
    drop(asked);
    // Skip responses that can't be decoded, which a node of another version may send.
    responses.iter().filter_map(|(node, answer)| Some((*node, codec::decode(answer).ok()?))).collect()
}

/// Puts a notice before content with figures from all nodes, if some don't answer.
pub async fn with_missing_nodes(console: &Console, content: Markup) -> Markup {
    let status = console.services.node.cluster_status(false).await;
    let missing = Vec::from_iter(status.nodes.iter().filter(|node| !node.reachable).map(|node| node.id.0.to_string()));
    let (nodes, verb) = if missing.len() == 1 { ("node", "doesn't") } else { ("nodes", "don't") };
    let text = format!("The counts of traffic lack those of {nodes} {}, which {verb} answer.", missing.join(", "));
    html! { @if !missing.is_empty() { (ui::notice(Tone::Warning, text)) } (content) }
}

pub async fn query_live_report(console: &Console) -> LiveReport {
    let mut sum = LiveReport::default();
    query_all_nodes::<LiveReport>(console, NodeQuery::Now).await.into_values().for_each(|now| sum.merge(now));
    sum
}

/// Returns the check counts of each policy in the last hour, summed over all nodes.
pub async fn query_policy_check_counts(console: &Console) -> BTreeMap<String, CheckCounts> {
    let mut sum: BTreeMap<String, CheckCounts> = BTreeMap::new();
    for (name, tally) in
        query_all_nodes::<BTreeMap<String, CheckCounts>>(console, NodeQuery::Policies).await.into_values().flatten()
    {
        let known = sum.entry(name).or_default();
        *known = [*known, tally].into_iter().sum();
    }
    sum
}

pub async fn query_policy_hour_report(console: &Console, policy: &str) -> HourReport {
    let mut hours = query_all_nodes::<HourReport>(console, NodeQuery::Policy(policy.to_owned())).await.into_values();
    let mut sum = hours.next().unwrap_or_default();
    hours.for_each(|hour| sum.merge(hour));
    sum
}

pub async fn query_node_reports(console: &Console) -> BTreeMap<NodeId, NodeReport> {
    query_all_nodes(console, NodeQuery::Node).await
}

/// The recent activity of each node, by time slot.
pub type ActivityByNode = BTreeMap<NodeId, Vec<Activity>>;

/// Returns each node's recent activity.
pub async fn query_activity(console: &Console) -> ActivityByNode {
    query_all_nodes(console, NodeQuery::Activity).await
}

/// Returns each node's gate statistics.
pub async fn query_gate_reports(console: &Console) -> Vec<GatesReport> {
    query_all_nodes(console, NodeQuery::Gates).await.into_values().collect()
}

/// Returns the requests that were refused for an inbox, summed over all nodes.
pub async fn query_inbox_rejections(console: &Console, inbox: &QualifiedInboxName) -> RejectionsByCause {
    let mut sum = RejectionsByCause::new();
    for (cause, mut refused) in
        query_all_nodes::<RejectionsByCause>(console, NodeQuery::Refusals(inbox.clone())).await.into_values().flatten()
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

/// Returns the failing endpoints, longest failing first. If a previous leader still reports one too, the report with
/// the latest attempt wins.
pub async fn query_failing_endpoints(console: &Console) -> Vec<FailingEndpoint> {
    let mut all: Vec<FailingEndpoint> =
        query_all_nodes::<Vec<FailingEndpoint>>(console, NodeQuery::Failing).await.into_values().flatten().collect();
    all.sort_by_key(|found| (found.app, found.endpoint, std::cmp::Reverse(found.last_wall_ms)));
    all.dedup_by_key(|found| (found.app, found.endpoint));
    all.sort_by_key(|found| found.since_wall_ms);
    all
}
