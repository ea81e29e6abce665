//! The outbound connections, which carry this node's own calls. For each peer and traffic class, one task keeps a
//! connection up.
//!
//! A connection that ends is dialled again with exponential backoff. The snapshot connection is dialled only when a
//! call needs it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::address::{self, PeerAddress};
use crate::context::LinkContext;
use crate::delay::CallerClock;
use crate::frame::{Frame, body_bytes_max};
use crate::handshake::{self, Credentials, HandshakeError};
use crate::limits::CALL_TIMEOUT_MAX;
use crate::links::{CallError, CallRefusal, Hello, OnPart, Request, TrafficClass};
use crate::log_limiter::{LogSubject, sanitize};
use crate::outbox::CallQueue;
use crate::security::{PeerAuth, certificate_name};
use crate::stream::{FrameReader, FrameWriter, WriteHalf, buffered, split_tcp, split_tls};

/// The connections that this node dials to one peer.
pub(crate) struct PeerLinks {
    node: NodeId,
    address: Mutex<Arc<PeerAddress>>,
    links: [TrafficClassLink; 4],
    /// The reason that the peer gave when it last refused this node. It is reset once the peer admits this node.
    refusal: Mutex<Option<String>>,
    /// Cancelled when the peer is removed, which stops its dialling tasks.
    pub removed: CancellationToken,
}

struct TrafficClassLink {
    class: TrafficClass,
    state: watch::Sender<LinkState>,
    /// Notified by calls that find the snapshot connection down.
    wanted: Notify,
}

#[derive(Clone)]
enum LinkState {
    Down { reason: Arc<str>, failures: u64 },
    Up { peer: Hello, calls: Arc<CallQueue> },
}

impl PeerLinks {
    pub fn new(node: NodeId, address: String) -> PeerLinks {
        let links = TrafficClass::ALL.map(|class| {
            let reason = format!("not yet connected to node {node}").into();
            TrafficClassLink {
                class,
                state: watch::Sender::new(LinkState::Down { reason, failures: 0 }),
                wanted: Notify::new(),
            }
        });
        PeerLinks {
            node,
            address: Mutex::new(PeerAddress::new(address)),
            links,
            refusal: Mutex::new(None),
            removed: CancellationToken::new(),
        }
    }

    fn link(&self, class: TrafficClass) -> &TrafficClassLink {
        let [data, control, snapshot, log] = &self.links;
        match class {
            TrafficClass::Data => data,
            TrafficClass::Control => control,
            TrafficClass::Snapshot => snapshot,
            TrafficClass::Log => log,
        }
    }

    pub fn is_up(&self, class: TrafficClass) -> bool {
        self.link(class).calls().is_ok_and(|calls| calls.is_open())
    }

    pub fn bytes_completed(&self, class: TrafficClass) -> u64 {
        self.link(class).calls().map_or(0, |calls| calls.bytes_completed())
    }

    pub fn hello(&self) -> Option<Hello> {
        match &*self.link(TrafficClass::Data).state.borrow() {
            LinkState::Up { peer, .. } => Some(*peer),
            LinkState::Down { .. } => None,
        }
    }

    pub fn refusal(&self) -> Option<String> {
        self.refusal.lock().clone()
    }

    fn set_refusal(&self, text: Option<String>) {
        *self.refusal.lock() = text;
    }

    fn address(&self) -> Arc<PeerAddress> {
        self.address.lock().clone()
    }

    /// Changes the peer's address, and reconnects if it differs from the current one.
    pub fn set_address(&self, address: String) {
        if address != self.address().text {
            *self.address.lock() = PeerAddress::new(address);
            self.close("its address changed");
        }
    }

    /// Closes the open connections. They are dialled again.
    pub fn close(&self, reason: &str) {
        for link in &self.links {
            if let Ok(calls) = link.calls() {
                calls.close(reason);
            }
        }
    }

    pub async fn call(self: Arc<Self>, request: Request, on_part: Option<OnPart>) -> Result<Bytes, CallError> {
        let deadline = Instant::now() + request.timeout.min(CALL_TIMEOUT_MAX);
        let Request { class, method, shard, body, .. } = request;
        let max = body_bytes_max(class);
        if body.len() > max {
            let text = format!("a body of {} bytes is over the {max} of the {class} lane", body.len());
            return Err(CallError::NotSent(text));
        }
        let calls = match class {
            TrafficClass::Data | TrafficClass::Control | TrafficClass::Log => self.link(class).calls(),
            TrafficClass::Snapshot => self.link(class).call_queue_or_dial(deadline).await,
        };
        let calls = calls.map_err(|reason| CallError::NotSent(reason.to_string()))?;
        calls.call(method, shard, body, deadline, on_part).await
    }
}

