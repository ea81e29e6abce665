//! The messages between nodes, and the possible outcomes of a call. Both the senders and the [`peer_port`] use this
//! module.
//!
//! [`wire`] has the methods and their bodies. [`outcome`] says whether a command was applied.
//!
//! [`peer_port`]: crate::peer_port

pub(crate) mod outcome;
pub(crate) mod pending;
pub(crate) mod wire;
