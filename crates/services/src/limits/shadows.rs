//! Runs shadow policies so that they can't affect any response. Their items are checked and settled separately, each in
//! its own task, so neither their denials nor outages of their shards reach the caller.

use std::time::Duration;

use onceward_core::limits::{
    BanOrShadowStatus, CheckItem, CheckMode, Decision, DenialReason, ItemResult, LeaseCommand, LeaseOutcome,
    LimitRefusal,
};
use onceward_shard::{CheckDecision, CheckError, CheckRequest, CheckResult, ServiceError};
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout_at},
};
use tracing::Instrument;

use crate::Services;

/// How long a response waits for shadow results after the enforced limits are decided.
const SHADOW_GRACE_PERIOD: Duration = Duration::from_millis(20);
/// The maximum number of shadow tasks that a node runs at once. Further shadow checks are skipped.
pub(crate) const SHADOW_TASKS_MAX: usize = 10_000;

/// A handle to the task that calls a shadow policy's shard, or `None` if the task limit was reached. Dropping the
/// handle doesn't stop the task.
struct ShadowTask(Option<JoinHandle<Option<ItemResult>>>);

impl ShadowTask {
    fn start(services: &Services, ask: impl Future<Output = Option<ItemResult>> + Send + 'static) -> ShadowTask {
        let permit = services.shadow_tasks.clone().try_acquire_owned().ok();
        ShadowTask(permit.map(|permit| {
            let task = async move {
                let _permit = permit;
                ask.await
            };
            tokio::spawn(task.in_current_span())
        }))
    }

    /// Returns a result that always allows. It includes the shadow's decision if that arrives before the deadline `by`.
    async fn result_until(self, services: &Services, policy: &str, by: Instant) -> ItemResult {
        let shadow_result = match self.0 {
            Some(task) => timeout_at(by, task).await.ok().and_then(Result::ok).flatten(),
            None => None,
        };
        let status = BanOrShadowStatus::Shadow { would_refuse: shadow_result.as_ref().map(|result| !result.allowed) };
        let result = shadow_result.unwrap_or_else(|| {
            let limit = services.node.cached_policy(policy).map_or(0, |policy| policy.spec.burst);
            ItemResult { limit, remaining: limit, ..ItemResult::default() }
        });
        ItemResult { allowed: true, retry_after_us: Some(0), ban_or_shadow: status, ..result }
    }
}

/// Returns the results of a check, including a denial caused by an unavailable shard.
fn item_results(checked: &CheckResult) -> &[ItemResult] {
    match checked {
        Ok(answer) | Err(CheckError::DeniedUnavailable(answer)) => &answer.decision.results,
        Err(CheckError::Refused(_) | CheckError::Service(_)) => &[],
    }
}

/// Returns whether a shadow policy has denied the check. That can happen while this node doesn't know yet that the
/// policy is a shadow.
pub fn is_denied_by_shadow(checked: &CheckResult) -> bool {
    item_results(checked).iter().any(ItemResult::is_shadow_result)
}

impl Services {
    /// Decides a rate-limit check. Every check goes through this method, except those in a batch.
    pub async fn check(&self, request: CheckRequest<'_>) -> CheckResult {
        if !self.has_shadow_policy(request.items) {
            let checked = self.node.check(request).await;
            if !is_denied_by_shadow(&checked) {
                return checked;
            }
        }
        // Boxed to keep the future small, because most checks have no shadow policy.
        Box::pin(self.check_with_shadows(request)).await
    }

    pub fn has_shadow_policy(&self, items: &[CheckItem]) -> bool {
        items.iter().any(|item| self.node.is_shadow(&item.policy))
    }

