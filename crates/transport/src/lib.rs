//! Links between the nodes of a cluster: authenticated connections that carry requests and their answers.
//!
//! A [`Request`] goes to another node. The result is its answer, or a [`CallError`] that says whether the request may
//! have been carried out. Requests from other nodes go to the [`Handler`]. A connection begins with a handshake
//! (`handshake.rs`) in which both sides prove who they are, and then carries frames ([`frame`]). Each node dials every
//! other node for its own calls (`dial.rs`), and serves the calls of the nodes that dial it (`listen.rs`). Calls wait
//! for the socket in `outbox.rs`, which also decides whether a call was ever sent. `delay.rs` finds the requests that
//! arrive after their callers have given up.
//!
//! This crate must not know what a request means: neither Raft nor limits, only method numbers and bytes.

pub mod frame;
pub mod limits;

mod address;
mod context;
mod delay;
mod dial;
mod error;
mod handshake;
mod links;
mod listen;
mod notices;
mod outbox;
mod security;
mod stream;
mod tcp;

pub use context::Timing;
pub use error::TransportError;
#[cfg(any(test, fuzzing))]
pub use handshake::fuzzing;
pub use links::{
    Build, CallError, Caller, Doorkeeper, Handler, Hello, Inbound, Introduction, Lane, Links, Network, NodeLinks,
    OnPart, PROTOCOL_VERSION, Peer, Refusal, RefusalCode, Request, Start,
};
pub use security::{Security, Tls};
pub use tcp::{TcpConfig, TcpLinks};

#[cfg(test)]
mod golden;
