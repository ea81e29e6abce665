//! The damaged node's side of self-healing. It waits for the order to quarantine its files, whether or not it can serve
//! meanwhile.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use onceward_core::{
    cluster::{Generation, NodeId},
    format::Format,
};
use onceward_transport::{
    BuildInfo, CallError, CallRefusal, Hello, InboundRequest, Introduction, Links, Network, PROTOCOL_VERSION,
    PeerAuthorizer, RefusalCode, RequestHandler, TransportError,
};
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;
use tracing::warn;

use crate::{
    background::run_blocking,
    cluster::membership::local_node::LocalNode,
    protocol::wire::{self, Method},
};

/// The incarnation that a node sends in its handshakes while it hasn't opened its damaged data directory.
pub(crate) const UNOPENED_INCARNATION: u128 = 0;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuarantineOrder {
    /// The incarnation of the data directory that the healing permit is for.
    pub incarnation: u128,
    /// If true, the node only checks whether it could quarantine its files.
    pub is_dry_run: bool,
}

/// Orders a node to quarantine its files. If the node refuses, the error is its reason.
pub(super) async fn send_order(links: &dyn Links, to: NodeId, order: &QuarantineOrder) -> Result<(), String> {
    match wire::call_with_body(links, to, Method::Quarantine, wire::encode(order)).await {
        Ok(_) => Ok(()),
        Err(CallError::Refused { message, .. }) => Err(message),
        Err(_) => Err("it doesn't answer".to_owned()),
    }
}

/// Decodes a quarantine order. Fails unless it comes from a member and names this data directory.
fn decode_order(request: &InboundRequest, incarnation: u128) -> Result<QuarantineOrder, String> {
    let order: QuarantineOrder = wire::decode(&request.body)?;
    let is_for_this_directory = request.from.hello.cluster_id.is_some() && order.incarnation == incarnation;
    is_for_this_directory.then_some(order).ok_or_else(|| "it has another data directory by now".to_owned())
}

fn call_refusal(why: String) -> CallRefusal {
    CallRefusal::new(RefusalCode::Unavailable, why)
}

/// Handles a quarantine order on a node that is serving. Its process then restarts.
pub(crate) async fn handle_order(node: Arc<LocalNode>, request: InboundRequest) -> Result<Bytes, CallRefusal> {
    let order = decode_order(&request, node.identity.lock().incarnation).map_err(call_refusal)?;
    // A caller that disconnects doesn't cancel this task, so once the decision is on disk, the restart always follows.
    let handled = run_blocking(move || {
        let integrity = node.config.store.integrity();
        node.config.tuning.min_heal_interval.ok_or("cluster.self_healing is off in its settings")?;
        integrity.damaged_file().ok_or("it is no longer damaged")?;
        integrity.check_space_for_copy().map_err(|error| error.to_string())?;
        if !order.is_dry_run {
            integrity.quarantine().map_err(|error| error.to_string())?;
            if node.quarantined.set(()).is_ok() {
                warn!("the node restarts with an empty data directory, to heal itself");
            }
        }
        Ok(Bytes::new())
    });
    handled.await.map_err(call_refusal)
}

/// Opens only the peer port of a node that hasn't opened its damaged data directory, and rejects every request but the
/// order to quarantine the files. Returns whether that order arrived before `give_up` completed.
pub async fn await_quarantine_order(
    network: &dyn Network,
    node: NodeId,
    max_format: Format,
    give_up: impl Future<Output = ()>,
) -> Result<bool, TransportError> {
    let introduction = Some(Introduction { build: BuildInfo::of_this_binary(max_format), start: 0, start_seen: None });
    let hello = Hello {
        version: PROTOCOL_VERSION,
        cluster_id: None,
        node,
        generation: Generation(0),
        incarnation: UNOPENED_INCARNATION,
        introduction,
    };
    let port = Arc::new(QuarantineOrderHandler { hello, ordered: SetOnce::new() });
    let links = network.open(port.clone(), port.clone()).await?;
    tokio::select! {
        _ = port.ordered.wait() => {}
        () = give_up => {}
    }
    links.stop().await;
    Ok(port.ordered.initialized())
}

struct QuarantineOrderHandler {
    hello: Hello,
    ordered: SetOnce<()>,
}

impl QuarantineOrderHandler {
    fn waiting_message(&self) -> String {
        format!("node {} has a damaged data directory, and waits for the permit to heal itself", self.hello.node)
    }
}

impl PeerAuthorizer for QuarantineOrderHandler {
    fn hello(&self) -> Hello {
        self.hello
    }

    fn admit(&self, peer: &Hello) -> Result<(), String> {
        peer.cluster_id.map(drop).ok_or_else(|| self.waiting_message())
    }
}

impl RequestHandler for QuarantineOrderHandler {
    fn handle(&self, request: InboundRequest) -> BoxFuture<'static, Result<Bytes, CallRefusal>> {
        let order = if request.method == Method::Quarantine.code() {
            decode_order(&request, UNOPENED_INCARNATION)
        } else {
            Err(self.waiting_message())
        };
        if order.as_ref().is_ok_and(|order| !order.is_dry_run) {
            // The order may arrive twice.
            let _ = self.ordered.set(());
        }
        Box::pin(ready(order.map(|_| Bytes::new()).map_err(call_refusal)))
    }
}
