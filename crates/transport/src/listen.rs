//! The inbound connections, which other nodes dial. Their requests go to the handler, and its responses go back.
//!
//! Everything that a peer can make this node keep in memory is limited: unauthenticated connections, established ones,
//! requests and their bytes, and responses that the peer doesn't read.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::context::LinkContext;
use crate::delay::Delays;
use crate::frame::{Frame, body_bytes_max};
use crate::handshake::{self, HandshakeError, Proofs};
use crate::limits::{CALL_TIMEOUT_MAX, INBOUND_BYTES_MAX, INBOUND_REQUESTS_MAX, UNAUTHENTICATED_MAX};
use crate::links::{Caller, Handler, Hello, Inbound, Peer, Refusal, RefusalCode, TrafficClass};
use crate::notices::{Subject, clean};
use crate::outbox::{Held, ResponseQueue};
use crate::security::Security;
use crate::stream::{FrameReader, FrameWriter, ReadHalf, WriteHalf};

/// The backoff after a failure to accept a connection, for example for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts peer connections for as long as this future is polled.
pub(crate) async fn listen(shared: Arc<LinkContext>, listener: TcpListener) {
    let strangers = Arc::new(Semaphore::new(UNAUTHENTICATED_MAX));
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("cannot accept a peer connection: {error}");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        match strangers.clone().try_acquire_owned() {
            Ok(permit) => drop(shared.tasks.spawn(welcome(shared.clone(), stream, address, permit))),
            Err(_) if shared.notices.should_log(Subject::Caller(address.ip())) => {
                tracing::warn!(peer = %address, "connection closed: too many whose peer has not proved who it is");
            }
            Err(_) => {}
        }
    }
}

async fn welcome(shared: Arc<LinkContext>, stream: TcpStream, address: SocketAddr, permit: OwnedSemaphorePermit) {
    let own = shared.doorkeeper.hello();
    let entered = tokio::select! {
        entered = timeout(shared.timing.handshake, enter(&shared, stream)) => entered,
        () = shared.stopped.cancelled() => return,
    };
    drop(permit);
    match entered.unwrap_or(Err(HandshakeError::TimedOut)) {
        Ok((hello, lane, read, write)) => {
            let reader = FrameReader::new(read, lane, shared.timing.dead_after);
            let reason = serve(&shared, &own, Peer { hello, address }, lane, reader, write).await;
            tracing::debug!(node = %hello.node, peer = %address, %lane, "connection over: {reason}");
        }
        Err(error) if shared.notices.should_log(Subject::Caller(address.ip())) => {
            tracing::warn!(peer = %address, "peer connection refused: {error}");
        }
        Err(_) => {}
    }
}

async fn enter(
    shared: &LinkContext,
    mut stream: TcpStream,
) -> Result<(Hello, TrafficClass, ReadHalf, WriteHalf), HandshakeError> {
    stream.set_nodelay(true)?;
    handshake::preamble_listening(&mut stream, &shared.security).await?;
    let doorkeeper = &*shared.doorkeeper;
    match &shared.security {
        Security::Hmac { secret, accepted } => {
            let (hello, lane) =
                handshake::accept(&mut stream, &Proofs::Secret { secret, accepted: accepted.as_deref() }, doorkeeper)
                    .await?;
            let (read, write) = stream.into_split();
            Ok((hello, lane, Box::new(read), Box::new(write)))
        }
        Security::Mtls(tls) => {
            let mut stream = tls.acceptor().accept(stream).await?;
            let certificate = handshake::certificate(stream.get_ref().1.peer_certificates())?;
            let (hello, lane) = handshake::accept(&mut stream, &Proofs::Certificate(certificate), doorkeeper).await?;
            let (read, write) = tokio::io::split(stream);
            Ok((hello, lane, Box::new(read), Box::new(write)))
        }
    }
}

