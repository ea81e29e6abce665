//! Gates that ask their API who calls. Each node remembers the answers, and has one call at a time for a credential.
//!
//! Credentials that the API has refused are remembered apart, so made-up ones push no customer out of the memory.

mod cache;
mod call;
mod guess;

use std::{collections::HashMap, sync::Arc, time::Duration};

use cache::{Cache, Digest};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use guess::Guess;
use onceward_core::gates::{GateName, IdentifySpec, Identity};
use onceward_http::problem::Problem;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tracing::warn;

use super::request_context::RequestContext;
use crate::{
    Gateway,
    bounds::{
        CREDENTIAL_BYTES_MAX, IDENTIFY_AFTER_REFUSAL_EVERY, IDENTIFY_AGAIN_AFTER, IDENTIFY_CALLS_MAX, IDENTIFY_TIMEOUT,
        IDENTITIES_MAX, SERVER_LOGGED_EVERY, UNKNOWN_CREDENTIALS_MAX,
    },
};

type Outcome = Result<Option<Identity>, Problem>;

/// What this node knows of the callers of each gate.
#[derive(Default)]
pub struct Identities(Mutex<HashMap<GateName, Arc<Directory>>>);

/// What one URL has said.
struct Directory {
    url: String,
    calls: Semaphore,
    memory: Mutex<Memory>,
}

struct Memory {
    known: Cache<Known>,
    /// When the API was asked about each.
    unknown: Cache<Instant>,
    /// When the API could not read each.
    unreadable: Cache<Instant>,
    asking: HashMap<Digest, Shared<BoxFuture<'static, Outcome>>>,
    logged_at: Option<Instant>,
}

#[derive(Clone)]
struct Known {
    identity: Identity,
    asked_at: Instant,
    /// When the last of the calls since then has failed.
    failed_at: Option<Instant>,
    /// When it was last asked about because of a refusal.
    doubted_at: Option<Instant>,
}

/// A question that runs in a task of its own, so that no client's hang-up ends it for the others.
struct Question {
    gateway: Arc<Gateway>,
    directory: Arc<Directory>,
    digest: Digest,
    credential: String,
    /// What a credential takes from its client's limit, unless the API has known it before.
    guess: Option<Guess>,
}

impl Identities {
    fn directory(&self, context: &RequestContext<'_>, url: &str) -> Arc<Directory> {
        let mut all = self.0.lock();
        if let Some(directory) = all.get(&context.gate.name).filter(|directory| directory.url == url) {
            return directory.clone();
        }
        all.retain(|name, _| context.gates.named(name.as_str()).is_some());
        let (known, unknown) = (Cache::new(IDENTITIES_MAX), Cache::new(UNKNOWN_CREDENTIALS_MAX));
        let memory = Mutex::new(Memory {
            known,
            unknown,
            unreadable: Cache::new(UNKNOWN_CREDENTIALS_MAX),
            asking: HashMap::new(),
            logged_at: None,
        });
        let directory = Arc::new(Directory { url: url.to_owned(), calls: Semaphore::new(IDENTIFY_CALLS_MAX), memory });
        all.insert(context.gate.name.clone(), directory.clone());
        directory
    }

    /// Returns `None` for a credential that the API doesn't know. The error says that nobody can tell now.
    /// If the request `is_refused`, what is remembered may be too old.
    pub async fn of(
        &self,
        context: &RequestContext<'_>,
        spec: &IdentifySpec,
        credential: String,
        is_refused: bool,
    ) -> Outcome {
        if credential.len() > CREDENTIAL_BYTES_MAX {
            return Ok(None);
        }
        let (directory, fresh_for) = (self.directory(context, &spec.url), Duration::from_millis(spec.cache_ms));
        let digest =
            u128::from_str_radix(&context.secret().hash(&credential), 16).expect("a hash has 32 hexadecimal digits");
        let (answer, last) = {
            let mut memory = directory.memory();
            let is_due = |it: &&mut Known| it.doubted_at.is_none_or(|at| at.elapsed() >= IDENTIFY_AFTER_REFUSAL_EVERY);
            let mut doubts = is_refused && memory.asking.contains_key(&digest);
            if is_refused && let Some(known) = memory.known.get(digest).filter(is_due) {
                (doubts, known.doubted_at) = (true, Some(Instant::now()));
            }
            let known = memory.known.get(digest).cloned();
            let guess = known.is_none().then(|| Guess::of(context, spec));
            let last = known.filter(|it| it.asked_at.elapsed() < fresh_for + Duration::from_millis(spec.outage_ms));
            let is_recent = |at: Instant| at.elapsed() < IDENTIFY_AGAIN_AFTER.min(fresh_for);
            match last {
                Some(it) if it.asked_at.elapsed() < fresh_for && !doubts || it.failed_at.is_some_and(is_recent) => {
                    return Ok(Some(it.identity));
                }
                None if memory.unknown.get(digest).is_some_and(|at| is_recent(*at)) => return Ok(None),
                None if memory.unreadable.get(digest).is_some_and(|at| is_recent(*at)) => return Err(unavailable()),
                _ => {}
            }
            let question =
                Question { gateway: context.gateway.clone(), directory: directory.clone(), digest, credential, guess };
            (memory.asking.entry(digest).or_insert_with(|| question.spawn()).clone(), last)
        };
        match last {
            // Only the first failure keeps a customer waiting.
            Some(Known { identity, failed_at: Some(_), .. }) => Ok(Some(identity)),
            Some(Known { identity, .. }) => answer.await.or(Ok(Some(identity))),
            None => answer.await,
        }
    }
}

