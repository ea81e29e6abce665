//! Maps API keys to accounts by calling a gate's `identify` URL. Each node caches the results, and makes one call at a
//! time per credential.
//!
//! Invalid credentials have a separate cache, so that made-up ones can't evict real customers.

mod cache;
mod call;
mod unknown_rate;

use std::{collections::HashMap, sync::Arc, time::Duration};

use cache::{CredentialHash, GenerationalCache};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use onceward_core::gates::{GateName, IdentifySpec, Identity};
use onceward_http::problem::Problem;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tracing::warn;
use unknown_rate::UnknownKeyReservation;

use crate::{
    Gateway,
    bounds::{
        CREDENTIAL_BYTES_MAX, IDENTIFY_AFTER_REFUSAL_EVERY, IDENTIFY_CALLS_MAX, IDENTIFY_NEGATIVE_TTL,
        IDENTIFY_TIMEOUT, IDENTITIES_MAX, SERVER_LOGGED_EVERY, UNKNOWN_CREDENTIALS_MAX,
    },
    request::context::RequestContext,
};

pub type IdentifyResult = Result<Option<Identity>, Problem>;

/// This node's cached `identify` results, for each gate.
#[derive(Default)]
pub struct IdentityCache(Mutex<HashMap<GateName, Arc<GateIdentityCache>>>);

/// The cache and the concurrency limit for one gate's `identify` URL.
struct GateIdentityCache {
    url: String,
    calls: Semaphore,
    memory: Mutex<IdentityCacheState>,
}

struct IdentityCacheState {
    known: GenerationalCache<CachedIdentity>,
    /// The credentials that the upstream rejected, each with the time of the call.
    unknown: GenerationalCache<Instant>,
    /// The credentials that the upstream couldn't parse, each with the time of the call.
    unreadable: GenerationalCache<Instant>,
    in_flight: HashMap<CredentialHash, Shared<BoxFuture<'static, IdentifyResult>>>,
    logged_at: Option<Instant>,
}

#[derive(Clone)]
struct CachedIdentity {
    identity: Identity,
    asked_at: Instant,
    /// When the latest refresh failed, if none has succeeded since.
    failed_at: Option<Instant>,
    /// When a quota denial last forced a refresh.
    force_refreshed_at: Option<Instant>,
}

/// A call to `identify` for one credential. It runs in its own task, so that one client's disconnect doesn't cancel it
/// for the others.
struct IdentityLookup {
    gateway: Arc<Gateway>,
    directory: Arc<GateIdentityCache>,
    digest: CredentialHash,
    credential: String,
    /// The charge against the client's limit on unknown credentials, or `None` if this one is cached as valid.
    guess: Option<UnknownKeyReservation>,
}

impl IdentityCache {
    fn for_gate(&self, context: &RequestContext<'_>, url: &str) -> Arc<GateIdentityCache> {
        let mut all = self.0.lock();
        if let Some(directory) = all.get(&context.gate.name).filter(|directory| directory.url == url) {
            return directory.clone();
        }
        all.retain(|name, _| context.gates.get_by_name(name.as_str()).is_some());
        let (known, unknown) =
            (GenerationalCache::new(IDENTITIES_MAX), GenerationalCache::new(UNKNOWN_CREDENTIALS_MAX));
        let memory = Mutex::new(IdentityCacheState {
            known,
            unknown,
            unreadable: GenerationalCache::new(UNKNOWN_CREDENTIALS_MAX),
            in_flight: HashMap::new(),
            logged_at: None,
        });
        let directory =
            Arc::new(GateIdentityCache { url: url.to_owned(), calls: Semaphore::new(IDENTIFY_CALLS_MAX), memory });
        all.insert(context.gate.name.clone(), directory.clone());
        directory
    }

    /// Returns the identity behind a credential, or `None` if the upstream doesn't know it. Fails if it can't be
    /// checked right now. `is_refused` means that a quota has denied the request, so the cached plan may be stale and
    /// is refreshed.
    pub async fn identify(
        &self,
        context: &RequestContext<'_>,
        spec: &IdentifySpec,
        credential: String,
        is_refused: bool,
    ) -> IdentifyResult {
        if credential.len() > CREDENTIAL_BYTES_MAX {
            return Ok(None);
        }
        let (directory, fresh_for) = (self.for_gate(context, &spec.url), Duration::from_millis(spec.cache_ms));
        let digest = u128::from_str_radix(&context.hash_secret().hash(&credential), 16)
            .expect("a hash has 32 hexadecimal digits");
        let (answer, last) = {
            let mut memory = directory.lock_state();
            let is_due = |it: &&mut CachedIdentity| {
                it.force_refreshed_at.is_none_or(|at| at.elapsed() >= IDENTIFY_AFTER_REFUSAL_EVERY)
            };
            let mut must_refresh = is_refused && memory.in_flight.contains_key(&digest);
            if is_refused && let Some(known) = memory.known.get(digest).filter(is_due) {
                (must_refresh, known.force_refreshed_at) = (true, Some(Instant::now()));
            }
            let known = memory.known.get(digest).cloned();
            let guess = known.is_none().then(|| UnknownKeyReservation::new(context, spec));
            let last = known.filter(|it| it.asked_at.elapsed() < fresh_for + Duration::from_millis(spec.outage_ms));
            let is_recent = |at: Instant| at.elapsed() < IDENTIFY_NEGATIVE_TTL.min(fresh_for);
            match last {
                Some(it)
                    if it.asked_at.elapsed() < fresh_for && !must_refresh || it.failed_at.is_some_and(is_recent) =>
                {
                    return Ok(Some(it.identity));
                }
                None if memory.unknown.get(digest).is_some_and(|at| is_recent(*at)) => return Ok(None),
                None if memory.unreadable.get(digest).is_some_and(|at| is_recent(*at)) => {
                    return Err(unavailable_error());
                }
                _ => {}
            }
            let lookup = IdentityLookup {
                gateway: context.gateway.clone(),
                directory: directory.clone(),
                digest,
                credential,
                guess,
            };
            (memory.in_flight.entry(digest).or_insert_with(|| lookup.spawn()).clone(), last)
        };
        match last {
            // Once a refresh has failed, serve the stale identity without waiting for the next one.
            Some(CachedIdentity { identity, failed_at: Some(_), .. }) => Ok(Some(identity)),
            Some(CachedIdentity { identity, .. }) => answer.await.or(Ok(Some(identity))),
            None => answer.await,
        }
    }

