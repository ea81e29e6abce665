//! Verifies a Standard Webhook, and runs a handler once for its id.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use hmac::{Hmac, KeyInit, Mac};
use reqwest::header::HeaderMap;
use serde::de::DeserializeOwned;
use serde_json::json;
use sha2::Sha256;

use crate::{Begin, Error, OnLeaseExpiry, Onceward, StoredResponse, attempts::RENEW_MAX, new_id};

/// How far a webhook's timestamp may be from our clock. The specification recommends five minutes.
const TOLERANCE_S: u64 = 300;
/// How long a handled id is remembered. A user can make the sender redeliver a webhook weeks later.
const TTL: Duration = Duration::from_secs(30 * 86_400);

/// A request from a sender of Standard Webhooks.
#[derive(Clone, Copy)]
pub struct Webhook<'w> {
    secrets: &'w [&'w str],
    headers: &'w HeaderMap,
    body: &'w [u8],
    lease: Duration,
    renew_for: Duration,
}

/// The error of [`Onceward::handle_webhook`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WebhookError<E> {
    /// The request is not signed with one of the secrets, or is too old. Respond with 401.
    #[error("{0}")]
    Unverified(&'static str),
    #[error("a secret must be base64, with or without whsec_ before it")]
    Secret,
    #[error("the body is not the expected JSON: {0}")]
    Body(serde_json::Error),
    /// The handler failed. The sender's retry runs it again.
    #[error("the handler failed: {0}")]
    Handler(E),
    #[error(transparent)]
    Onceward(#[from] Error),
}

/// Shows no secret and no signature.
impl fmt::Debug for Webhook<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhook").field("body_bytes", &self.body.len()).finish_non_exhaustive()
    }
}

impl<'w> Webhook<'w> {
    /// Wraps a received request. Pass several secrets during a rotation. `body` must be the raw bytes as they arrived.
    pub fn new(secrets: &'w [&'w str], headers: &'w HeaderMap, body: &'w [u8]) -> Webhook<'w> {
        Webhook { secrets, headers, body, lease: Duration::from_secs(30), renew_for: RENEW_MAX }
    }

    /// Sets how long a retry has to wait if this process dies while the handler runs. Default: 30 s.
    pub fn lease(self, lease: Duration) -> Webhook<'w> {
        Webhook { lease, ..self }
    }

    /// Sets how long the lease is renewed. After that, the lease of a hung handler expires, and a retry runs the
    /// handler again. Default: ten minutes.
    pub fn renew_for(self, renew_for: Duration) -> Webhook<'w> {
        Webhook { renew_for, ..self }
    }

    /// Returns the type of an event that Onceward has sent. The signature doesn't cover it.
    pub fn event_type(self) -> Option<&'w str> {
        self.headers.get("onceward-event-type")?.to_str().ok()
    }

    fn verified_id<E>(self) -> Result<&'w str, WebhookError<E>> {
        let decode =
            |text: &str| BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok().filter(|it| !it.is_empty());
        let key =
            |secret: &&str| Hmac::<Sha256>::new_from_slice(&decode(secret.trim().trim_start_matches("whsec_"))?).ok();
        let keys: Vec<_> = self.secrets.iter().map(key).collect::<Option<_>>().ok_or(WebhookError::Secret)?;
        if self.headers.contains_key("webhook-challenge") {
            return Err(WebhookError::Unverified(
                "the request has a webhook-challenge, so it is no event; respond to that first",
            ));
        }
        let prefix = if self.headers.contains_key("webhook-id") { "webhook" } else { "svix" };
        let header = |name| self.headers.get(format!("{prefix}-{name}"))?.to_str().ok().filter(|it| !it.is_empty());
        let [Some(id), Some(timestamp), Some(list)] = ["id", "timestamp", "signature"].map(header) else {
            return Err(WebhookError::Unverified(
                "the request lacks webhook-id, webhook-timestamp or webhook-signature",
            ));
        };
        let signatures: Vec<_> = list.split(' ').filter_map(|entry| decode(entry.strip_prefix("v1,")?)).collect();
        let fits = |key: Hmac<Sha256>| {
            let signed = key.chain_update(format!("{id}.{timestamp}.")).chain_update(self.body);
            signatures.iter().any(|signature| signed.clone().verify_slice(signature).is_ok())
        };
        if !keys.into_iter().any(fits) {
            return Err(WebhookError::Unverified("the signature doesn't fit the secret"));
        }
        let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        match timestamp.parse::<u64>() {
            Ok(at_s) if at_s.abs_diff(now_s) <= TOLERANCE_S => Ok(id),
            _ => Err(WebhookError::Unverified(
                "the signature is right, but its time is more than five minutes from this clock",
            )),
        }
    }
}

impl Onceward {
    /// Verifies a Standard Webhook, and calls `handler` with its JSON unless a handler has already succeeded for its
    /// id. Returns whether the handler ran.
    ///
    /// `sender` keeps the ids of several senders apart. If the handler fails or this process dies, the sender's retry
    /// runs it again.
    pub async fn handle_webhook<T, E, W>(
        &self,
        sender: &str,
        webhook: Webhook<'_>,
        handler: impl FnOnce(T) -> W,
    ) -> Result<bool, WebhookError<E>>
    where
        T: DeserializeOwned,
        W: Future<Output = Result<(), E>>,
    {
        let (key, attempt_id, on_lease_expiry) = (webhook.verified_id()?, &new_id(), OnLeaseExpiry::Takeover);
        let event = serde_json::from_slice(webhook.body).map_err(WebhookError::Body)?;
        let begin = Begin {
            account: sender,
            key,
            fingerprint: "-",
            attempt_id,
            lease: webhook.lease,
            ttl: TTL,
            on_lease_expiry,
        };
        let answer = self.acquire(&begin, Duration::MAX).await?;
        let held = match answer.status {
            201 => self.to_held_key(&begin, answer.token()?),
            200 => return Ok(false),
            _ => return Err(answer.to_error().into()),
        };
        let mut renewal = held.spawn_lease_renewal(&begin, Some(webhook.renew_for));
        let handled = handler(event).await;
        renewal.keep_lease();
        if let Err(error) = handled {
            held.abandon().await;
            return Err(WebhookError::Handler(error));
        }
        // Even if a retry has taken the key over, this handler has run, so return `true`.
        held.complete(json!(StoredResponse::new(200, "application/json", "null".to_owned())), Vec::new()).await?;
        Ok(true)
    }
}
