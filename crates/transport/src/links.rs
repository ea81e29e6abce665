//! The seam between the callers of other nodes and whatever carries the calls: TCP in a cluster, memory in a
//! simulation.
//!
//! It has only the common types: a peer, a request and its outcome, who handles requests and who admits peers. It has
//! no sockets.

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

/// What a node says about itself when a connection begins. Both sides send theirs, and the handshake authenticates it.
///
/// It is serialised by position, so the order of the fields is the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hello {
    /// [`PROTOCOL_VERSION`] of the sender.
    pub version: u16,
    /// `None` while the node stands by and belongs to no cluster yet.
    pub cluster_id: Option<u128>,
    pub node: NodeId,
    pub generation: Generation,
    /// The incarnation of the node's data directory.
    pub incarnation: u128,
    /// It travels behind the message that has the Hello. The release of format 2 sends none, and ignores it.
    #[serde(skip)]
    pub introduction: Option<Introduction>,
}

/// What a node says about its build and its starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Introduction {
    pub build: Build,
    /// A random number that names this start of the sender.
    pub start: u64,
    /// The latest start of the receiver that the sender has seen. The handshake fills it in.
    pub start_seen: Option<Start>,
}

/// One start of a node with a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Start {
    pub incarnation: u128,
    pub number: u64,
}

/// The program that a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Build {
    /// Major, minor and patch.
    pub version: [u16; 3],
    /// The node supports all formats up to this one.
    pub max_format: Format,
}

impl Build {
    /// Returns this program, as it is held to `max_format`.
    pub fn own(max_format: Format) -> Build {
        let parts = [env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR"), env!("CARGO_PKG_VERSION_PATCH")];
        Build { version: parts.map(|part| part.parse().expect("a version has small numbers")), max_format }
    }

    /// Returns the version as people write it.
    pub fn name(&self) -> String {
        let [major, minor, patch] = self.version;
        format!("{major}.{minor}.{patch}")
    }
}

impl Hello {
    /// Only the release of format 2 speaks this protocol without an introduction.
    pub fn build(&self) -> Build {
        self.introduction
            .map_or(Build { version: [0, 1, 0], max_format: Format::TWO }, |introduction| introduction.build)
    }
}

/// Who is at the other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// It is authenticated, and the [`Doorkeeper`] has admitted it.
    pub hello: Hello,
    /// The address of the peer's end of the connection.
    pub address: SocketAddr,
}

/// The connection to a peer that carries a request. Lanes never wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[repr(u8)]
pub enum Lane {
    /// Forwarded commands and reads. One that clearly arrives after its timeout is refused.
    Data = 1,
    /// Heartbeats and votes. They are small and never wait behind data. Bodies may have up to
    /// [`CONTROL_BODY_BYTES_MAX`](crate::limits::CONTROL_BODY_BYTES_MAX).
    Control = 2,
    /// Snapshot chunks. This lane is dialled for the first call, and closed when it is idle.
    Snapshot = 3,
    /// Log entries. Replication doesn't share the limits of the data lane, because clients can make that one as busy as
    /// they like.
    Log = 4,
}

impl Lane {
    pub const ALL: [Lane; 4] = [Lane::Data, Lane::Control, Lane::Snapshot, Lane::Log];
}

impl From<Lane> for u8 {
    fn from(lane: Lane) -> u8 {
        lane as u8
    }
}

impl TryFrom<u8> for Lane {
    type Error = &'static str;

    fn try_from(number: u8) -> Result<Lane, Self::Error> {
        Lane::ALL.into_iter().find(|lane| *lane as u8 == number).ok_or("no lane has this number")
    }
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Lane::Data => "data",
            Lane::Control => "control",
            Lane::Snapshot => "snapshot",
            Lane::Log => "log",
        })
    }
}

/// A call to another node.
#[derive(Debug, Clone)]
pub struct Request {
    pub lane: Lane,
    /// The caller's crate chooses it, and the transport only carries it.
    pub method: u8,
    pub shard: ShardId,
    /// At most [`BODY_BYTES_MAX`](crate::limits::BODY_BYTES_MAX), and less on [`Lane::Control`].
    pub body: Bytes,
    /// The time from the call to its answer. A longer one is cut to
    /// [`CALL_TIMEOUT_MAX`](crate::limits::CALL_TIMEOUT_MAX).
    pub timeout: Duration,
}

/// A call from another node.
#[derive(Clone)]
pub struct Inbound {
    pub from: Peer,
    pub lane: Lane,
    pub method: u8,
    pub shard: ShardId,
    pub body: Bytes,
    /// When the caller stops waiting: its timeout, counted from the arrival on this node. On [`Lane::Data`], it is
    /// earlier by the time for which the request was clearly delayed.
    pub deadline: tokio::time::Instant,
    pub caller: Arc<dyn Caller>,
}

/// The one who waits for the answer to an [`Inbound`]. A handler uses it before it has the answer.
pub trait Caller: Send + Sync {
    /// Sends a part of the answer before the rest. Only [`NodeLinks::call_in_parts`] receives such parts.
    fn send_part(&self, body: Bytes);

    /// Frees the place that the request has among those that its connection may have handled at once. This is for a
    /// handler that now only waits for something with limits of its own.
    fn free_place(&self);
}

/// Called with each part of an answer as it arrives. It runs in the task that reads the connection, so it must be
/// quick.
pub type OnPart = Arc<dyn Fn(Bytes) + Send + Sync>;

