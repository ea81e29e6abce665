//! A shard's replica on this node, and the actor that turns its queued commands into Raft log entries.
//!
//! # Problem
//!
//! A log entry costs a disk sync and a round trip to a follower, however small it is. Thousands of requests a second
//! must share those costs, without one caller crowding out the others.
//!
//! # Technique
//!
//! This is group commit, driven by one actor for each shard. Callers put commands into a bounded, fair queue
//! ([`command_queue`]) and wait. Whenever no entry is *in flight* (proposed, but not yet applied), the actor
//! ([`shard_actor`]) proposes what is queued as one entry, up to a size limit. There is no batching timer. If an entry
//! takes 2 ms and 10 000 commands arrive in a second, each entry carries about 20. On an idle shard, a command goes out
//! at once.
//!
//! # Invariants
//!
//! - A leader has at most one entry of its Raft term in flight. Its cache of rate-limit buckets relies on that. The
//!   cache writes its levels into the entries, and if Raft refuses one, must put them into the very next.
//! - A caller is told "not applied" only if its command was never proposed, or Raft definitely refused it. Any other
//!   failure is reported as "unknown".
//! - The queue and all replicated state live outside the actor, so its [`supervisor`] can restart it without losing
//!   any.
//!
//! # Files
//!
//! - [`replicas`] opens and deletes this node's replicas, and keeps each in a [`slot`].
//! - [`ahead`] answers rate-limit checks from the leader's memory.
//! - [`expiry`] and [`job_throttle`] throttle the background work, which shares the log with requests.
//! - [`clock`] recovers the shard's time after a restart, and [`catch_up`] says when a replica is ready.
//! - [`row_watchers`] wakes calls that wait for an idempotency key or poll for webhook messages. [`dispatch_handle`]
//!   and [`endpoint_changes`] serve the webhook dispatcher.

pub(crate) mod ahead;
mod alarm;
pub(crate) mod catch_up;
pub(crate) mod clock;
pub(crate) mod command_queue;
pub(crate) mod dispatch_handle;
pub(crate) mod endpoint_changes;
pub(crate) mod expiry;
pub(crate) mod job_throttle;
pub(crate) mod replicas;
pub(crate) mod row_watchers;
pub(crate) mod shard_actor;
pub(crate) mod slot;
pub(crate) mod supervisor;
#[cfg(feature = "faults")]
pub(crate) mod unapplied;
