//! Calls that hold leases: slots, and estimates whose real cost is known only from the answer.
//!
//! One task makes the check, renews the leases and settles them, whatever becomes of the client. The request only has a [`Tab`],
//! and the task settles when that is dropped. So no way out of a call can forget it.
//!
//! - [`task`]: the check, the renewals and the settlement; [`report`]: what the call has cost
//! - [`tab`]: the side of the request, which watches the answer
//! - [`usage`]: the usage in the answers of language models; [`scanner`]: their JSON

mod report;
mod scanner;
mod tab;
mod task;
mod usage;

use std::{collections::BTreeSet, sync::Arc};

use arc_swap::ArcSwap;
use axum::http::HeaderMap;
use onceward_core::{
    gates::{LimitSpec, Plan},
    limits::{CheckItem, ItemResult, Metered, Mode, Refusal},
};
use onceward_http::problem::Problem;
use onceward_shard::{CheckAnswer, CheckError, Checked, ServiceError};
use onceward_trace::{Span, SpanKind};
use report::Report;
pub use tab::{Settlement, Tab};
use task::Task;
use tokio::{sync::oneshot, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument;

use super::visit::{Visit, ask};
use crate::bounds::{CALL_LEASE_MS, SETTLE_WAIT};

pub struct Leases {
    /// The policies that count slots. Their shards say so by refusing a check without a lease.
    slots: ArcSwap<BTreeSet<String>>,
    tasks: TaskTracker,
    stopping: CancellationToken,
}

impl Leases {
    pub fn new(tasks: TaskTracker) -> Leases {
        Leases { slots: ArcSwap::default(), tasks, stopping: CancellationToken::new() }
    }

    /// Checks the `limits` of a request, with a lease for each one that needs it. Their headers go to `told`.
    pub async fn admit(
        &self,
        visit: &Visit<'_>,
        limits: &[LimitSpec],
        plan: &Plan,
        told: &mut HeaderMap,
    ) -> Result<Option<(Tab, Settlement)>, Problem> {
        if plan.checks.is_empty() {
            return Ok(None);
        }
        let mut retries = limits.iter();
        loop {
            let (checked, leased) = match limits.iter().any(|limit| self.is_leased(limit)) {
                true => Box::pin(self.reserve(visit, limits, &plan.checks)).await,
                false => (ask(visit.gateway, Mode::Enforce, &plan.checks, None).await, None),
            };
            match checked {
                Err(CheckError::Refused(Refusal::NeedsLease { policy })) if retries.next().is_some() => {
                    self.learn(&policy, true);
                }
                checked => return visit.judge(Mode::Enforce, &plan.checks, checked, told).map(|()| leased),
            }
        }
    }

    /// Settles the leases of the calls that are still running, because the node ends now.
    pub async fn abandon(&self) {
        self.stopping.cancel();
        // What is not settled by then expires.
        let _ = timeout(SETTLE_WAIT, self.tasks.wait()).await;
    }

    fn is_leased(&self, limit: &LimitSpec) -> bool {
        limit.options.awaits_answer() || self.slots.load().contains(limit.policy.as_str())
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
        visit: &Visit<'_>,
        limits: &[LimitSpec],
        checks: &[CheckItem],
    ) -> (Checked, Option<(Tab, Settlement)>) {
        let mut items = checks.to_vec();
        for (item, limit) in items.iter_mut().zip(limits) {
            item.options.lease_us = self.is_leased(limit).then_some(CALL_LEASE_MS * 1_000);
        }
        let report = Arc::new(Report::new(&items, limits));
        let ended = self.stopping.child_token();
        let mut tab = Tab::new(report.clone(), ended.clone());
        let ((tell, told), (settling, settled)) = (oneshot::channel(), oneshot::channel());
        let task = Task::new(visit, report, ended.clone());
        let span = Span::part("lease", SpanKind::Internal);
        self.tasks.spawn(async move { span.around(task.run(items, tell, settling)).await }.in_current_span());
        // It is only dropped without an answer if it panicked.
        let checked: Checked = told.await.unwrap_or(Err(CheckError::Service(ServiceError::Unknown)));
        if let Ok(answer @ CheckAnswer { decision, .. }) = &checked
            && decision.allowed
        {
            for ((item, result), degraded) in checks.iter().zip(&decision.results).zip(&answer.degraded) {
                tab.has_slot |= is_slot(result);
                if degraded.is_none() && !result.exempt {
                    self.learn(&item.policy, is_slot(result));
                }
            }
        }
        (checked, Some((tab, Settlement::new(ended, settled))))
    }
}

fn is_slot(result: &ItemResult) -> bool {
    result.usage.as_ref().is_some_and(|usage| usage.metered == Metered::Slots)
}