/// Serves a peer until the connection ends. Returns why it ended.
async fn serve(
    shared: &LinkContext,
    own: &Hello,
    peer: Peer,
    lane: TrafficClass,
    reader: FrameReader,
    half: WriteHalf,
) -> String {
    let token = shared.stopped.child_token();
    shared.inbound.enter(peer.hello.node, lane, token.clone());
    if !shared.still_holds(own, &peer.hello) {
        token.cancel();
    }
    let responses = Arc::new(ResponseQueue::default());
    let writer =
        FrameWriter { half, outbox: responses.clone(), ping_every: None, dead_after: shared.timing.dead_after };
    let mut writer = shared.tasks.spawn(writer.run());
    let service = Service {
        peer,
        lane,
        handler: shared.handler.clone(),
        responses: responses.clone(),
        requests: Arc::new(Semaphore::new(INBOUND_REQUESTS_MAX)),
        bytes: Arc::new(Semaphore::new(INBOUND_BYTES_MAX)),
    };
    let reason = tokio::select! {
        reason = service.read(reader) => reason,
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

struct Service {
    peer: Peer,
    lane: TrafficClass,
    handler: Arc<dyn Handler>,
    responses: Arc<ResponseQueue>,
    requests: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl Service {
    async fn read(&self, mut reader: FrameReader) -> String {
        let mut delays = Delays::new(Instant::now());
        loop {
            self.responses.space_available().await;
            match reader.next().await {
                Ok(Frame::Request { id, method, shard, timeout_ms, body }) => {
                    let (now, timeout) = (Instant::now(), Duration::from_millis(timeout_ms.into()));
                    match timeout.min(CALL_TIMEOUT_MAX).checked_sub(delays.delay(now)) {
                        Some(left) => self.take(id, method, shard, now + left, body),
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

    fn take(&self, id: u64, method: u8, shard: ShardId, deadline: Instant, body: Bytes) {
        if let Some(body) = self.handler.try_respond_inline(method, shard, &body) {
            return self.responses.push(Frame::Response { id, body }, None);
        }
        let Some(held) = self.hold(body.len()) else {
            return self.refuse(id, RefusalCode::Overloaded, "too many requests are being handled");
        };
        let caller =
            Arc::new(RemoteCaller { id, lane: self.lane, responses: self.responses.clone(), held: Some(held).into() });
        let reply = Reply { caller: caller.clone(), said: false };
        let inbound = Inbound { from: self.peer, class: self.lane, method, shard, body, deadline, caller };
        tokio::spawn(handle(self.handler.clone(), inbound, reply));
    }

    fn refuse(&self, id: u64, code: RefusalCode, message: &'static str) {
        self.responses.push(Frame::Refused { id, code, message: message.into() }, None);
    }

    fn hold(&self, body_bytes: usize) -> Option<Held> {
        let request = self.requests.clone().try_acquire_owned().ok()?;
        let bytes = u32::try_from(body_bytes).ok()?;
        let bytes = self.bytes.clone().try_acquire_many_owned(bytes).ok()?;
        Some(Held { _request: request, _bytes: bytes })
    }
}

async fn handle(handler: Arc<dyn Handler>, inbound: Inbound, reply: Reply) {
    let deadline = inbound.deadline;
    match timeout_at(deadline, handler.handle(inbound)).await {
        Ok(Ok(body)) => reply.respond(body),
        Ok(Err(refusal)) => reply.refuse(refusal),
        Err(_) => reply.forgo(),
    }
}

/// The [`CallerHandle`] of a request that arrived over a TCP connection.
struct RemoteCaller {
    id: u64,
    lane: TrafficClass,
    responses: Arc<ResponseQueue>,
    /// The request's permits under the connection's limits. They are held until the writer takes the response.
    held: Mutex<Option<Held>>,
}

impl RemoteCaller {
    fn take_permits(&self) -> Option<Held> {
        self.held.lock().take()
    }

    fn fits(&self, body: &Bytes) -> bool {
        let fits = body.len() <= body_bytes_max(self.lane);
        if !fits {
            tracing::error!(lane = %self.lane, "an answer of {} bytes is too long for its lane", body.len());
        }
        fits
    }
}

impl Caller for RemoteCaller {
    fn send_part(&self, body: Bytes) {
        // An oversized part is dropped. The caller then doesn't learn its outcome, as after a lost response.
        if self.fits(&body) {
            self.responses.push(Frame::Part { id: self.id, body }, None);
        }
    }

    fn release_permit(&self) {
        drop(self.take_permits());
    }
}

/// A guard that responds to one request. If it is dropped without a response, it reports the call as lost.
struct Reply {
    caller: Arc<RemoteCaller>,
    said: bool,
}

impl Reply {
    fn respond(mut self, body: Bytes) {
        let id = self.caller.id;
        if self.caller.fits(&body) {
            self.say(Frame::Response { id, body });
        } else {
            self.say(Frame::Lost { id, message: Bytes::from_static(b"the answer is too long for its lane") });
        }
    }

    fn refuse(mut self, refusal: Refusal) {
        let message = clean(&refusal.message).into();
        self.say(Frame::Refused { id: self.caller.id, code: refusal.code, message });
    }

    /// Sends no response, because the caller has stopped waiting.
    fn forgo(mut self) {
        self.said = true;
        self.caller.release_permit();
    }

    fn say(&mut self, frame: Frame) {
        self.said = true;
        self.caller.responses.push(frame, self.caller.take_permits());
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if !self.said {
            self.say(Frame::Lost { id: self.caller.id, message: Bytes::from_static(b"its handler failed") });
        }
    }
}
