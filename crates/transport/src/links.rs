//! The interface between code that calls other nodes and whatever carries the calls: TCP in a cluster, memory in a
//! simulation.
//!
//! It has only the shared types and traits: a peer, a request and its result, the request handler and the peer
//! authorizer. It has no sockets.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use onceward_core::cluster::{Generation, NodeId, ShardId};
use onceward_core::format::Format;
use serde::{Deserialize, Serialize};

use crate::error::TransportError;

/// The version of everything on the wire: the handshake, the frames and the bodies that other crates put into them.
/// Nodes with different versions refuse each other.
pub const PROTOCOL_VERSION: u16 = 5;

/// The identity that a node presents when a connection begins. Both sides send theirs, and the handshake authenticates
/// it.
///
/// It is serialised by position, so the order of the fields is the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hello {
    /// [`PROTOCOL_VERSION`] of the sender.
    pub version: u16,
    /// The id of the node's cluster, or `None` while the node is on standby and belongs to none yet.
    pub cluster_id: Option<u128>,
    pub node: NodeId,
    pub generation: Generation,
    /// The random number that identifies the node's data directory.
    pub incarnation: u128,
    /// The node's build and start. On the wire it follows the message that contains the `Hello`. The release of format
    /// 2 sends none, and ignores it.
    #[serde(skip)]
    pub introduction: Option<Introduction>,
}

/// An extension of [`Hello`] with the node's build, and the process starts that it knows of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Introduction {
    pub build: BuildInfo,
    /// A random number that identifies the sender's current process start.
    pub start: u64,
    /// The latest process start of the receiver that the sender has seen. The handshake fills it in.
    pub start_seen: Option<NodeStart>,
}

/// Identifies one process start of a node on a particular data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeStart {
    pub incarnation: u128,
    pub number: u64,
}

/// The version of the program that a node runs, and the storage formats that it supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BuildInfo {
    /// Major, minor and patch.
    pub version: [u16; 3],
    /// The newest storage format that the node supports.
    pub max_format: Format,
}

impl BuildInfo {
    /// Returns this program's version, with its supported formats limited to `max_format`.
    pub fn of_this_binary(max_format: Format) -> BuildInfo {
        let parts = [env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR"), env!("CARGO_PKG_VERSION_PATCH")];
        BuildInfo { version: parts.map(|part| part.parse().expect("a version has small numbers")), max_format }
    }

    /// Formats the version as `major.minor.patch`.
    pub fn version_string(&self) -> String {
        let [major, minor, patch] = self.version;
        format!("{major}.{minor}.{patch}")
    }
}

impl Hello {
    /// Returns the sender's build. A `Hello` without an introduction can only come from 0.1.0, the release of format 2.
    pub fn build(&self) -> BuildInfo {
        self.introduction
            .map_or(BuildInfo { version: [0, 1, 0], max_format: Format::TWO }, |introduction| introduction.build)
    }
}

/// The node at the other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// The peer's identity, which is authenticated and was admitted by the [`PeerAuthorizer`].
    pub hello: Hello,
    /// The address of the peer's end of the connection.
    pub address: SocketAddr,
}

/// A kind of traffic between nodes. Each class has its own connection to a peer, so that none waits behind another. Log
/// messages call it a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[repr(u8)]
pub enum TrafficClass {
    /// Forwarded commands and reads. A request that provably arrives after its timeout is refused.
    Data = 1,
    /// Heartbeats and votes. They are small and never wait behind data. Bodies may have up to
    /// [`CONTROL_BODY_BYTES_MAX`](crate::limits::CONTROL_BODY_BYTES_MAX).
    Control = 2,
    /// Snapshot chunks. The connection is dialled for the first call, and closed when it is idle.
    Snapshot = 3,
    /// Raft log entries. Replication doesn't share the limits of the data class, because clients can make that one
    /// arbitrarily busy.
    Log = 4,
}

impl TrafficClass {
    pub const ALL: [TrafficClass; 4] =
        [TrafficClass::Data, TrafficClass::Control, TrafficClass::Snapshot, TrafficClass::Log];
}

impl From<TrafficClass> for u8 {
    fn from(class: TrafficClass) -> u8 {
        class as u8
    }
}

impl TryFrom<u8> for TrafficClass {
    type Error = &'static str;

    fn try_from(number: u8) -> Result<TrafficClass, Self::Error> {
        TrafficClass::ALL.into_iter().find(|class| *class as u8 == number).ok_or("no lane has this number")
    }
}

