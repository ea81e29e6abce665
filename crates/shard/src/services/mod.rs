//! The calls of the API that take more than one command or query.
//!
//! [`limits`] decides checks over several shards, and uses [`fallback`] and [`exhausted`] for shards that are down.
//! [`idempotency`] and [`webhooks`] know which calls are safe to retry, and [`permits`] limits how many of their large
//! responses are fetched at once. [`policies`], [`operational`] and [`gates`] write to the system shard, and [`copies`]
//! and [`reconcile`] copy such writes to every data shard. [`export`] reads whole shards for backups.

pub(crate) mod copies;
mod exhausted;
pub(crate) mod export;
pub(crate) mod fallback;
pub(crate) mod gates;
pub(crate) mod idempotency;
pub(crate) mod limits;
pub(crate) mod operational;
pub(crate) mod permits;
pub(crate) mod policies;
pub(crate) mod reconcile;
pub(crate) mod reencrypt;
pub(crate) mod webhooks;
