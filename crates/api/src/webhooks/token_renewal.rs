//! Lets a test message renew a refused OAuth token at once, because that is how a customer checks a repair.
//!
//! Its delivery looks like any other, so the nodes are told before it is published.

use bytes::Bytes;
use onceward_core::{
    codec,
    webhooks::{AppRef, AppView, EndpointKey, EndpointRef, EndpointView, WebhookQuery},
};
use onceward_http::problem::Problem;
use tokio::time::Instant;

use super::call::ask;
use crate::App;

/// The message to the nodes is this and an endpoint. A node of an older release ignores it.
const ALLOW: &[u8] = b"renew token!";

pub(super) async fn allow(app: &App, owner: &AppRef, endpoint: &EndpointRef, until: Instant) -> Result<(), Problem> {
    let query = WebhookQuery::Endpoint { app: owner.clone(), endpoint: endpoint.clone() };
    let endpoint: EndpointView = ask(app, query, until).await?;
    if endpoint.spec.options.oauth.is_some() {
        let owner: AppView = ask(app, WebhookQuery::App { app: owner.clone() }, until).await?;
        let key = codec::encode(&EndpointKey { app: owner.id, endpoint: endpoint.id });
        app.service.ask_all([ALLOW, &key[..]].concat().into()).await;
    }
    Ok(())
}

/// Returns this node's answer, if the message is the one of this module.
pub fn answer(app: &App, message: &[u8]) -> Option<Bytes> {
    app.dispatch.get()?.end_token_cooldown(codec::decode(message.strip_prefix(ALLOW)?).ok()?);
    Some(Bytes::new())
}
