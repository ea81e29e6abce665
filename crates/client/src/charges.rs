//! What one check has taken, from the check to its settlement: slots and reservations under a lease, and the final costs
//! under quotas.
//!
//! A slot must not stay taken for work that has finished, and a quota must not be charged for work that never began. So
//! a settlement or a refund runs in its own task, which continues if the caller is dropped, its deadline passes or its
//! runtime shuts down.

use std::{
    mem::take,
    time::{Duration, Instant},
};

use serde_json::Value;
use tokio::{task::AbortHandle, time::sleep};
use tracing::{error, warn};

use crate::{
    Answer, Decision, Error, Limit, Onceward,
    calls::{ApiCall, TRY_TIMEOUT},
    limits::{REFUND, SETTLE, is_inline_rate, lease_body, refund_body},
    new_id,
    retries::TURN,
};

/// A guard for what a check has taken. If it is dropped before it is settled, it gives back all but the final costs
/// under rates.
pub(crate) struct Charges {
    onceward: Onceward,
    /// The `request_id` of a check with a lease, and otherwise its `retry_id`.
    id: String,
    lease: Option<Duration>,
    items: Vec<ChargedItem>,
    renewal: Option<AbortHandle>,
}

/// One bucket of a check. Limits with the same policy and key are merged into one.
#[derive(Clone)]
struct ChargedItem {
    /// The index of its first limit in the check.
    at: usize,
    policy: String,
    key: String,
    cost: u64,
    is_leased: bool,
    /// Whether the policy is a quota. It is `None` while the item is unconfirmed: no shard has admitted it, but one may
    /// have taken it and responded too late.
    is_quota: Option<bool>,
}

/// A call that settles a lease or refunds a quota.
struct Settlement {
    path: &'static str,
    routing_key: String,
    body: Value,
    /// The items, each with the cost that is settled or refunded.
    items: Vec<ChargedItem>,
}

/// The quotas that a settlement charges nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refunds {
    Nothing,
    /// Those with a final cost, because the work has failed.
    FinalQuotas,
    /// Also those under the lease, because the work never began.
    AllQuotas,
}

