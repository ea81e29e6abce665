//! One HTTP connection to a receiver. It is dialled at an address that the guard has allowed, and used for one request
//! at a time, also with HTTP/2.
//!
//! The task that uses a connection also drives it, so that a request wakes no other task. The caller sets the
//! deadlines.

use std::{net::SocketAddr, sync::Arc};

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::{
    Request, Response, Uri,
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
    header::HOST,
    http::uri::Scheme,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use onceward_core::webhooks::{AppId, bounds::RESPONSE_BYTES_MAX};
use onceward_pool::{ConnectionDriver, PoolableConnection};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::Instant,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

use crate::{
    bounds::{HEAD_BYTES_MAX, HEADERS_MAX},
    failure::AttemptFailure,
    transport::HTTP2,
};

pub(crate) type OutgoingRequest = Request<Full<Bytes>>;

/// Scheme, host and port, written like the origin of a URL.
pub(crate) type Origin = Arc<str>;

pub(crate) struct Connection {
    requests: RequestSender,
    driver: ConnectionDriver,
    pub(crate) connected_at: Instant,
}

enum RequestSender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

/// The error of a request that got no response.
pub(crate) struct SendError {
    pub failure: AttemptFailure,
    /// Whether the connection was closed or reset before a response head arrived.
    pub closed_before_response: bool,
    /// The request, if no part of it was sent.
    pub unsent: Option<OutgoingRequest>,
}

impl Connection {
    /// Connects to exactly `address`. For HTTPS, `tls` has the connector and the host name from the URL.
    pub(crate) async fn dial(
        address: SocketAddr,
        tls: Option<(&TlsConnector, ServerName<'static>)>,
    ) -> Result<Connection, AttemptFailure> {
        Connection::from_stream(
            TcpStream::connect(address).await.map_err(|error| AttemptFailure::from_connect_error(&error))?,
            tls,
        )
        .await
    }

    /// Sets up TLS and HTTP on an open stream, which leads to the receiver directly or through a proxy's tunnel.
    pub(crate) async fn from_stream(
        stream: TcpStream,
        tls: Option<(&TlsConnector, ServerName<'static>)>,
    ) -> Result<Connection, AttemptFailure> {
        // Disable Nagle's algorithm, which would delay small requests. A failure only costs speed, so it is ignored.
        let _ = stream.set_nodelay(true);
        match tls {
            None => Connection::handshake_http1(stream).await,
            Some((connector, name)) => {
                let stream =
                    connector.connect(name, stream).await.map_err(|error| AttemptFailure::from_tls_error(&error))?;
                match stream.get_ref().1.alpn_protocol() {
                    Some(HTTP2) => Connection::handshake_http2(stream).await,
                    _ => Connection::handshake_http1(stream).await,
                }
            }
        }
    }

    async fn handshake_http1(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Connection, AttemptFailure> {
        let mut builder = http1::Builder::new();
        builder.max_buf_size(HEAD_BYTES_MAX).max_headers(HEADERS_MAX);
        // Tolerate these flaws in a response, or a receiver that has accepted the message would get it again.
        builder.allow_obsolete_multiline_headers_in_responses(true).allow_spaces_after_header_name_in_responses(true);
        let (requests, driver) =
            builder.handshake(TokioIo::new(stream)).await.map_err(|error| AttemptFailure::from_http_error(&error))?;
        Ok(Connection::new(RequestSender::Http1(requests), ConnectionDriver::new(driver)))
    }

    async fn handshake_http2(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Connection, AttemptFailure> {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.max_header_list_size(HEAD_BYTES_MAX as u32);
        let (requests, driver) =
            builder.handshake(TokioIo::new(stream)).await.map_err(|error| AttemptFailure::from_http_error(&error))?;
        Ok(Connection::new(RequestSender::Http2(requests), ConnectionDriver::new(driver)))
    }

    fn new(requests: RequestSender, driver: ConnectionDriver) -> Connection {
        Connection { requests, driver, connected_at: Instant::now() }
    }

    #[expect(clippy::result_large_err, reason = "the error gives the request back, and is handled at once")]
    pub(crate) async fn send(&mut self, request: OutgoingRequest) -> Result<Response<Incoming>, SendError> {
        let mut is_rewritten = false;
        let sent = match &mut self.requests {
            RequestSender::Http1(requests) => self.driver.drive_until(requests.try_send_request(request)).await,
            RequestSender::Http2(requests) => {
                is_rewritten = true;
                let unusable = SendError { failure: AttemptFailure::Url, closed_before_response: false, unsent: None };
                let request = to_http2_request(request).ok_or(unusable)?;
                self.driver.drive_until(requests.try_send_request(request)).await
            }
        };
        sent.map_err(|mut error: TrySendError<OutgoingRequest>| {
            let unsent = error.take_message().filter(|_| !is_rewritten);
            let error = error.into_error();
            let ended = error.is_canceled() || error.is_closed() || error.is_incomplete_message();
            let reset = std::error::Error::source(&error).is_some_and(|source| source.is::<std::io::Error>());
            SendError {
                failure: AttemptFailure::from_http_error(&error),
                closed_before_response: ended || reset,
                unsent,
            }
        })
    }

    /// Reads a response body into `into`. It stops one byte after [`RESPONSE_BYTES_MAX`], so that the caller can detect
    /// truncation.
    pub(crate) async fn read_body(&mut self, mut body: Incoming, into: &mut BytesMut) -> Result<(), AttemptFailure> {
        while into.len() <= RESPONSE_BYTES_MAX {
            let Some(frame) = self.driver.drive_until(body.frame()).await else { return Ok(()) };
            let frame = frame.map_err(|_| AttemptFailure::Closed)?;
            if let Some(data) = frame.data_ref() {
                let remaining = RESPONSE_BYTES_MAX + 1 - into.len();
                into.extend_from_slice(&data[..data.len().min(remaining)]);
            }
        }
        Ok(())
    }
}

impl PoolableConnection for Connection {
    type Server = Origin;
    type Owner = AppId;

    fn is_reusable(&mut self) -> bool {
        self.driver.is_open()
            && match &self.requests {
                RequestSender::Http1(requests) => requests.is_ready(),
                RequestSender::Http2(requests) => requests.is_ready(),
            }
    }
}

/// Moves the `Host` header into the URI, where HTTP/2 expects it.
fn to_http2_request(mut request: OutgoingRequest) -> Option<OutgoingRequest> {
    let host = request.headers_mut().remove(HOST)?;
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str()).to_owned();
    let uri = Uri::builder().scheme(Scheme::HTTPS).authority(host.as_bytes()).path_and_query(path).build();
    *request.uri_mut() = uri.ok()?;
    Some(request)
}
