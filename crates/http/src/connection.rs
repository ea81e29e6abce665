//! Serves a single connection: its TLS handshake, its requests, and closing it.

use std::{
    convert::Infallible,
    future::poll_fn,
    net::{IpAddr, SocketAddr},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, HttpBody},
    http::StatusCode,
    response::Response,
};
use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http_body_util::BodyExt;
use hyper::{
    Request,
    body::{Frame, Incoming, SizeHint},
    server::conn::{http1, http2},
    service::service_fn,
    upgrade::OnUpgrade,
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional, join, split},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::{
    bounds::{
        HEAD_BYTES_HARD_MAX, LINGER_BYTES_MAX, LINGER_IDLE_TIMEOUT, LINGER_TIMEOUT, OVERFLOW_CONNECTION_TIMEOUT,
        REFUSED_HTTP2_TIMEOUT, STREAMS_MAX, TLS_HANDSHAKE_TIMEOUT,
    },
    connection_slots::{ConnectionLimitError, ConnectionSlot},
    metrics::Metrics,
    problem::Problem,
    write_timeout::WriteTimeoutStream,
};

/// The HTTP version that a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Http1,
    /// HTTP/1, but a client that starts with HTTP/2 is served briefly, so that the [`RequestHandler`] can explain why
    /// it is rejected.
    Http1RefusingHttp2,
    /// HTTP/2 with prior knowledge, without an upgrade from HTTP/1.
    Http2,
}

/// Handles the requests of a listener. It never fails: every error is turned into a response.
pub trait RequestHandler: Clone + Send + Sync + 'static {
    /// Handles one request that `peer` sent.
    fn respond(&self, peer: IpAddr, request: Request<RequestBody>) -> BoxFuture<'_, Response>;

    /// Handles a request on an overflow connection, that is, one beyond the connection limit. All but health checks are
    /// rejected with `refusal`.
    fn respond_over_limit(
        &self,
        refusal: Problem,
        peer: IpAddr,
        request: Request<RequestBody>,
    ) -> BoxFuture<'_, Response>;

    fn metrics(&self) -> &Metrics;
}

/// The handler and the settings with which a listener serves each of its connections.
#[derive(Clone)]
pub struct ConnectionServer<F> {
    pub handler: F,
    pub tls: Option<TlsAcceptor>,
    pub idle_timeout: Duration,
    /// The maximum number of headers that are parsed in a request.
    pub headers_max: usize,
    pub protocol: Protocol,
    pub stop: CancellationToken,
}

/// A connection's slot in the listener, or the reason why it has none, and its idle tracking.
struct ConnectionAdmission {
    slot: Result<ConnectionSlot, ConnectionLimitError>,
    /// A reference count for idle detection. A request, its response and a blocked write each hold a clone.
    in_use: Arc<()>,
}

impl<F: RequestHandler> ConnectionServer<F> {
    /// Serves requests until the client or `stop` ends the connection, or another connection takes over its slot.
    pub async fn serve(self, stream: TcpStream, client: SocketAddr, slot: ConnectionSlot) {
        self.handshake_and_serve(stream, client, Ok(slot)).await;
    }

    /// Serves one request on a connection beyond the limit. A health check gets its response, and any other request is
    /// rejected.
    pub async fn serve_overflow(self, stream: TcpStream, client: SocketAddr, full: ConnectionLimitError) {
        if timeout(OVERFLOW_CONNECTION_TIMEOUT, self.handshake_and_serve(stream, client, Err(full))).await.is_err() {
            debug!(%client, "a spare connection took too long");
        }
    }

