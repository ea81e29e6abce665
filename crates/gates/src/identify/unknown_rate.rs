//! Rate-limits the unknown credentials of each client, against guessing. A credential that isn't cached reserves a
//! token until the upstream responds, and is charged only if it is invalid. If only reservations exhaust the limit,
//! further lookups wait, so a client may use any number of valid keys at once.

use std::{slice, sync::Arc, time::Duration};

use onceward_core::{
    gates::IdentifySpec,
    limits::{CheckItem, CheckMode, ItemResult, LeaseAction, LeaseCommand, LeaseItem, Policy},
};
use onceward_http::{
    client::client_network,
    problem::{Code, Problem},
};
use tokio::time::{Instant, sleep};

use super::unavailable_error;
use crate::{
    Gateway,
    bounds::{CALL_LEASE_MS, IDENTIFY_TIMEOUT, STORE_RETRY_BACKOFF},
    request::{
        context::{RequestContext, check_limits},
        unguessable_id,
    },
};

pub struct UnknownKeyReservation {
    item: CheckItem,
    request_id: String,
}

impl UnknownKeyReservation {
    pub fn new(context: &RequestContext<'_>, spec: &IdentifySpec) -> UnknownKeyReservation {
        let key = format!("identify:{}:{}", context.gate.name, client_network(context.sender.client));
        let mut item = CheckItem::new(Policy::implicit_name_for_rate(spec.unknown_rate), key, 1);
        item.options.lease_us = Some(CALL_LEASE_MS * 1_000);
        UnknownKeyReservation { item, request_id: unguessable_id() }
    }

    pub async fn reserve_or_wait(&self, gateway: &Gateway) -> Result<(), Problem> {
        let until = Instant::now() + Duration::from_millis(CALL_LEASE_MS);
        while let Some(refused) = self.try_reserve(gateway).await? {
            if !refused.usage.as_ref().is_some_and(|usage| usage.is_denied_by_reservations) {
                let detail = "this address has sent too many unknown API keys; ask again later";
                let retry_after_ms = refused.retry_after_us.map(|us| us.div_ceil(1_000));
                return Err(Problem { retry_after_ms, ..Problem::new(Code::RateLimited, detail) });
            }
            if Instant::now() >= until {
                return Err(unavailable_error());
            }
            sleep(STORE_RETRY_BACKOFF).await;
        }
        Ok(())
    }

    /// Reserves a token, or returns the denial. It peeks first, so that a flood of guesses writes no log entries.
    async fn try_reserve(&self, gateway: &Gateway) -> Result<Option<ItemResult>, Problem> {
        for mode in [CheckMode::Peek, CheckMode::Enforce] {
            let answer = check_limits(gateway, mode, slice::from_ref(&self.item), Some(&self.request_id)).await;
            if let Some(refused) = answer.map_err(|_| unavailable_error())?.decision.results.pop_if(|it| !it.allowed) {
                return Ok(Some(refused));
            }
        }
        Ok(None)
    }

    pub async fn settle(self, gateway: Arc<Gateway>, is_unknown: bool) {
        let action = LeaseAction::Settle { cost: (!is_unknown).then_some(0) };
        let items = vec![LeaseItem { policy: self.item.policy, key: self.item.key, action }];
        let command = LeaseCommand { request_id: self.request_id, items, by_tenant: false };
        // If this fails, the reservation expires and is charged as an unknown credential.
        let _ = gateway.services.node.extend_or_settle_lease(command, Instant::now() + IDENTIFY_TIMEOUT).await;
    }
}
