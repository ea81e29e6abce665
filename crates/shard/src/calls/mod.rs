//! The calls that the front doors make on a node, with a trait for each mechanism. They are traits, so that the doors
//! can be tested in-process with a service that answers by script.

mod cluster;
mod gates;
mod idempotency;
mod limits;
mod webhooks;

use futures::future::BoxFuture;

pub use self::{
    cluster::ClusterCalls, gates::GateCalls, idempotency::IdempotencyCalls, limits::LimitCalls, webhooks::WebhookCalls,
};
use crate::protocol::outcome::ServiceError;

/// The result of a call that may have been refused, or whose outcome may be unknown.
pub type Served<'a, T> = BoxFuture<'a, Result<T, ServiceError>>;

/// All calls of a node.
pub trait Service:
    LimitCalls + IdempotencyCalls + GateCalls + WebhookCalls + ClusterCalls + Send + Sync + 'static
{
}

impl<T: LimitCalls + IdempotencyCalls + GateCalls + WebhookCalls + ClusterCalls + Send + Sync + 'static> Service for T {}
