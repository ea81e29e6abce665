//! Handles an operator's requests to change the layout: to add a node, to drain a node, or to change the number of
//! replicas.

use onceward_core::layout::{Layout, LayoutChange, LayoutChangeError};
use tokio::time::Instant;

use crate::{
    cluster::{
        layout::{compare_and_swap, read_from_leader, survey},
        membership::{local_node::LocalNode, replacement},
    },
    protocol::outcome::ServiceError,
    routing::router::Router,
};

/// Records an operator's request in the layout, and returns the new layout. The replicas move later.
pub(crate) async fn submit(
    node: &LocalNode,
    router: &Router,
    order: &LayoutChange,
    deadline: Instant,
) -> Result<Result<Layout, LayoutChangeError>, ServiceError> {
    let layout = read_from_leader(router, deadline).await?;
    let healthy =
        survey::summarize_reports(&layout, &survey::collect_reports(node, layout.nodes.keys().copied()).await).healthy;
    loop {
        let before = read_from_leader(router, deadline).await?;
        let mut layout = before.clone();
        if !layout.is_stored() {
            layout.replicas = node.config.tuning.replicas;
        }
        match layout.apply_change(order, &healthy) {
            Err(LayoutChangeError::NoSuchNode(id))
                if replacement::read_node_registry(router).iter().any(|it| it.entry.id == id) =>
            {
                return Ok(Err(LayoutChangeError::WasDrained(id)));
            }
            Err(refusal) => return Ok(Err(refusal)),
            Ok(()) => {}
        }
        if layout == before || compare_and_swap(router, layout.clone(), deadline).await? {
            return Ok(Ok(layout));
        }
    }
}
