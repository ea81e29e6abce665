//! Serves the calls of other nodes. Within this crate, only the code that opens the node's links depends on this
//! module.
//!
//! [`admission`] decides which nodes may connect, and [`commands`] executes forwarded commands. Every other call is
//! dispatched to the module that it concerns.

mod admission;
pub(crate) mod commands;

use std::{
    future::ready,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use onceward_core::{
    cluster::{MemberId, NodeId, ShardId},
    command::Command,
    limits::{CheckCommand, CheckItem, HoldId, OtherShardsStatus},
};
use onceward_trace::{Span, SpanKind};
use onceward_transport::{CallRefusal, Hello, InboundRequest, PeerAuthorizer, RefusalCode, RequestHandler};
use tokio::time::Instant;

use self::{
    admission::{handle_adoption, local_hello},
    commands::{enqueue_locally, execute_forwarded_batch, try_check_in_memory},
};
use crate::{
    actor::clock,
    cluster::{
        healing::{quarantine, witnesses},
        layout::survey,
        membership::{format_upgrade, local_node::LocalNode, replacement, serving::ServingNode},
        mesh::relays,
    },
    protocol::{
        outcome::{CommandOutcome, NotApplied, UNREADABLE},
        pending::PendingOutcomes,
        wire::{self, FIRST_METHOD_CODE, Method, QueryRequest, QueryResponse, TracedCall, WireOutcome},
    },
    routing::{forward, router},
    services::export,
    status,
};

/// The handler for connections and calls from other nodes. The links may outlive the node, so it holds only a weak
/// reference to it.
pub(crate) struct PeerRequestHandler {
    node: Weak<LocalNode>,
    /// The handshake to send after the node has been dropped.
    last_hello: Hello,
}

const STOPPED: &str = "the node has stopped";

impl PeerRequestHandler {
    pub(crate) fn new(node: &Arc<LocalNode>) -> PeerRequestHandler {
        PeerRequestHandler { node: Arc::downgrade(node), last_hello: local_hello(node) }
    }
}

impl RequestHandler for PeerRequestHandler {
    fn try_respond_inline(&self, method: u8, shard: ShardId, body: &Bytes) -> Option<Bytes> {
        let method = Method::from_code(method)?;
        let node = self.node.upgrade()?;
        let serving = node.serving.load();
        let router = &serving.as_ref()?.router;
        match method {
            Method::Ping => Some(Bytes::new()),
            Method::Check => {
                Some(wire::encode(&try_check_in_memory(router, shard, &Command::Check(wire::decode(body).ok()?))?))
            }
            Method::HoldAhead | Method::HoldAfterPrecheck => {
                let others = if method == Method::HoldAhead {
                    OtherShardsStatus::Unknown
                } else {
                    OtherShardsStatus::HadCapacity
                };
                let (id, items): (HoldId, Vec<CheckItem>) = wire::decode(body).ok()?;
                Some(wire::encode(&router.local_replica(shard)?.try_hold_in_memory(id, &items, others)))
            }
            Method::SettleAhead => {
                let (id, spent) = wire::decode(body).ok()?;
                Some(wire::encode(&router.local_replica(shard)?.settle_memory_hold(id, spent)))
            }
            _ => None,
        }
    }

    fn handle(&self, request: InboundRequest) -> BoxFuture<'static, Result<Bytes, CallRefusal>> {
        match Method::from_code(request.method) {
            Some(Method::TracedCall) => return self.handle_traced(request),
            Some(Method::Relayed) => return self.handle_relayed(request),
            _ => {}
        }
        let node = self.node.upgrade();
        Box::pin(async move {
            let node = node.ok_or_else(|| CallRefusal::new(RefusalCode::Unavailable, STOPPED))?;
            match Method::from_code(request.method) {
                Some(Method::Probe) => Ok(wire::encode(&node.probe_response())),
                Some(Method::Report) => Ok(wire::encode(&survey::local_report(&node))),
                Some(Method::Readiness) => Ok(wire::encode(&status::readiness(&node).not_ready_reason())),
                Some(Method::CommonSettings) => Ok(wire::encode(&node.config.tuning.common)),
                Some(Method::MarkFormat) => {
                    let invalid = |why| CallRefusal::new(RefusalCode::Invalid, why);
                    format_upgrade::write_format_marker(&node, wire::decode(&request.body).map_err(invalid)?)
                        .await
                        .map_err(invalid)?;
                    Ok(Bytes::new())
                }
                Some(Method::Witness) => match wire::decode(&request.body) {
                    Ok(witness_request) => {
                        Ok(wire::encode(&witnesses::handle_witness_request(&node, &witness_request)))
                    }
                    Err(why) => Err(CallRefusal::new(RefusalCode::Invalid, why)),
                },
                Some(Method::Quarantine) => quarantine::handle_order(node, request).await,
                Some(Method::Adoption) => handle_adoption(&node, request).await,
                Some(Method::Broadcast) => match node.broadcast_handler.get() {
                    Some(answer) => Ok(answer(&request.body)),
                    None => Err(CallRefusal::new(RefusalCode::Unavailable, "the node is starting")),
                },
                method => match node.serving.load_full() {
                    Some(_) if method == Some(Method::Relay) => {
                        relays::forward_as_relay(node.direct_links(), request).await
                    }
                    Some(serving) => handle(&serving, request, method).await,
                    None => Err(CallRefusal::new(RefusalCode::Unavailable, "the node is not a serving member yet")),
                },
            }
        })
    }
}