    async fn handshake_and_serve(
        &self,
        stream: TcpStream,
        client: SocketAddr,
        slot: Result<ConnectionSlot, ConnectionLimitError>,
    ) {
        if let Err(error) = stream.set_nodelay(true) {
            debug!(%client, %error, "cannot set TCP_NODELAY");
        }
        let admission = ConnectionAdmission { slot, in_use: Arc::default() };
        let stream = WriteTimeoutStream::new(stream, self.idle_timeout, &admission.in_use);
        let Some(tls) = &self.tls else { return self.serve_protocol(stream, client, &admission).await };
        match timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => self.serve_protocol(stream, client, &admission).await,
            Ok(Err(error)) => debug!(%client, %error, "the TLS handshake failed"),
            Err(_) => debug!(%client, "the TLS handshake took too long"),
        }
    }

    async fn serve_protocol<S>(&self, stream: S, client: SocketAddr, admission: &ConnectionAdmission)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        match (self.protocol, &admission.slot) {
            (Protocol::Http1 | Protocol::Http1RefusingHttp2, _) => self.serve_http1(stream, client, admission).await,
            (Protocol::Http2, Ok(_)) => self.serve_http2(stream, client).await,
            // Just close the connection. That is enough of a signal, because HTTP/2 clients send many requests over few
            // connections.
            (Protocol::Http2, Err(_)) => {}
        }
    }

    /// Serves the concurrent requests of an HTTP/2 connection.
    async fn serve_http2<S>(&self, stream: S, client: SocketAddr)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let handler = self.handler.clone();
        let answer = service_fn(move |request: Request<Incoming>| {
            let handler = handler.clone();
            let request = request.map(|body| RequestBody::new(body, Arc::default(), None));
            async move { Ok::<_, Infallible>(handler.respond(client.ip(), request).await) }
        });
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            // Keep these limits high, because Envoy fails open on an error. It forwards its client's trace headers, and
            // cancels a call whose client has disconnected.
            .max_header_list_size(HEAD_BYTES_HARD_MAX as u32)
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            .keep_alive_interval(self.idle_timeout)
            .keep_alive_timeout(self.idle_timeout);
        let mut serving = pin!(http.serve_connection(TokioIo::new(stream), answer));
        let ended = tokio::select! {
            ended = serving.as_mut() => ended,
            () = self.stop.cancelled() => {
                serving.as_mut().graceful_shutdown();
                serving.await
            }
        };
        if let Err(error) = ended {
            debug!(%client, %error, "the connection ended early");
        }
    }

    async fn serve_http1<S>(
        &self,
        mut stream: S,
        client: SocketAddr,
        ConnectionAdmission { slot, in_use }: &ConnectionAdmission,
    ) where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let unread = Arc::new(AtomicBool::new(false));
        let upgraded = &Mutex::new(None);
        // A new connection is not idle, because its first request may be on the way.
        let has_sent_request = AtomicBool::new(false);
        let answer = |request: Request<Incoming>| {
            has_sent_request.store(true, Ordering::Relaxed);
            let in_use = in_use.clone();
            let request = request.map(|body| RequestBody::new(body, unread.clone(), Some(in_use.clone())));
            let responding = match slot {
                Ok(_) => self.handler.respond(client.ip(), request),
                Err(full) => self.handler.respond_over_limit(Problem::from(*full), client.ip(), request),
            };
            responding.map(move |mut response| {
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    let other_side = hyper::upgrade::on(&mut response);
                    // Keep the handler's response extensions alive for as long as the tunnel is open.
                    let kept = response.extensions().clone();
                    *upgraded.lock() = Some((other_side, kept));
                }
                Ok::<_, Infallible>(response.map(|body| attach_in_use_guard(body, in_use)))
            })
        };
        let mut serving =
            self.http1_builder(slot.is_ok()).serve_connection(TokioIo::new(&mut stream), service_fn(answer));
        // Polling a cancellation token takes its lock, so each connection gets its own child token.
        let mut stopping = pin!(self.stop.child_token().cancelled_owned().fuse());
        let ended = poll_fn(|context| {
            if slot.as_ref().is_ok_and(|slot| !slot.try_mark_busy()) {
                return Poll::Ready(None);
            }
            if stopping.as_mut().poll(context).is_ready() {
                Pin::new(&mut serving).graceful_shutdown();
            }
            let polled = serving.poll_without_shutdown(context);
            let is_idle =
                polled.is_pending() && has_sent_request.load(Ordering::Relaxed) && Arc::strong_count(in_use) == 1;
            if is_idle && let Ok(slot) = slot {
                slot.mark_idle(context.waker());
            }
            polled.map(Some)
        });
        let Some(ended) = ended.await else { return debug!(%client, "an idle connection has made room") };
        let upgraded = upgraded.lock().take();
        let read_already = serving.into_parts().read_buf;
        if self.protocol == Protocol::Http1RefusingHttp2
            && slot.is_ok()
            && ended.as_ref().is_err_and(hyper::Error::is_parse_version_h2)
        {
            let (reading, writing) = split(stream);
            let from_the_start = join(read_already.as_ref().chain(reading), writing);
            // Ignore the timeout: the connection is closed either way.
            let _ = timeout(REFUSED_HTTP2_TIMEOUT, Box::pin(self.serve_http2(from_the_start, client))).await;
            return;
        }
        // A client that disconnects early, or doesn't speak HTTP, is not an error of this node, so log it only at debug
        // level.
        if let Err(error) = &ended {
            debug!(%client, %error, "the connection ended early");
        } else if let Some((other_side, _kept)) = upgraded {
            tokio::select! {
                () = tunnel(&mut stream, read_already, other_side) => {}
                () = self.stop.cancelled() => {}
            }
        }
        let _ = stream.shutdown().await;
        if unread.load(Ordering::Relaxed) || ended.is_err_and(|error| error.is_parse()) {
            lingering_close(stream).await;
        }
    }

    fn http1_builder(&self, keep_alive: bool) -> http1::Builder {
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .keep_alive(keep_alive)
            .header_read_timeout(self.idle_timeout)
            .max_buf_size(HEAD_BYTES_HARD_MAX)
            .max_headers(self.headers_max);
        http
    }
}

