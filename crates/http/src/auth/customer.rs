//! Customers' portal tokens. A token is `appsk_` with the token's id, a dot, and a secret. A node keeps only a hash of
//! the secret.

use std::{
    net::IpAddr,
    time::{SystemTime, UNIX_EPOCH},
};

use onceward_core::webhooks::{PortalTokenId, PortalTokenView, TokenHash, WebhookAnswer, WebhookQuery};
use onceward_settings::SecretHash;
use subtle::ConstantTimeEq;
use tokio::time::Instant;

use crate::{
    FrontendState,
    problem::{Code, Problem},
};

pub fn hash_secret(secret: &str) -> TokenHash {
    SecretHash::from_secret(secret.as_bytes()).0
}

/// Returns a portal token's name for the audit log. The prefix is omitted, so that the name isn't mistaken for a leaked
/// token.
pub fn audit_name(id: PortalTokenId) -> String {
    id.to_string().trim_start_matches(PortalTokenId::PREFIX).to_owned()
}

/// Authenticates a portal token. Returns its id and its stored record if it is valid and has not expired.
pub async fn authenticate(
    frontend: &FrontendState,
    text: &str,
    client: IpAddr,
    deadline: Instant,
) -> Result<(PortalTokenId, PortalTokenView), Problem> {
    let wrong = || frontend.authenticator.reject_invalid_token(client);
    let (id, secret) = text.split_once('.').ok_or_else(wrong)?;
    let id = PortalTokenId::parse(id).ok_or_else(wrong)?;
    let found = match frontend.service.webhook_query(WebhookQuery::PortalToken { token: id }, deadline).await? {
        WebhookAnswer::PortalToken(found) if bool::from(found.hash.ct_eq(&hash_secret(secret))) => found,
        _ => return Err(wrong()),
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    if u128::from(found.expires_wall_ms) <= now.as_millis() {
        return Err(Problem::new(Code::Unauthorized, "the token has expired"));
    }
    Ok((id, found))
}
