//! The body of a response that a client reads while the call that stores it goes on.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::Frame;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The writing side. It never waits for the client, so its user must bound what it sends. If it is dropped before
/// [`Relay::end`], the client's response breaks off.
pub struct Relay(UnboundedSender<Relayed>);

enum Relayed {
    Chunk(Bytes),
    Rest(Body),
}

struct Reader {
    relayed: UnboundedReceiver<Relayed>,
    rest: Option<Body>,
}

impl Relay {
    pub fn open() -> (Relay, Body) {
        let (sender, relayed) = unbounded_channel();
        (Relay(sender), Body::new(Reader { relayed, rest: None }))
    }

    pub fn send(&self, chunk: Bytes) {
        // The client may have left.
        let _ = self.0.send(Relayed::Chunk(chunk));
    }

    /// The client reads `rest` by itself.
    pub fn end(self, rest: Body) {
        let _ = self.0.send(Relayed::Rest(rest));
    }
}

impl HttpBody for Reader {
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
                Some(Relayed::Chunk(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
                Some(Relayed::Rest(rest)) => self.rest = Some(rest),
                None => return Poll::Ready(Some(Err(axum::Error::new("the response was not stored")))),
            }
        }
    }
}
