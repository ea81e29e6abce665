//! Charges large responses to the node's memory budget for large bodies, from when they are built until they are
//! written or their connection is closed. So slow readers cannot make a node hold more of them than the budget allows.

use std::sync::Arc;

use axum::{
    body::{Body, HttpBody},
    response::Response,
};
use http_body_util::{BodyExt, Collected};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

use crate::{FrontendState, arriving_bodies::ArrivingBodies, bounds::BODY_BYTES_UNCOUNTED, call::attach_permit};

pub fn is_large(response: &Response) -> bool {
    response.body().size_hint().lower() > BODY_BYTES_UNCOUNTED as u64
}

#[derive(Clone)]
pub struct LargeResponseBudget {
    budget: Arc<Semaphore>,
    arriving: Arc<ArrivingBodies>,
    bytes_max: u32,
    /// Limits the total size of the responses that wait for the budget, because they are in memory too.
    waiting: Arc<Semaphore>,
}

impl LargeResponseBudget {
    pub fn new(frontend: &FrontendState) -> LargeResponseBudget {
        let bytes_max = frontend.settings.max_buffered_bytes;
        let waiting = Arc::new(Semaphore::new(bytes_max as usize / 2));
        LargeResponseBudget {
            budget: frontend.body_budget.clone(),
            arriving: frontend.arriving_bodies.clone(),
            bytes_max,
            waiting,
        }
    }

    /// Charges the response to the budget, and waits for free capacity until `until`. Returns `None` if there is none.
    pub async fn charge_until(&self, response: Response, until: Instant) -> Option<Response> {
        let bytes = self.bytes_to_charge(&response);
        if let Ok(permit) = self.budget.clone().try_acquire_many_owned(bytes) {
            return Some(attach_permit_to_response(response, permit).await);
        }
        let _waiting_permit = self.waiting.try_acquire_many(bytes).ok()?;
        self.arriving.make_room(None, bytes as usize, None);
        let permit = timeout_at(until, self.budget.clone().acquire_many_owned(bytes)).await.ok()?.ok()?;
        Some(attach_permit_to_response(response, permit).await)
    }

    /// Charges the response to the budget if there is free capacity. Otherwise it is sent uncharged.
    pub async fn try_charge(&self, response: Response) -> Response {
        match self.budget.clone().try_acquire_many_owned(self.bytes_to_charge(&response)) {
            Ok(permit) => attach_permit_to_response(response, permit).await,
            Err(_) => response,
        }
    }

    /// Returns the number of bytes to charge. A response that is larger than the budget takes all of it.
    fn bytes_to_charge(&self, response: &Response) -> u32 {
        u32::try_from(response.body().size_hint().lower()).unwrap_or(u32::MAX).min(self.bytes_max)
    }
}

/// Attaches the permit to the body's bytes, not to the body. hyper drops a body as soon as it has the last frame, long
/// before that frame is written.
async fn attach_permit_to_response(response: Response, permit: OwnedSemaphorePermit) -> Response {
    let (parts, body) = response.into_parts();
    // The whole body is in memory, so this neither waits nor fails nor copies.
    let bytes = body.collect().await.map(Collected::to_bytes).unwrap_or_default();
    Response::from_parts(parts, Body::from(attach_permit(bytes, permit)))
}