impl PeerRequestHandler {
    /// Unwraps a [`TracedCall`], and handles the call inside it in a span of the caller's trace.
    fn handle_traced(&self, request: InboundRequest) -> BoxFuture<'static, Result<Bytes, CallRefusal>> {
        let TracedCall { parent, method, body } = match wire::decode(&request.body) {
            Ok(traced) => traced,
            Err(error) => return refuse(error),
        };
        if method == Method::TracedCall.code() {
            return refuse("a traced call in a traced call".to_owned());
        }
        let span = Span::child_of(parent, "lead", SpanKind::Server);
        let handled = self.handle_unwrapped(InboundRequest { method, body, ..request });
        Box::pin(async move { span.in_scope(handled).await })
    }

    /// Handles a relayed call, provided that the original caller would have been allowed to connect directly.
    fn handle_relayed(&self, request: InboundRequest) -> BoxFuture<'static, Result<Bytes, CallRefusal>> {
        let admit = |request: InboundRequest| match self.is_member(&request.from.hello) {
            true => Ok(request),
            false => self.admit(&request.from.hello).map(|()| request),
        };
        relays::unpack_relayed_call(request)
            .and_then(admit)
            .map_or_else(refuse, |request| self.handle_unwrapped(request))
    }

    /// Returns whether the peer's data directory is in the layout. Unlike the full admission check, this reads no rows.
    fn is_member(&self, peer: &Hello) -> bool {
        let layout = self.node.upgrade().and_then(|node| Some(node.serving.load().as_ref()?.router.context.layout()));
        layout.is_some_and(|layout| {
            layout.nodes.get(&peer.node).is_some_and(|it| it.entry.incarnation == peer.incarnation)
        })
    }

    fn handle_unwrapped(&self, request: InboundRequest) -> BoxFuture<'static, Result<Bytes, CallRefusal>> {
        if matches!(Method::from_code(request.method), Some(Method::Relay | Method::Relayed)) {
            return refuse("a relayed call in another call".to_owned());
        }
        match self.try_respond_inline(request.method, request.shard, &request.body) {
            Some(answer) => Box::pin(ready(Ok(answer))),
            None => self.handle(request),
        }
    }
}

fn refuse(why: String) -> BoxFuture<'static, Result<Bytes, CallRefusal>> {
    Box::pin(ready(Err(CallRefusal::new(RefusalCode::Invalid, why))))
}

