//! The state and the plain functions that the front ends share: the HTTP API, the gateway, the pages and the comparison
//! of configurations. So an action has the same validation, effects and log lines, whichever of them takes it.
//!
//! [`Services`] is the state. The modules parse and validate input, call the [`NodeService`], and return bodies or a
//! `Problem`. They have no routes or handlers, and make no decisions about limits, keys or messages.

pub mod audit;
pub mod batch_permits;
pub mod bounds;
pub mod deleted_policies;
pub mod hazards;
pub mod idempotency;
pub mod instant;
pub mod limits;
pub mod lost_counts;
pub mod policies;
mod policy_changes;
pub mod policy_warnings;
pub mod webhooks;

use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
    time::{SystemTime, UNIX_EPOCH},
};

use batch_permits::BatchLimiter;
use limits::{key_warnings::ExemptDenialLogger, shadows::SHADOW_TASKS_MAX};
use onceward_core::{
    limits::{CheckItem, CheckMode, DenialReason, ItemResult, PlanChoice},
    seams::Clock,
};
use onceward_dispatch::{DispatchService, DispatchStats, Vault};
use onceward_http::FrontendState;
use onceward_settings::{Settings, WebhookSettings};
use onceward_shard::{CheckDecision, Degraded, NodeService};
use onceward_traffic::{CheckOutcome, CheckedItem, TrafficStats};
use tokio::sync::Semaphore;
use webhooks::{schemas::SchemaCache, url_guard::UrlGuard};

/// A cheaply cloned handle to the state that all front ends share.
#[derive(Clone)]
pub struct Services(Arc<ServicesState>);

pub struct ServicesState {
    pub frontend: Arc<FrontendState>,
    pub node: Arc<dyn NodeService>,
    /// Statistics of the recent rate-limit checks on this node.
    pub traffic: TrafficStats,
    /// When this node began to collect `traffic`, in milliseconds since 1970.
    started_ms: u64,
    pub check_permits: BatchLimiter,
    /// Batches of idempotency keys wait for the log, so they don't share permits with batches of checks.
    pub key_permits: BatchLimiter,
    shadow_tasks: Arc<Semaphore>,
    exemption_log: ExemptDenialLogger,
    pub webhooks: WebhookSettings,
    /// The JSON schemas against which the messages of some event types are validated.
    pub schemas: SchemaCache,
    /// This node's webhook dispatcher. It is set once the dispatcher has started.
    pub dispatch: Arc<OnceLock<DispatchService>>,
    /// Encrypts and decrypts the confidential parts of endpoints, and the secrets of gates.
    pub vault: Vault,
    /// The rate limit for backups that are streamed through this node.
    pub backup_bytes_per_s: u64,
    /// The setting `backup.warn_if_none`.
    pub warns_without_backup: bool,
    /// Decides which URLs endpoints may have.
    url_guard: Arc<dyn UrlGuard>,
    /// The source of the timestamps for signing polled messages and verifying received ones.
    pub clock: Arc<dyn Clock>,
}

impl Services {
    pub fn new(
        settings: &Settings,
        frontend: Arc<FrontendState>,
        node: Arc<dyn NodeService>,
        url_guard: Arc<dyn UrlGuard>,
        clock: Arc<dyn Clock>,
    ) -> Services {
        Services(Arc::new(ServicesState {
            frontend,
            node,
            traffic: TrafficStats::default(),
            started_ms: now_ms(),
            check_permits: BatchLimiter::new(bounds::BATCH_CHECKS_IN_FLIGHT_MAX),
            key_permits: BatchLimiter::new(bounds::BATCH_KEYS_IN_FLIGHT_MAX),
            shadow_tasks: Arc::new(Semaphore::new(SHADOW_TASKS_MAX)),
            exemption_log: ExemptDenialLogger::default(),
            webhooks: settings.webhooks.clone(),
            schemas: SchemaCache::default(),
            dispatch: Arc::default(),
            vault: settings.webhooks.build_vault(),
            backup_bytes_per_s: settings.backup.bytes_per_s,
            warns_without_backup: settings.backup.warn_if_none,
            url_guard,
            clock,
        }))
    }

    /// Records the result of a check in the metrics and, unless it is a peek, in the traffic statistics. Items of
    /// shadow policies are recorded separately, by `record_shadow_check`.
    pub fn record_check(&self, mode: CheckMode, items: &[CheckItem], answer: &CheckDecision) {
        self.frontend.metrics.record_check(answer);
        if mode == CheckMode::Peek {
            return;
        }
        let all = items.iter().zip(&answer.decision.results).zip(&answer.degraded);
        let own = all.filter(|((_, result), _)| !result.is_shadow_result());
        for ((item, result), _) in own.clone() {
            if mode != CheckMode::Shadow {
                self.frontend.metrics.record_policy_check(&item.policy, result.allowed);
            }
            if !result.allowed {
                self.exemption_log.record_denial(self, item);
            }
        }
        self.traffic
            .record(own.map(|((item, result), degraded)| to_traffic_item(item, result, *degraded, mode)), now_ms());
    }

    /// Records the result of a shadow policy's check. `answer` is `None` if its shard did not reply.
    fn record_shadow_check(&self, item: &CheckItem, answer: Option<&CheckDecision>) {
        let outcome = answer.map_or("failed", |it| if it.decision.allowed { "allowed" } else { "would_refuse" });
        self.frontend.metrics.record_shadow_check(&item.policy, outcome);
        if let Some(CheckDecision { decision, degraded }) = answer {
            self.traffic.record_separate_item(
                to_traffic_item(item, &decision.results[0], degraded[0], CheckMode::Shadow),
                now_ms(),
            );
        }
    }

    /// Records a request that could not be checked as a denial by the shadow policy. Once the policy is enforced, such
    /// a request gets an error.
    pub fn record_shadow_error_as_denial(&self, item: &CheckItem, reason: DenialReason) {
        let outcome = CheckOutcome::Denied(Some(reason));
        let (policy, key, plan) = (item.policy.as_str(), item.key.as_str(), item.options.plan.name());
        let checked =
            CheckedItem { policy, key, plan, names_plan: plan.is_some(), cost: item.cost, outcome, is_shadow: true };
        self.traffic.record_separate_item(checked, now_ms());
    }

    /// Returns the dispatcher's statistics. All numbers are zero until it has started.
    pub fn dispatch_stats(&self) -> DispatchStats {
        self.dispatch.get().map(DispatchService::stats).unwrap_or_default()
    }
}

fn to_traffic_item<'c>(
    item: &'c CheckItem,
    result: &'c ItemResult,
    degraded: Option<Degraded>,
    mode: CheckMode,
) -> CheckedItem<'c> {
    let outcome = match result.allowed {
        true => CheckOutcome::Allowed,
        false => CheckOutcome::Denied(limits::result::denial_reason(result, degraded)),
    };
    let plan = result.usage.as_ref().and_then(|usage| usage.plan.as_deref());
    let (names_plan, is_shadow) =
        (item.options.plan != PlanChoice::Assigned && plan.is_some(), mode == CheckMode::Shadow);
    CheckedItem { policy: &item.policy, key: &item.key, plan, names_plan, cost: item.cost, outcome, is_shadow }
}

impl Deref for Services {
    type Target = ServicesState;

    fn deref(&self) -> &ServicesState {
        &self.0
    }
}

/// Returns the wall-clock time in milliseconds since 1970, which [`ServicesState::traffic`] uses for its timestamps.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
