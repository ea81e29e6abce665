//! The HTTP API for rate limits, idempotency keys, policies and the cluster, and the Svix-compatible API for webhooks.
//!
//! Handlers validate and translate a request, and call the node through [`onceward_services::Services`]. They make no
//! decisions about limits, keys or messages. [`routes()`] lists all operations. What another front end needs too is in
//! `onceward_services`, in a module of the same name.

mod audit;
mod backups;
mod batches;
pub mod bounds;
mod cluster;
mod date;
mod deleted_policies;
mod health;
pub mod idempotency;
mod layout;
pub mod limits;
mod policies;
mod preconditions;
mod reencrypt;
mod restored;
mod routes;
pub mod webhooks;

pub use routes::routes;
