//! Fetches and caches the access tokens of endpoints that use OAuth 2, with the client credentials grant of RFC 6749.
//!
//! All attempts to an endpoint share one token, and one request for it. Tokens are only in this node's memory, so a new
//! leader fetches its own.
//!
//! A token that the receiver rejects is renewed. Token servers meter the tokens that they issue, so a
//! [`RenewalCooldown`] follows, unless the receiver accepts the new token.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, Shared};
use onceward_core::webhooks::{EndpointKey, OAuth, bounds::RESPONSE_BYTES_MAX, origin};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;
use url::form_urlencoded;

use crate::{
    bounds::{TOKEN_COOLDOWN, TOKEN_LIFE_DEFAULT, TOKEN_LIFE_MAX, TOKEN_MARGIN_MAX, TOKENS_MAX},
    failure::AttemptFailure,
    sender::{AttemptResponse, TokenRequest, WebhookClient, truncated_text},
};

const FORBIDDEN: u16 = 403;
const MASK: &str = "****";
/// The shortest alphanumeric part of a token that counts as a leak if a response contains it. A shorter one may be an
/// ordinary word.
const LEAKED_RUN_MIN: usize = 8;
const ERROR_CHARS_MAX: usize = 64;

/// The credentials and parameters with which an OAuth token is requested. A cached token is used only while all of them
/// stay the same.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct OAuthGrant {
    client: OAuth,
    /// The decrypted client secret.
    secret: Bytes,
    receiver_origin: String,
}

pub(crate) struct AccessToken {
    value: String,
    renew_at: Instant,
}

type TokenFetch = Shared<BoxFuture<'static, Result<Arc<AccessToken>, TokenFetchError>>>;

/// The reason why the token URL returned no token, and its `Retry-After`.
#[derive(Clone)]
pub(crate) struct TokenFetchError {
    pub failure: AttemptFailure,
    pub retry_after: Option<Duration>,
}

/// The facts about an attempt that can allow it to renew a rejected token during a [`RenewalCooldown`].
#[derive(Clone, Copy)]
pub(crate) struct RenewalContext {
    /// The time of the endpoint's last edit.
    pub edited_wall_ms: u64,
    /// When a user requested this attempt, if it is a manual one.
    pub asked_at: Option<Instant>,
}

/// The period after a token renewal during which a rejected token is not renewed again.
struct RenewalCooldown {
    since: Instant,
    /// The HTTP status that caused the renewal.
    status: u16,
    edited_wall_ms: u64,
}

impl RenewalCooldown {
    fn blocks_renewal(&self, status: u16, RenewalContext { edited_wall_ms, asked_at }: RenewalContext) -> bool {
        // A 403 may have been about one message, but a 401 is about the token.
        let is_revoked = self.status == FORBIDDEN && status != FORBIDDEN;
        let is_lifted =
            is_revoked || edited_wall_ms != self.edited_wall_ms || asked_at.is_some_and(|at| at > self.since);
        self.since.elapsed() < TOKEN_COOLDOWN && !is_lifted
    }
}

struct CachedToken {
    grant: OAuthGrant,
    fetch: TokenFetch,
    cooldown: Option<RenewalCooldown>,
}

impl CachedToken {
    /// Returns whether the token is still being fetched, or is not yet due for renewal.
    fn is_usable(&self) -> bool {
        self.fetch.peek().is_none_or(|ended| ended.as_ref().is_ok_and(|token| Instant::now() < token.renew_at))
    }

    fn holds_token(&self, token: &Arc<AccessToken>) -> bool {
        matches!(self.fetch.peek(), Some(Ok(own)) if Arc::ptr_eq(own, token))
    }
}

#[derive(Default)]
pub(crate) struct OAuthTokenCache(Mutex<BTreeMap<EndpointKey, CachedToken>>);

impl OAuthTokenCache {
    /// Returns the endpoint's token, fetching one if none is cached or it is due for renewal. `refused` is a token that
    /// the receiver has rejected, with the status. That same token is returned during a cooldown, or if the renewal
    /// after a 403 fails.
    pub(crate) async fn get(
        &self,
        sender: &Arc<dyn WebhookClient>,
        (endpoint, grant): (EndpointKey, &OAuthGrant),
        refused: Option<(&Arc<AccessToken>, u16, RenewalContext)>,
    ) -> Result<Arc<AccessToken>, TokenFetchError> {
        let start_fetch = |fallback: Option<Arc<AccessToken>>| {
            let fetch = grant.clone().fetch(sender.clone(), endpoint);
            let fetch = fetch.map(|fetched| fetched.or_else(|why| fallback.ok_or(why))).boxed().shared();
            // Spawn the request, so that it completes or times out even if all attempts that wait for it are dropped.
            tokio::spawn(fetch.clone().map(drop));
            fetch
        };
        let mut replaced = None;
        let fetch = {
            let mut all = self.0.lock();
            if all.get(&endpoint).is_none_or(|cached| cached.grant != *grant) {
                evict_if_full(&mut all);
                all.insert(endpoint, CachedToken { grant: grant.clone(), fetch: start_fetch(None), cooldown: None });
            }
            let cached = all.get_mut(&endpoint).expect("it was just inserted");
            let may_renew = |&(token, status, renewal): &(&Arc<AccessToken>, u16, RenewalContext)| {
                cached.holds_token(token)
                    && cached.cooldown.as_ref().is_none_or(|it| !it.blocks_renewal(status, renewal))
            };
            if let Some((token, status, renewal)) = refused.filter(may_renew) {
                cached.cooldown =
                    Some(RenewalCooldown { since: Instant::now(), status, edited_wall_ms: renewal.edited_wall_ms });
                replaced = Some(token);
                // A 403 may concern only one message, so keep the old token in case the renewal fails.
                cached.fetch = start_fetch((status == FORBIDDEN).then(|| token.clone()));
            } else if !cached.is_usable() {
                cached.fetch = start_fetch(None);
            }
            cached.fetch.clone()
        };
        let token = fetch.await?;
        // The renewal failed, so no token was issued and no cooldown is needed.
        if replaced.is_some_and(|replaced| Arc::ptr_eq(replaced, &token)) {
            self.end_cooldown(endpoint);
        }
        Ok(token)
    }

