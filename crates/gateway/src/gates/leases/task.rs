//! The life of a call's leases: the check that takes them, their renewals, and their settlement.

use std::{convert::Infallible, sync::Arc, time::Duration};

use onceward_core::{
    gates::GateName,
    limits::{CheckItem, LeaseAction, LeaseCommand, LeaseItem, LeaseOutcome, Mode, Refusal},
};
use onceward_http::bounds::DEADLINE_MS_MAX;
use onceward_shard::{CheckError, Checked, ServiceError};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::report::Report;
use crate::{
    Gateway,
    bounds::{CALL_LEASE_MS, REPEAT_FOR},
    gates::request_context::{RequestContext, ask},
};

const DEADLINE: Duration = Duration::from_millis(DEADLINE_MS_MAX);
const LEASE: Duration = Duration::from_millis(CALL_LEASE_MS);
/// The first pause before a settlement is repeated. Each is twice as long as the last, up to [`DEADLINE`].
const PAUSE_MIN: Duration = Duration::from_millis(50);

pub struct Task {
    gateway: Arc<Gateway>,
    gate: GateName,
    request_id: String,
    report: Arc<Report>,
    ended: CancellationToken,
}

impl Task {
    pub fn new(
        context: &RequestContext<'_>,
        request_id: String,
        report: Arc<Report>,
        ended: CancellationToken,
    ) -> Task {
        Task { gateway: context.gateway.clone(), gate: context.gate.name.clone(), request_id, report, ended }
    }

    /// `settling` is dropped once the client has no reason to wait any longer.
    pub async fn run(self, items: Vec<CheckItem>, tell: oneshot::Sender<Checked>, settling: oneshot::Sender<()>) {
        let checked = ask(&self.gateway, Mode::Enforce, &items, Some(&self.request_id)).await;
        // A shard that didn't answer may have taken the leases all the same.
        let (is_admitted, is_unsure) = match &checked {
            Ok(answer) => (answer.decision.allowed, answer.degraded.iter().any(Option::is_some)),
            Err(error) => (false, *error == CheckError::Service(ServiceError::Unknown)),
        };
        // If the receiver is gone, so is the tab.
        let _ = tell.send(checked);
        if !is_admitted && !is_unsure {
            return;
        }
        // Nobody waits for a shard that has just failed to answer.
        let _settling = (!is_unsure).then_some(settling);
        tokio::select! {
            () = self.ended.cancelled() => {}
            never = self.renew() => match never {},
        }
        if !self.settle(if is_unsure { LEASE } else { REPEAT_FOR }).await {
            self.gateway.api.frontend.metrics.gate_settlements_failed.inc();
            if !is_unsure {
                warn!(gate = %self.gate, "the leases of a call could not be settled; they expire, and cost their estimates");
            }
        }
    }

    /// The call goes on if a renewal fails. The next one may succeed, and a lease that has expired can still be
    /// settled.
    async fn renew(&self) -> Infallible {
        let items = self.report.leases(LeaseAction::Extend { lease_us: CALL_LEASE_MS * 1_000 });
        let mut pause = LEASE / 3;
        loop {
            sleep(pause).await;
            pause = if self.submit(&items).await { LEASE / 3 } else { LEASE / 12 };
        }
    }

    async fn settle(&self, wait_max: Duration) -> bool {
        let items = self.report.settlement(&self.gateway.api.frontend.metrics);
        let (until, mut pause) = (Instant::now() + wait_max, PAUSE_MIN);
        while !self.submit(&items).await {
            if Instant::now() >= until {
                return false;
            }
            sleep(pause).await;
            pause = DEADLINE.min(pause * 2);
        }
        true
    }

    /// Returns false if it is worth repeating.
    async fn submit(&self, items: &[LeaseItem]) -> bool {
        let command = LeaseCommand { request_id: self.request_id.clone(), items: items.to_vec(), by_tenant: false };
        let is_open = |outcome: &LeaseOutcome| {
            matches!(outcome, LeaseOutcome::Refused(Refusal::NoDate { .. } | Refusal::Misplaced { .. }))
        };
        let outcomes = self.gateway.api.service.lease(command, Instant::now() + DEADLINE).await;
        outcomes.is_ok_and(|outcomes| !outcomes.iter().any(is_open))
    }
}