impl fmt::Display for TrafficClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TrafficClass::Data => "data",
            TrafficClass::Control => "control",
            TrafficClass::Snapshot => "snapshot",
            TrafficClass::Log => "log",
        })
    }
}

/// A call to another node.
#[derive(Debug, Clone)]
pub struct Request {
    pub class: TrafficClass,
    /// The RPC method number, which is opaque to the transport.
    pub method: u8,
    pub shard: ShardId,
    /// The payload, of at most [`BODY_BYTES_MAX`](crate::limits::BODY_BYTES_MAX), and less for
    /// [`TrafficClass::Control`].
    pub body: Bytes,
    /// How long to wait for the response. It is capped at [`CALL_TIMEOUT_MAX`](crate::limits::CALL_TIMEOUT_MAX).
    pub timeout: Duration,
}

/// A call from another node.
#[derive(Clone)]
pub struct InboundRequest {
    pub from: Peer,
    pub class: TrafficClass,
    pub method: u8,
    pub shard: ShardId,
    pub body: Bytes,
    /// When the caller stops waiting: its timeout, counted from the arrival on this node. For [`TrafficClass::Data`],
    /// the request's provable delay in transit is subtracted.
    pub deadline: tokio::time::Instant,
    pub caller: Arc<dyn CallerHandle>,
}

/// A handle to the caller of an [`InboundRequest`], which a handler can use before its final response is ready.
pub trait CallerHandle: Send + Sync {
    /// Sends a part of the response before the rest. Only [`NodeLinks::call_in_parts`] receives such parts.
    fn send_part(&self, body: Bytes);

    /// Releases the request's permit, so that it no longer counts toward its connection's limit on concurrent requests.
    /// This is for a handler that from then on only waits for something with limits of its own.
    fn release_permit(&self);
}

/// A callback for each part of a response as it arrives. It runs in the task that reads the connection, so it must be
/// quick.
pub type OnPart = Arc<dyn Fn(Bytes) + Send + Sync>;

/// The reason why a call got no response. With `NotSent` and `Refused`, the request was definitely not executed. With
/// the others, the outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte of the request was written to the socket, so the peer never sees it.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The peer's transport or [`RequestHandler`] refused the request, so it was not executed.
    #[error("refused ({code}): {message}")]
    Refused { code: RefusalCode, message: String },
    /// The request was sent, and then the connection or the peer's handler failed. It may have been executed.
    #[error("lost: {0}")]
    Lost(String),
    /// The request was sent, but no response came in time. It may have been executed, or may still be.
    #[error("timed out")]
    TimedOut,
}

impl CallError {
    /// Returns whether the request was certainly not executed, and never will be.
    pub fn is_definitely_unexecuted(&self) -> bool {
        matches!(self, CallError::NotSent(_) | CallError::Refused { .. })
    }
}

/// A handler's refusal of a request, which guarantees that nothing was done and nothing will be. Any other outcome must
/// be encoded in a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallRefusal {
    pub code: RefusalCode,
    /// A description for the log. It is truncated to [`REFUSAL_TEXT_BYTES_MAX`](crate::limits::REFUSAL_TEXT_BYTES_MAX).
    pub message: String,
}

impl CallRefusal {
    pub fn new(code: RefusalCode, message: impl Into<String>) -> CallRefusal {
        CallRefusal { code, message: message.into() }
    }
}

/// The kind of a [`CallRefusal`], which tells the caller what to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RefusalCode {
    /// The node is handling too many requests. Try again later.
    Overloaded = 1,
    /// The shard's group on this node isn't started, or is stopping. Try another node, or try again later.
    Unavailable = 2,
    /// The request was meant for another Raft member than the one that got it. Look up the current member.
    WrongMember = 3,
    /// The method or the body can't be understood. That is a bug, and trying again won't help.
    Invalid = 4,
}

impl RefusalCode {
    const ALL: [RefusalCode; 4] =
        [RefusalCode::Overloaded, RefusalCode::Unavailable, RefusalCode::WrongMember, RefusalCode::Invalid];

    pub(crate) fn from_u8(number: u8) -> Option<RefusalCode> {
        RefusalCode::ALL.into_iter().find(|code| *code as u8 == number)
    }
}

impl fmt::Display for RefusalCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RefusalCode::Overloaded => "overloaded",
            RefusalCode::Unavailable => "unavailable",
            RefusalCode::WrongMember => "wrong member",
            RefusalCode::Invalid => "invalid",
        })
    }
}

