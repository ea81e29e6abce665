//! Checks without a lease, for callers that never report the end of a request. If the outcome of such a check is
//! unknown, its request gets an error, so the quotas are refunded. Rates are not, so that they still bound the retries.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::limits::{CheckItem, CheckMode, RefundCommand, RefundReply, bounds::ADMITTED_ID_US};
use onceward_http::bounds::DEADLINE_MS_MAX;
use onceward_shard::{CheckError, CheckResult, ServiceError};
use tokio::time::{Instant, sleep, timeout};

use super::{context::check_limits, unguessable_id};
use crate::{Gateway, bounds::STORE_RETRY_BACKOFF};

const DEADLINE: Duration = Duration::from_millis(DEADLINE_MS_MAX);

pub async fn check_at_final_cost(gateway: &Arc<Gateway>, items: &[CheckItem]) -> CheckResult {
    let quotas = || items.iter().filter(|item| gateway.services.may_be_quota(&item.policy));
    let request_id = quotas().next().map(|_| unguessable_id());
    let checked = check_limits(gateway, CheckMode::Enforce, items, request_id.as_deref()).await;
    if let (Err(CheckError::Service(ServiceError::Unknown)), Some(request_id)) = (&checked, request_id) {
        let refunds = quotas().map(|item| {
            let CheckItem { policy, key, .. } = item.clone();
            let cost = item.total_cost_on_counter(items);
            refund(
                gateway.clone(),
                RefundCommand { policy, key, cost, request_id: request_id.clone(), by_tenant: false },
            )
        });
        tokio::spawn(timeout(Duration::from_micros(ADMITTED_ID_US), join_all(refunds)));
    }
    checked
}

async fn refund(gateway: Arc<Gateway>, command: RefundCommand) {
    // The check may be in flight until its deadline.
    sleep(DEADLINE).await;
    let is_final = |reply| reply != RefundReply::AwaitsHold;
    while !gateway.services.node.refund(command.clone(), Instant::now() + DEADLINE).await.is_ok_and(is_final) {
        sleep(STORE_RETRY_BACKOFF).await;
    }
}
