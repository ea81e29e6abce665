//! Decides which nodes may connect, and handles their calls.

use std::{
    future::ready,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use onceward_core::{
    cluster::{DATA_SHARDS_MAX, Generation, Manifest, MemberId, NodeId, ShardId},
    command::{Command, Reply},
    faults::{self, Fault},
    limits::{CheckCommand, CheckItem, HoldId, Mode, Others},
    system::ReplaceState,
};
use onceward_trace::{Span, SpanKind};
use onceward_transport::{
    Build, Doorkeeper, Handler, Hello, Inbound, Introduction, PROTOCOL_VERSION, Refusal, RefusalCode, Start,
};
use tokio::time::Instant;

use crate::{
    actor::clock,
    background::blocking,
    layout::{following, stalls, survey},
    membership::{formats, identity::Identity, lifecycle::Shared, replacing, serving::Serving},
    routing::{
        forward,
        outcome::{NotApplied, Outcome},
        router,
        router::Router,
        wire,
        wire::{
            Adopt, Forward, ForwardItem, Forwarded, METHODS_FROM, Method, Queried, QueryRequest, Traced, WireOutcome,
        },
    },
    services::export,
};

/// Connects the links with the node. The links may outlive the node, so the reference is weak.
pub(crate) struct PeerPort {
    node: Weak<Shared>,
    /// Used when the node is gone.
    last_hello: Hello,
}

const STOPPED: &str = "the node has stopped";

impl PeerPort {
    pub(crate) fn new(node: &Arc<Shared>) -> PeerPort {
        PeerPort { node: Arc::downgrade(node), last_hello: hello(node) }
    }
}

fn hello(node: &Shared) -> Hello {
    let (identity, build) = (node.identity.lock(), Build::own(node.config.tuning.max_format));
    Hello {
        version: PROTOCOL_VERSION,
        cluster_id: identity.member_of(),
        node: identity.node,
        generation: identity.generation(),
        incarnation: identity.incarnation,
        introduction: Some(Introduction { build, start: node.starts.current.number, start_seen: None }),
    }
}

impl Doorkeeper for PeerPort {
    fn hello(&self) -> Hello {
        self.node.upgrade().map_or(self.last_hello, |node| hello(&node))
    }

    fn admit(&self, peer: &Hello) -> Result<(), String> {
        let Some(node) = self.node.upgrade() else { return Err(STOPPED.to_owned()) };
        // The settings of a node that joins name no other node, and those of the members don't name it.
        if !node.config.peers.contains_key(&peer.node) && peer.cluster_id.is_none() && node.serving.load().is_none() {
            return Err(format!("node {} is not among the configured nodes of the cluster", peer.node));
        }
        let own = node.identity.lock().member_of();
        if let (Some(own), Some(other)) = (own, peer.cluster_id)
            && own != other
        {
            return Err(format!("this node belongs to cluster {own:032x}, node {} to {other:032x}", peer.node));
        }
        if node.has_left() {
            return Err(following::was_drained(node.config.node));
        }
        if !node.config.tuning.accepts_old_copy {
            node.starts.expect_known(peer).inspect_err(|why| (node.config.on_fatal)(why.clone()))?;
        }
        match node.serving.load().as_ref() {
            Some(serving) => admit_to_cluster(&serving.router, peer),
            None => Ok(()),
        }
    }

    fn start_seen(&self, of: NodeId) -> Option<Start> {
        self.node.upgrade()?.starts.seen(of)
    }

    fn welcome(&self, peer: &Hello) -> BoxFuture<'_, Result<(), String>> {
        let peer = *peer;
        Box::pin(async move {
            let node = self.node.upgrade().ok_or(STOPPED)?;
            let Some(start) = node.starts.news(&peer) else { return Ok(()) };
            blocking(move || node.starts.remember(peer.node, start)).await.map_err(|error| error.to_string())
        })
    }
}

