//! Limits the memory of responses that the gate has buffered, but that their clients have not read yet.
//!
//! Once the upstream has acted, its response can't be rejected. So each request first reserves the size of the largest
//! storable response, and later releases what it doesn't need.

use std::{
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use axum::{
    body::{Body, HttpBody},
    response::Response,
};
use http_body_util::{BodyExt, Collected};
use onceward_core::{fair::FairBudget, idempotency::bounds::BODY_BYTES_MAX};
use onceward_http::{bounds::BODY_BYTES_UNCOUNTED, call::attach_permit};
use parking_lot::{Mutex, MutexGuard};

/// A node's memory budget for buffered responses. One account gets at most half of it, so that its slow clients can't
/// block the others.
pub struct ResponseMemoryBudget {
    shares: Mutex<FairBudget<u64>>,
    hasher: RandomState,
}

/// A reserved part of the [`ResponseMemoryBudget`], which is released on drop.
pub struct MemoryReservation {
    budget: Arc<ResponseMemoryBudget>,
    account_hash: u64,
    bytes: usize,
}

impl ResponseMemoryBudget {
    pub fn new(bytes: u64) -> Arc<ResponseMemoryBudget> {
        Arc::new(ResponseMemoryBudget {
            shares: Mutex::new(FairBudget::new(bytes as usize)),
            hasher: RandomState::new(),
        })
    }

    pub fn reserve(self: &Arc<Self>, account: &str) -> Option<MemoryReservation> {
        let (account_hash, mut shares) = (self.hasher.hash_one(account), self.shares());
        (shares.has_capacity(BODY_BYTES_MAX) && shares.may_take(account_hash, BODY_BYTES_MAX)).then(|| {
            shares.take(account_hash, BODY_BYTES_MAX);
            MemoryReservation { budget: self.clone(), account_hash, bytes: BODY_BYTES_MAX }
        })
    }

    fn shares(&self) -> MutexGuard<'_, FairBudget<u64>> {
        self.shares.lock()
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl MemoryReservation {
    /// Shrinks the reservation to the response's size, and ties it to the body's bytes. Tying it to the body wouldn't
    /// work, because hyper drops that long before it has written the bytes.
    pub async fn attach_to(mut self, response: Response) -> Response {
        let (head, body) = response.into_parts();
        let body = match body.size_hint().exact().map(|bytes| bytes as usize) {
            Some(..=BODY_BYTES_UNCOUNTED) => body,
            Some(bytes) => {
                self.shrink_to(bytes);
                // The whole body is in memory, so this neither waits nor fails nor copies.
                Body::from(attach_permit(body.collect().await.map(Collected::to_bytes).unwrap_or_default(), self))
            }
            None => self.attach_to_stream(body),
        };
        Response::from_parts(head, body)
    }

    fn shrink_to(&mut self, bytes: usize) {
        self.budget.shares().release(self.account_hash, self.bytes.saturating_sub(bytes));
        self.bytes = self.bytes.min(bytes);
    }

    /// Holds the reservation for the part of a stream that the gate may buffer. The rest is read only as fast as the
    /// client reads it.
    fn attach_to_stream(self, body: Body) -> Body {
        let (mut reserved, mut passed) = (Some(Arc::new(self)), 0);
        Body::new(body.map_frame(move |frame| {
            frame.map_data(|bytes| {
                passed += bytes.len();
                attach_permit(bytes, if passed > BODY_BYTES_MAX { reserved.take() } else { reserved.clone() })
            })
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn spend(budget: &Arc<ResponseMemoryBudget>, body: Body) -> Body {
        budget.reserve("ann").unwrap().attach_to(Response::new(body)).await.into_body()
    }

    #[tokio::test]
    async fn large_response_holds_its_reservation_until_its_bytes_are_written() {
        for (bytes, counted) in [(250_000, 250_000), (1_000, 0)] {
            let budget = ResponseMemoryBudget::new(1 << 20);
            let unwritten = spend(&budget, vec![0; bytes].into()).await.frame().await;
            assert_eq!([0, 1].map(|more| budget.shares().has_capacity((1 << 20) - counted + more)), [true, false]);
            drop(unwritten);
            assert!(budget.shares().has_capacity(1 << 20));
        }
    }

    #[test]
    fn default_budget_fits_max_open_calls_for_one_account_and_still_admits_another() {
        let settings = onceward_settings::GateSettings::default();
        let budget = ResponseMemoryBudget::new(settings.buffered_bytes());
        let held = Vec::from_iter(std::iter::from_fn(|| budget.reserve("ann")));
        assert!(held.len() == settings.max_open_calls as usize && budget.reserve("bob").is_some(), "{}", held.len());
    }
}
