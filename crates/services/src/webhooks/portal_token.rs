//! Creates portal tokens for customers. [`onceward_http::auth::customer`] defines their format and authenticates them.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use onceward_core::{
    seams::Entropy,
    webhooks::{AppRef, CreatePortalToken, Name, PortalTokenId, WebhookAction},
};
use onceward_http::{
    audit,
    auth::customer::{audit_name, hash_secret},
    problem::Problem,
};
use onceward_shard::OsEntropy;
use tokio::time::Instant;

use super::request::submit_action;
use crate::Services;

/// Generates the random secret part of a new token.
fn generate_secret() -> String {
    BASE64_URL_SAFE_NO_PAD.encode([OsEntropy.nonce(), OsEntropy.nonce()].map(u128::to_le_bytes).concat())
}

/// Creates a token for the portal of one application.
pub async fn create(
    services: &Services,
    owner: AppRef,
    feature_flags: Vec<Name>,
    ttl: Duration,
    deadline: Instant,
) -> Result<String, Problem> {
    let secret = generate_secret();
    let ttl_us = u64::try_from(ttl.as_micros()).unwrap_or(u64::MAX);
    let create = CreatePortalToken { app: owner, hash: hash_secret(&secret), ttl_us, feature_flags };
    let id: PortalTokenId = submit_action(services, WebhookAction::CreatePortalToken(create), None, deadline).await?;
    audit::add_event_detail("link", audit_name(id));
    Ok(format!("{id}.{secret}"))
}