/// Admits only the data directory that the cluster knows for the node, or an empty one if the node joins or is being replaced.
fn admit_to_cluster(router: &Router, peer: &Hello) -> Result<(), String> {
    let (layout, records) = following::newest(router).map_err(|error| error.to_string())?;
    let (node, build, format) = (peer.node, peer.build(), formats::of_cluster(router));
    if build.max_format < format {
        return Err(format!(
            "the cluster has format {format}, and node {node} (version {}) supports formats up to {}: upgrade it",
            build.name(),
            build.max_format
        ));
    }
    let Some(known) = layout.nodes.get(&node).map(|member| &member.entry) else {
        let former = records.iter().find(|record| record.entry.id == node).filter(|_| layout.is_stored());
        return match peer.cluster_id {
            None if layout.awaited.contains_key(&node) => Ok(()),
            Some(_) if former.is_some_and(|former| former.entry.generation >= peer.generation) => {
                Err(following::was_drained(node))
            }
            // This node may not have heard yet that the other one has joined.
            Some(_) if peer.generation > Generation(0) => Ok(()),
            _ => Err(format!("node {node} is no member of the cluster: `onceward join` makes it one")),
        };
    };
    if known.incarnation == peer.incarnation {
        return Ok(());
    }
    let awaited = records.iter().any(|record| record.entry.id == node && record.replace == ReplaceState::Awaited);
    match peer.cluster_id {
        None if awaited => Ok(()),
        None => Err(format!(
            "node {node} comes with an empty data directory, but the cluster knows it with another one. If its disk is \
             lost, `onceward replace {node}` (POST /v1/cluster/nodes/{node}/replace) brings it back; otherwise give it \
             its data directory"
        )),
        // This node may not have heard yet that the other one was replaced.
        Some(_) if peer.generation > known.generation => Ok(()),
        Some(_) => Err(format!("node {node} was replaced by another data directory; this one must not come back")),
    }
}

impl Handler for PeerPort {
    fn answer_at_once(&self, method: u8, shard: ShardId, body: &Bytes) -> Option<Bytes> {
        let method = Method::from_code(method)?;
        let node = self.node.upgrade()?;
        let serving = node.serving.load();
        let router = &serving.as_ref()?.router;
        match method {
            Method::Check => {
                Some(wire::encode(&answer_ahead(router, shard, &Command::Check(wire::decode(body).ok()?))?))
            }
            Method::HoldAhead | Method::HoldAfterLook => {
                let others = if method == Method::HoldAhead { Others::Unknown } else { Others::HadRoom };
                let (id, items): (HoldId, Vec<CheckItem>) = wire::decode(body).ok()?;
                Some(wire::encode(&router.local(shard)?.hold_ahead(id, &items, others)))
            }
            Method::SettleAhead => {
                let (id, spent) = wire::decode(body).ok()?;
                Some(wire::encode(&router.local(shard)?.settle_ahead(id, spent)))
            }
            _ => None,
        }
    }

    fn handle(&self, request: Inbound) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        if request.method == Method::Traced.code() {
            return self.handle_traced(request);
        }
        let node = self.node.upgrade();
        Box::pin(async move {
            let node = node.ok_or_else(|| Refusal::new(RefusalCode::Unavailable, STOPPED))?;
            match Method::from_code(request.method) {
                Some(Method::Probe) => Ok(wire::encode(&node.probed())),
                Some(Method::Report) => Ok(wire::encode(&survey::report(&node))),
                Some(Method::Readiness) => Ok(wire::encode(&node.readiness().why_not())),
                Some(Method::CommonSettings) => Ok(wire::encode(&node.config.tuning.common)),
                Some(Method::Mark) => {
                    let invalid = |why| Refusal::new(RefusalCode::Invalid, why);
                    formats::mark(&node, wire::decode(&request.body).map_err(invalid)?).await.map_err(invalid)?;
                    Ok(Bytes::new())
                }
                Some(Method::Adopt) => adopt(&node, request).await,
                Some(Method::Ask) => match node.answer.get() {
                    Some(answer) => Ok(answer(&request.body)),
                    None => Err(Refusal::new(RefusalCode::Unavailable, "the node is starting")),
                },
                method => match node.serving.load_full() {
                    Some(serving) => handle(&serving, request, method).await,
                    None => Err(Refusal::new(RefusalCode::Unavailable, "the node is not a serving member yet")),
                },
            }
        })
    }
}

