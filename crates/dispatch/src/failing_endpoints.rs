//! Tracks the endpoints whose last attempt failed or that are blocked, for troubleshooting. A node records its own attempts
//! in memory, and loads earlier failures when it becomes a shard's leader.

use std::collections::HashMap;

use onceward_core::{
    rows::{ReadRows, RowsError},
    webhooks::{
        self, AppId, DeliveryOutcome, DeliveryVerdict, EndpointId, EndpointKey, QualifiedInboxName, ReceiverResponse,
    },
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::bounds::{FAILURE_SCAN_PAGE, SCANNED_FAILURES_MAX};

/// The most failing endpoints that are tracked. Beyond that, the least recently attempted one is evicted.
const ENDPOINTS_MAX: usize = 500;
/// The length to which an error message is truncated.
const ERROR_CHARS_MAX: usize = 200;

/// Returns what an attempt stores of its endpoint's whole URL: the origin, and as its fragment 16 bits of a hash of the rest. That
/// tells whether the URL has changed, and is too short to reveal it.
pub fn recorded_url(url: &str) -> String {
    if QualifiedInboxName::from_url(url).is_some() {
        return url.to_owned();
    }
    let hash = Sha256::digest(&url[webhooks::origin(url).len()..]);
    format!("{}#{:02x}{:02x}", webhooks::public_url(url), hash[0], hash[1])
}

/// An endpoint whose last attempt failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingEndpoint {
    pub app: AppId,
    pub endpoint: EndpointId,
    /// See [`recorded_url`].
    pub url: String,
    /// The wall-clock time at which the first of the consecutive failed attempts began. Only for display.
    pub since_wall_ms: u64,
    pub last_wall_ms: u64,
    /// The number of consecutive failures.
    pub failures: u64,
    /// The HTTP status of the last attempt, or 0 if there was no response.
    pub status_code: u16,
    /// Why the last attempt got no response. Empty if it got one.
    pub error: String,
}