    /// Returns the claims that came with an identity. Fails if they are unusable, because the limits would count by
    /// address instead.
    pub fn claims_of(
        &self,
        context: &RequestContext<'_>,
        spec: &IdentifySpec,
        identity: &Identity,
    ) -> Result<serde_json::Value, Problem> {
        let json = identity.claims.as_ref().map_err(|why| {
            self.for_gate(context, &spec.url).log_failure(why);
            unavailable_error()
        })?;
        Ok(serde_json::from_str(json).unwrap_or_default())
    }
}

fn unavailable_error() -> Problem {
    Problem::unavailable("not applied: the API key can't be checked right now")
}

impl GateIdentityCache {
    fn lock_state(&self) -> MutexGuard<'_, IdentityCacheState> {
        self.memory.lock()
    }

    fn record_result(&self, digest: CredentialHash, asked_at: Instant, outcome: &IdentifyResult) {
        let mut memory = self.lock_state();
        memory.in_flight.remove(&digest);
        match outcome.clone() {
            Ok(Some(identity)) => {
                let force_refreshed_at = memory.known.get(digest).and_then(|known| known.force_refreshed_at);
                memory.known.insert(digest, CachedIdentity { identity, asked_at, failed_at: None, force_refreshed_at });
            }
            Ok(None) => {
                memory.known.remove(digest);
                memory.unknown.insert(digest, asked_at);
            }
            Err(_) => memory.known.get(digest).into_iter().for_each(|known| known.failed_at = Some(Instant::now())),
        }
    }

    fn log_failure(&self, why: &str) {
        let mut memory = self.lock_state();
        if memory.logged_at.is_none_or(|at| at.elapsed() >= SERVER_LOGGED_EVERY) {
            memory.logged_at = Some(Instant::now());
            warn!(url = self.url, why, "identify gives no answer");
        }
    }
}

impl IdentityLookup {
    fn spawn(self) -> Shared<BoxFuture<'static, IdentifyResult>> {
        let task = tokio::spawn(async move {
            let asked_at = Instant::now();
            let admitted =
                if let Some(guess) = &self.guess { guess.reserve_or_wait(&self.gateway).await } else { Ok(()) };
            let is_admitted = admitted.is_ok();
            let (outcome, label, is_guess) = match admitted {
                Ok(()) => self.call().await,
                Err(problem) => (Err(problem), "limited", false),
            };
            self.gateway.services.frontend.metrics.record_credential_lookup(label);
            self.directory.record_result(self.digest, asked_at, &outcome);
            if let Some(guess) = self.guess.filter(|_| is_admitted) {
                tokio::spawn(guess.settle(self.gateway, is_guess));
            }
            outcome
        });
        task.map(|ended| ended.unwrap_or_else(|_| Err(unavailable_error()))).boxed().shared()
    }

    /// Calls `identify`. Returns the result, its metric label, and whether it counts against the client's
    /// `unknown_rate`.
    async fn call(&self) -> (IdentifyResult, &'static str, bool) {
        let asked = timeout(IDENTIFY_TIMEOUT, async {
            let _turn = self.directory.calls.acquire().await;
            call::call_identify(&self.gateway.upstreams, &self.directory.url, &self.credential).await
        });
        match asked.await.unwrap_or_else(|_| Err("it didn't answer in time".to_owned())) {
            Ok(call::IdentifyResponse::Known(identity)) => (Ok(Some(identity)), "known", false),
            Ok(call::IdentifyResponse::Unknown) => (Ok(None), "unknown", true),
            Ok(call::IdentifyResponse::Unreadable(status)) => {
                self.directory.log_failure(&format!("it answers {status}, and must answer 200 or 401"));
                // Count each unparsable credential only once, so that an upstream that can't parse any doesn't lock out
                // a client with a few keys.
                let mut memory = self.directory.lock_state();
                let is_new = memory.unreadable.get(self.digest).is_none();
                memory.unreadable.insert(self.digest, Instant::now());
                (Err(unavailable_error()), "failed", is_new)
            }
            Err(why) => {
                self.directory.log_failure(&why);
                (Err(unavailable_error()), "failed", false)
            }
        }
    }
}