impl Charges {
    /// Creates the guard for a check, and adds an id to the check's body unless it has only final costs under inline
    /// rates. All tries of the check have that id.
    pub(crate) fn new(onceward: &Onceward, limits: &[Limit<'_>], lease: Option<Duration>, body: &mut Value) -> Charges {
        let mut items: Vec<ChargedItem> = Vec::new();
        for (at, &Limit { policy, key, cost, reserve, .. }) in limits.iter().enumerate() {
            let (cost, is_leased) = (cost.unwrap_or(1), reserve && lease.is_some());
            match items.iter_mut().find(|it| it.policy == policy && it.key == key && it.is_leased == is_leased) {
                Some(item) => item.cost = item.cost.saturating_add(cost),
                None if is_leased || !is_inline_rate(policy) => {
                    let (policy, key) = (policy.to_owned(), key.to_owned());
                    items.push(ChargedItem { at, policy, key, cost, is_leased, is_quota: None });
                }
                None => {}
            }
        }
        let mut id = String::new();
        if !items.is_empty() {
            id = new_id();
            body[if lease.is_some() { "request_id" } else { "retry_id" }] = id.as_str().into();
        }
        Charges { onceward: onceward.clone(), id, lease, items, renewal: None }
    }

    /// Records how the check has ended, and returns its decision. `answer` is its last response, if it has any.
    pub(crate) fn record(
        &mut self,
        limits: &[Limit<'_>],
        check: &ApiCall<'_>,
        answer: Option<&Answer>,
    ) -> Option<Decision> {
        let decision = answer.and_then(Answer::parse_decision);
        let results = decision.as_ref().map_or(&[][..], |decision| &decision.results);
        if let Some(decision) = &decision {
            self.onceward.known_policies.record(limits, decision);
        }
        let is_clear = answer.is_some() && results.iter().all(|result| result.degraded.is_none());
        if answer.is_some_and(|answer| answer.status == 200) {
            for item in &mut self.items {
                let confirmed = results.get(item.at).filter(|result| result.degraded.is_none());
                item.is_quota = confirmed.map(|result| result.period.is_some());
            }
            self.items.retain(|item| item.is_leased || item.is_quota != Some(false));
        } else if check.tries() == 0 || (check.tries() == 1 && is_clear) {
            self.items.clear();
        }
        decision
    }

    /// Returns whether there is nothing to settle or refund.
    #[cfg(feature = "axum")]
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    #[cfg(feature = "axum")]
    pub(crate) fn has_lease(&self) -> bool {
        self.lease.is_some()
    }

    /// Renews the confirmed slots and reservations until they are settled, for up to `renew_for`.
    pub(crate) fn keep_renewing(&mut self, renew_for: Duration) {
        let held: Vec<_> = self.items.iter().filter(|it| it.is_leased && it.is_quota.is_some()).cloned().collect();
        if let Some(length) = self.lease.filter(|_| !held.is_empty()) {
            let renewal = renew_periodically(self.onceward.clone(), self.id.clone(), held, length, renew_for);
            self.renewal = Some(self.onceward.transport.spawn(renewal).abort_handle());
        }
    }

    /// Lets the costs of a check without a lease stand.
    pub(crate) fn keep(mut self) {
        self.items.clear();
    }

    /// Settles the lease. `cost_of` returns the final cost for a policy and its estimate. The calls start at once, and
    /// the future only waits for them, up to `deadline`. Only the first call has an effect.
    pub(crate) fn settle(
        &mut self,
        cost_of: &dyn Fn(&str, u64) -> u64,
        refunds: Refunds,
        deadline: Duration,
    ) -> impl Future<Output = Result<(), Error>> + use<> {
        if let Some(renewal) = self.renewal.take() {
            renewal.abort();
        }
        let (confirmed, unconfirmed): (Vec<_>, Vec<_>) =
            take(&mut self.items).into_iter().partition(|item| item.is_quota.is_some());
        let later = || self.onceward.clone().with_deadline(TURN);
        for settlement in self.settlements(&unconfirmed, cost_of, refunds) {
            self.onceward.spawn_release(settlement.send_unconfirmed(later()));
        }
        let settlements = self.settlements(&confirmed, cost_of, refunds).into_iter();
        let tasks: Vec<_> = settlements.map(|it| self.onceward.spawn_tracked(it.send_confirmed(later()))).collect();
        let transport = self.onceward.transport.clone();
        async move {
            let all = async {
                let mut outcome = Ok(());
                for task in tasks {
                    outcome = outcome.and(task.await.ok()?);
                }
                Some(outcome)
            };
            let outcome = transport.timeout_after(deadline, all).await.flatten();
            outcome.unwrap_or_else(|| Err(Error::Unavailable("the settlement goes on in the background".to_owned())))
        }
    }

    /// Returns one call for all leased items, and one for each other item that is refunded.
    fn settlements(
        &self,
        items: &[ChargedItem],
        cost_of: &dyn Fn(&str, u64) -> u64,
        refunds: Refunds,
    ) -> Vec<Settlement> {
        let (mut leased, mut calls) = (Vec::new(), Vec::new());
        for item in items {
            let may_be_quota = || item.is_quota.unwrap_or_else(|| !self.onceward.known_policies.is_rate(&item.policy));
            if item.is_leased {
                let is_free = refunds == Refunds::AllQuotas && may_be_quota();
                let cost = if is_free { 0 } else { cost_of(&item.policy, item.cost) };
                leased.push(ChargedItem { cost, ..item.clone() });
            } else if refunds != Refunds::Nothing && may_be_quota() {
                let (routing_key, body) = refund_body(item.limit().cost(item.cost), &self.id);
                calls.push(Settlement { path: REFUND, routing_key, body, items: vec![item.clone()] });
            }
        }
        if !leased.is_empty() {
            let limits: Vec<_> = leased.iter().map(|item| item.limit().cost(item.cost)).collect();
            let (routing_key, body) = lease_body(&limits, &self.id, None);
            calls.push(Settlement { path: SETTLE, routing_key, body, items: leased });
        }
        calls
    }
}

impl Drop for Charges {
    fn drop(&mut self) {
        if !self.items.is_empty() {
            drop(self.settle(&|_, _| 0, Refunds::AllQuotas, Duration::ZERO));
        }
    }
}

impl ChargedItem {
    fn limit(&self) -> Limit<'_> {
        Limit::new(&self.policy, &self.key)
    }
}

/// Renews the lease at every third of its length. It continues after an error, because the node renews each item
/// independently.
async fn renew_periodically(
    onceward: Onceward,
    request_id: String,
    items: Vec<ChargedItem>,
    length: Duration,
    renew_for: Duration,
) {
    let (started, limits) = (Instant::now(), items.iter().map(ChargedItem::limit).collect::<Vec<_>>());
    while started.elapsed() < renew_for {
        sleep(length / 3).await;
        if let Err(error) = onceward.extend_lease(&limits, &request_id, length).await {
            warn!(%error, "the lease of a limit was not renewed");
        }
    }
}

impl Settlement {
    async fn send(&self, onceward: &Onceward) -> Result<Answer, Error> {
        onceward.call(&ApiCall::post(&self.routing_key, self.path, &self.body)).await
    }

    async fn send_confirmed(self, onceward: Onceward) -> Result<(), Error> {
        let tries = async {
            // The first turn doesn't queue, because a response waits for it.
            match self.send(&onceward).await {
                Err(Error::Unavailable(_)) => onceward.tasks.results.retry(|| self.send(&onceward)).await,
                answer => answer,
            }
        };
        let answer = onceward.until_shutdown(tries).await.and_then(|answer| answer.expect(&[200]));
        let failure =
            if self.path == REFUND { "a quota was not refunded" } else { "the lease of a limit was not settled" };
        answer.map(drop).inspect_err(|error| {
            for ChargedItem { policy, key, cost, .. } in &self.items {
                error!(policy, key, cost, %error, "{failure}");
            }
        })
    }

    /// Reports no failure, because there may be nothing to give back.
    async fn send_unconfirmed(self, onceward: Onceward) {
        let send = || onceward.tasks.releases.retry(|| self.send(&onceward));
        let tries = async {
            // A try of the check may still be in flight, so send this once more after it has timed out. Such a try
            // takes nothing after a settlement, but is charged again after a refund.
            if send().await?.status == 404 || self.path == REFUND {
                sleep(TRY_TIMEOUT).await;
                send().await?;
            }
            Ok(())
        };
        let _ = onceward.until_shutdown(tries).await;
    }
}