impl FailingEndpoint {
    fn after(endpoint: EndpointKey, before: Option<&FailingEndpoint>, answer: &ReceiverResponse) -> FailingEndpoint {
        // A response body is the receiver's data and is not kept. If there was no response, `body` holds our own error
        // message.
        let error =
            if answer.status_code == 0 { answer.body.chars().take(ERROR_CHARS_MAX).collect() } else { String::new() };
        FailingEndpoint {
            app: endpoint.app,
            endpoint: endpoint.endpoint,
            url: answer.url.clone(),
            since_wall_ms: before.map_or(answer.started_wall_ms, |before| before.since_wall_ms),
            last_wall_ms: answer.started_wall_ms,
            failures: before.map_or(0, |before| before.failures) + 1,
            status_code: answer.status_code,
            error,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct FailingEndpoints {
    failing: FailureTable,
    /// Endpoints at which a message has blocked an ordering queue. A success in another queue doesn't remove them, so the
    /// reader must check if they are still blocked.
    blocked: FailureTable,
}

impl FailingEndpoints {
    /// `blocks` says that later messages wait for this one, and that it gets no further attempt.
    pub(crate) fn record_outcome(&self, outcome: &DeliveryOutcome, blocks: bool) {
        let endpoint = EndpointKey { app: outcome.app, endpoint: outcome.endpoint };
        if outcome.verdict == DeliveryVerdict::Succeeded {
            self.failing.0.lock().remove(&endpoint);
            return;
        }
        let entry = self.failing.record(endpoint, &outcome.response);
        if blocks {
            self.blocked.update(endpoint, |_| entry);
        }
    }

    /// Loads the stored failures of one page of endpoints, starting after `after`. Returns the cursor for the next
    /// page, or `None` at the end.
    pub(crate) fn load_page(
        &self,
        rows: &dyn ReadRows,
        after: Option<EndpointKey>,
    ) -> Result<Option<EndpointKey>, RowsError> {
        let page = webhooks::endpoints_after(rows, after, FAILURE_SCAN_PAGE)?;
        for endpoint in &page {
            let known_ms = self.failing.0.lock().get(endpoint).map(|known| known.last_wall_ms);
            for answer in webhooks::recent_failed_responses(rows, *endpoint, SCANNED_FAILURES_MAX)?.iter().rev() {
                if known_ms < Some(answer.started_wall_ms) {
                    self.failing.record(*endpoint, answer);
                }
            }
            if let Some(message) = webhooks::blocking_messages(rows, *endpoint)?.pop()
                && let Some((_, answer)) = webhooks::last_response(rows, *endpoint, message)?
            {
                self.blocked.update(*endpoint, |_| FailingEndpoint::after(*endpoint, None, &answer));
            }
        }
        Ok(page.get(FAILURE_SCAN_PAGE - 1).copied())
    }

    /// Returns the endpoints that fail or may be blocked, the longest-failing first.
    pub(crate) fn list(&self) -> Vec<FailingEndpoint> {
        let mut by_endpoint = self.blocked.0.lock().clone();
        by_endpoint.extend(self.failing.0.lock().clone());
        let mut all = Vec::from_iter(by_endpoint.into_values());
        all.sort_by_key(|known| known.since_wall_ms);
        all
    }
}

#[derive(Debug, Default)]
struct FailureTable(Mutex<HashMap<EndpointKey, FailingEndpoint>>);

impl FailureTable {
    /// Adds a failure to the endpoint's consecutive ones, and returns its new entry.
    fn record(&self, endpoint: EndpointKey, answer: &ReceiverResponse) -> FailingEndpoint {
        self.update(endpoint, |before| FailingEndpoint::after(endpoint, before, answer))
    }

    fn update(
        &self,
        endpoint: EndpointKey,
        next: impl FnOnce(Option<&FailingEndpoint>) -> FailingEndpoint,
    ) -> FailingEndpoint {
        let mut table = self.0.lock();
        let entry = next(table.get(&endpoint));
        if !table.contains_key(&endpoint) && table.len() >= ENDPOINTS_MAX {
            let oldest = table.iter().min_by_key(|(_, known)| known.last_wall_ms).map(|(endpoint, _)| *endpoint);
            oldest.and_then(|oldest| table.remove(&oldest));
        }
        table.insert(endpoint, entry.clone());
        entry
    }
}

#[cfg(test)]
mod tests {
    use onceward_core::webhooks::MessageId;

    use super::*;

    fn outcome(endpoint: u64, at: u64, status_code: u16, verdict: DeliveryVerdict) -> DeliveryOutcome {
        let answer = ReceiverResponse {
            status_code,
            body: "what it said".to_owned(),
            truncated: false,
            duration_ms: 1,
            started_wall_ms: at,
            url: "https://shop.example/".to_owned(),
            retry_after_ms: None,
        };
        DeliveryOutcome {
            app: AppId::OPERATIONAL,
            endpoint: EndpointId::parse(&format!("ep_{endpoint:027}")).unwrap(),
            message: MessageId::parse(&format!("msg_{:027}", 1)).unwrap(),
            tries_before: 0,
            resends_requested: None,
            nonce: [0; 6],
            response: answer,
            verdict,
        }
    }

    #[test]
    fn endpoint_is_listed_from_its_first_failure_until_a_success() {
        let failing = FailingEndpoints::default();
        let retry = DeliveryVerdict::Retry { after_us: 1 };
        failing.record_outcome(&outcome(1, 5, 500, retry), false);
        failing.record_outcome(&outcome(2, 3, 0, DeliveryVerdict::Exhausted), false);
        failing.record_outcome(&outcome(1, 9, 503, retry), false);
        let told = |known: &FailingEndpoint| {
            (known.since_wall_ms, known.last_wall_ms, known.failures, known.status_code, known.error.clone())
        };
        let listed: Vec<_> = failing.list().iter().map(told).collect();
        assert_eq!(listed, [(3, 3, 1, 0, "what it said".to_owned()), (5, 9, 2, 503, String::new())]);
        failing.record_outcome(&outcome(2, 10, 200, DeliveryVerdict::Succeeded), false);
        assert_eq!(failing.list().len(), 1);
        (0..2 * ENDPOINTS_MAX as u64).for_each(|n| failing.record_outcome(&outcome(n + 10, n, 500, retry), false));
        assert_eq!(failing.list().len(), ENDPOINTS_MAX);
    }

    #[test]
    fn a_block_stays_listed_after_a_success_with_the_failures_that_led_to_it() {
        let failing = FailingEndpoints::default();
        for at in [10, 20] {
            failing.record_outcome(&outcome(1, at, 500, DeliveryVerdict::Retry { after_us: 1 }), false);
            failing.record_outcome(&outcome(1, at + 1, 500, DeliveryVerdict::Exhausted), true);
            failing.record_outcome(&outcome(1, at + 2, 200, DeliveryVerdict::Succeeded), false);
            assert!(failing.list().iter().map(|it| (it.since_wall_ms, it.failures)).eq([(at, 2)]));
        }
    }
}
