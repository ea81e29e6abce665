//! Lets a test message renew a rejected OAuth token without waiting for the cooldown, because that is how a customer
//! verifies a fix.
//!
//! The test message's delivery looks like any other, so all nodes are notified before it is published.

use bytes::Bytes;
use onceward_core::{
    codec,
    webhooks::{AppRef, AppView, EndpointKey, EndpointRef, EndpointView, WebhookQuery},
};
use onceward_http::problem::Problem;
use tokio::time::Instant;

use super::request::run_query;
use crate::Services;

/// The prefix of the notification to the nodes, which is followed by the encoded endpoint.
const NOTIFICATION_PREFIX: &[u8] = b"renew token!";

pub(super) async fn allow_renewal(
    services: &Services,
    owner: &AppRef,
    endpoint: &EndpointRef,
    until: Instant,
) -> Result<(), Problem> {
    let query = WebhookQuery::Endpoint { app: owner.clone(), endpoint: endpoint.clone() };
    let endpoint: EndpointView = run_query(services, query, until).await?;
    if endpoint.spec.options.oauth.is_some() {
        let owner: AppView = run_query(services, WebhookQuery::App { app: owner.clone() }, until).await?;
        let key = codec::encode(&EndpointKey { app: owner.id, endpoint: endpoint.id });
        services.node.query_all_nodes([NOTIFICATION_PREFIX, &key[..]].concat().into()).await;
    }
    Ok(())
}

/// Handles a renewal notification from a node. Returns `None` if the message is of another kind.
pub fn handle_peer_request(services: &Services, message: &[u8]) -> Option<Bytes> {
    services.dispatch.get()?.end_token_cooldown(codec::decode(message.strip_prefix(NOTIFICATION_PREFIX)?).ok()?);
    Some(Bytes::new())
}
