//! Serves a single connection: its TLS handshake, its requests, and closing it.

use std::{
    convert::Infallible,
    future::poll_fn,
    net::{IpAddr, SocketAddr},
    pin::{Pin, pin},
    sync::Arc,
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
    body::Incoming,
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
        REFUSED_HTTP2_STREAMS_MAX, REFUSED_HTTP2_TIMEOUT, STREAMS_MAX, TLS_HANDSHAKE_BYTES_MAX, TLS_HANDSHAKE_TIMEOUT,
    },
    connection_activity::{ConnectionActivity, RequestInProgress},
    connection_slots::{ConnectionLimitError, ConnectionSlot},
    metered_stream::{MeteredStream, Metering},
    metrics::Metrics,
    problem::Problem,
    request_body::RequestBody,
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
    pub head_bytes_max: usize,
    pub protocol: Protocol,
    pub stop: CancellationToken,
}

/// A connection, and the reason why it has no slot if it is an overflow connection.
struct Connection {
    client: SocketAddr,
    activity: Arc<ConnectionActivity>,
    refusal: Option<ConnectionLimitError>,
}

impl<F: RequestHandler> ConnectionServer<F> {
    /// Serves requests until the client or `stop` ends the connection, or it is evicted.
    pub async fn serve(self, stream: TcpStream, client: SocketAddr, slot: ConnectionSlot) {
        let connection = Connection { client, activity: slot.0.clone(), refusal: None };
        let serving = pin!(self.handshake_and_serve(stream, &connection));
        if slot.0.run_until_evicted(serving).await.is_none() {
            self.handler.metrics().evicted_connections.inc();
            debug!(%client, "a waiting connection has made room");
        }
    }

    /// Serves one request on a connection beyond the limit. A health check gets its response, and any other request is
    /// rejected.
    pub async fn serve_overflow(self, stream: TcpStream, client: SocketAddr, full: ConnectionLimitError) {
        let connection = Connection { client, activity: ConnectionActivity::new(None), refusal: Some(full) };
        if timeout(OVERFLOW_CONNECTION_TIMEOUT, self.handshake_and_serve(stream, &connection)).await.is_err() {
            debug!(%client, "a spare connection took too long");
        }
    }

