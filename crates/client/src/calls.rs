//! Calls to the nodes. Each is retried on one node after the other until it gets a final response.

use std::{
    sync::{
        MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use reqwest::{Method, header::RETRY_AFTER};
use serde_json::Value;

use crate::{Answer, Error, Onceward, leaders::Leaders};

/// How long to wait for one node, which may be frozen or cut off.
pub(crate) const TRY_MAX: Duration = Duration::from_millis(2_500);
/// The backoff before a retry is random, up to a limit that starts here and doubles.
const BACKOFF_FIRST: Duration = Duration::from_millis(20);
/// The highest such limit for nodes. A cluster has new leaders within seconds.
const NODE_BACKOFF_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Call<'a> {
    /// Calls about the same thing go to the node that leads it. Empty for calls that are about nothing in particular.
    about: &'a str,
    method: Method,
    path: &'a str,
    body: Option<&'a Value>,
    /// How long the node is asked to wait for another attempt. Each try may take that much longer.
    pub wait: Duration,
    /// It is true while a try may have taken effect without a final response.
    pub unclear: Option<&'a AtomicBool>,
    tries: AtomicUsize,
}

impl<'a> Call<'a> {
    pub(crate) fn new(about: &'a str, method: Method, path: &'a str, body: Option<&'a Value>) -> Call<'a> {
        Call { about, method, path, body, wait: Duration::ZERO, unclear: None, tries: AtomicUsize::new(0) }
    }

    pub(crate) fn post(about: &'a str, path: &'a str, body: &'a Value) -> Call<'a> {
        Call::new(about, Method::POST, path, Some(body))
    }

    /// How often it was sent.
    pub(crate) fn tries(&self) -> usize {
        self.tries.load(Relaxed)
    }

    fn set_unclear(&self, is_unclear: bool) -> bool {
        self.unclear.is_some_and(|unclear| unclear.swap(is_unclear, Relaxed))
    }
}

impl Onceward {
    pub(crate) async fn call(&self, call: &Call<'_>) -> Result<Answer, Error> {
        let first = self.first_node(call);
        let mut tries = Tries::new(self.deadline + call.wait, NODE_BACKOFF_MAX, self.nodes.len());
        loop {
            let was_unclear = call.set_unclear(true);
            let timeout = tries.left().saturating_sub(call.wait).min(TRY_MAX);
            let failed = match self.try_node(first + tries.number, call, timeout).await {
                Ok(answer) if answer.status < 500 => {
                    call.set_unclear(false);
                    return Ok(answer);
                }
                Ok(answer) => {
                    call.set_unclear(was_unclear || answer.status != 503);
                    Failed::from(answer)
                }
                Err(error) => {
                    call.set_unclear(was_unclear || !(error.is_connect() || error.is_builder()));
                    Failed::try_from(error)?
                }
            };
            tries.back_off(failed).await?;
        }
    }

    /// The index of the node to ask first.
    pub(crate) fn first_node(&self, call: &Call<'_>) -> usize {
        self.leaders().first(call.about, self.nodes.len())
    }

    /// Sends the call once. An index beyond the last node begins again at the first.
    pub(crate) async fn try_node(&self, index: usize, call: &Call<'_>, timeout: Duration) -> reqwest::Result<Answer> {
        let index = index % self.nodes.len();
        let url = format!("{}{}", self.nodes[index], call.path);
        let mut request = self.http.request(call.method.clone(), url).timeout(timeout + call.wait);
        // The node should give up first, because its 503 or 504 tells more than no answer.
        request = request.header("onceward-timeout-ms", ((timeout * 4 / 5).as_millis() as u64).max(1));
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        if let Some(body) = call.body {
            request = request.json(body);
        }
        call.tries.fetch_add(1, Relaxed);
        let answer = Answer::read(request.send().await?).await?;
        if answer.status < 500 {
            self.leaders().learn(call.about, index, &answer.headers);
        }
        Ok(answer)
    }

    fn leaders(&self) -> MutexGuard<'_, Leaders> {
        self.leaders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A try that is worth a retry.
pub(crate) struct Failed {
    pub retry_after: Duration,
    pub reason: String,
}

impl From<Answer> for Failed {
    fn from(answer: Answer) -> Failed {
        let seconds = answer.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        let retry_after = Duration::from_secs(seconds.unwrap_or(0).into());
        Failed { retry_after, reason: format!("status {}", answer.status) }
    }
}

/// A request that can't be built is worth no retry.
impl TryFrom<reqwest::Error> for Failed {
    type Error = Error;

    fn try_from(error: reqwest::Error) -> Result<Failed, Error> {
        if error.is_builder() {
            return Err(error.into());
        }
        Ok(Failed { retry_after: Duration::ZERO, reason: format!("{error:?}") })
    }
}

/// The tries of one request, with exponential backoff.
pub(crate) struct Tries {
    pub number: usize,
    end: Instant,
    backoff: Duration,
    backoff_max: Duration,
    servers: usize,
}

impl Tries {
    /// Each of the `servers` is tried once before the first backoff: one that fails says nothing about the next.
    pub(crate) fn new(deadline: Duration, backoff_max: Duration, servers: usize) -> Tries {
        Tries { number: 0, end: Instant::now() + deadline, backoff: BACKOFF_FIRST, backoff_max, servers }
    }

    pub(crate) fn left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }

    /// Waits until the next try is due. It fails if that would be after the deadline.
    pub(crate) async fn back_off(&mut self, failed: Failed) -> Result<(), Error> {
        self.number += 1;
        let mut pause = Duration::ZERO;
        if self.number >= self.servers {
            // Clients that were told the same time don't come back at the same moment.
            pause = failed.retry_after + random_below(self.backoff.max(failed.retry_after));
            self.backoff = (self.backoff * 2).min(self.backoff_max);
        }
        if pause >= self.left() {
            return Err(Error::Unavailable(failed.reason));
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

fn random_below(bound: Duration) -> Duration {
    // If there is no randomness, the longest pause will do.
    getrandom::u32().map_or(bound, |random| bound.mul_f64(f64::from(random) / f64::from(u32::MAX)))
}
