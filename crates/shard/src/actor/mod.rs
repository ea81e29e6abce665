//! The actor of a shard on this node: how queued commands become entries, and what follows from applied ones.
//!
//! [`replicas`] opens and deletes the replicas, and keeps each in a [`slot`]. [`shard_actor`] batches the commands of
//! [`pending`] and is restarted by [`supervisor`]. [`ahead`] answers checks from memory. [`expiry`] and [`pieces`] pace
//! the work that nobody waits for. [`clock`] recovers the shard clock, and [`catching_up`] says when a replica is
//! ready. [`waiting`] wakes callers, and [`shard_port`] and [`touches`] serve the dispatcher.

pub(crate) mod ahead;
mod alarm;
pub(crate) mod catching_up;
pub(crate) mod clock;
pub(crate) mod expiry;
pub(crate) mod pending;
pub(crate) mod pieces;
pub(crate) mod replicas;
pub(crate) mod shard_actor;
pub(crate) mod shard_port;
pub(crate) mod slot;
pub(crate) mod supervisor;
pub(crate) mod touches;
#[cfg(feature = "faults")]
pub(crate) mod unapplied;
pub(crate) mod waiting;
