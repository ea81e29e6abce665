//! The RPC layer between the nodes of a cluster: authenticated TCP connections that carry requests and responses.
//!
//! # Problem
//!
//! A heartbeat must not wait behind megabytes of log entries, or a healthy leader is replaced. A caller whose call
//! fails must know whether a retry could execute it twice. And a request that was stuck in the network must not be
//! executed long after its caller gave up.
//!
//! # Technique
//!
//! To avoid *head-of-line blocking*, a node dials each peer once per [`TrafficClass`]: control (heartbeats and votes),
//! log entries, forwarded commands, and snapshots, which connect only on demand. A connection carries only its
//! dialler's calls, and a broken one is redialled with exponential backoff from 50 ms to 1 s. The dialler pings every 5
//! s, and 10 s of silence close the connection.
//!
//! A connection begins with *mutual authentication*: an HMAC challenge-response on a shared secret, or mutual TLS. Each
//! side's [`PeerAuthorizer`] then decides whether to admit the other. With a secret, a connection that leaves the
//! machine then *upgrades to TLS*, with keys that are derived from the secret.
//!
//! After that, calls are *multiplexed* as length-prefixed frames with checksums. A [`Request`] gets an id and waits in
//! a bounded queue. The connection's writer takes it from there, marks it as sent, and writes it with its remaining
//! timeout. The peer passes it to its [`RequestHandler`], and responds with the same id, in any order. Methods and
//! bodies are opaque here.
//!
//! Delivery is *at most once*: this crate never resends a request. One lock orders the writer, timeouts and
//! disconnects, so a [`CallError`] is exact. A call that was still queued, or that the peer refused, was definitely not
//! executed. For a call that was sent and then timed out or lost its connection, the outcome is unknown.
//!
//! Forwarded commands also use *deadline propagation*, without synchronized clocks. The caller stamps them with its
//! monotonic clock. The receiver keeps a lower bound of that clock: the latest stamp plus 99% of the time since, which
//! allows for drift. A stamp that is behind the bound proves a delay. Beyond 10 ms, the delay is subtracted from the
//! timeout, and the request is refused if no time is left.
//!
//! # Invariants
//!
//! - No request is handled before both sides have authenticated and admitted each other.
//! - No frame leaves the machine unencrypted.
//! - A call that fails as not sent or refused was not executed, and never will be.
//! - A peer can occupy only bounded memory. A connection handles at most 2,048 requests at once, with 64 MiB of bodies,
//!   and refuses further ones. Requests that wait for a shard count toward the limits of its queue instead.
//!
//! # Example
//!
//! Node 1 forwards command A with the stamp 1000 ms, and it arrives at once. Command B follows with the stamp 1200 and
//! a timeout of 2 s, but the link stalls, and B arrives 3 s after A. Node 2's bound is 1000 + 2970 = 3970 by then, so B
//! counts as 2760 ms late and is refused. Node 1 has already reported B as timed out, with an unknown outcome. Had B
//! still been in the queue, it would have reported it as not sent, and safe to retry.
//!
//! # Files
//!
//! - [`links`]: the public types and traits, which [`tcp`] implements.
//! - [`handshake`], [`security`], [`derived_keys`]: authentication and encryption.
//! - [`dial`], [`listen`]: the calling and the serving side of a connection.
//! - [`outbox`]: the queues, which decide whether a call was sent.
//! - [`frame`], [`stream`]: the wire format, and the socket I/O.
//! - [`delay`]: the detection of late requests.
//! - [`limits`]: every limit and default timeout.

pub mod frame;
pub mod limits;

mod address;
mod context;
mod delay;
mod derived_keys;
mod dial;
mod error;
mod handshake;
mod links;
mod listen;
mod log_limiter;
mod outbox;
mod security;
mod stream;
mod tcp;

pub use context::LinkTiming;
pub use error::TransportError;
#[cfg(any(test, fuzzing))]
pub use handshake::fuzzing;
pub use links::{
    BuildInfo, CallError, CallRefusal, CallerHandle, Hello, InboundRequest, Introduction, Links, Network, NodeLinks,
    NodeStart, OnPart, PROTOCOL_VERSION, Peer, PeerAuthorizer, RefusalCode, Request, RequestHandler, TrafficClass,
};
pub use security::{PeerAuth, PeerTls};
pub use tcp::{TcpConfig, TcpLinks};

#[cfg(test)]
mod golden;
