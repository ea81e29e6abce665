//! The background task that manages a call's leases: it makes the check that takes them, renews them, and settles them.

use std::{convert::Infallible, sync::Arc, time::Duration};

use onceward_core::{
    gates::GateName,
    limits::{CheckItem, CheckMode, LeaseCommand, LeaseItem, LeaseOutcome, LimitRefusal},
};
use onceward_gates::{
    Gateway,
    bounds::CALL_LEASE_MS,
    request::context::{RequestContext, check_limits},
};
use onceward_http::bounds::DEADLINE_MS_MAX;
use onceward_shard::{CheckError, CheckResult, ServiceError};
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::cost::CostTracker;

const DEADLINE: Duration = Duration::from_millis(DEADLINE_MS_MAX);
const LEASE: Duration = Duration::from_millis(CALL_LEASE_MS);
/// The first backoff before a settlement is retried. It doubles each time, up to [`DEADLINE`].
const BACKOFF_MIN: Duration = Duration::from_millis(50);

pub struct LeaseTask {
    gateway: Arc<Gateway>,
    gate: GateName,
    request_id: String,
    report: Arc<CostTracker>,
    ended: CancellationToken,
}

impl LeaseTask {
    pub fn new(
        context: &RequestContext<'_>,
        request_id: String,
        report: Arc<CostTracker>,
        ended: CancellationToken,
    ) -> LeaseTask {
        LeaseTask { gateway: context.gateway.clone(), gate: context.gate.name.clone(), request_id, report, ended }
    }

    /// Makes the check and sends its result to `result_sender`, renews the leases until the call ends, and settles
    /// them. `settling` is dropped once the client needn't wait any longer. If the check's outcome is uncertain, the
    /// settlement is retried beyond the length of a lease only with a permit from `uncertain_calls`.
    pub async fn run(
        self,
        items: Vec<CheckItem>,
        result_sender: oneshot::Sender<CheckResult>,
        settling: oneshot::Sender<()>,
        uncertain_calls: &Semaphore,
    ) {
        let checked = check_limits(&self.gateway, CheckMode::Enforce, &items, Some(&self.request_id)).await;
        // A shard that didn't reply may still have granted the leases.
        let (is_admitted, is_uncertain) = match &checked {
            Ok(answer) => (answer.decision.allowed, answer.degraded.iter().any(Option::is_some)),
            Err(error) => (false, *error == CheckError::Service(ServiceError::Unknown)),
        };
        // If the receiver has been dropped, so has the lease guard.
        let _ = result_sender.send(checked);
        if !is_admitted && !is_uncertain {
            return;
        }
        // Don't make the client wait for a shard that has just failed to reply.
        let _settling = (!is_uncertain).then_some(settling);
        tokio::select! {
            () = self.ended.cancelled() => {}
            never = self.renew() => match never {},
        }
        let permit = is_uncertain.then(|| uncertain_calls.try_acquire());
        let retries_forever = permit.as_ref().is_none_or(Result::is_ok);
        let items = self.report.settlement_items(&self.gateway.services.frontend.metrics);
        let outcomes = self.settle(&items, retries_forever).await;
        // The check may still be in flight and take the leases later, so settle again after its deadline.
        if !is_admitted && outcomes.contains(&LeaseOutcome::NoLease) {
            sleep(DEADLINE).await;
            self.settle(&items, retries_forever).await;
        }
    }

    /// Renews the leases forever. A failure doesn't stop the call: the next renewal may succeed, and an expired lease
    /// can still be settled.
    async fn renew(&self) -> Infallible {
        let mut pause = LEASE / 3;
        loop {
            sleep(pause).await;
            let items = self.report.renewal_items(CALL_LEASE_MS * 1_000);
            pause = if self.submit(&items).await.is_some() { LEASE / 3 } else { LEASE / 12 };
        }
    }

    async fn settle(&self, items: &[LeaseItem], retries_forever: bool) -> Vec<LeaseOutcome> {
        let (mut expires_at, mut pause) = (Some(Instant::now() + LEASE), BACKOFF_MIN);
        loop {
            if let Some(outcomes) = self.submit(items).await {
                return outcomes;
            }
            if expires_at.take_if(|at| Instant::now() >= *at).is_some() {
                self.gateway.services.frontend.metrics.gate_settlements_failed.inc();
                if !retries_forever {
                    return Vec::new();
                }
                warn!(gate = %self.gate, "the leases of a call can't be settled yet; this node goes on until they are");
            }
            sleep(pause).await;
            pause = DEADLINE.min(pause * 2);
        }
    }

    /// Sends a lease command. Returns `None` if it should be retried.
    async fn submit(&self, items: &[LeaseItem]) -> Option<Vec<LeaseOutcome>> {
        let command = LeaseCommand { request_id: self.request_id.clone(), items: items.to_vec(), by_tenant: false };
        let is_open = |outcome: &LeaseOutcome| {
            matches!(
                outcome,
                LeaseOutcome::Refused(
                    LimitRefusal::NoDate { .. } | LimitRefusal::Misplaced { .. } | LimitRefusal::DebtWaits
                )
            )
        };
        let outcomes = self.gateway.services.extend_or_settle_leases(command, Instant::now() + DEADLINE).await;
        outcomes.ok().filter(|outcomes| !outcomes.iter().any(is_open))
    }
}
