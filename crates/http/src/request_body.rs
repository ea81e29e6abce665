//! A request's body, which tells its connection when it waits for the client, and how much of it has arrived.

use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use hyper::{
    Request,
    body::{Body, Frame, Incoming, SizeHint},
};

use crate::{
    bounds::{BODY_BYTES_UNCOUNTED, HEADER_OVERHEAD_BYTES, UNFINISHED_BYTES_STEP},
    connection_activity::ConnectionActivity,
    connection_slots::SlotAddress,
};

tokio::task_local! {
    static IS_BUFFERING: ();
}

pub struct RequestBody {
    body: Incoming,
    connection: Arc<ConnectionActivity>,
    has_ended: bool,
    is_stalled: bool,
    head_bytes: usize,
    body_bytes: usize,
    /// What the request counts against the budget of unfinished requests.
    counted_bytes: usize,
}

impl RequestBody {
    pub(crate) fn wrap(request: Request<Incoming>, connection: &Arc<ConnectionActivity>) -> Request<RequestBody> {
        let (has_ended, connection) = (request.body().is_end_stream(), connection.clone());
        connection.end_head();
        if !has_ended {
            connection.begin_body();
        }
        // HTTP/2 may send a header in one byte, so the decoded ones count.
        let headers =
            request.headers().iter().map(|(name, value)| HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len());
        let head_bytes = headers.sum::<usize>() + request.uri().path_and_query().map_or(0, |it| it.as_str().len());
        let (is_stalled, body_bytes, counted_bytes) = (false, 0, 0);
        request.map(|body| RequestBody {
            body,
            connection,
            has_ended,
            is_stalled,
            head_bytes,
            body_bytes,
            counted_bytes,
        })
    }

    /// Runs a reader that keeps the bytes in memory, so that they count against the budget of unfinished requests. Those
    /// of a body that is forwarded don't.
    pub fn buffering<F: Future>(reader: F) -> impl Future<Output = F::Output> {
        IS_BUFFERING.scope((), reader)
    }

    /// Returns how many requests on this port wait for their bodies.
    pub(crate) fn stalled_on_port(&self) -> u32 {
        self.connection.slot().map_or(0, SlotAddress::stalled_bodies)
    }

    fn set_stalled(&mut self, is_stalled: bool) {
        if mem::replace(&mut self.is_stalled, is_stalled) != is_stalled {
            self.connection.set_body_stalled(is_stalled);
        }
    }

    fn unfinished_bytes(&self) -> usize {
        // A larger body counts against the node's budget for large bodies.
        let is_counted = IS_BUFFERING.try_get().is_ok() && self.body_bytes <= BODY_BYTES_UNCOUNTED;
        UNFINISHED_BYTES_STEP + self.head_bytes + if is_counted { self.body_bytes } else { 0 }
    }

    fn count(&mut self, bytes: usize) {
        self.connection.change_unfinished_bytes(mem::replace(&mut self.counted_bytes, bytes), bytes);
    }

    fn end(&mut self, is_whole: bool) {
        if !mem::replace(&mut self.has_ended, true) {
            self.set_stalled(false);
            self.count(0);
            self.connection.end_body(is_whole);
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        match &polled {
            _ if self.has_ended => {}
            Poll::Pending => {
                self.set_stalled(true);
                let bytes = self.unfinished_bytes();
                self.count(bytes);
            }
            Poll::Ready(None) => self.end(true),
            Poll::Ready(Some(_)) if self.body.is_end_stream() => self.end(true),
            Poll::Ready(Some(frame)) => {
                self.set_stalled(false);
                let bytes = frame.as_ref().ok().and_then(Frame::data_ref).map_or(0, Bytes::len);
                self.body_bytes = self.body_bytes.saturating_add(bytes);
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.end(false);
    }
}
