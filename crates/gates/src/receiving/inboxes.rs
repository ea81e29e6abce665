//! Lists the inboxes of a gate, and keeps this node's in-memory state for each: its share of memory and CPU, and
//! statistics of rejected requests.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use onceward_core::limits::bounds::POLICY_NAME_BYTES_MAX;
use onceward_core::{
    gates::GateName,
    webhooks::{InboxView, QualifiedInboxName, WebhookQuery, bounds::RECEIVED_BYTES_MAX},
};
use onceward_http::problem::Problem;
use onceward_services::{Services, webhooks::request::run_query};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{sync::Semaphore, time::Instant};

use crate::bounds::INBOX_SHARES;

/// The reason why an incoming webhook was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RejectionCause {
    Header,
    Secret,
    Time,
    TooLarge,
    /// The request was cut off, or the cluster couldn't store it.
    Failed,
}

impl RejectionCause {
    pub fn metric_label(self) -> &'static str {
        match self {
            RejectionCause::Header => "wrong_header",
            RejectionCause::Secret => "wrong_secret",
            RejectionCause::Time => "wrong_time",
            RejectionCause::TooLarge => "too_large",
            RejectionCause::Failed => "failed",
        }
    }
}

/// The count and the latest example of the webhooks that a node has rejected for one cause since it started.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RejectionStats {
    pub count: u64,
    pub last_wall_ms: u64,
    pub last_detail: String,
}

pub type RejectionsByCause = BTreeMap<RejectionCause, RejectionStats>;

/// One node's statistics of verifying webhooks for an inbox.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VerificationStats {
    pub inbox: QualifiedInboxName,
    /// The wall-clock time of the last successful verification, or 0 if there was none.
    pub last_verified_wall_ms: u64,
    pub refusals: RejectionsByCause,
}

pub struct LocalInboxState {
    /// The inbox's memory budget for large request bodies, with one permit per byte.
    pub buffered: Arc<Semaphore>,
    /// Large bodies are verified one at a time, so that a flood of them takes one core at most.
    pub verifying: Semaphore,
    refusals: Mutex<RejectionsByCause>,
    last_verified_wall_ms: AtomicU64,
}

impl LocalInboxState {
    pub fn record_verified(&self, wall_ms: u64) {
        self.last_verified_wall_ms.store(wall_ms, Relaxed);
    }

    pub fn record_rejection(&self, cause: RejectionCause, detail: &str, wall_ms: u64) {
        let mut refusals = self.refusals.lock();
        let refused = refusals.entry(cause).or_default();
        *refused = RejectionStats { count: refused.count + 1, last_wall_ms: wall_ms, last_detail: detail.to_owned() };
    }
}

/// The in-memory state of all inboxes on this node. It needs no bound, because only the owners of gates can create
/// inboxes.
pub struct LocalInboxes {
    buffered_bytes_max: usize,
    known: Mutex<HashMap<QualifiedInboxName, Arc<LocalInboxState>>>,
}

impl LocalInboxes {
    /// Creates the registry. `node_bytes_max` is the whole node's budget for buffered bodies, of which each inbox gets
    /// a share.
    pub fn new(node_bytes_max: usize) -> LocalInboxes {
        LocalInboxes {
            buffered_bytes_max: (node_bytes_max / INBOX_SHARES).max(RECEIVED_BYTES_MAX),
            known: Mutex::default(),
        }
    }

    pub fn get(&self, inbox: &QualifiedInboxName) -> Arc<LocalInboxState> {
        let new = || {
            let buffered = Arc::new(Semaphore::new(self.buffered_bytes_max));
            Arc::new(LocalInboxState {
                buffered,
                verifying: Semaphore::new(1),
                refusals: Mutex::default(),
                last_verified_wall_ms: 0.into(),
            })
        };
        self.known.lock().entry(inbox.clone()).or_insert_with(new).clone()
    }

    pub fn verification_stats(&self) -> Vec<VerificationStats> {
        let to_stats = |(inbox, local): (&QualifiedInboxName, &Arc<LocalInboxState>)| VerificationStats {
            inbox: inbox.clone(),
            last_verified_wall_ms: local.last_verified_wall_ms.load(Relaxed),
            refusals: local.refusals.lock().clone(),
        };
        self.known.lock().iter().map(to_stats).collect()
    }

    pub fn refusals(&self, inbox: &QualifiedInboxName) -> RejectionsByCause {
        let known = self.known.lock().get(inbox).cloned();
        known.map(|it| it.refusals.lock().clone()).unwrap_or_default()
    }
}

/// Returns the default name of the inbox of a route with this path.
pub fn default_inbox_name(path: &str) -> String {
    let words = path.split(|it: char| !it.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let name = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    if name.is_empty() { "events".to_owned() } else { format!("{name:.POLICY_NAME_BYTES_MAX$}") }
}

/// Returns the inboxes of a gate that have stored an event.
pub async fn list_stored_inboxes(
    services: &Services,
    gate: GateName,
    deadline: Instant,
) -> Result<Vec<InboxView>, Problem> {
    run_query(services, WebhookQuery::Inboxes { gate }, deadline).await
}