    async fn check_with_shadows(&self, request: CheckRequest<'_>) -> CheckResult {
        let (mut enforced, mut shadows) = (request.items.to_vec(), Vec::<(CheckItem, ShadowTask)>::new());
        let mut found: Vec<bool> = enforced.iter().map(|item| self.node.is_shadow(&item.policy)).collect();
        // A denial takes no tokens. So if a shadow policy has caused it, check the other items again without that one.
        let checked = loop {
            let mut is_shadow = found.into_iter();
            for item in Vec::from_iter(enforced.extract_if(.., |_| is_shadow.next() == Some(true))) {
                if !shadows.iter().any(|(known, _)| known.shares_counter_with(&item)) {
                    let shadow = self.start_shadow_check(&item, request);
                    shadows.push((item, shadow));
                }
            }
            let checked = match enforced.is_empty() {
                true => Ok(Decision { allowed: true, results: Vec::new() }.into()),
                false => self.node.check(CheckRequest { items: &enforced, ..request }).await,
            };
            found = item_results(&checked).iter().map(ItemResult::is_shadow_result).collect();
            if !found.contains(&true) {
                break checked;
            }
        };
        let (mut answer, is_unavailable) = match checked {
            Ok(answer) => (answer, false),
            Err(CheckError::DeniedUnavailable(answer)) => (answer, true),
            Err(error) => return Err(error),
        };
        let (by, mut shadow_result) = (Instant::now() + SHADOW_GRACE_PERIOD, Vec::new());
        for (item, shadow) in shadows {
            shadow_result.push((shadow.result_until(self, &item.policy, by).await, item));
        }
        for (index, item) in request.items.iter().enumerate() {
            if let Some((result, _)) = shadow_result.iter().find(|(_, shadow)| shadow.shares_counter_with(item)) {
                answer.decision.results.insert(index, result.clone());
                answer.degraded.insert(index, None);
            }
        }
        if is_unavailable { Err(CheckError::DeniedUnavailable(answer)) } else { Ok(answer) }
    }

    /// Starts a task that checks all items with the same counter as `item`. The task records its own decision, so a
    /// late one is counted too.
    fn start_shadow_check(&self, item: &CheckItem, request: CheckRequest<'_>) -> ShadowTask {
        let items = Vec::from_iter(request.items.iter().filter(|other| other.shares_counter_with(item)).cloned());
        let (services, request_id, deadline) = (self.clone(), request.request_id.map(str::to_owned), request.deadline);
        let mode = if request.mode == CheckMode::Peek { CheckMode::Peek } else { CheckMode::Shadow };
        ShadowTask::start(self, async move {
            let request = CheckRequest { mode, items: &items, request_id: request_id.as_deref(), deadline };
            let answer: Option<CheckDecision> = match services.node.check(request).await {
                Ok(answer) | Err(CheckError::DeniedUnavailable(answer)) => Some(answer),
                Err(CheckError::Refused(LimitRefusal::CostExceedsBurst { burst, .. })) => {
                    let results = vec![ItemResult { limit: burst, ..ItemResult::default() }];
                    Some(Decision { allowed: false, results }.into())
                }
                Err(CheckError::Refused(LimitRefusal::PlanNotFound { .. })) => {
                    if mode != CheckMode::Peek {
                        services.frontend.metrics.record_shadow_check(&items[0].policy, "would_refuse");
                        services.record_shadow_error_as_denial(&items[0], DenialReason::UnknownPlan);
                    }
                    return Some(ItemResult::default());
                }
                Err(CheckError::Refused(_) | CheckError::Service(_)) => None,
            };
            if mode != CheckMode::Peek {
                services.record_shadow_check(&items[0], answer.as_ref());
            }
            answer?.decision.results.into_iter().next()
        })
    }

    /// Extends or settles leases. Items of shadow policies always succeed, although a shadow has no lease if it would
    /// have denied the check.
    pub async fn extend_or_settle_leases(
        &self,
        mut command: LeaseCommand,
        deadline: Instant,
    ) -> Result<Vec<LeaseOutcome>, ServiceError> {
        let mut shadows = Vec::new();
        for (index, item) in std::mem::take(&mut command.items).into_iter().enumerate() {
            if !self.node.is_shadow(&item.policy) {
                command.items.push(item);
                continue;
            }
            let (services, policy) = (self.clone(), item.policy.clone());
            let shadow_command = LeaseCommand { items: vec![item], ..command.clone() };
            let shadow = ShadowTask::start(self, async move {
                let LeaseOutcome::Done(result) =
                    services.node.extend_or_settle_lease(shadow_command, deadline).await.ok()?.pop()?
                else {
                    return None;
                };
                Some(result)
            });
            shadows.push((index, policy, shadow));
        }
        let mut outcomes = match command.items.is_empty() {
            true => Vec::new(),
            false => self.node.extend_or_settle_lease(command, deadline).await?,
        };
        let by = Instant::now() + SHADOW_GRACE_PERIOD;
        for (index, policy, shadow) in shadows {
            let result = shadow.result_until(self, &policy, by).await;
            let result = ItemResult { ban_or_shadow: BanOrShadowStatus::Shadow { would_refuse: None }, ..result };
            outcomes.insert(index, LeaseOutcome::Done(result));
        }
        Ok(outcomes)
    }
}
