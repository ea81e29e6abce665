//! Relays calls through a third node while the direct link is bad. That includes Raft's own calls, and is transparent
//! to both the caller and the handler.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use onceward_core::cluster::NodeId;
use onceward_transport::{
    CallError, CallRefusal, Hello, InboundRequest, Introduction, Links, NodeLinks, OnPart, Peer, RefusalCode, Request,
    TrafficClass,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Mesh;
use crate::protocol::wire::{self, Method};

/// The request that asks a relay to pass a call on to the node `to`.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RelayRequest {
    pub to: NodeId,
    pub method: u8,
    pub body: Bytes,
}

/// A call as a relay delivers it to its destination. The relay vouches for the original caller's identity.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RelayedCall {
    pub from: Hello,
    pub introduction: Option<Introduction>,
    pub method: u8,
    pub body: Bytes,
}

/// A relay's response. `None` means that the call's outcome is unknown, which a refusal couldn't express.
type RelayResponse = Option<Bytes>;

/// A wrapper around a node's direct links that sends calls through a relay where the direct link is bad.
pub(crate) struct RelayingLinks {
    pub direct: Arc<dyn NodeLinks>,
    pub mesh: Arc<Mesh>,
}

type CallFuture = BoxFuture<'static, Result<Bytes, CallError>>;

impl RelayingLinks {
    fn route(&self, to: NodeId, request: Request, call: impl FnOnce(NodeId, Request) -> CallFuture) -> CallFuture {
        let Some(relay) = self.mesh.relay_to(to) else { return call(to, request) };
        let body = wire::encode(&RelayRequest { to, method: request.method, body: request.body });
        let unwrap = move |response: Bytes| {
            let response: RelayResponse = wire::decode(&response).map_err(CallError::Lost)?;
            response.ok_or_else(|| CallError::Lost(format!("node {relay} got no answer from node {to}")))
        };
        call(relay, Request { method: Method::Relay.code(), body, ..request })
            .map(move |it| it.and_then(unwrap))
            .boxed()
    }
}

/// Acts as the relay: forwards a call to its destination, and returns the response. It always uses the direct link.
pub(crate) async fn forward_as_relay(direct: &dyn NodeLinks, request: InboundRequest) -> Result<Bytes, CallRefusal> {
    let InboundRequest { from: Peer { hello, .. }, class, shard, body, deadline, caller, .. } = request;
    let RelayRequest { to, method, body } =
        wire::decode(&body).map_err(|why| CallRefusal::new(RefusalCode::Invalid, why))?;
    let introduction = hello.introduction.map(|introduction| Introduction { start_seen: None, ..introduction });
    let body = wire::encode(&RelayedCall { from: hello, introduction, method, body });
    let timeout = deadline.saturating_duration_since(Instant::now());
    // Release the incoming connection's permit, because the outgoing link has its own limits.
    caller.release_permit();
    let request = Request { class, method: Method::Relayed.code(), shard, body, timeout };
    match direct.call_in_parts(to, request, Arc::new(move |part| caller.send_part(part))).await {
        Err(CallError::NotSent(why)) => Err(CallRefusal::new(RefusalCode::Unavailable, why)),
        Err(CallError::Refused { code, message }) => Err(CallRefusal { code, message }),
        response => Ok(wire::encode::<RelayResponse>(&response.ok())),
    }
}

/// Unpacks a relayed call into the request that the original caller made.
pub(crate) fn unpack_relayed_call(request: InboundRequest) -> Result<InboundRequest, String> {
    let RelayedCall { from, introduction, method, body } = wire::decode(&request.body)?;
    if from.cluster_id.is_none() || from.cluster_id != request.from.hello.cluster_id {
        return Err("only members relay for each other".to_owned());
    }
    Ok(InboundRequest { from: Peer { hello: Hello { introduction, ..from }, ..request.from }, method, body, ..request })
}

impl Links for RelayingLinks {
    fn call(&self, to: NodeId, request: Request) -> CallFuture {
        self.route(to, request, |next, request| self.direct.call(next, request))
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.direct.is_connected(self.mesh.relay_to(to).unwrap_or(to))
    }
}

impl NodeLinks for RelayingLinks {
    fn call_in_parts(&self, to: NodeId, request: Request, on_part: OnPart) -> CallFuture {
        self.route(to, request, |next, request| self.direct.call_in_parts(next, request, on_part))
    }

    fn bytes_completed(&self, node: NodeId, class: TrafficClass) -> u64 {
        self.direct.bytes_completed(node, class)
    }

    fn peer_hello(&self, node: NodeId) -> Option<Hello> {
        self.direct.peer_hello(node)
    }

    fn last_refusal(&self, node: NodeId) -> Option<String> {
        self.direct.last_refusal(node)
    }

    fn set_peer(&self, node: NodeId, address: String) {
        self.direct.set_peer(node, address);
    }

    fn forget_peer(&self, node: NodeId) {
        self.direct.forget_peer(node);
    }

    fn drop_connections_of(&self, node: NodeId) {
        self.direct.drop_connections_of(node);
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        self.direct.stop()
    }
}