/// The client side of the RPC between nodes.
pub trait Links: Send + Sync + 'static {
    /// Calls a node. Dropping the future cancels the call, but a request that was already sent may still be executed.
    fn call(&self, to: NodeId, request: Request) -> BoxFuture<'static, Result<Bytes, CallError>>;

    /// Returns whether the connections to `to` are up in all traffic classes but the one for snapshots, which is
    /// dialled on demand.
    fn is_connected(&self, to: NodeId) -> bool;
}

/// Extends [`Links`] with the management of peers and connections, which only the node itself needs.
pub trait NodeLinks: Links {
    /// Works like [`Links::call`], for a response whose parts are ready at different times. `on_part` gets the earlier
    /// parts, and the last one is returned.
    fn call_in_parts(
        &self,
        to: NodeId,
        request: Request,
        on_part: OnPart,
    ) -> BoxFuture<'static, Result<Bytes, CallError>>;

    /// Returns the bytes of the completed calls on the current connection of a traffic class, plus a fixed amount for
    /// each call. A connection on which this grows quickly is busy, not broken.
    fn bytes_completed(&self, _node: NodeId, _lane: TrafficClass) -> u64 {
        0
    }

    /// Returns the `Hello` that `node` sent on the connection that currently carries calls to it.
    fn peer_hello(&self, node: NodeId) -> Option<Hello>;

    /// Returns why `node` refused the last connection attempt. Returns `None` if it admitted this node, or was never
    /// dialled.
    fn last_refusal(&self, node: NodeId) -> Option<String>;

    /// Begins to dial a node at `host:port`, or changes its address. It does nothing if `node` is the local node.
    fn set_peer(&self, node: NodeId, address: String);

    /// Closes all connections with a node, and stops dialling it.
    fn forget_peer(&self, node: NodeId);

    /// Closes all connections with a node. New ones must pass the [`PeerAuthorizer`] again.
    fn drop_connections_of(&self, node: NodeId);

    /// Stops listening and dialling, flushes the responses that are ready, and closes all connections. Pending calls
    /// fail as lost or not sent.
    fn stop(&self) -> BoxFuture<'_, ()>;
}

/// A factory for a node's links, over TCP or in a simulation.
pub trait Network: Send + Sync + 'static {
    /// Begins to listen, and to dial all peers.
    fn open(
        &self,
        authorizer: Arc<dyn PeerAuthorizer>,
        handler: Arc<dyn RequestHandler>,
    ) -> BoxFuture<'_, Result<Arc<dyn NodeLinks>, TransportError>>;
}

/// The server side of the RPC between nodes. Calls of one connection are handled concurrently and in no particular
/// order.
pub trait RequestHandler: Send + Sync + 'static {
    /// Returns the response to a request that needs no waiting, or `None` to pass the request to
    /// [`RequestHandler::handle`]. This runs in the task that reads the connection, so it must be quick.
    fn try_respond_inline(&self, _method: u8, _shard: ShardId, _body: &Bytes) -> Option<Bytes> {
        None
    }

    /// Handles a request. The future is dropped at [`InboundRequest::deadline`], when the caller has stopped waiting.
    /// Work that must not stop halfway needs its own task.
    fn handle(&self, request: InboundRequest) -> BoxFuture<'static, Result<Bytes, CallRefusal>>;
}

/// Provides this node's identity, and decides which peers may connect, by their cluster, incarnation and generation.
///
/// It is consulted in every handshake. So if its decision changes, a refused peer is admitted at its next attempt, at
/// most a second later. To re-check peers that are already connected, call [`NodeLinks::drop_connections_of`]. Before
/// it is consulted, the handshake has checked that both nodes have the same protocol version, and that the dialler
/// reached the node that it meant.
pub trait PeerAuthorizer: Send + Sync + 'static {
    /// Returns the identity that this node presents. Its `node` never changes while the process runs.
    fn hello(&self) -> Hello;

    /// Decides whether to admit an authenticated peer. The text of a refusal is sent to the peer, and both sides log
    /// it.
    fn admit(&self, peer: &Hello) -> Result<(), String>;

    /// Called when a dialled peer has authenticated as the node that was expected at its address, before
    /// [`PeerAuthorizer::admit`].
    fn on_peer_reached(&self, _peer: &Hello) {}

    /// Returns the latest process start of a peer that this node has seen.
    fn start_seen(&self, _of: NodeId) -> Option<NodeStart> {
        None
    }

    /// Called once both sides have admitted each other. The connection is used only after this has succeeded.
    fn on_admitted(&self, _peer: &Hello) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