impl PeerPort {
    /// Handles the call in a [`Traced`] as a part of its trace.
    fn handle_traced(&self, request: Inbound) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let refuse =
            |why: String| -> BoxFuture<'static, _> { Box::pin(ready(Err(Refusal::new(RefusalCode::Invalid, why)))) };
        let Traced { parent, method, body } = match wire::decode(&request.body) {
            Ok(traced) => traced,
            Err(error) => return refuse(error),
        };
        if method == Method::Traced.code() {
            return refuse("a traced call in a traced call".to_owned());
        }
        let span = Span::part_of(parent, "lead", SpanKind::Server);
        if let Some(answer) = self.answer_at_once(method, request.shard, &body) {
            return Box::pin(ready(Ok(answer)));
        }
        let handled = self.handle(Inbound { method, body, ..request });
        Box::pin(async move { span.around(handled).await })
    }
}

async fn adopt(node: &Arc<Shared>, request: Inbound) -> Result<Bytes, Refusal> {
    let Adopt { manifest, layout } =
        wire::decode(&request.body).map_err(|error| Refusal::new(RefusalCode::Invalid, error))?;
    judge_adoption(&node.identity.lock(), &request.from.hello, &manifest)
        .map_err(|why| Refusal::new(RefusalCode::WrongMember, why))?;
    if layout.as_ref().is_some_and(|layout| layout.shards.len() != manifest.shards().count()) {
        return Err(Refusal::new(RefusalCode::Invalid, "the layout has other shards than the manifest"));
    }
    // In a task of its own, so that it isn't cancelled half-way when the caller disconnects.
    let entering = node.clone();
    let entered = tokio::spawn(async move { entering.enter(manifest, layout).await }).await;
    let failed = match entered {
        Ok(Ok(())) => return Ok(Bytes::new()),
        Ok(Err(error)) => error.to_string(),
        Err(crashed) => crashed.to_string(),
    };
    // The node is stored as a member now, so nobody will adopt it again, but it doesn't serve. A restart tries again.
    (node.config.on_fatal)(format!("entering the cluster: {failed}"));
    Err(Refusal::new(RefusalCode::Unavailable, failed))
}

/// Only a member of the cluster may adopt this node, and only with a manifest that names this data directory.
fn judge_adoption(own: &Identity, from: &Hello, manifest: &Manifest) -> Result<(), &'static str> {
    if from.cluster_id != Some(manifest.cluster_id) {
        return Err("the sender doesn't belong to the cluster it speaks for");
    }
    if own.cluster_id().is_some_and(|id| id != manifest.cluster_id) {
        return Err("this node belongs to another cluster");
    }
    if !(1..=DATA_SHARDS_MAX).contains(&manifest.data_shards) {
        return Err("the manifest names no possible number of shards");
    }
    if !manifest.nodes.iter().any(|entry| entry.id == own.node && entry.incarnation == own.incarnation) {
        return Err("the cluster expects another data directory for this node");
    }
    Ok(())
}