impl TrafficClassLink {
    fn calls(&self) -> Result<Arc<CallQueue>, Arc<str>> {
        match &*self.state.borrow() {
            LinkState::Up { calls, .. } => Ok(calls.clone()),
            LinkState::Down { reason, .. } => Err(reason.clone()),
        }
    }

    /// Returns the connection's call queue. If the connection is down, this triggers a dial and waits for that attempt.
    async fn call_queue_or_dial(&self, deadline: Instant) -> Result<Arc<CallQueue>, Arc<str>> {
        let mut state = self.state.subscribe();
        let failures_before = match &*state.borrow_and_update() {
            LinkState::Up { calls, .. } if calls.is_open() => return Ok(calls.clone()),
            // The connection is about to go down, and its failure count then starts from zero.
            LinkState::Up { .. } => 0,
            LinkState::Down { failures, .. } => *failures,
        };
        self.wanted.notify_one();
        let settled = state.wait_for(|state| match state {
            LinkState::Up { calls, .. } => calls.is_open(),
            LinkState::Down { failures, .. } => *failures > failures_before,
        });
        let late = || Arc::from("the snapshot lane did not come up in time");
        let settled = timeout_at(deadline, settled).await.map_err(|_| late())?;
        match &*settled.map_err(|_| late())? {
            LinkState::Up { calls, .. } => Ok(calls.clone()),
            LinkState::Down { reason, .. } => Err(reason.clone()),
        }
    }

    fn set_down(&self, reason: &str, failed: bool) {
        self.state.send_modify(|state| {
            let failures = match state {
                LinkState::Down { failures, .. } => *failures,
                LinkState::Up { .. } => 0,
            };
            *state = LinkState::Down { reason: reason.into(), failures: failures + u64::from(failed) };
        });
    }
}

/// Keeps the connection of one traffic class to a peer up, redialling it for as long as this future is polled.
pub(crate) async fn maintain_connection(shared: Arc<LinkContext>, peer: Arc<PeerLinks>, class: TrafficClass) {
    let link = peer.link(class);
    let timing = shared.timing;
    let mut backoff = timing.backoff_min;
    loop {
        if class == TrafficClass::Snapshot {
            link.wanted.notified().await;
        }
        let began = Instant::now();
        let own = shared.authorizer.hello();
        match connect(&shared, &peer, class).await {
            Ok((hello, reader, writer)) => {
                peer.set_refusal(None);
                let reason = run_connection(&shared, link, &own, hello, began, reader, writer).await;
                tracing::debug!(node = %peer.node, lane = %class, "connection over: {reason}");
            }
            Err(error) => on_dial_failure(&shared, &peer, link, &error),
        }
        // A connection that has lasted resets the backoff. One that ended at once counts as a failure.
        if began.elapsed() > timing.backoff_max + timing.handshake {
            backoff = timing.backoff_min;
        }
        sleep(backoff - jitter(backoff / 4)).await;
        backoff = (backoff * 2).min(timing.backoff_max);
    }
}

fn on_dial_failure(shared: &LinkContext, peer: &PeerLinks, link: &TrafficClassLink, error: &HandshakeError) {
    let (node, address) = (peer.node, peer.address().text.clone());
    link.set_down(&format!("no connection to node {node}: {}", sanitize(&error.to_string())), true);
    match error {
        HandshakeError::Io(_) | HandshakeError::TimedOut => {
            if shared.log_limiter.should_log(LogSubject::Unreachable(node)) {
                tracing::info!(%node, peer = %address, "cannot reach peer: {error}");
            }
            return;
        }
        HandshakeError::RefusedByPeer(text) => peer.set_refusal(Some(text.clone())),
        HandshakeError::Incompatible(_) | HandshakeError::Unauthenticated(_) | HandshakeError::RefusedHere { .. } => {}
    }
    if shared.log_limiter.should_log(LogSubject::Refused(node)) {
        tracing::warn!(%node, peer = %address, "no connection with peer: {error}");
    }
}

async fn connect(
    shared: &LinkContext,
    peer: &PeerLinks,
    class: TrafficClass,
) -> Result<(Hello, FrameReader, WriteHalf), HandshakeError> {
    let addresses = peer.address().resolve().await?;
    let attempt = async {
        let mut stream = address::connect(addresses).await?;
        stream.set_nodelay(true)?;
        handshake::dial_preamble(&mut stream, &shared.security).await?;
        let authorizer = &*shared.authorizer;
        let name = certificate_name(peer.node);
        match &shared.security {
            PeerAuth::Hmac { secret, accepted } => {
                let is_local = address::is_local(&stream)?;
                let proofs = Credentials::Secret { secret, accepted: accepted.as_deref(), is_local };
                let admitted = handshake::dial(&mut stream, &proofs, authorizer, peer.node, class).await?;
                let halves = match admitted.keys {
                    Some(keys) => split_tls(keys.connector().connect(name, buffered(stream)).await?),
                    None => split_tcp(stream),
                };
                Ok((admitted.peer, halves))
            }
            PeerAuth::Mtls(tls) => {
                let mut stream = tls.connector().connect(name, buffered(stream)).await?;
                let certificate = handshake::peer_leaf_certificate(stream.get_ref().1.peer_certificates())?;
                let proofs = Credentials::Certificate(certificate);
                let admitted = handshake::dial(&mut stream, &proofs, authorizer, peer.node, class).await?;
                Ok((admitted.peer, split_tls(stream)))
            }
        }
    };
    let (hello, (read, write)) =
        timeout(shared.timing.handshake, attempt).await.unwrap_or(Err(HandshakeError::TimedOut))?;
    Ok((hello, FrameReader::new(read, class, shared.timing.dead_after), write))
}

