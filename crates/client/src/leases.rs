//! The lease of one check, from the check to its settlement, for reservations and the middleware.
//!
//! A slot must not stay taken for work that has finished or never began. So a settlement runs in its own task, which
//! continues if the caller is dropped, its deadline passes or its runtime shuts down.

use std::{
    mem::take,
    time::{Duration, Instant},
};

use serde_json::Value;
use tokio::{task::AbortHandle, time::sleep};
use tracing::{error, warn};

use crate::{
    Answer, Error, Limit, Onceward,
    attempts::BACKGROUND_RETRY_MAX,
    calls::{ApiCall, TRY_TIMEOUT},
    limits::{SETTLE, check_body, lease_body},
    new_id,
};

/// The most concurrent releases of leases that a shard may have granted without confirming it. During an outage every
/// request leaves such a lease, so further ones are left to expire.
pub(crate) const UNCONFIRMED_LEASES_MAX: usize = 100;

/// The lease on a check's slots and reservations. If it is dropped before it is settled, it is released at no cost.
pub(crate) struct CheckLease {
    onceward: Onceward,
    request_id: String,
    length: Duration,
    held: Vec<LeasedItem>,
    /// The items that no shard has confirmed. A shard may still have taken them and responded too late.
    unconfirmed: Vec<LeasedItem>,
    renewal: Option<AbortHandle>,
}

/// One reserved bucket of a lease. Limits with the same policy and key are merged into one.
#[derive(Clone)]
struct LeasedItem {
    /// The index of its first limit in the check.
    at: usize,
    policy: String,
    key: String,
    cost: u64,
}

impl CheckLease {
    /// Creates the lease for a check, and returns it with the check's routing key and body. All tries of the check have
    /// the same request id.
    pub(crate) fn new(onceward: &Onceward, limits: &[Limit<'_>], length: Duration) -> (CheckLease, String, Value) {
        let mut unconfirmed: Vec<LeasedItem> = Vec::new();
        for (at, limit) in limits.iter().enumerate().filter(|(_, limit)| limit.reserve) {
            let cost = limit.cost.unwrap_or(1);
            match unconfirmed.iter_mut().find(|item| item.policy == limit.policy && item.key == limit.key) {
                Some(item) => item.cost = item.cost.saturating_add(cost),
                None => unconfirmed.push(LeasedItem {
                    at,
                    policy: limit.policy.to_owned(),
                    key: limit.key.to_owned(),
                    cost,
                }),
            }
        }
        let (onceward, request_id) = (onceward.clone(), new_id());
        let (routing_key, body) = check_body(limits, Some(&request_id), Some(length));
        (CheckLease { onceward, request_id, length, held: Vec::new(), unconfirmed, renewal: None }, routing_key, body)
    }

    /// Returns the lease if the check was admitted, and renews it for up to `renew_for`. Otherwise, anything that may
    /// have been taken is released.
    pub(crate) fn keep_if_admitted(
        mut self,
        check: &ApiCall<'_>,
        answer: Option<&Answer>,
        renew_for: Duration,
    ) -> Option<CheckLease> {
        let results = answer.and_then(Answer::parse_decision).map(|decision| decision.results).unwrap_or_default();
        if answer.is_none_or(|answer| answer.status != 200) {
            let is_clear = answer.is_some() && results.iter().all(|result| result.degraded.is_none());
            if check.tries() == 0 || (check.tries() == 1 && is_clear) {
                self.unconfirmed.clear();
            }
            return None;
        }
        let is_held = |item: &LeasedItem| results.get(item.at).is_some_and(|result| result.degraded.is_none());
        (self.held, self.unconfirmed) = take(&mut self.unconfirmed).into_iter().partition(is_held);
        if !self.held.is_empty() {
            let (onceward, request_id) = (self.onceward.clone(), self.request_id.clone());
            let renewal = renew_periodically(onceward, request_id, self.held.clone(), self.length, renew_for);
            self.renewal = Some(self.onceward.transport.spawn(renewal).abort_handle());
        }
        Some(self)
    }

    /// Settles the lease. `cost_of` returns the final cost for a policy and its estimate. The settlement starts at
    /// once, and the future only waits for it, up to `deadline`. Only the first call has an effect.
    pub(crate) fn settle(
        &mut self,
        cost_of: &dyn Fn(&str, u64) -> u64,
        deadline: Duration,
    ) -> impl Future<Output = Result<(), Error>> + use<> {
        if let Some(renewal) = self.renewal.take() {
            renewal.abort();
        }
        let [held, unconfirmed] = [take(&mut self.held), take(&mut self.unconfirmed)].map(|items| {
            let limits = items.iter().map(|item| item.limit().cost(cost_of(&item.policy, item.cost)));
            (!items.is_empty()).then(|| lease_body(&limits.collect::<Vec<_>>(), &self.request_id, None))
        });
        let transport = self.onceward.transport.clone();
        let later = || self.onceward.clone().with_deadline(BACKGROUND_RETRY_MAX);
        if let Some((routing_key, body)) = unconfirmed {
            self.onceward.spawn_release(settle_unconfirmed(later(), routing_key, body));
        }
        let task = held.map(|(routing_key, body)| self.onceward.spawn_tracked(settle_held(later(), routing_key, body)));
        async move {
            let Some(task) = task else { return Ok(()) };
            match transport.timeout_after(deadline, task).await {
                Some(Ok(settled)) => settled,
                _ => Err(Error::Unavailable("the settlement goes on in the background".to_owned())),
            }
        }
    }
}

impl Drop for CheckLease {
    fn drop(&mut self) {
        drop(self.settle(&|_, _| 0, Duration::ZERO));
    }
}

impl LeasedItem {
    fn limit(&self) -> Limit<'_> {
        Limit::new(&self.policy, &self.key)
    }
}

/// Renews the lease at every third of its length. It continues after an error, because the node renews each item
/// independently.
async fn renew_periodically(
    onceward: Onceward,
    request_id: String,
    items: Vec<LeasedItem>,
    length: Duration,
    renew_for: Duration,
) {
    let (started, limits) = (Instant::now(), items.iter().map(LeasedItem::limit).collect::<Vec<_>>());
    while started.elapsed() < renew_for {
        sleep(length / 3).await;
        if let Err(error) = onceward.extend_lease(&limits, &request_id, length).await {
            warn!(%error, "the lease of a limit was not renewed");
        }
    }
}

async fn settle_held(onceward: Onceward, routing_key: String, body: Value) -> Result<(), Error> {
    let answer =
        onceward.call(&ApiCall::post(&routing_key, SETTLE, &body)).await.and_then(|answer| answer.expect(&[200]));
    answer.map(drop).inspect_err(|error| error!(%error, "the lease of a limit was not settled"))
}

async fn settle_unconfirmed(onceward: Onceward, routing_key: String, body: Value) {
    let Ok(_permit) = onceward.unconfirmed_lease_permits.try_acquire() else { return };
    let call = ApiCall::post(&routing_key, SETTLE, &body);
    if onceward.call(&call).await.is_ok_and(|answer| answer.status == 404) {
        // The check may still be in flight, so try once more after it has timed out.
        sleep(TRY_TIMEOUT).await;
        let _ = onceward.call(&call).await;
    }
}
