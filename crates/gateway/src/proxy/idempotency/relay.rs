//! A channel that streams a response body to the client while the task that stores it is still reading it.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::Frame;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The sending half of a streamed response body. The channel is unbounded, so the caller must limit what it sends. If
/// it is dropped before [`BodyRelay::end`], the client's response is aborted.
pub struct BodyRelay(UnboundedSender<RelayItem>);

enum RelayItem {
    Chunk(Bytes),
    Rest(Body),
    Abort,
}

struct RelayedBody {
    relayed: UnboundedReceiver<RelayItem>,
    rest: Option<Body>,
}

impl BodyRelay {
    pub fn open() -> (BodyRelay, Body) {
        let (sender, relayed) = unbounded_channel();
        (BodyRelay(sender), Body::new(RelayedBody { relayed, rest: None }))
    }

    pub fn send(&self, chunk: Bytes) {
        // Sending fails only if the client has disconnected.
        let _ = self.0.send(RelayItem::Chunk(chunk));
    }

    /// Aborts the client's response after the chunks that were sent so far.
    pub fn abort(&self) {
        let _ = self.0.send(RelayItem::Abort);
    }

    /// Ends the relayed part. The client then reads `rest` directly.
    pub fn end(self, rest: Body) {
        let _ = self.0.send(RelayItem::Rest(rest));
    }
}

impl HttpBody for RelayedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        loop {
            if let Some(rest) = &mut self.rest {
                return Pin::new(rest).poll_frame(context);
            }
            match ready!(self.relayed.poll_recv(context)) {
                Some(RelayItem::Chunk(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
                Some(RelayItem::Rest(rest)) => self.rest = Some(rest),
                Some(RelayItem::Abort) | None => {
                    return Poll::Ready(Some(Err(axum::Error::new("the response was not stored"))));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::response::Response;
    use http_body_util::BodyExt;
    use onceward_core::idempotency::bounds::BODY_BYTES_MAX;
    use onceward_gates::upstreams::budget::ResponseMemoryBudget;

    use super::*;

    #[tokio::test]
    async fn stream_holds_its_reservation_only_for_the_buffered_part() {
        let (budget, (relay, body)) = (ResponseMemoryBudget::new(BODY_BYTES_MAX as u64), BodyRelay::open());
        let mut body = budget.reserve("ann").unwrap().attach_to(Response::new(body)).await.into_body();
        for is_counted in [true, true, false] {
            relay.send(Bytes::from(vec![0; 100_000]));
            drop(body.frame().await);
            assert_eq!(budget.reserve("bob").is_none(), is_counted);
        }
    }
}
