//! How a command or a query reaches the leader of its shard, from any node.
//!
//! [`router`] finds the leader and retries what was not applied. [`forward`] sends commands in bundles, in the format of
//! [`wire`], and [`peer_port`] receives them. [`outcome`] says what is known about each, and [`leaders`] who answered.
//! [`liveness`] tells a busy shard from one that is down.

pub(crate) mod forward;
pub(crate) mod leaders;
pub(crate) mod liveness;
pub(crate) mod outcome;
pub(crate) mod peer_port;
pub(crate) mod router;
pub(crate) mod wire;