async fn handle(serving: &Serving, request: Inbound, method: Option<Method>) -> Result<Bytes, Refusal> {
    let router = &serving.router;
    let invalid = |error: String| Refusal::new(RefusalCode::Invalid, error);
    if method == Some(Method::Forward) {
        return execute(router, request).await.map_err(invalid);
    }
    if method == Some(Method::Export) {
        let exported = export::answer(serving, request.shard, wire::decode(&request.body).map_err(invalid)?).await;
        return exported.map(|it| wire::encode(&it)).map_err(|why| Refusal::new(RefusalCode::Unavailable, why));
    }
    let Some(shard) = router.local(request.shard) else {
        return Err(Refusal::new(RefusalCode::Unavailable, format!("shard {} is not on this node", request.shard)));
    };
    match method {
        None if request.method < METHODS_FROM => {
            let hello = request.from.hello;
            let from = MemberId::new(hello.node, hello.generation);
            let refuse = |why| Refusal::new(RefusalCode::Unavailable, why);
            shard.group.handle(from, request.method, request.body).await.map_err(refuse)
        }
        Some(Method::Query) => {
            let QueryRequest { query } = wire::decode(&request.body).map_err(invalid)?;
            let Ok(_place) = shard.peer_reads.try_acquire() else {
                return Err(Refusal::new(RefusalCode::Overloaded, "too many reads of the shard wait"));
            };
            request.caller.free_place();
            Ok(wire::encode(&match router::answer_here(&shard, &query).await {
                Outcome::Applied(answer) => Queried::Answer(Box::new(answer)),
                Outcome::NotApplied(NotApplied::NotLeader { hint }) => Queried::NotLeader { hint },
                Outcome::NotApplied(_) | Outcome::Unknown => Queried::NoQuorum,
            }))
        }
        Some(Method::Check) => {
            let check: CheckCommand = wire::decode(&request.body).map_err(invalid)?;
            // It waits in the queue of its shard now, and that has its own limits.
            request.caller.free_place();
            let now = Instant::now();
            let deadline = now + forward::leaders_time(request.deadline.saturating_duration_since(now));
            let outcome = execute_here(router, request.shard, Command::Check(check), deadline).await;
            Ok(wire::encode(&WireOutcome::from(outcome)))
        }
        Some(Method::Gates) => {
            let revision = wire::decode(&request.body).map_err(invalid)?;
            request.caller.free_place();
            Ok(wire::encode(&serving.gates.reach(revision, request.deadline).await))
        }
        Some(Method::Stalls) => Ok(wire::encode(&stalls::here(router))),
        Some(Method::Clock) => Ok(wire::encode(&clock::reading(&shard.group))),
        Some(Method::Members) => Ok(wire::encode(&replacing::members_here(&shard))),
        Some(Method::HandOver) => {
            let to: NodeId = wire::decode(&request.body).map_err(invalid)?;
            let handed = shard.hand_over_to(&[to].into()).await;
            handed.map(|()| Bytes::new()).map_err(|error| Refusal::new(RefusalCode::Unavailable, error.to_string()))
        }
        _ => Err(invalid(format!("method {} is unknown", request.method))),
    }
}

/// Executes the commands that another node forwarded. Nothing is forwarded a second time. The first part has the checks that are
/// answered from memory. Commands that finish together are answered in one part.
pub(crate) async fn execute(router: &Router, request: Inbound) -> Result<Bytes, String> {
    let Forward { items } = wire::decode(&request.body)?;
    let now = Instant::now();
    let (mut outcomes, commands) = (Vec::with_capacity(items.len()), FuturesUnordered::new());
    for (place, ForwardItem { shard, remaining_ms, command }) in (0..=u16::MAX).zip(items) {
        match answer_ahead(router, shard, &command) {
            Some(outcome) => outcomes.push((place, outcome)),
            None => commands.push(async move {
                let deadline = now + Duration::from_millis(remaining_ms.into());
                (place, execute_here(router, shard, command, deadline).await.into())
            }),
        }
    }
    let mut left = commands.len();
    let mut done = commands.ready_chunks(left.max(1));
    // The commands wait in the queues of their shards now, and those have their own limits.
    request.caller.free_place();
    while left > 0 {
        if !outcomes.is_empty() {
            request.caller.send_part(wire::encode(&Forwarded { outcomes }));
        }
        outcomes = done.next().await.expect("a command is left");
        left -= outcomes.len();
    }
    Ok(wire::encode(&Forwarded { outcomes }))
}

fn answer_ahead(router: &Router, shard: ShardId, command: &Command) -> Option<WireOutcome> {
    let Command::Check(CheckCommand { items, request_id: None }) = command else { return None };
    let shard = router.local(shard).filter(|_| !faults::active(Fault::ApplyForwardedTwice))?;
    Some(WireOutcome::Applied(Reply::Check(shard.answer_ahead(items, Mode::Enforce)?)))
}

async fn execute_here(router: &Router, shard: ShardId, command: Command, deadline: Instant) -> Outcome<Reply> {
    let Some(shard) = router.local(shard) else {
        return Outcome::NotApplied(NotApplied::NotLeader { hint: None });
    };
    if faults::active(Fault::ApplyForwardedTwice) {
        shard.execute(command.clone(), deadline).await;
    }
    shard.execute(command, deadline).await
}