/// Wraps a body so that it holds `in_use` until it is dropped.
fn attach_in_use_guard(body: Body, in_use: Arc<()>) -> impl HttpBody<Data = Bytes, Error = axum::Error> + Unpin {
    body.map_err(move |error| {
        let _held = &in_use;
        error
    })
}

/// Copies bytes in both directions after the client and the upstream have switched protocols. `first` holds the bytes
/// that were already read from the client.
async fn tunnel(client: &mut (impl AsyncRead + AsyncWrite + Unpin), first: Bytes, upstream: OnUpgrade) {
    let passing = async {
        let mut upstream = TokioIo::new(upstream.await.ok()?);
        upstream.write_all(&first).await.ok()?;
        copy_bidirectional(client, &mut upstream).await.ok()
    };
    // Ignore the result: either side may end the tunnel at any time, in any way.
    let _ = passing.await;
}

/// Reads and discards input after the last response, within limits, so that a client that is still sending sees the
/// response instead of a reset.
async fn lingering_close(mut stream: impl AsyncRead + Unpin) {
    let reading = async {
        let mut buffer = vec![0; 16 << 10];
        let mut left = LINGER_BYTES_MAX;
        while let Ok(Ok(count @ 1..)) = timeout(LINGER_IDLE_TIMEOUT, stream.read(&mut buffer)).await
            && left >= count
        {
            left -= count;
        }
    };
    // Ignore the timeout: the connection is closed either way.
    let _ = timeout(LINGER_TIMEOUT, reading).await;
}

/// A request body that records whether it was dropped before it was fully read.
pub struct RequestBody {
    body: Incoming,
    ended: bool,
    unread: Arc<AtomicBool>,
    _in_use: Option<Arc<()>>,
}

impl RequestBody {
    fn new(body: Incoming, unread: Arc<AtomicBool>, in_use: Option<Arc<()>>) -> RequestBody {
        // hyper must have read the rest of any earlier request, or it could not have read this one.
        unread.store(false, Ordering::Relaxed);
        RequestBody { body, ended: false, unread, _in_use: in_use }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        self.ended |= matches!(frame, Poll::Ready(None));
        frame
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
        if !self.ended && !self.body.is_end_stream() {
            self.unread.store(true, Ordering::Relaxed);
        }
    }
}
