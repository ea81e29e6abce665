//! The calls about gates and Envoy's domains.

use std::sync::Arc;

use onceward_core::{
    cluster::NodeId,
    gates::{GateName, GateSpec},
    system::{Gate, SystemCommand},
};
use tokio::time::Instant;

use super::ResponseFuture;
use crate::{
    node::Node,
    services::gates::{self, GateTable, PutDomainOutcome, PutGateOutcome},
};

pub trait GateCalls {
    /// Creates or replaces a gate.
    fn put_gate(&self, name: GateName, spec: GateSpec, deadline: Instant) -> ResponseFuture<'_, PutGateOutcome>;
    /// Deletes a gate. Returns the nodes that may briefly go on serving it, or `None` if there was no such gate.
    fn delete_gate(&self, name: GateName, deadline: Instant) -> ResponseFuture<'_, Option<Vec<NodeId>>>;
    /// Returns all gates, sorted by name.
    fn list_gates(&self, deadline: Instant) -> ResponseFuture<'_, Vec<Gate>>;
    /// Creates or replaces the limits of one of Envoy's domains.
    fn put_domain(&self, name: String, text: String, deadline: Instant) -> ResponseFuture<'_, PutDomainOutcome>;
    /// Deletes one of Envoy's domains. Returns the nodes that may briefly go on using it, or `None` if there was no
    /// such domain.
    fn delete_domain(&self, name: String, deadline: Instant) -> ResponseFuture<'_, Option<Vec<NodeId>>>;
    /// Returns this node's copy of the gates and domains, which it applies to incoming requests. Returns `None` if the
    /// node isn't a member of a cluster yet, or has a new disk and hasn't received them yet.
    fn local_gates(&self) -> Option<Arc<GateTable>>;
}

impl GateCalls for Node {
    fn put_gate(&self, name: GateName, spec: GateSpec, deadline: Instant) -> ResponseFuture<'_, PutGateOutcome> {
        Box::pin(async move {
            let serving = self.serving_node()?;
            serving.gates.put_gate(&serving.router, name, spec, deadline).await
        })
    }

    fn delete_gate(&self, name: GateName, deadline: Instant) -> ResponseFuture<'_, Option<Vec<NodeId>>> {
        Box::pin(async move {
            let serving = self.serving_node()?;
            serving.gates.delete_gate_or_domain(&serving.router, SystemCommand::DeleteGate { name }, deadline).await
        })
    }

    fn list_gates(&self, deadline: Instant) -> ResponseFuture<'_, Vec<Gate>> {
        Box::pin(async move { gates::list(&self.serving_node()?.router, deadline).await })
    }

    fn put_domain(&self, name: String, text: String, deadline: Instant) -> ResponseFuture<'_, PutDomainOutcome> {
        Box::pin(async move {
            let serving = self.serving_node()?;
            serving.gates.put_domain(&serving.router, name, text, deadline).await
        })
    }

    fn delete_domain(&self, name: String, deadline: Instant) -> ResponseFuture<'_, Option<Vec<NodeId>>> {
        Box::pin(async move {
            let serving = self.serving_node()?;
            serving.gates.delete_gate_or_domain(&serving.router, SystemCommand::DeleteDomain { name }, deadline).await
        })
    }

    fn local_gates(&self) -> Option<Arc<GateTable>> {
        self.local.serving.load().as_ref()?.gates.current()
    }
}
