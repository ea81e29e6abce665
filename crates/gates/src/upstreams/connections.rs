//! Pooled HTTP/1 connections to upstreams. After a response, a connection is kept briefly for the next request.
//!
//! The task that sends a request also drives its connection, so that a response doesn't have to wake another task.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{
    body::{Body, HttpBody},
    http::{
        HeaderMap, Request, Response, StatusCode,
        header::AUTHORIZATION,
        uri::{Authority, Scheme},
    },
};
use bytes::Bytes;
use hyper::{
    body::{Frame, Incoming, SizeHint},
    client::conn::{TrySendError, http1},
    rt::{Read, ReadBufCursor, Write},
};
use onceward_http::bounds::HEAD_BYTES_HARD_MAX;
use onceward_pool::{ConnectionDriver, Pool, PoolableConnection};

use crate::bounds::RESPONSE_HEADERS_MAX;

/// The scheme, host and port of an upstream server.
pub type UpstreamOrigin = (Scheme, Authority);

pub struct UpstreamConnection {
    requests: http1::SendRequest<Body>,
    driver: ConnectionDriver,
    /// Whether it must not be reused: it was opened for one call, or has been authenticated as one user.
    is_private: bool,
}

impl UpstreamConnection {
    pub async fn handshake(
        stream: impl Read + Write + Unpin + Send + 'static,
        is_private: bool,
    ) -> hyper::Result<UpstreamConnection> {
        let mut http = http1::Builder::new();
        // A proxy may accept and fix these flaws in a response (RFC 9112, 5.1 and 5.2).
        http.allow_obsolete_multiline_headers_in_responses(true).allow_spaces_after_header_name_in_responses(true);
        http.max_buf_size(HEAD_BYTES_HARD_MAX).max_headers(RESPONSE_HEADERS_MAX);
        let (requests, driver) = http.handshake(IgnoreWriteAfterClose(stream)).await?;
        Ok(UpstreamConnection { requests, driver: ConnectionDriver::new(driver.with_upgrades()), is_private })
    }

    /// Sends a request. The error returns the request if no part of it was sent.
    #[expect(clippy::result_large_err, reason = "the error gives the request back, and is handled at once")]
    pub async fn send(&mut self, request: Request<Body>) -> Result<Response<Incoming>, TrySendError<Request<Body>>> {
        self.is_private |= authenticates_connection(request.headers());
        self.driver.drive_until(self.requests.try_send_request(request)).await
    }

    /// Attaches this connection to the response's body, which returns it to the pool once it has been read.
    pub fn attach_to_response(
        mut self,
        pool: &Arc<Pool<UpstreamConnection>>,
        server: UpstreamOrigin,
        response: Response<Incoming>,
    ) -> UpstreamResponse {
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            // The upgrade can complete only after hyper's HTTP connection future has finished.
            self.driver.detach();
        }
        response.map(|body| UpstreamBody { body, connection: Some((self, server, pool.clone())) })
    }
}

impl PoolableConnection for UpstreamConnection {
    type Server = UpstreamOrigin;
    type Owner = ();

    fn is_reusable(&mut self) -> bool {
        !self.is_private && self.driver.is_open() && self.requests.is_ready()
    }
}

/// Returns whether the request uses NTLM or Negotiate, which authenticate the connection instead of the request.
fn authenticates_connection(headers: &HeaderMap) -> bool {
    let schemes = headers.get_all(AUTHORIZATION).iter();
    let mut schemes = schemes.filter_map(|value| value.as_bytes().split(|byte| *byte == b' ').next());
    schemes.any(|scheme| scheme.eq_ignore_ascii_case(b"ntlm") || scheme.eq_ignore_ascii_case(b"negotiate"))
}

pub type UpstreamResponse = Response<UpstreamBody>;

/// The body of an upstream's response. Reading it drives the connection.
pub struct UpstreamBody {
    body: Incoming,
    connection: Option<(UpstreamConnection, UpstreamOrigin, Arc<Pool<UpstreamConnection>>)>,
}

impl HttpBody for UpstreamBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if let Some((connection, ..)) = &mut self.connection {
            connection.driver.poll(context);
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if frame.is_none()
            && let Some((connection, server, pool)) = self.connection.take()
        {
            pool.put((), server, connection);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for UpstreamBody {
    fn drop(&mut self) {
        // A reader that knows the body's length never polls for its end.
        if self.body.is_end_stream()
            && let Some((connection, server, pool)) = self.connection.take()
        {
            pool.put((), server, connection);
        }
    }
}

/// A stream that ignores write errors from a closed connection. An upstream may reject an upload and close without
/// reading the rest, and hyper would then stop at the failed write and lose the response. The next read shows what
/// happened.
struct IgnoreWriteAfterClose<S>(S);

fn ignore_closed_error<T>(written: Poll<io::Result<T>>, done: T) -> Poll<io::Result<T>> {
    match ready!(written) {
        Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {
            Poll::Ready(Ok(done))
        }
        written => Poll::Ready(written),
    }
}

impl<S: Read + Unpin> Read for IgnoreWriteAfterClose<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl<S: Write + Unpin> Write for IgnoreWriteAfterClose<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ignore_closed_error(Pin::new(&mut self.0).poll_write(context, bytes), bytes.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum();
        ignore_closed_error(Pin::new(&mut self.0).poll_write_vectored(context, slices), length)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ignore_closed_error(Pin::new(&mut self.0).poll_flush(context), ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