    async fn handshake_and_serve(&self, stream: TcpStream, connection: &Connection) {
        let Connection { client, activity, .. } = connection;
        if let Err(error) = stream.set_nodelay(true) {
            debug!(%client, %error, "cannot set TCP_NODELAY");
        }
        let stream = WriteTimeoutStream::new(stream, self.idle_timeout, activity.clone());
        let Some(tls) = &self.tls else { return self.serve_protocol(stream, connection).await };
        let stream = MeteredStream::new(stream, activity, Metering::UpTo(TLS_HANDSHAKE_BYTES_MAX));
        match timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(mut stream)) => {
                stream.get_mut().0.metering = Metering::Off;
                activity.end_head();
                self.serve_protocol(stream, connection).await;
            }
            Ok(Err(error)) => debug!(%client, %error, "the TLS handshake failed"),
            Err(_) => debug!(%client, "the TLS handshake took too long"),
        }
    }

    async fn serve_protocol(&self, stream: impl AsyncRead + AsyncWrite + Unpin, connection: &Connection) {
        match (self.protocol, connection.refusal) {
            (Protocol::Http1 | Protocol::Http1RefusingHttp2, _) => self.serve_http1(stream, connection).await,
            (Protocol::Http2, None) => self.serve_http2(stream, connection, STREAMS_MAX).await,
            // Just close the connection. That is enough of a signal, because HTTP/2 clients send many requests over few
            // connections.
            (Protocol::Http2, Some(_)) => {}
        }
    }

    /// Serves the concurrent requests of an HTTP/2 connection.
    async fn serve_http2<S>(&self, stream: S, connection: &Connection, streams_max: u32)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (handler, client, activity) = (self.handler.clone(), connection.client, connection.activity.clone());
        let answer = service_fn(move |request: Request<Incoming>| {
            let (handler, in_progress) = (handler.clone(), activity.begin_request());
            let request = RequestBody::wrap(request, &activity);
            async move {
                let response = handler.respond(client.ip(), request).await;
                Ok::<_, Infallible>(response.map(|body| keep_in_progress(body, in_progress)))
            }
        });
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.timer(TokioTimer::new())
            .max_concurrent_streams(streams_max)
            // Keep these limits high, because Envoy fails open on an error. It forwards its client's trace headers, and
            // cancels a call whose client has disconnected.
            .max_header_list_size(HEAD_BYTES_HARD_MAX as u32)
            .max_pending_accept_reset_streams(streams_max as usize)
            .keep_alive_interval(self.idle_timeout)
            .keep_alive_timeout(self.idle_timeout);
        let stream = MeteredStream::new(stream, &connection.activity, Metering::Http2);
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

    async fn serve_http1(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin, connection: &Connection) {
        let Connection { client, activity, refusal } = connection;
        let upgraded = &Mutex::new(None);
        let answer = |request: Request<Incoming>| {
            let in_progress = activity.begin_request();
            let request = RequestBody::wrap(request, activity);
            let responding = match refusal {
                None => self.handler.respond(client.ip(), request),
                Some(full) => self.handler.respond_over_limit(Problem::from(*full), client.ip(), request),
            };
            responding.map(move |mut response| {
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    let other_side = hyper::upgrade::on(&mut response);
                    // Keep the handler's response extensions alive for as long as the tunnel is open.
                    let kept = response.extensions().clone();
                    *upgraded.lock() = Some((other_side, (kept, activity.begin_request())));
                }
                Ok::<_, Infallible>(response.map(|body| keep_in_progress(body, in_progress)))
            })
        };
        let mut metered = MeteredStream::new(&mut stream, activity, Metering::UpTo(self.head_bytes_max));
        let mut serving =
            self.http1_builder(refusal.is_none()).serve_connection(TokioIo::new(&mut metered), service_fn(answer));
        // Polling a cancellation token takes its lock, so each connection gets its own child token.
        let mut stopping = pin!(self.stop.child_token().cancelled_owned().fuse());
        let ended = poll_fn(|context| {
            if stopping.as_mut().poll(context).is_ready() {
                Pin::new(&mut serving).graceful_shutdown();
            }
            serving.poll_without_shutdown(context)
        });
        let ended = ended.await;
        let upgraded = upgraded.lock().take();
        let read_already = serving.into_parts().read_buf;
        let is_head_too_large = metered.has_passed_limit;
        activity.end_head();
        if self.protocol == Protocol::Http1RefusingHttp2
            && refusal.is_none()
            && ended.as_ref().is_err_and(hyper::Error::is_parse_version_h2)
        {
            let (reading, writing) = split(stream);
            let from_the_start = join(read_already.as_ref().chain(reading), writing);
            let refusing = Box::pin(self.serve_http2(from_the_start, connection, REFUSED_HTTP2_STREAMS_MAX));
            // Ignore the timeout: the connection is closed either way.
            let _ = timeout(REFUSED_HTTP2_TIMEOUT, refusing).await;
            return;
        }
        // A client that disconnects early, or doesn't speak HTTP, is not an error of this node, so log it only at debug
        // level.
        if is_head_too_large {
            let _ = stream.write_all(&head_too_large_response(self.head_bytes_max)).await;
        } else if let Err(error) = &ended {
            debug!(%client, %error, "the connection ended early");
        } else if let Some((other_side, _kept)) = upgraded {
            tokio::select! {
                () = tunnel(&mut stream, read_already, other_side) => {}
                () = self.stop.cancelled() => {}
            }
        }
        let _ = stream.shutdown().await;
        if is_head_too_large || activity.has_unread_body() || ended.is_err_and(|error| error.is_parse()) {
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

/// Returns the bytes of a 431 that names the limit. hyper's own has no body.
fn head_too_large_response(bytes_max: usize) -> Vec<u8> {
    let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    let problem = Problem::invalid(format!("the request line and the headers may have at most {bytes_max} bytes"));
    let body = serde_json::to_string(&problem.with_status(status).common_members()).expect("a problem is JSON");
    let head = format!("content-type: application/problem+json\r\ncontent-length: {}\r\nconnection: close", body.len());
    format!("HTTP/1.1 {status}\r\n{head}\r\n\r\n{body}").into()
}

/// Wraps a response's body, so that its request is in progress until the body is dropped.
fn keep_in_progress(
    body: Body,
    request: RequestInProgress,
) -> impl HttpBody<Data = Bytes, Error = axum::Error> + Unpin {
    body.map_err(move |error| {
        let _held = &request;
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
