//! The calls that the front ends make on a node, with one trait for each feature. They are traits so that the front
//! ends can be tested in-process against a scripted service.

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

/// The future of a call on a node. It fails if the call was refused, or if its outcome is unknown.
pub type ResponseFuture<'a, T> = BoxFuture<'a, Result<T, ServiceError>>;

/// The complete interface of a node, which combines the traits of all features.
pub trait NodeService:
    LimitCalls + IdempotencyCalls + GateCalls + WebhookCalls + ClusterCalls + Send + Sync + 'static
{
}

impl<T: LimitCalls + IdempotencyCalls + GateCalls + WebhookCalls + ClusterCalls + Send + Sync + 'static> NodeService
    for T
{
}