fn unavailable() -> Problem {
    Problem::unavailable("not applied: the API key can't be checked right now")
}

impl Directory {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    fn note(&self, digest: Digest, asked_at: Instant, outcome: &Outcome) {
        let mut memory = self.memory();
        memory.asking.remove(&digest);
        match outcome.clone() {
            Ok(Some(identity)) => {
                let doubted_at = memory.known.get(digest).and_then(|known| known.doubted_at);
                memory.known.insert(digest, Known { identity, asked_at, failed_at: None, doubted_at });
            }
            Ok(None) => {
                memory.known.remove(digest);
                memory.unknown.insert(digest, asked_at);
            }
            Err(_) => memory.known.get(digest).into_iter().for_each(|known| known.failed_at = Some(Instant::now())),
        }
    }

    fn log(&self, why: &str) {
        let mut memory = self.memory();
        if memory.logged_at.is_none_or(|at| at.elapsed() >= SERVER_LOGGED_EVERY) {
            memory.logged_at = Some(Instant::now());
            warn!(url = self.url, why, "identify gives no answer");
        }
    }
}

impl Question {
    fn spawn(self) -> Shared<BoxFuture<'static, Outcome>> {
        let task = tokio::spawn(async move {
            let asked_at = Instant::now();
            let admitted = if let Some(guess) = &self.guess { guess.admit(&self.gateway).await } else { Ok(()) };
            let is_admitted = admitted.is_ok();
            let (outcome, label, is_guess) = match admitted {
                Ok(()) => self.call().await,
                Err(problem) => (Err(problem), "limited", false),
            };
            self.gateway.api.frontend.metrics.identified(label);
            self.directory.note(self.digest, asked_at, &outcome);
            if let Some(guess) = self.guess.filter(|_| is_admitted) {
                tokio::spawn(guess.end(self.gateway, is_guess));
            }
            outcome
        });
        task.map(|ended| ended.unwrap_or_else(|_| Err(unavailable()))).boxed().shared()
    }

    /// Returns the outcome, its name in the metrics, and whether it counts as a guess.
    async fn call(&self) -> (Outcome, &'static str, bool) {
        let asked = timeout(IDENTIFY_TIMEOUT, async {
            let _turn = self.directory.calls.acquire().await;
            call::ask(&self.gateway.upstreams, &self.directory.url, &self.credential).await
        });
        match asked.await.unwrap_or_else(|_| Err("it didn't answer in time".to_owned())) {
            Ok(call::Said::Known(identity)) => (Ok(Some(identity)), "known", false),
            Ok(call::Said::Unknown) => (Ok(None), "unknown", true),
            Ok(call::Said::Unreadable(status)) => {
                self.directory.log(&format!("it answers {status}, and must answer 200 or 401"));
                // Each counts once, so an API that can't read any locks out no client that has a few keys.
                let mut memory = self.directory.memory();
                let is_new = memory.unreadable.get(self.digest).is_none();
                memory.unreadable.insert(self.digest, Instant::now());
                (Err(unavailable()), "failed", is_new)
            }
            Err(why) => {
                self.directory.log(&why);
                (Err(unavailable()), "failed", false)
            }
        }
    }
}
