//! The inbound connections, which other nodes dial. Their requests go to the handler, and its responses go back.
//!
//! Everything that a peer can make this node keep in memory is limited: unauthenticated connections, established ones,
//! requests and their bytes, and responses that the peer doesn't read.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::address;
use crate::context::LinkContext;
use crate::delay::DelayEstimator;
use crate::frame::{Frame, body_bytes_max};
use crate::handshake::{self, Credentials, HandshakeError};
use crate::limits::{CALL_TIMEOUT_MAX, INBOUND_BYTES_MAX, INBOUND_REQUESTS_MAX, UNAUTHENTICATED_MAX};
use crate::links::{CallRefusal, CallerHandle, Hello, InboundRequest, Peer, RefusalCode, RequestHandler, TrafficClass};
use crate::log_limiter::{LogSubject, sanitize};
use crate::outbox::{RequestPermits, ResponseQueue};
use crate::security::PeerAuth;
use crate::stream::{FrameReader, FrameWriter, ReadHalf, WriteHalf, buffered, split_tcp, split_tls};

/// The backoff after a failure to accept a connection, for example for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts peer connections for as long as this future is polled.
pub(crate) async fn listen(shared: Arc<LinkContext>, listener: TcpListener) {
    // The connections whose peers have not authenticated yet, oldest first. Dropping a sender closes its connection.
    let mut unauthenticated = Vec::<(IpAddr, oneshot::Sender<()>)>::new();
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("cannot accept a peer connection: {error}");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        unauthenticated.retain(|(_, connection)| !connection.is_closed());
        if unauthenticated.len() >= UNAUTHENTICATED_MAX {
            let count = |at: &usize| unauthenticated.iter().filter(|it| it.0 == unauthenticated[*at].0).count();
            let (peer, _) = unauthenticated.remove((0..unauthenticated.len()).rev().max_by_key(count).unwrap_or(0));
            if shared.log_limiter.should_log(LogSubject::Caller(peer)) {
                tracing::warn!(%peer, "connection closed: too many whose peer has not proved who it is");
            }
        }
        let (connection, evicted) = oneshot::channel();
        unauthenticated.push((address.ip(), connection));
        shared.tasks.spawn(handle_connection(shared.clone(), stream, address, evicted));
    }
}

async fn handle_connection(
    shared: Arc<LinkContext>,
    stream: TcpStream,
    address: SocketAddr,
    evicted: oneshot::Receiver<()>,
) {
    let own = shared.authorizer.hello();
    let authenticated = tokio::select! {
        authenticated = timeout(shared.timing.handshake, authenticate(&shared, stream)) => authenticated,
        () = shared.stopped.cancelled() => return,
        _ = evicted => return,
    };
    match authenticated.unwrap_or(Err(HandshakeError::TimedOut)) {
        Ok((hello, class, (read, write))) => {
            let reader = FrameReader::new(read, class, shared.timing.dead_after);
            let reason = serve(&shared, &own, Peer { hello, address }, class, reader, write).await;
            tracing::debug!(node = %hello.node, peer = %address, lane = %class, "connection over: {reason}");
        }
        Err(error) if shared.log_limiter.should_log(LogSubject::Caller(address.ip())) => {
            tracing::warn!(peer = %address, "peer connection refused: {error}");
        }
        Err(_) => {}
    }
}

