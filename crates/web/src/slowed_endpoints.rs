//! Finds the endpoints whose receivers have lately responded with 429. Only the node
//! that delivers to an endpoint knows that, so the portal and the console query all nodes.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::{
    codec,
    webhooks::{AppId, EndpointKey},
};
use onceward_dispatch::{DispatchService, SlowedEndpoint};
use onceward_services::Services;

use crate::page::text::format_decimal;

/// The prefix of the request to other nodes, which is followed by an optional application id.
const REQUEST_PREFIX: &[u8] = b"paced?";
/// The most endpoints in one node's response.
const ENDPOINTS_PER_NODE_MAX: usize = 1_000;

/// Returns this node's response if the request is for throttled endpoints, and otherwise `None`.
pub fn handle_peer_request(services: &Services, request: &[u8]) -> Option<Bytes> {
    let owner: Option<AppId> = codec::decode(request.strip_prefix(REQUEST_PREFIX)?).ok()?;
    let mut slowed = services.dispatch.get().map(DispatchService::slowed_endpoints).unwrap_or_default();
    slowed.retain(|it| owner.is_none_or(|owner| it.endpoint.app == owner));
    slowed.sort_by_key(|it| it.endpoint);
    slowed.truncate(ENDPOINTS_PER_NODE_MAX);
    Some(codec::encode(&slowed))
}

/// Returns the throttled endpoints of one application, or of all. The rates of several nodes are summed, because they
/// all deliver to an operational endpoint.
pub async fn query_throttled_endpoints(
    services: &Services,
    owner: Option<AppId>,
) -> BTreeMap<EndpointKey, SlowedEndpoint> {
    let responses = services.node.query_all_nodes([REQUEST_PREFIX, &codec::encode(&owner)[..]].concat().into()).await;
    let mut all = BTreeMap::new();
    for slowed in responses.values().filter_map(|it| codec::decode::<Vec<SlowedEndpoint>>(it).ok()).flatten() {
        let sum = all.entry(slowed.endpoint).or_insert(SlowedEndpoint { per_second: 0.0, ..slowed });
        sum.per_second += slowed.per_second;
    }
    all
}

/// Describes the pace of early retries, like "0.7 a second".
pub fn describe_pace(slowed: &SlowedEndpoint) -> String {
    format!("{} a second", format_decimal(slowed.per_second))
}
