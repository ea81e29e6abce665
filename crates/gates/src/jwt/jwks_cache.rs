//! Fetches and caches the JWK Sets that gates refer to by URL. A fetch runs in its own task, and only tokens with an
//! unknown key wait for it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header},
};
use http_body_util::{BodyExt, Limited};
use jsonwebtoken::Header;
use parking_lot::Mutex;
use tokio::{
    sync::OwnedMutexGuard,
    task::JoinHandle,
    time::{Instant, timeout},
};
use tracing::warn;
use url::Url;

use super::keys::KeySet;
use crate::upstreams::{UpstreamClient, UpstreamTarget, build_request, connections::UpstreamResponse};

/// Keys are fetched again after this time, so that a key that was withdrawn stops working.
const FETCH_EVERY: Duration = Duration::from_secs(600);
/// The shortest interval between fetches that a token with an unknown key causes. The key may be new, but anyone can
/// send such tokens.
const UNKNOWN_KEY_BACKOFF: Duration = Duration::from_secs(10);
/// The backoff after a failed fetch. It is the time after which clients that got a 503 retry.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request waits for a fetch, which then continues in the background.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);
const REDIRECTS_MAX: usize = 5;
const KEYS_BYTES_MAX: usize = 256 * 1024;
const USER_AGENT: &str = concat!("onceward/", env!("CARGO_PKG_VERSION"));

pub struct JwksCache {
    upstreams: Arc<UpstreamClient>,
    by_url: Mutex<HashMap<String, Arc<JwksEntry>>>,
}

#[derive(Default)]
struct JwksEntry {
    state: Mutex<LastFetch>,
    /// Held by the task that is fetching, so that only one fetch runs at a time.
    fetching: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone, Default)]
struct LastFetch {
    /// The keys of the last successful fetch.
    keys: Arc<KeySet>,
    /// When the last fetch ended.
    at: Option<Instant>,
    has_failed: bool,
}

impl JwksEntry {
    fn state(&self) -> LastFetch {
        self.state.lock().clone()
    }
}

impl LastFetch {
    fn is_due(&self, after_success: Duration, after_failure: Duration) -> bool {
        self.at.is_none_or(|at| at.elapsed() >= if self.has_failed { after_failure } else { after_success })
    }
}

impl JwksCache {
    pub fn new(upstreams: Arc<UpstreamClient>) -> JwksCache {
        JwksCache { upstreams, by_url: Mutex::default() }
    }

    /// Returns the key set for a token with this header, fetching it if necessary. Returns `None` if the token's key is
    /// unknown and the set can't be fetched.
    pub async fn get(&self, url: &str, header: &Header) -> Option<Arc<KeySet>> {
        let source = self.by_url.lock().entry(url.to_owned()).or_default().clone();
        let has_key = |state: &LastFetch| state.keys.candidates_for(header).next().is_some();
        let state = source.state();
        if has_key(&state) {
            if state.is_due(FETCH_EVERY, UNKNOWN_KEY_BACKOFF)
                && let Ok(fetching) = source.fetching.clone().try_lock_owned()
            {
                self.spawn_fetch(url, source, fetching);
            }
            return Some(state.keys);
        }
        let waiting = async {
            let fetching = source.fetching.clone().lock_owned().await;
            if source.state().is_due(UNKNOWN_KEY_BACKOFF, FAILURE_BACKOFF) {
                self.spawn_fetch(url, source.clone(), fetching).await.ok()?;
            }
            Some(source.state())
        };
        let state = timeout(WAIT_TIMEOUT, waiting).await.ok()??;
        (has_key(&state) || !state.has_failed).then_some(state.keys)
    }

    fn spawn_fetch(&self, url: &str, source: Arc<JwksEntry>, fetching: OwnedMutexGuard<()>) -> JoinHandle<()> {
        let (upstreams, url) = (self.upstreams.clone(), url.to_owned());
        tokio::spawn(async move {
            let fetched = timeout(FETCH_TIMEOUT, fetch_key_set(&upstreams, &url)).await;
            let mut state = source.state.lock();
            (state.at, state.has_failed) = (Some(Instant::now()), !matches!(fetched, Ok(Ok(_))));
            match fetched.unwrap_or_else(|_| Err("no answer in time".to_owned())) {
                Ok(keys) => {
                    keys.unusable.iter().for_each(|why| warn!(url, why, "a key for tokens is skipped"));
                    state.keys = Arc::new(keys);
                }
                Err(error) => warn!(url, error, "the keys for tokens can't be fetched"),
            }
            drop(fetching);
        })
    }
}

async fn fetch_key_set(upstreams: &UpstreamClient, url: &str) -> Result<KeySet, String> {
    let mut url = Url::parse(url).map_err(|error| error.to_string())?;
    for _ in 0..=REDIRECTS_MAX {
        let response = get(upstreams, &url).await?;
        let location =
            response.headers().get(header::LOCATION).and_then(|location| url.join(location.to_str().ok()?).ok());
        match (response.status(), location) {
            (StatusCode::OK, _) => {
                let body = Limited::new(response.into_body(), KEYS_BYTES_MAX).collect().await;
                let body = body.map_err(|error| error.to_string())?.to_bytes();
                return KeySet::parse(&body).map_err(|why| format!("the answer must be {why}"));
            }
            (status, Some(next)) if status.is_redirection() => {
                if url.scheme() == "https" && next.scheme() != "https" {
                    return Err("the server redirects from https to http".to_owned());
                }
                url = next;
            }
            (status, _) => return Err(format!("the server answers {status}")),
        }
    }
    Err(format!("the server redirects more than {REDIRECTS_MAX} times"))
}

async fn get(upstreams: &UpstreamClient, url: &Url) -> Result<UpstreamResponse, String> {
    let origin = url.origin().ascii_serialization();
    let server = upstreams.server(&origin).map_err(|why| format!("{origin} must be {why}"))?;
    let target =
        UpstreamTarget { servers: vec![server], connect_timeout: FETCH_TIMEOUT, timeout: FETCH_TIMEOUT.into() };
    let uri: Uri = url.as_str().parse().map_err(|_| "the URL is invalid")?;
    let headers = [(header::ACCEPT, "application/jwk-set+json, application/json"), (header::USER_AGENT, USER_AGENT)];
    let headers = HeaderMap::from_iter(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    let response = upstreams.send_pooled(&target, build_request(&Method::GET, &uri, headers, Body::empty())).await;
    response.map_err(|_| format!("{origin} can't be reached, or didn't answer"))
}
