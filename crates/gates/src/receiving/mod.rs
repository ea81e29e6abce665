//! The parts of receiving webhooks that the checks of a gate's edits and the console need too.
//!
//! - [`signer`]: the secrets of a route
//! - [`arrival_tags`], [`destination`]: where a stored event came in, and where it is forwarded
//! - [`inboxes`]: the inboxes of a gate, and a node's in-memory state for each

pub mod arrival_tags;
pub mod destination;
pub mod inboxes;
pub mod signer;
