//! Upstream calls that hold leases: concurrency slots, and estimated costs whose real value is known only from the
//! response.
//!
//! One task makes the check, renews the leases and settles them, whatever happens to the client. The request only holds
//! a [`LeaseGuard`], and the task settles when that is dropped. So no code path can forget to settle.
//!
//! - [`task`]: the check, the renewals and the settlement; [`cost`]: what the call has cost
//! - [`guard`]: the request's side, which observes the response; [`background_read`]: the same after the client has
//!   disconnected
//! - [`quotas`]: refunds of quota units that were taken without a lease

mod guard;
mod quotas;
mod read_on;
mod report;
mod task;

use std::{borrow::Cow, collections::BTreeSet, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use axum::http::HeaderMap;
pub use guard::{LeaseGuard, Settlement};
use onceward_core::{
    format::Capability,
    gates::{LimitSpec, RequestPlan, RouteMatch},
    limits::{CheckItem, CheckMode, ItemResult, LimitRefusal, UsageKind},
};
use onceward_http::problem::Problem;
use onceward_shard::{CheckDecision, CheckError, Checked, ServiceError};
use onceward_trace::{Span, SpanKind};
pub use quotas::TakenQuotas;
use read_on::ReadOn;
use report::Report;
use task::Task;
use tokio::{
    sync::{Semaphore, oneshot},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument;

use super::{
    request_context::{RequestContext, check_limits},
    secret_id,
};
use crate::{
    Gateway,
    bounds::{CALL_LEASE_MS, SETTLE_WAIT, UNSURE_CALLS_MAX},
};

pub struct Leases {
    /// The policies that are known to count concurrency slots. The node learns this when a shard rejects a check
    /// without a lease.
    slots: ArcSwap<BTreeSet<String>>,
    tasks: TaskTracker,
    stopping: CancellationToken,
    /// Permits that limit the calls which continue after their client has disconnected.
    reading_on: Arc<Semaphore>,
    /// Permits that limit the calls which keep retrying their settlement after a check with an unknown outcome.
    unsure: Arc<Semaphore>,
}

/// The leases and quota units that an admitted request has taken.
#[derive(Default)]
pub struct Taken {
    pub leased: Option<(LeaseGuard, Settlement)>,
    pub quotas: TakenQuotas,
}

impl Leases {
    pub fn new(tasks: TaskTracker, reading_on_max: usize) -> Leases {
        let [reading_on, unsure] = [reading_on_max, UNSURE_CALLS_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
        Leases { slots: ArcSwap::default(), tasks, stopping: CancellationToken::new(), reading_on, unsure }
    }

    /// Checks a request's limits, with a lease for each one that needs it. The rate limit headers are written to
    /// `told`.
    pub async fn admit(
        &self,
        context: &RequestContext<'_>,
        matched: &RouteMatch<'_, '_>,
        plan: &RequestPlan<'_>,
        told: &mut HeaderMap,
    ) -> Result<Taken, Problem> {
        if plan.checks.is_empty() {
            return Ok(Taken::default());
        }
        let limits = &plan.limits;
        let mut retries = limits.iter();
        loop {
            let (checked, taken) = if limits.iter().any(|limit| self.is_leased(context.gateway, limit)) {
                let read_on = ReadOn {
                    time: Duration::from_millis(matched.route.read_on_ms()),
                    permits: self.reading_on.clone(),
                };
                Box::pin(self.reserve(context, limits, &plan.checks, read_on)).await
            } else {
                let checked = check_limits(context.gateway, CheckMode::Enforce, &plan.checks, None).await;
                let quotas =
                    checked.as_ref().map(|answer| TakenQuotas::of(&plan.checks, answer, None)).unwrap_or_default();
                (checked, Taken { leased: None, quotas })
            };
            match checked {
                Err(CheckError::Refused(LimitRefusal::NeedsLease { policy })) if retries.next().is_some() => {
                    self.learn(&policy, true);
                }
                checked => return context.judge(CheckMode::Enforce, plan, checked, told).map(|()| taken),
            }
        }
    }

    /// Refunds the quota units of a request that never reached the upstream. The refund continues if the client stops
    /// waiting.
    pub async fn give_back(&self, gateway: &Arc<Gateway>, quotas: TakenQuotas) {
        let _ = timeout(SETTLE_WAIT, self.tasks.spawn(quotas.give_back(gateway.clone()))).await;
    }

    /// Settles the leases of the calls that are still running, because the node is shutting down.
    pub async fn abandon(&self) {
        self.stopping.cancel();
        // Leases that aren't settled within this time expire.
        let _ = timeout(SETTLE_WAIT, self.tasks.wait()).await;
    }

    /// Returns whether a limit needs a lease: it depends on the response, counts slots, or is billed. A billed quota
    /// has one so that it charges only calls that may have reached the upstream.
    fn is_leased(&self, gateway: &Gateway, limit: &LimitSpec) -> bool {
        let policy = limit.policy.as_str();
        limit.options.cost_depends_on_response()
            || self.slots.load().contains(policy)
            || gateway.api.service.policy_here(policy).is_some_and(|policy| policy.spec.uses_billing())
    }

    fn learn(&self, policy: &str, has_slots: bool) {
        if self.slots.load().contains(policy) != has_slots {
            self.slots.rcu(|known| {
                let others = known.iter().filter(|other| *other != policy).cloned();
                others.chain(has_slots.then(|| policy.to_owned())).collect::<BTreeSet<_>>()
            });
        }
    }

    async fn reserve(
        &self,
        context: &RequestContext<'_>,
        limits: &[Cow<'_, LimitSpec>],
        checks: &[CheckItem],
        read_on: ReadOn,
    ) -> (Checked, Taken) {
        let mut items = checks.to_vec();
        let has_expiry_costs = context.gateway.api.service.format().has(Capability::FailedCalls);
        for (item, limit) in items.iter_mut().zip(limits) {
            item.options.lease_us = self.is_leased(context.gateway, limit).then_some(CALL_LEASE_MS * 1_000);
            item.options.expiry_cost = Some(limit.cost).filter(|cost| has_expiry_costs && *cost < item.cost);
        }
        let report = Arc::new(Report::new(&items, limits));
        let ended = self.stopping.child_token();
        let mut lease_guard = LeaseGuard::new(report.clone(), ended.clone(), read_on);
        let ((tell, told), (settling, settled)) = (oneshot::channel(), oneshot::channel());
        // Use a fresh id rather than the client's request id, which a client could reuse.
        let (request_id, asked) = (secret_id(), items.clone());
        let task = Task::new(context, request_id.clone(), report, ended.clone());
        let (span, unsure) = (Span::part("lease", SpanKind::Internal), self.unsure.clone());
        self.tasks.spawn(async move { span.around(task.run(asked, tell, settling, &unsure)).await }.in_current_span());
        // The sender is dropped without a result only if the task panicked.
        let checked: Checked = told.await.unwrap_or(Err(CheckError::Service(ServiceError::Unknown)));
        if let Ok(answer @ CheckDecision { decision, .. }) = &checked
            && decision.allowed
        {
            for ((item, result), degraded) in checks.iter().zip(&decision.results).zip(&answer.degraded) {
                lease_guard.has_slot |= is_slot(result);
                if degraded.is_none() && !result.exempt {
                    self.learn(&item.policy, is_slot(result));
                }
            }
        }
        let quotas =
            checked.as_ref().map(|answer| TakenQuotas::of(&items, answer, Some(request_id))).unwrap_or_default();
        (checked, Taken { leased: Some((lease_guard, Settlement::new(ended, settled))), quotas })
    }
}

fn is_slot(result: &ItemResult) -> bool {
    result.usage.as_ref().is_some_and(|usage| usage.metered == UsageKind::Slots)
}