    /// Ends the endpoint's cooldown, so that the next rejection renews its token.
    pub(crate) fn end_cooldown(&self, endpoint: EndpointKey) {
        if let Some(cached) = self.0.lock().get_mut(&endpoint) {
            cached.cooldown = None;
        }
    }
}

fn evict_if_full(all: &mut BTreeMap<EndpointKey, CachedToken>) {
    if all.len() >= TOKENS_MAX {
        all.retain(|_, cached| cached.is_usable());
        // Evict down to three quarters, so that the next insertions don't repeat this scan.
        while all.len() > TOKENS_MAX / 4 * 3 {
            all.pop_first();
        }
    }
}

impl OAuthGrant {
    pub(crate) fn new(client: &OAuth, secret: Bytes, receiver_url: &str) -> OAuthGrant {
        OAuthGrant { client: client.clone(), secret, receiver_origin: origin(receiver_url).to_owned() }
    }

    async fn fetch(
        self,
        sender: Arc<dyn WebhookClient>,
        endpoint: EndpointKey,
    ) -> Result<Arc<AccessToken>, TokenFetchError> {
        let (began, secret) = (Instant::now(), String::from_utf8_lossy(&self.secret));
        let OAuth { token_url, client_id, authenticates_in_body, scopes, audience, resource, .. } = &self.client;
        let mut fields = vec![("grant_type", "client_credentials".to_owned())];
        fields.extend((!scopes.is_empty()).then(|| ("scope", scopes.join(" "))));
        fields.extend(audience.clone().map(|audience| ("audience", audience)));
        fields.extend(resource.clone().map(|resource| ("resource", resource)));
        let authorization = if *authenticates_in_body {
            fields.extend([("client_id", client_id.clone()), ("client_secret", secret.to_string())]);
            None
        } else {
            let [id, secret] =
                [client_id.as_bytes(), &self.secret].map(|it| String::from_iter(form_urlencoded::byte_serialize(it)));
            Some(format!("Basic {}", BASE64_STANDARD.encode(format!("{id}:{secret}"))))
        };
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish().into();
        let request = TokenRequest { app: endpoint.app, url: token_url, authorization, form };
        let response = sender.request_token(&request).await;
        let retry_after = response.retry_after;
        let token = AccessToken::from_response(response, began, &secret).map(Arc::new);
        token.map_err(|why| TokenFetchError { failure: AttemptFailure::Token(why), retry_after })
    }
}

impl AccessToken {
    /// Parses the response of a token URL. An error message reveals only the response's status and its `error` field.
    fn from_response(response: AttemptResponse, asked_at: Instant, secret: &str) -> Result<AccessToken, String> {
        if let Some(failure) = response.failure {
            return Err(failure.to_string());
        }
        let (status, body) = (response.status, serde_json::from_str::<Value>(&response.body).unwrap_or_default());
        let is_printable = |text: &&str| !text.is_empty() && text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        let value = body["access_token"].as_str().filter(is_printable);
        let Some(value) = value.filter(|_| (200..300).contains(&status)) else {
            // Show only a plain code like `invalid_client`. Anything else may echo the request, including the secret.
            let is_code = |text: &&str| {
                (1..=ERROR_CHARS_MAX).contains(&text.len())
                    && text.bytes().all(|it| it.is_ascii_alphabetic() || it == b'_')
            };
            return Err(match body["error"].as_str().filter(is_code) {
                Some(error) => format!("it answered {status} with the error {}", error.replace(secret, MASK)),
                None if response.truncated => format!("it answered {status} with more than {RESPONSE_BYTES_MAX} bytes"),
                None => format!("it answered {status} without an access_token"),
            });
        };
        // Some servers write the number as a string.
        let life_s = body["expires_in"].as_f64().or_else(|| body["expires_in"].as_str()?.parse().ok());
        let life = life_s.and_then(|it| Duration::try_from_secs_f64(it).ok()).filter(|it| !it.is_zero());
        let life = life.unwrap_or(TOKEN_LIFE_DEFAULT).min(TOKEN_LIFE_MAX);
        let renew_at = asked_at + life - (life / 10).min(TOKEN_MARGIN_MAX);
        Ok(AccessToken { value: value.to_owned(), renew_at })
    }

    pub(crate) fn authorization_header(&self) -> String {
        format!("Bearer {}", self.value)
    }

    /// Masks the token in a response that echoes it. The token may also appear escaped for JSON, HTML or a URL, which
    /// leaves its longest alphanumeric run intact. If the body still contains that run, the whole body is masked.
    pub(crate) fn mask_in_response(&self, response: &mut AttemptResponse) {
        let body = response.body.replace(&self.value, MASK);
        let run = self.value.split(|char: char| !char.is_ascii_alphanumeric()).max_by_key(|run| run.len());
        let is_escaped = run.is_some_and(|run| run.len() >= LEAKED_RUN_MIN && body.contains(run));
        let (body, is_cut) = truncated_text(if is_escaped { MASK } else { &body }.as_bytes());
        (response.body, response.truncated) = (body, response.truncated || is_cut);
    }
}
