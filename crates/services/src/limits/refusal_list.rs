//! Collects the keys that were denied in the last 24 hours. Each node remembers only its own denials, so all nodes are
//! queried.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::{
    cluster::NodeId,
    codec,
    limits::{DenialReason, bounds::KEY_BYTES_MAX},
};
use onceward_http::{json::truncate_for_error, problem::Problem};
use onceward_traffic::{REFUSALS_KEPT_MS, REFUSALS_SHOWN, RefusalFilter, RefusalList, RefusalSearch, RefusedKey};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{key_warnings, reset};
use crate::{Services, instant::Instant, now_ms};

/// The prefix of the request to other nodes, which is followed by an encoded [`RefusalSearch`]. No other request between nodes
/// starts with it.
const REQUEST_PREFIX: &[u8] = b"refusals?";
/// The maximum number of limits that a warning lists by name.
const NAMED_LIMITS_MAX: usize = 5;

#[derive(Serialize, Deserialize)]
struct NodeRefusals {
    list: RefusalList,
    started_ms: u64,
}

#[derive(Default, Serialize, ToSchema)]
#[schema(as = Refusals)]
pub struct RefusalsBody {
    /// Up to 200 rows. Real refusals come before a shadow's, and then the latest or the most frequent.
    /// A search for `cus_1` puts `cus_1` and `view:cus_1` before `cus_12`.
    pub data: Vec<RefusedBody>,
    /// A sentence for each reason why the list may lack refusals. It is empty if the list is complete.
    pub incomplete: Vec<String>,
    /// A sentence for each policy that has refused an exempt address, because its keys have more than the address.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The refusals of one key under one limit.
#[derive(Serialize, ToSchema)]
#[schema(as = RefusedKey)]
pub struct RefusedBody {
    /// For a rate without a policy, it is like `=100/min`.
    pub policy: String,
    pub key: String,
    /// The plan of the last refusal. Null for the default.
    pub plan: Option<String>,
    /// The check has named that plan, so an assignment doesn't change it.
    pub names_plan: bool,
    /// The reason of the last refusal: `rate`, `quota`, `slots`, `no_plan`, `banned`, or `unavailable` for an outage.
    /// A shadow also lists the requests that would get an error: `unknown_plan` if they name a plan that it lacks, and
    /// `unreadable` if a gate can't read them for it.
    pub reason: &'static str,
    /// These requests passed, because the policy or the check was a shadow.
    pub shadow: bool,
    /// The refusals since `first_at`, all in the last 24 hours. It may lack some that are older than 23 hours.
    pub count: u64,
    #[schema(value_type = String, format = DateTime)]
    pub first_at: Instant,
    #[schema(value_type = String, format = DateTime)]
    pub last_at: Instant,
}

impl From<RefusedKey> for RefusedBody {
    fn from(refused: RefusedKey) -> RefusedBody {
        let RefusedKey { policy, key, is_shadow, plan, names_plan, reason, count, first_ms, last_ms } = refused;
        let [first_at, last_at] = [first_ms, last_ms].map(Instant::from_wall_ms);
        let reason = reason.map_or("unavailable", DenialReason::as_str);
        RefusedBody { policy, key, plan, names_plan, reason, shadow: is_shadow, count, first_at, last_at }
    }
}

/// Parses the query parameters `policy` and `order`. An empty value means the default.
pub fn parse_filter(policy: &str, order: &str) -> Result<RefusalFilter, Problem> {
    if !["", "latest", "count"].contains(&order) {
        return Err(Problem::invalid("order must be latest or count"));
    }
    Ok(RefusalFilter { policy: reset::parse_policy_filter(policy)?, by_count: order == "count", only_shadow: false })
}

/// Handles a request from another node for this node's refusals. Returns `None` if the request is of another kind.
pub fn handle_peer_request(services: &Services, request: &[u8]) -> Option<Bytes> {
    let search: RefusalSearch = codec::decode(request.strip_prefix(REQUEST_PREFIX)?).ok()?;
    Some(codec::encode(&local_refusals(services, &search)))
}

fn local_refusals(services: &Services, search: &RefusalSearch) -> NodeRefusals {
    NodeRefusals { list: services.traffic.refusals(search, now_ms()), started_ms: services.started_ms }
}

pub async fn collect_refusals(services: &Services, search: &RefusalSearch) -> Result<RefusalsBody, Problem> {
    if search.text.len() > KEY_BYTES_MAX {
        return Err(Problem::invalid(format!("a key has at most {KEY_BYTES_MAX} bytes, and so has the text to find")));
    }
    let (mut sum, mut incomplete) = (RefusalList::default(), Vec::new());
    let mut late_starts = Vec::new();
    for (node, answer) in query_nodes(services, search, &mut incomplete).await {
        if answer.started_ms + REFUSALS_KEPT_MS > now_ms() {
            late_starts.push(format!("node {node} at {}", Instant::from_wall_ms(answer.started_ms)));
        }
        sum.merge(answer.list, search);
    }
    if !late_starts.is_empty() {
        incomplete.push(format!("a node knows no refusal from before its start: {}", late_starts.join(", ")));
    }
    if let Some(&latest) = sum.forgotten.values().max() {
        let mut names =
            Vec::from_iter(sum.forgotten.keys().take(NAMED_LIMITS_MAX).map(|it| it.trim_start_matches('=')));
        names.extend((sum.forgotten.len() > NAMED_LIMITS_MAX).then_some("others"));
        let (names, latest) = (names.join(", "), Instant::from_wall_ms(latest));
        incomplete.push(format!("too many keys were refused under {names}, so some up to {latest} are forgotten"));
    }
    if let Some(latest) = sum.limits_forgotten_ms.map(Instant::from_wall_ms) {
        incomplete.push(format!("too many limits have refused keys, so some up to {latest} are forgotten"));
    }
    if sum.has_more {
        incomplete.push(format!("more than {REFUSALS_SHOWN} rows match, so search for a part of a key"));
    }
    let is_unknown = |name: &&String| !name.contains('/') && services.node.cached_policy(name).is_none();
    if let Some(name) = search.selection.policy.as_ref().filter(is_unknown).filter(|_| sum.rows.is_empty()) {
        return Err(Problem::not_found(format!("there is no policy {:?}", truncate_for_error(name))));
    }
    let missed = |row: &RefusedKey| {
        key_warnings::missed_exemption_warning(&*services.node.cached_policy(&row.policy)?, &row.key)
    };
    let by_policy = BTreeMap::from_iter(sum.rows.iter().filter_map(|row| Some((&row.policy, missed(row)?))));
    let warnings = by_policy.into_values().collect();
    Ok(RefusalsBody { data: sum.rows.into_iter().map(RefusedBody::from).collect(), incomplete, warnings })
}

/// Returns the response of each node, and adds a sentence to `incomplete` for those that are missing.
async fn query_nodes(
    services: &Services,
    search: &RefusalSearch,
    incomplete: &mut Vec<String>,
) -> BTreeMap<NodeId, NodeRefusals> {
    let request = Bytes::from([REQUEST_PREFIX, &codec::encode(search)[..]].concat());
    let (answers, status) = tokio::join!(services.node.query_all_nodes(request), services.node.cluster_status(false));
    let answers = BTreeMap::from_iter(answers.iter().filter_map(|(node, it)| Some((*node, codec::decode(it).ok()?))));
    let unresponsive = status.nodes.iter().filter(|node| !answers.contains_key(&node.id));
    incomplete.extend(unresponsive.map(|node| format!("node {} did not answer", node.id)));
    answers
}

/// Returns whether a limit has refused exactly this key in the last day.
pub async fn has_refused(services: &Services, policy: &str, key: &str) -> bool {
    let selection = RefusalFilter { policy: Some(policy.to_owned()), ..RefusalFilter::default() };
    let found = collect_refusals(services, &RefusalSearch { text: key.to_owned(), only_parts: true, selection }).await;
    found.is_ok_and(|found| found.data.iter().any(|row| row.key == key))
}
