//! Upstream calls that hold leases: concurrency slots, quotas, and estimated costs whose real value is known only from
//! the response.
//!
//! One task makes the check, renews the leases and settles them, whatever happens to the client. The request only holds
//! a [`LeaseGuard`], and the task settles when that is dropped. So no code path can forget to settle.
//!
//! - [`task`]: the check, the renewals and the settlement; [`cost`]: what the call has cost
//! - [`guard`]: the request's side, which observes the response; [`background_read`]: the same after the client has
//!   disconnected

mod background_read;
mod cost;
mod guard;
mod task;

use std::{borrow::Cow, collections::BTreeSet, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use axum::http::HeaderMap;
use background_read::BackgroundReader;
use cost::CostTracker;
pub use guard::{LeaseGuard, SettlementWait};
use onceward_core::{
    gates::{LimitSpec, RequestPlan, RouteMatch},
    limits::{CheckItem, CheckMode, ItemResult, LimitRefusal, UsageKind},
};
use onceward_gates::{
    Gateway,
    bounds::CALL_LEASE_MS,
    request::{
        context::{RequestContext, check_limits},
        unguessable_id,
    },
};
use onceward_http::problem::Problem;
use onceward_shard::{CheckDecision, CheckError, CheckResult, ServiceError};
use onceward_trace::{Span, SpanKind};
use task::LeaseTask;
use tokio::{
    sync::{Semaphore, oneshot},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument;

use crate::bounds::{SETTLE_WAIT, UNCERTAIN_CALLS_MAX};

pub struct LeaseTracker {
    /// The policies that are known to count concurrency slots. The node learns this when a shard rejects a check
    /// without a lease.
    slot_policies: ArcSwap<BTreeSet<String>>,
    tasks: TaskTracker,
    stopping: CancellationToken,
    /// Permits that limit the calls which continue after their client has disconnected.
    background_reads: Arc<Semaphore>,
    /// Permits that limit the calls which keep retrying their settlement after a check with an unknown outcome.
    uncertain_calls: Arc<Semaphore>,
}

/// The leases that an admitted request has taken, if it needs any.
pub type Admission = Option<(LeaseGuard, SettlementWait)>;

impl LeaseTracker {
    pub fn new(tasks: TaskTracker, background_reads_max: usize) -> LeaseTracker {
        let [background_reads, uncertain_calls] =
            [background_reads_max, UNCERTAIN_CALLS_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
        LeaseTracker {
            slot_policies: ArcSwap::default(),
            tasks,
            stopping: CancellationToken::new(),
            background_reads,
            uncertain_calls,
        }
    }

    /// Checks a request's limits, with a lease for each one that needs it. The rate limit headers are written to
    /// `told`.
    pub async fn admit(
        &self,
        context: &RequestContext<'_>,
        matched: &RouteMatch<'_, '_>,
        plan: &RequestPlan<'_>,
        told: &mut HeaderMap,
    ) -> Result<Admission, Problem> {
        if plan.checks.is_empty() {
            return Ok(None);
        }
        let limits = &plan.limits;
        let mut retries = limits.iter();
        loop {
            let (checked, taken) = if limits.iter().any(|limit| self.needs_lease(context.gateway, limit)) {
                let read_on = BackgroundReader {
                    time: Duration::from_millis(matched.route.read_on_ms()),
                    permits: self.background_reads.clone(),
                };
                Box::pin(self.check_with_leases(context, limits, &plan.checks, read_on)).await
            } else {
                (check_limits(context.gateway, CheckMode::Enforce, &plan.checks, None).await, None)
            };
            match checked {
                Err(CheckError::Refused(LimitRefusal::NeedsLease { policy })) if retries.next().is_some() => {
                    self.set_counts_slots(&policy, true);
                }
                checked => return context.apply_decision(CheckMode::Enforce, plan, checked, told).map(|()| taken),
            }
        }
    }

    /// Settles the leases of the calls that are still running, because the node is shutting down.
    pub async fn settle_running_calls(&self) {
        self.stopping.cancel();
        // Leases that aren't settled within this time expire.
        let _ = timeout(SETTLE_WAIT, self.tasks.wait()).await;
    }

    /// Returns whether a limit needs a lease: it depends on the response, counts slots, or is a quota. A quota
    /// has one so that it charges only calls that may have reached the upstream.
    fn needs_lease(&self, gateway: &Gateway, limit: &LimitSpec) -> bool {
        let policy = limit.policy.as_str();
        limit.options.cost_depends_on_response()
            || self.slot_policies.load().contains(policy)
            || gateway.services.node.test_policy(policy, |spec| spec.kind.calendar().is_some()) == Some(true)
    }

    fn set_counts_slots(&self, policy: &str, has_slots: bool) {
        if self.slot_policies.load().contains(policy) != has_slots {
            self.slot_policies.rcu(|known| {
                let others = known.iter().filter(|other| *other != policy).cloned();
                others.chain(has_slots.then(|| policy.to_owned())).collect::<BTreeSet<_>>()
            });
        }
    }

    async fn check_with_leases(
        &self,
        context: &RequestContext<'_>,
        limits: &[Cow<'_, LimitSpec>],
        checks: &[CheckItem],
        read_on: BackgroundReader,
    ) -> (CheckResult, Admission) {
        let mut items = checks.to_vec();
        for (item, limit) in items.iter_mut().zip(limits) {
            item.options.lease_us = self.needs_lease(context.gateway, limit).then_some(CALL_LEASE_MS * 1_000);
            item.options.expiry_cost = Some(limit.cost).filter(|cost| *cost < item.cost);
        }
        let report = Arc::new(CostTracker::new(&items, limits));
        let ended = self.stopping.child_token();
        let mut lease_guard = LeaseGuard::new(report.clone(), ended.clone(), read_on);
        let ((tell, told), (settling, settled)) = (oneshot::channel(), oneshot::channel());
        // Use a fresh id rather than the client's request id, which a client could reuse.
        let task = LeaseTask::new(context, unguessable_id(), report, ended.clone());
        let (span, uncertain_calls) = (Span::child("lease", SpanKind::Internal), self.uncertain_calls.clone());
        self.tasks.spawn(
            async move { span.in_scope(task.run(items, tell, settling, &uncertain_calls)).await }.in_current_span(),
        );
        // The sender is dropped without a result only if the task panicked.
        let checked: CheckResult = told.await.unwrap_or(Err(CheckError::Service(ServiceError::Unknown)));
        if let Ok(answer @ CheckDecision { decision, .. }) = &checked
            && decision.allowed
        {
            for ((item, result), degraded) in checks.iter().zip(&decision.results).zip(&answer.degraded) {
                lease_guard.has_slot |= is_slot(result);
                if degraded.is_none() && !result.exempt {
                    self.set_counts_slots(&item.policy, is_slot(result));
                }
            }
        }
        (checked, Some((lease_guard, SettlementWait::new(ended, settled))))
    }
}

fn is_slot(result: &ItemResult) -> bool {
    result.usage.as_ref().is_some_and(|usage| usage.metered == UsageKind::Slots)
}