async fn authenticate(
    shared: &LinkContext,
    mut stream: TcpStream,
) -> Result<(Hello, TrafficClass, (ReadHalf, WriteHalf)), HandshakeError> {
    stream.set_nodelay(true)?;
    handshake::accept_preamble(&mut stream, &shared.security).await?;
    let authorizer = &*shared.authorizer;
    match &shared.security {
        PeerAuth::Hmac { secret, accepted } => {
            let is_local = address::is_local(&stream)?;
            let proofs = Credentials::Secret { secret, accepted: accepted.as_deref(), is_local };
            let admitted = handshake::accept(&mut stream, &proofs, authorizer).await?;
            let halves = match admitted.keys {
                Some(keys) => split_tls(keys.acceptor().accept(buffered(stream)).await?),
                None => split_tcp(stream),
            };
            Ok((admitted.peer, admitted.class, halves))
        }
        PeerAuth::Mtls(tls) => {
            let mut stream = tls.acceptor().accept(buffered(stream)).await?;
            let certificate = handshake::peer_leaf_certificate(stream.get_ref().1.peer_certificates())?;
            let admitted = handshake::accept(&mut stream, &Credentials::Certificate(certificate), authorizer).await?;
            Ok((admitted.peer, admitted.class, split_tls(stream)))
        }
    }
}

/// Serves a peer until the connection ends. Returns why it ended.
async fn serve(
    shared: &LinkContext,
    own: &Hello,
    peer: Peer,
    class: TrafficClass,
    reader: FrameReader,
    half: WriteHalf,
) -> String {
    let token = shared.stopped.child_token();
    shared.inbound.register(peer.hello.node, class, token.clone());
    if !shared.is_handshake_still_valid(own, &peer.hello) {
        token.cancel();
    }
    let responses = Arc::new(ResponseQueue::default());
    let writer =
        FrameWriter { half, outbox: responses.clone(), ping_every: None, dead_after: shared.timing.dead_after };
    let mut writer = shared.tasks.spawn(writer.run());
    let service = InboundConnection {
        peer,
        class,
        handler: shared.handler.clone(),
        responses: responses.clone(),
        requests: Arc::new(Semaphore::new(INBOUND_REQUESTS_MAX)),
        bytes: Arc::new(Semaphore::new(INBOUND_BYTES_MAX)),
    };
    let reason = tokio::select! {
        reason = service.read_requests(reader) => reason,
        ended = &mut writer => match ended {
            Ok(Ok(())) if responses.overflowed() => "it doesn't read its answers".to_owned(),
            Ok(Ok(())) => "closed".to_owned(),
            Ok(Err(reason)) => reason,
            Err(panicked) => panicked.to_string(),
        },
        () = token.cancelled() => "replaced by a newer one, or closed by this node".to_owned(),
    };
    // Responses that are already queued are still sent, within a time limit of their own.
    responses.close();
    token.cancel();
    reason
}

