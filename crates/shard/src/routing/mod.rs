//! How a command or a query reaches the leader of its shard, from any node.
//!
//! [`router`] finds the leader and retries what was not applied. [`forward`] sends commands to other nodes in bundles.
//! [`leaders`] notes which node answered. [`liveness`] tells a busy shard from one that is down.

pub(crate) mod forward;
mod guess;
pub(crate) mod leaders;
pub(crate) mod liveness;
pub(crate) mod router;
