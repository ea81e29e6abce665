//! The state that all listeners and front ends of a node share.

use std::sync::{Arc, OnceLock};

use onceward_settings::{HttpSettings, PortalSettings, Settings};
use onceward_shard::NodeService;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::{
    arriving_bodies::ArrivingBodies, audit::AuditRecorder, auth::Authenticator, metrics::Metrics,
    sampling::TraceSampler,
};

/// An operation's method, its path, and the first line of its OpenAPI description.
pub type OperationSummary = (&'static str, &'static str, &'static str);

pub struct FrontendState {
    /// The id of this node.
    pub node: u16,
    pub settings: HttpSettings,
    pub portal: PortalSettings,
    pub authenticator: Authenticator,
    pub metrics: Metrics,
    /// Decides which requests are traced.
    pub sampling: TraceSampler,
    /// The memory budget for large bodies, with one permit per free byte.
    pub body_budget: Arc<Semaphore>,
    pub(crate) arriving_bodies: Arc<ArrivingBodies>,
    /// Cancelled when the node begins to shut down. From then on, `/readyz` responds with 503.
    pub stopping: CancellationToken,
    pub(crate) recorder: AuditRecorder,
    /// Used to look up customers' portal tokens, which the shards store.
    pub(crate) service: Arc<dyn NodeService>,
    pub(crate) audited_operations: OnceLock<Vec<OperationSummary>>,
}

impl FrontendState {
    pub fn new(settings: &Settings, service: Arc<dyn NodeService>) -> Arc<FrontendState> {
        Arc::new(FrontendState {
            node: settings.node.id,
            settings: settings.http.clone(),
            portal: settings.portal.clone(),
            authenticator: Authenticator::new(&settings.auth),
            metrics: Metrics::default(),
            sampling: TraceSampler::new(settings),
            body_budget: Arc::new(Semaphore::new(settings.http.max_buffered_bytes as usize)),
            arriving_bodies: Arc::default(),
            stopping: CancellationToken::new(),
            recorder: AuditRecorder::new(service.clone()),
            service,
            audited_operations: OnceLock::new(),
        })
    }

    pub fn audited_operations(&self) -> &[OperationSummary] {
        self.audited_operations.get().map_or(&[], Vec::as_slice)
    }
}
