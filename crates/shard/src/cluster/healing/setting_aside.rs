//! The side of a damaged node: it waits for the order to set its files aside, whether it serves meanwhile or not.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use onceward_core::{
    cluster::{Generation, NodeId},
    format::Format,
};
use onceward_transport::{
    Build, CallError, Doorkeeper, Handler, Hello, Inbound, Introduction, Links, Network, PROTOCOL_VERSION, Refusal,
    RefusalCode, TransportError,
};
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;
use tracing::warn;

use crate::{
    background::blocking,
    cluster::membership::local_node::LocalNode,
    protocol::wire::{self, Method},
};

/// The incarnation that a node names while it has not opened its directory.
pub(crate) const UNOPENED: u128 = 0;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetAside {
    /// The directory that the permit names.
    pub incarnation: u128,
    /// The node only says whether it could.
    pub is_dry_run: bool,
}

/// Fails with the node's reason.
pub(super) async fn order(links: &dyn Links, to: NodeId, order: &SetAside) -> Result<(), String> {
    match wire::call_with(links, to, Method::SetAside, wire::encode(order)).await {
        Ok(_) => Ok(()),
        Err(CallError::Refused { message, .. }) => Err(message),
        Err(_) => Err("it doesn't answer".to_owned()),
    }
}

/// Returns the order if it is from a member, and for this directory.
fn read_order(request: &Inbound, incarnation: u128) -> Result<SetAside, String> {
    let order: SetAside = wire::decode(&request.body)?;
    let is_meant = request.from.hello.cluster_id.is_some() && order.incarnation == incarnation;
    is_meant.then_some(order).ok_or_else(|| "it has another data directory by now".to_owned())
}

fn refusal(why: String) -> Refusal {
    Refusal::new(RefusalCode::Unavailable, why)
}

/// Obeys the order on a node that serves. Its process then restarts.
pub(crate) async fn obey(node: Arc<LocalNode>, request: Inbound) -> Result<Bytes, Refusal> {
    let order = read_order(&request, node.identity.lock().incarnation).map_err(refusal)?;
    // A caller that hangs up doesn't cancel this, so a decision that is on disk is always followed by the restart.
    let obeyed = blocking(move || {
        let integrity = node.config.store.integrity();
        node.config.tuning.heals_every.ok_or("cluster.self_healing is off in its settings")?;
        integrity.damaged_file().ok_or("it is no longer damaged")?;
        integrity.expect_room_for_copy().map_err(|error| error.to_string())?;
        if !order.is_dry_run {
            integrity.set_aside().map_err(|error| error.to_string())?;
            if node.has_set_aside.set(()).is_ok() {
                warn!("the node restarts with an empty data directory, to heal itself");
            }
        }
        Ok(Bytes::new())
    });
    obeyed.await.map_err(refusal)
}

/// Opens the peer port of a node that has not opened its damaged directory. It answers nothing but the order to set
/// the files aside. Returns whether that has come before `give_up` ended.
pub async fn await_order(
    network: &dyn Network,
    node: NodeId,
    max_format: Format,
    give_up: impl Future<Output = ()>,
) -> Result<bool, TransportError> {
    let introduction = Some(Introduction { build: Build::own(max_format), start: 0, start_seen: None });
    let hello = Hello {
        version: PROTOCOL_VERSION,
        cluster_id: None,
        node,
        generation: Generation(0),
        incarnation: UNOPENED,
        introduction,
    };
    let port = Arc::new(UnopenedPort { hello, ordered: SetOnce::new() });
    let links = network.open(port.clone(), port.clone()).await?;
    tokio::select! {
        _ = port.ordered.wait() => {}
        () = give_up => {}
    }
    links.stop().await;
    Ok(port.ordered.initialized())
}

struct UnopenedPort {
    hello: Hello,
    ordered: SetOnce<()>,
}

impl UnopenedPort {
    fn waits(&self) -> String {
        format!("node {} has a damaged data directory, and waits for the permit to heal itself", self.hello.node)
    }
}

impl Doorkeeper for UnopenedPort {
    fn hello(&self) -> Hello {
        self.hello
    }

    fn admit(&self, peer: &Hello) -> Result<(), String> {
        peer.cluster_id.map(drop).ok_or_else(|| self.waits())
    }
}

impl Handler for UnopenedPort {
    fn handle(&self, request: Inbound) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let order =
            if request.method == Method::SetAside.code() { read_order(&request, UNOPENED) } else { Err(self.waits()) };
        if order.as_ref().is_ok_and(|order| !order.is_dry_run) {
            // The order may come twice.
            let _ = self.ordered.set(());
        }
        Box::pin(ready(order.map(|_| Bytes::new()).map_err(refusal)))
    }
}