struct InboundConnection {
    peer: Peer,
    class: TrafficClass,
    handler: Arc<dyn RequestHandler>,
    responses: Arc<ResponseQueue>,
    requests: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl InboundConnection {
    async fn read_requests(&self, mut reader: FrameReader) -> String {
        let mut delays = DelayEstimator::new(Instant::now());
        loop {
            self.responses.space_available().await;
            match reader.next().await {
                Ok(Frame::Request { id, method, shard, timeout_ms, body }) => {
                    let (now, timeout) = (Instant::now(), Duration::from_millis(timeout_ms.into()));
                    match timeout.min(CALL_TIMEOUT_MAX).checked_sub(delays.delay(now)) {
                        Some(left) => self.dispatch(id, method, shard, now + left, body),
                        // If the caller is still waiting, its clock was paused, and the refusal lets it retry.
                        None => self.refuse(id, RefusalCode::Unavailable, "it arrived after its deadline"),
                    }
                }
                Ok(Frame::Stamp { ms }) => {
                    if let Some(bound_ms) = delays.record_stamp(ms, Instant::now()) {
                        self.responses.push(Frame::Late { bound_ms }, None);
                    }
                }
                Ok(Frame::Ping) => self.responses.push(Frame::Pong, None),
                Ok(
                    Frame::Response { .. }
                    | Frame::Part { .. }
                    | Frame::Refused { .. }
                    | Frame::Lost { .. }
                    | Frame::Pong
                    | Frame::Late { .. },
                ) => {
                    return "it answered on a connection that it dialled".to_owned();
                }
                Err(reason) => return reason,
            }
        }
    }

    fn dispatch(&self, id: u64, method: u8, shard: ShardId, deadline: Instant, body: Bytes) {
        if let Some(body) = self.handler.try_respond_inline(method, shard, &body) {
            return self.responses.push(Frame::Response { id, body }, None);
        }
        let Some(permits) = self.try_acquire_permits(body.len()) else {
            return self.refuse(id, RefusalCode::Overloaded, "too many requests are being handled");
        };
        let caller = Arc::new(RemoteCaller {
            id,
            class: self.class,
            responses: self.responses.clone(),
            permits: Some(permits).into(),
        });
        let responder = Responder { caller: caller.clone(), is_done: false };
        let inbound = InboundRequest { from: self.peer, class: self.class, method, shard, body, deadline, caller };
        tokio::spawn(handle(self.handler.clone(), inbound, responder));
    }

    fn refuse(&self, id: u64, code: RefusalCode, message: &'static str) {
        self.responses.push(Frame::Refused { id, code, message: message.into() }, None);
    }

    fn try_acquire_permits(&self, body_bytes: usize) -> Option<RequestPermits> {
        let request = self.requests.clone().try_acquire_owned().ok()?;
        let bytes = u32::try_from(body_bytes).ok()?;
        let bytes = self.bytes.clone().try_acquire_many_owned(bytes).ok()?;
        Some(RequestPermits { _request: request, _bytes: bytes })
    }
}

async fn handle(handler: Arc<dyn RequestHandler>, inbound: InboundRequest, responder: Responder) {
    let deadline = inbound.deadline;
    match timeout_at(deadline, handler.handle(inbound)).await {
        Ok(Ok(body)) => responder.respond(body),
        Ok(Err(refusal)) => responder.refuse(refusal),
        Err(_) => responder.abandon(),
    }
}

/// The [`CallerHandle`] of a request that arrived over a TCP connection.
struct RemoteCaller {
    id: u64,
    class: TrafficClass,
    responses: Arc<ResponseQueue>,
    /// The request's permits under the connection's limits. They are held until the writer takes the response.
    permits: Mutex<Option<RequestPermits>>,
}

impl RemoteCaller {
    fn take_permits(&self) -> Option<RequestPermits> {
        self.permits.lock().take()
    }

    fn fits_body_limit(&self, body: &Bytes) -> bool {
        let fits = body.len() <= body_bytes_max(self.class);
        if !fits {
            tracing::error!(lane = %self.class, "an answer of {} bytes is too long for its lane", body.len());
        }
        fits
    }
}

impl CallerHandle for RemoteCaller {
    fn send_part(&self, body: Bytes) {
        // An oversized part is dropped. The caller then doesn't learn its outcome, as after a lost response.
        if self.fits_body_limit(&body) {
            self.responses.push(Frame::Part { id: self.id, body }, None);
        }
    }

    fn release_permit(&self) {
        drop(self.take_permits());
    }
}

/// A guard that responds to one request. If it is dropped without a response, it reports the call as lost.
struct Responder {
    caller: Arc<RemoteCaller>,
    is_done: bool,
}

impl Responder {
    fn respond(mut self, body: Bytes) {
        let id = self.caller.id;
        if self.caller.fits_body_limit(&body) {
            self.send(Frame::Response { id, body });
        } else {
            self.send(Frame::Lost { id, message: Bytes::from_static(b"the answer is too long for its lane") });
        }
    }

    fn refuse(mut self, refusal: CallRefusal) {
        let message = sanitize(&refusal.message).into();
        self.send(Frame::Refused { id: self.caller.id, code: refusal.code, message });
    }

    /// Sends no response, because the caller has stopped waiting.
    fn abandon(mut self) {
        self.is_done = true;
        self.caller.release_permit();
    }

    fn send(&mut self, frame: Frame) {
        self.is_done = true;
        self.caller.responses.push(frame, self.caller.take_permits());
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.is_done {
            self.send(Frame::Lost { id: self.caller.id, message: Bytes::from_static(b"its handler failed") });
        }
    }
}
