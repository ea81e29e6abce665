//! The HTTP API for limits, idempotency keys, policies and the cluster, and Svix's API for webhooks.
//!
//! Handlers check and translate a request, and call the [`Service`]. No decision about limits, keys or messages is made
//! here. [`routes()`] lists all operations. The other doors call the plain functions behind the handlers.

pub mod audit;
mod backups;
pub mod bounds;
pub(crate) mod capabilities;
pub mod cluster;
mod date;
pub mod deleted_policies;
pub mod health;
pub mod idempotency;
pub mod instant;
mod layout;
pub mod limits;
pub mod lost_counts;
pub mod policies;
pub mod preconditions;
pub mod reencrypt;
mod restored;
mod routes;
pub mod webhooks;

use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
    time::{SystemTime, UNIX_EPOCH},
};

use limits::batch_permits::BatchPermits;
use onceward_core::{
    limits::{CheckItem, Mode},
    seams::Clock,
};
use onceward_dispatch::{Dispatch, DispatchStats, Vault};
use onceward_http::Frontend;
use onceward_settings::{Settings, WebhookSettings};
use onceward_shard::{CheckAnswer, Service};
use onceward_traffic::{CheckOutcome, Traffic};
pub use routes::routes;
use webhooks::{UrlGuard, schemas::Schemas};

/// A handle to the state of this door.
#[derive(Clone)]
pub struct App(Arc<ApiState>);

pub struct ApiState {
    pub frontend: Arc<Frontend>,
    pub service: Arc<dyn Service>,
    /// What checks did lately.
    pub traffic: Traffic,
    batch_permits: BatchPermits,
    pub webhooks: WebhookSettings,
    /// The schemas that messages of some types must match.
    pub schemas: Schemas,
    /// The deliveries of this node. It is set once they have begun.
    pub dispatch: Arc<OnceLock<Dispatch>>,
    /// Encrypts and decrypts the confidential parts of endpoints, and the secrets of gates.
    pub vault: Vault,
    /// The pace of backups through this node.
    backup_bytes_per_s: u64,
    /// Decides which URLs endpoints may have.
    url_guard: Arc<dyn UrlGuard>,
    /// The time in the signatures of polled messages and of received ones.
    pub clock: Arc<dyn Clock>,
}

impl App {
    pub fn new(
        settings: &Settings,
        frontend: Arc<Frontend>,
        service: Arc<dyn Service>,
        url_guard: Arc<dyn UrlGuard>,
        clock: Arc<dyn Clock>,
    ) -> App {
        App(Arc::new(ApiState {
            frontend,
            service,
            traffic: Traffic::default(),
            batch_permits: BatchPermits::default(),
            webhooks: settings.webhooks.clone(),
            schemas: Schemas::default(),
            dispatch: Arc::default(),
            vault: settings.webhooks.vault(),
            backup_bytes_per_s: settings.backup.bytes_per_s,
            url_guard,
            clock,
        }))
    }

    /// Counts the answer to a check of these items.
    pub fn note_check(&self, mode: Mode, items: &[CheckItem], answer: &CheckAnswer) {
        self.frontend.metrics.checked(answer);
        if mode == Mode::Peek {
            return;
        }
        let answers =
            answer.decision.results.iter().zip(&answer.degraded).map(|(result, degraded)| match result.allowed {
                true => CheckOutcome::Allowed,
                false => CheckOutcome::Denied(limits::result::reason(result, *degraded)),
            });
        self.traffic.note(items.iter().zip(answers), now_ms());
    }

    /// All numbers are zero before the deliveries begin.
    pub fn dispatch_stats(&self) -> DispatchStats {
        self.dispatch.get().map(Dispatch::stats).unwrap_or_default()
    }
}

impl Deref for App {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        &self.0
    }
}

/// The time by which [`ApiState::traffic`] counts.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
