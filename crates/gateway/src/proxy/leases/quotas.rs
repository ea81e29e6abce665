//! The quota units that a request has taken without a lease. They are refunded if the gate itself responds with 503,
//! because quotas are billed. Rate limits are not refunded, so that they still bound the retries.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::limits::{CheckItem, GiveBackCommand, RefundCommand, RefundReply, UsageKind};
use onceward_http::bounds::DEADLINE_MS_MAX;
use onceward_shard::{CheckDecision, ServiceError};
use tokio::time::{Instant, sleep};

use crate::{
    Gateway,
    bounds::{REFUND_DEADLINE, STORE_RETRY_BACKOFF},
};

#[derive(Default)]
pub struct QuotaCharges {
    /// One item for each quota counter, with the total cost.
    items: Vec<CheckItem>,
    request_id: Option<String>,
}

impl QuotaCharges {
    pub(super) fn from_decision(
        items: &[CheckItem],
        answer: &CheckDecision,
        request_id: Option<String>,
    ) -> QuotaCharges {
        let mut taken: Vec<CheckItem> = Vec::new();
        for (item, result) in items.iter().zip(&answer.decision.results) {
            let is_quota = result.usage.as_ref().is_some_and(|usage| matches!(usage.metered, UsageKind::Quota(_)));
            let is_leased = |other: &CheckItem| other.shares_counter_with(item) && other.options.lease_us.is_some();
            if is_quota && !items.iter().any(is_leased) && !taken.iter().any(|other| other.shares_counter_with(item)) {
                taken.push(CheckItem::new(&item.policy, &item.key, item.total_cost_on_counter(items)));
            }
        }
        QuotaCharges { items: taken, request_id }
    }

    pub(super) async fn refund(self, gateway: Arc<Gateway>) {
        join_all(self.items.iter().map(async |item| {
            while !self.try_refund(&gateway, item).await {
                sleep(STORE_RETRY_BACKOFF).await;
            }
        }))
        .await;
    }

    /// Tries the refund once. Returns false if it should be retried, which is then safe.
    async fn try_refund(&self, gateway: &Gateway, item: &CheckItem) -> bool {
        let (CheckItem { policy, key, cost, .. }, service) = (item.clone(), &gateway.api.service);
        match self.request_id.clone() {
            Some(request_id) => {
                let deadline = Instant::now() + Duration::from_millis(DEADLINE_MS_MAX);
                let refund = RefundCommand { policy, key, cost, request_id, by_tenant: false };
                service.refund(refund, deadline).await.is_ok_and(|reply| reply != RefundReply::AwaitsHold)
            }
            None => matches!(
                service.give_back_tokens(GiveBackCommand { policy, key, cost }, Instant::now() + REFUND_DEADLINE).await,
                Ok(_) | Err(ServiceError::Unknown)
            ),
        }
    }
}