async fn handle(serving: &ServingNode, request: InboundRequest, method: Option<Method>) -> Result<Bytes, CallRefusal> {
    let router = &serving.router;
    let invalid = |error: String| CallRefusal::new(RefusalCode::Invalid, error);
    if method == Some(Method::ForwardBatch) {
        return execute_forwarded_batch(router, request).await.map_err(invalid);
    }
    if method == Some(Method::Export) {
        let exported = export::handle_export_request(
            router,
            &serving.exports,
            request.shard,
            wire::decode(&request.body).map_err(invalid)?,
        )
        .await;
        return exported.map(|it| wire::encode(&it)).map_err(|why| CallRefusal::new(RefusalCode::Unavailable, why));
    }
    let Some(shard) = router.local_replica(request.shard) else {
        return Err(CallRefusal::new(RefusalCode::Unavailable, format!("shard {} is not on this node", request.shard)));
    };
    match method {
        None if request.method < FIRST_METHOD_CODE => {
            let hello = request.from.hello;
            let from = MemberId::new(hello.node, hello.generation);
            let refuse = |why| CallRefusal::new(RefusalCode::Unavailable, why);
            shard.group.handle(from, request.class, request.method, request.body).await.map_err(refuse)
        }
        Some(Method::Query) => {
            let QueryRequest { query } = wire::decode(&request.body).map_err(invalid)?;
            let Ok(_permit) = shard.peer_reads.try_acquire() else {
                return Err(CallRefusal::new(RefusalCode::Overloaded, "too many reads of the shard wait"));
            };
            request.caller.release_permit();
            Ok(wire::encode(&match router::query_local(&shard, &query).await {
                CommandOutcome::Applied(answer) => QueryResponse::Answer(Box::new(answer)),
                CommandOutcome::NotApplied(NotApplied::NotLeader { hint }) => QueryResponse::NotLeader { hint },
                CommandOutcome::NotApplied(NotApplied::Unreadable) => return Err(invalid(UNREADABLE.to_owned())),
                CommandOutcome::NotApplied(_) | CommandOutcome::Unknown => QueryResponse::NoQuorum,
            }))
        }
        Some(Method::Check) => {
            let check: CheckCommand = wire::decode(&request.body).map_err(invalid)?;
            // Release the connection's permit. The check waits in its shard's queue, which has its own limits.
            request.caller.release_permit();
            let now = Instant::now();
            let deadline = now + forward::leader_time_budget(request.deadline.saturating_duration_since(now));
            let enqueue = |ticket| enqueue_locally(router, request.shard, Command::Check(check), ticket);
            let outcome = PendingOutcomes::of_one(deadline, enqueue).await;
            Ok(wire::encode(&WireOutcome::from(outcome)))
        }
        Some(Method::Gates) => {
            let revision = wire::decode(&request.body).map_err(invalid)?;
            request.caller.release_permit();
            Ok(wire::encode(&serving.gates.wait_for_revision(revision, request.deadline).await))
        }
        Some(Method::Speed) => {
            let context = &router.context;
            context.speeds.record(request.from.hello.node, wire::decode(&request.body).map_err(invalid)?);
            Ok(wire::encode(&context.speeds.last(context.me.node)))
        }
        Some(Method::Gossip) => {
            let wanted: Vec<NodeId> = wire::decode(&request.body).map_err(invalid)?;
            Ok(wire::encode(&router.context.mesh.gossip.build_response(request.from.hello.node, &wanted)))
        }
        Some(Method::Notices) => Ok(wire::encode(&status::local_stall_and_backup_notices(router))),
        Some(Method::Clock) => Ok(wire::encode(&clock::local_clock_reading(&shard.group))),
        Some(Method::ShardMembers) => Ok(wire::encode(&replacement::local_shard_members(&shard))),
        Some(Method::HandOver) => {
            let to: NodeId = wire::decode(&request.body).map_err(invalid)?;
            let handed = shard.hand_over_to(&[to].into()).await;
            handed.map(|()| Bytes::new()).map_err(|error| CallRefusal::new(RefusalCode::Unavailable, error.to_string()))
        }
        _ => Err(invalid(format!("method {} is unknown", request.method))),
    }
}
