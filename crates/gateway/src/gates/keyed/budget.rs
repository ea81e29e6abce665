//! Bounds the memory of responses that the gate has read whole, and that their clients have not.
//!
//! Once the upstream has acted, its response can't be refused. So a request reserves the size of the largest one that
//! is stored, and gives back what its response doesn't need.

use std::sync::Arc;

use axum::{
    body::{Body, HttpBody},
    response::Response,
};
use http_body_util::{BodyExt, Collected};
use onceward_core::idempotency::bounds::BODY_BYTES_MAX;
use onceward_http::{bounds::BODY_BYTES_UNCOUNTED, call::counted};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub struct ResponseBudget(Arc<Semaphore>);

pub struct Reservation(OwnedSemaphorePermit);

impl ResponseBudget {
    pub fn new(bytes: u64) -> ResponseBudget {
        ResponseBudget(Arc::new(Semaphore::new(bytes as usize)))
    }

    pub fn reserve(&self) -> Option<Reservation> {
        self.0.clone().try_acquire_many_owned(BODY_BYTES_MAX as u32).ok().map(Reservation)
    }
}

impl Reservation {
    /// Ties the reservation to the bytes of the response. hyper drops a body long before it has written those.
    pub async fn spend_on(mut self, response: Response) -> Response {
        let (head, body) = response.into_parts();
        let body = match body.size_hint().exact().map(|bytes| bytes as usize) {
            Some(..=BODY_BYTES_UNCOUNTED) => body,
            Some(bytes) => {
                drop(self.0.split(BODY_BYTES_MAX.saturating_sub(bytes)));
                // The whole body is in memory, so this neither waits nor fails nor copies.
                Body::from(counted(body.collect().await.map(Collected::to_bytes).unwrap_or_default(), self.0))
            }
            None => self.spend_on_stream(body),
        };
        Response::from_parts(head, body)
    }

    /// The gate reads ahead only what it can store. The rest comes as fast as the client reads it.
    fn spend_on_stream(self, body: Body) -> Body {
        let (mut reserved, mut passed) = (Some(Arc::new(self.0)), 0);
        Body::new(body.map_frame(move |frame| {
            frame.map_data(|bytes| {
                passed += bytes.len();
                counted(bytes, if passed > BODY_BYTES_MAX { reserved.take() } else { reserved.clone() })
            })
        }))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::gates::keyed::relay::Relay;

    async fn spend(budget: &ResponseBudget, body: Body) -> Body {
        budget.reserve().unwrap().spend_on(Response::new(body)).await.into_body()
    }

    #[tokio::test]
    async fn a_large_response_counts_until_its_bytes_are_written() {
        for (bytes, counted) in [(250_000, 250_000), (1_000, 0)] {
            let budget = ResponseBudget::new(1 << 20);
            let unwritten = spend(&budget, vec![0; bytes].into()).await.frame().await;
            assert_eq!(budget.0.available_permits(), (1 << 20) - counted);
            drop(unwritten);
            assert_eq!(budget.0.available_permits(), 1 << 20);
        }
    }

    #[tokio::test]
    async fn a_stream_counts_only_while_the_gate_reads_ahead() {
        let (budget, (relay, body)) = (ResponseBudget::new(BODY_BYTES_MAX as u64), Relay::open());
        let mut body = spend(&budget, body).await;
        for is_counted in [true, true, false] {
            relay.send(Bytes::from(vec![0; 100_000]));
            drop(body.frame().await);
            assert_eq!(budget.reserve().is_none(), is_counted);
        }
    }
}
