//! What nodes say to each other, and what a caller may conclude from it. Both the senders and the [`peer_port`] use
//! this.
//!
//! [`wire`] has the methods and their bodies. [`outcome`] says whether a command was applied.
//!
//! [`peer_port`]: crate::peer_port

pub(crate) mod outcome;
pub(crate) mod wire;