/// Why a call has no answer. The first two are a definite no. With the others, the outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte of it was given to the socket, so the peer never sees it.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The peer's transport or [`Handler`] refused it, so it was not carried out.
    #[error("refused ({code}): {message}")]
    Refused { code: RefusalCode, message: String },
    /// It was sent, and then the connection or the peer's handler was gone. It may have been carried out.
    #[error("lost: {0}")]
    Lost(String),
    /// It was sent, but not answered in time. It may have been carried out, or may still be.
    #[error("timed out")]
    TimedOut,
}

impl CallError {
    /// Whether the request was certainly not carried out, and never will be.
    pub fn is_definite(&self) -> bool {
        matches!(self, CallError::NotSent(_) | CallError::Refused { .. })
    }
}

/// A definite no to a request: nothing was done, and nothing will be. Any other outcome belongs into an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub code: RefusalCode,
    /// A text for the log. It is cut to [`REFUSAL_TEXT_BYTES_MAX`](crate::limits::REFUSAL_TEXT_BYTES_MAX).
    pub message: String,
}

impl Refusal {
    pub fn new(code: RefusalCode, message: impl Into<String>) -> Refusal {
        Refusal { code, message: message.into() }
    }
}

/// The code tells the caller what to do about a [`Refusal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RefusalCode {
    /// The node is handling too much already. Try again later.
    Overloaded = 1,
    /// The shard's group on this node isn't started, or is stopping. Try another node, or try again later.
    Unavailable = 2,
    /// The request was meant for another member than the one that got it. Look up who is there now.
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

/// Carries calls to other nodes.
pub trait Links: Send + Sync + 'static {
    /// Calls a node. Dropping the future gives up the call, but what was already sent may still be carried out.
    fn call(&self, to: NodeId, request: Request) -> BoxFuture<'static, Result<Bytes, CallError>>;

    /// Whether a call would now be sent, on every lane that is always kept up.
    fn connected(&self, to: NodeId) -> bool;
}

/// The links of one node, with what the node itself needs: which peers it talks to, and which no longer.
pub trait NodeLinks: Links {
    /// Like [`Links::call`], for an answer whose parts are ready at different times. It returns the last part.
    fn call_in_parts(
        &self,
        to: NodeId,
        request: Request,
        on_part: OnPart,
    ) -> BoxFuture<'static, Result<Bytes, CallError>>;

    /// The bytes of the answered calls on the present connection of a lane, with a fixed amount for each call. A lane
    /// on which this grows quickly is busy, not broken.
    fn work_done(&self, _node: NodeId, _lane: Lane) -> u64 {
        0
    }

    /// The Hello of the peer on the connection that now carries calls to this node.
    fn peer_hello(&self, node: NodeId) -> Option<Hello>;

    /// Why this node refused to talk to us when we last dialled it. `None` if it admitted us, or was never dialled.
    fn last_refusal(&self, node: NodeId) -> Option<String>;

    /// Begins to dial a node at `host:port`, or changes its address. It does nothing for this node itself.
    fn set_peer(&self, node: NodeId, address: String);

    /// Closes all connections with a node, and stops dialling it.
    fn forget_peer(&self, node: NodeId);

    /// Closes all connections with a node. New ones must pass the [`Doorkeeper`] again.
    fn drop_connections_of(&self, node: NodeId);

    /// Stops listening and dialling, gives finished answers to their connections, and closes all connections. Calls
    /// under way end as lost or not sent.
    fn stop(&self) -> BoxFuture<'_, ()>;
}

/// Opens the links of a node.
pub trait Network: Send + Sync + 'static {
    /// Begins to listen, and to dial all peers.
    fn open(
        &self,
        doorkeeper: Arc<dyn Doorkeeper>,
        handler: Arc<dyn Handler>,
    ) -> BoxFuture<'_, Result<Arc<dyn NodeLinks>, TransportError>>;
}

/// Answers the calls of other nodes. Calls of one connection are handled concurrently and in no particular order.
pub trait Handler: Send + Sync + 'static {
    /// The answer to a request that needs no waiting; `None` if [`Handler::handle`] has to answer it. This runs in the
    /// task that reads the connection, so it must be quick.
    fn answer_at_once(&self, _method: u8, _shard: ShardId, _body: &Bytes) -> Option<Bytes> {
        None
    }

    /// The future is dropped at [`Inbound::deadline`], when nobody waits for it any longer. Work that must not stop
    /// half-way needs its own task.
    fn handle(&self, request: Inbound) -> BoxFuture<'static, Result<Bytes, Refusal>>;
}

/// Knows who this node is, and decides which peers may connect, by their cluster, incarnation and generation.
///
/// It is asked in every handshake. So if its decision changes, a refused peer is admitted at its next attempt, at most
/// a second later. To ask it again about admitted peers, call [`NodeLinks::drop_connections_of`]. Before it is asked,
/// the handshake has checked that both nodes have the same version, and that the dialler reached the node that it
/// meant.
pub trait Doorkeeper: Send + Sync + 'static {
    /// What this node says about itself. Its `node` never changes while the process runs.
    fn hello(&self) -> Hello;

    /// Whether to talk to an authenticated peer. The text of a refusal is sent to the peer, and both sides log it.
    fn admit(&self, peer: &Hello) -> Result<(), String>;

    /// This authenticated peer has answered at the address of its node. It is told before [`Doorkeeper::admit`] is asked.
    fn answered(&self, _peer: &Hello) {}

    /// The latest start of a peer that this node has seen.
    fn start_seen(&self, _of: NodeId) -> Option<Start> {
        None
    }

    /// Both sides have admitted each other. The connection is used only after this has succeeded.
    fn welcome(&self, _peer: &Hello) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