/// Carries calls until the connection ends. Returns why it ended.
async fn run_connection(
    shared: &LinkContext,
    link: &TrafficClassLink,
    own: &Hello,
    peer: Hello,
    dialled: Instant,
    reader: FrameReader,
    half: WriteHalf,
) -> String {
    // Only the data class gets timestamps. Raft's messages are useful however late they are, and do no harm.
    let calls = Arc::new(CallQueue::new((link.class == TrafficClass::Data).then(|| CallerClock::new(dialled))));
    let timing = shared.timing;
    let writer =
        FrameWriter { half, outbox: calls.clone(), ping_every: Some(timing.ping_every), dead_after: timing.dead_after };
    let mut writer = shared.tasks.spawn(writer.run());
    // This guard fails the pending calls even if this future is dropped.
    let up = ConnectedGuard { link, calls: &calls };
    link.state.send_replace(LinkState::Up { peer, calls: calls.clone() });
    if !shared.is_handshake_still_valid(own, &peer) {
        calls.close("overtaken by a change of this node");
    }
    let idle = match link.class {
        TrafficClass::Snapshot => Some(timing.snapshot_idle),
        TrafficClass::Data | TrafficClass::Control | TrafficClass::Log => None,
    };
    let reason = tokio::select! {
        reason = read_responses(reader, &calls) => reason,
        ended = &mut writer => match ended {
            Ok(Ok(())) => "closed by this node".to_owned(),
            Ok(Err(reason)) => reason,
            Err(panicked) => panicked.to_string(),
        },
        () = close_when_idle(idle, &calls) => "idle".to_owned(),
    };
    let reason = format!("the connection to node {} ended: {reason}", peer.node);
    calls.close(&reason);
    link.set_down(&reason, false);
    drop(up);
    reason
}

struct ConnectedGuard<'a> {
    link: &'a TrafficClassLink,
    calls: &'a CallQueue,
}

impl Drop for ConnectedGuard<'_> {
    fn drop(&mut self) {
        const STOPPED: &str = "this node's links are stopped";
        self.calls.close(STOPPED);
        if self.link.calls().is_ok() {
            self.link.set_down(STOPPED, true);
        }
    }
}

/// Reads the peer's responses and completes the matching calls, until the connection ends. Returns why it ended.
async fn read_responses(mut reader: FrameReader, calls: &CallQueue) -> String {
    loop {
        match reader.next().await {
            Ok(Frame::Response { id, body }) => calls.complete(id, Ok(body)),
            Ok(Frame::Part { id, body }) => calls.deliver_part(id, body),
            Ok(Frame::Refused { id, code, message }) => {
                let CallRefusal { code, message } = CallRefusal { code, message: sanitize_peer_message(&message) };
                calls.complete(id, Err(CallError::Refused { code, message }));
            }
            Ok(Frame::Lost { id, message }) => {
                calls.complete(id, Err(CallError::Lost(sanitize_peer_message(&message))))
            }
            Ok(Frame::Pong) => {}
            Ok(Frame::Late { bound_ms }) => calls.advance_clock_to(bound_ms),
            Ok(Frame::Request { .. } | Frame::Ping | Frame::Stamp { .. }) => {
                return "it called back on a connection that it serves".to_owned();
            }
            Err(reason) => return reason,
        }
    }
}

fn sanitize_peer_message(message: &[u8]) -> String {
    sanitize(&String::from_utf8_lossy(message))
}

/// Closes the connection and returns once it has had no call for `limit`. Without a limit, it never returns.
async fn close_when_idle(limit: Option<Duration>, calls: &CallQueue) {
    let Some(limit) = limit else { return std::future::pending().await };
    let mut count = calls.total_calls();
    loop {
        sleep(limit).await;
        let now = calls.total_calls();
        if now == count && calls.close_if_idle("idle") {
            return;
        }
        count = now;
    }
}

/// Returns a random duration of up to `most`, so that peers that lost each other don't redial at the same moments.
fn jitter(most: Duration) -> Duration {
    // If no random number is available, the backoff just has no jitter.
    let random = getrandom::u32().unwrap_or_default();
    most.mul_f64(f64::from(random) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests;
