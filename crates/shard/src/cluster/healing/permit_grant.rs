//! The leader of the system shard decides whether a node may heal itself. It keeps nothing in memory, and checks every
//! condition again just before each step.

use std::collections::BTreeSet;

use futures::future::join_all;
use onceward_core::{
    audit::{Actor, AuditEvent},
    cluster::{NodeId, ShardId},
    system::{GrantPermit, NodeRecord, NodeReply, PermitRefusal, SystemCommand},
};
use onceward_transport::{BuildInfo, Hello};
use tokio::time::Instant;
use tracing::warn;

use super::{
    quarantine::{self, QuarantineOrder, UNOPENED_INCARNATION},
    system_shard_time,
    witnesses::{self, WitnessRequest},
};
use crate::{
    cluster::membership::{
        format_upgrade,
        local_node::LocalNode,
        replacement::{self, STEP_TIMEOUT},
    },
    routing::router::Router,
};

/// The reason why a node needs a new data directory.
#[derive(Debug, PartialEq, Eq)]
enum HealingCause {
    Empty,
    /// The node is serving, but has found damage in the named file.
    Damaged(String),
    /// The node isn't serving, because it can't open its damaged data directory.
    Unopened,
}

/// Cancels the healing permits that have expired, and takes the next step for each node that needs healing.
pub(super) async fn run_round(node: &LocalNode, router: &Router) {
    let (context, members) = (&router.context, replacement::member_records(router));
    for record in &members {
        let id = record.entry.id;
        if record.healing.permit.is_some_and(|permit| permit.until <= system_shard_time(router)) {
            let cancelled = replacement::cancel(router, id, Instant::now() + STEP_TIMEOUT).await;
            warn!(node = %id, is_ended = cancelled.is_ok(), "the permit to heal has lapsed");
        } else if let Some(every) = context.tuning.min_heal_interval
            && let Some((hello, cause)) = cause(node, router, record)
        {
            let candidate = HealingCandidate { node, router, record, hello, cause, every_us: every.as_micros() as u64 };
            if let Err(why) = candidate.take_next_healing_step(&members).await {
                context.stats.stalls.record(id, format!("Node {id} can't heal itself yet: {why}."));
            }
        }
    }
}

/// Returns a node's handshake and the reason why it needs healing, if it does. Only the process that responds at the
/// member's address counts, not one that merely connects with its id.
fn cause(node: &LocalNode, router: &Router, record: &NodeRecord) -> Option<(Hello, HealingCause)> {
    let (context, id) = (&router.context, record.entry.id);
    let hello = context.links.peer_hello(id).or_else(|| node.handshakes.latest(id, context.clock.as_ref()))?;
    let cause = match (hello.cluster_id.is_some(), hello.incarnation == record.entry.incarnation) {
        (true, true) => HealingCause::Damaged(context.mesh.map.load().0.get(&id)?.damaged_file.clone()?),
        (false, false) if hello.incarnation == UNOPENED_INCARNATION => HealingCause::Unopened,
        (false, false) => HealingCause::Empty,
        _ => return None,
    };
    Some((hello, cause))
}

/// One node that needs healing.
struct HealingCandidate<'a> {
    node: &'a LocalNode,
    router: &'a Router,
    record: &'a NodeRecord,
    hello: Hello,
    cause: HealingCause,
    every_us: u64,
}

impl HealingCandidate<'_> {
    /// Grants the healing permit, and orders a damaged node to quarantine its files. The error describes the
    /// precondition that isn't met yet.
    async fn take_next_healing_step(&self, members: &[NodeRecord]) -> Result<(), String> {
        let (router, id) = (self.router, self.hello.node);
        match PermitRefusal::find_reason(self.record, members, self.every_us, system_shard_time(router)) {
            // An operator is already replacing this node, and the status reports that.
            Some(PermitRefusal::BeingReplaced(other)) if other == id => return Ok(()),
            Some(PermitRefusal::BeingReplaced(other)) => return Err(format!("node {other} is being replaced")),
            Some(PermitRefusal::HealedRecently) => {
                return Err(format!("it has just done so. Check its disk, and use `onceward replace {id}`"));
            }
            None => {}
        }
        let live = replacement::live_nodes(router, members, id).await;
        replacement::check_majorities_without(router, id, &live)?;
        let builds = live.iter().filter_map(|other| format_upgrade::member_build_info(&router.context, *other));
        if builds
            .chain([self.hello.build()])
            .any(|build| build != BuildInfo::of_this_binary(router.context.tuning.max_format))
        {
            return Err("the nodes run different versions".to_owned());
        }
        if matches!(self.cause, HealingCause::Damaged(_)) {
            self.order_quarantine(true).await?;
        }
        self.check_with_witnesses(&live).await?;
        self.grant_permit().await?;
        if self.cause == HealingCause::Empty { Ok(()) } else { self.order_quarantine(false).await }
    }

    /// Checks with the other members that the healing is safe. A damaged node's files may hold the last good copy of
    /// some rows, so they stay in use until a majority has verified its own files.
    async fn check_with_witnesses(&self, live: &BTreeSet<NodeId>) -> Result<(), String> {
        let (id, has_files) = (self.hello.node, self.cause != HealingCause::Empty);
        let question = WitnessRequest { about: id, verify_for: has_files.then_some(self.record.entry.incarnation) };
        let ask = async |other: &NodeId| Some((*other, witnesses::query_witness(self.node, *other, &question).await?));
        let answers = Vec::from_iter(join_all(live.iter().map(ask)).await.into_iter().flatten());
        let nodes_where = |has: fn(&witnesses::WitnessResponse) -> bool| {
            answers.iter().filter(|it| has(&it.1)).map(|it| it.0).collect()
        };
        let [all, hearing, undamaged, verified]: [BTreeSet<NodeId>; 4] = [
            nodes_where(|_| true),
            nodes_where(|it| it.hears_it),
            nodes_where(|it| !it.is_damaged),
            nodes_where(|it| it.has_verified),
        ];
        replacement::check_majorities_without(self.router, id, &all)?;
        let lacks_majority =
            |nodes| has_files && !self.router.context.layout().shards_losing_quorum_without(id, nodes).is_empty();
        if self.hello.cluster_id.is_none() && !hearing.is_empty() {
            Err("another process still runs with its former data directory".to_owned())
        } else if lacks_majority(&undamaged) {
            Err("too many of the other nodes are damaged, too".to_owned())
        } else if lacks_majority(&verified) {
            Err("the other nodes are verifying their files".to_owned())
        } else {
            Ok(())
        }
    }

    async fn grant_permit(&self) -> Result<(), String> {
        let (router, Hello { node: id, incarnation, .. }) = (self.router, self.hello);
        if self.record.healing.permit.is_some_and(|permit| permit.allows(incarnation, system_shard_time(router))) {
            return Ok(());
        }
        let cause = match &self.cause {
            HealingCause::Empty => "an empty data directory".to_owned(),
            HealingCause::Damaged(file) => format!("damage in {file}"),
            HealingCause::Unopened => "a damaged data directory".to_owned(),
        };
        let event = Box::new(AuditEvent {
            wall_ms: router.context.clock.wall_ms(),
            node: router.context.me.node,
            request_id: String::new(),
            actor: Actor::Anybody,
            client: String::new(),
            method: "HEAL".to_owned(),
            path: String::new(),
            about: vec![("node".to_owned(), id.to_string()), ("cause".to_owned(), cause.clone())],
            status: Some(200),
        });
        let permit = GrantPermit {
            node: id,
            current_incarnation: self.record.entry.incarnation,
            incarnation,
            every_us: self.every_us,
            event,
        };
        let outcome =
            router.submit(ShardId::SYSTEM, SystemCommand::GrantPermit(permit), Instant::now() + STEP_TIMEOUT).await;
        match outcome.downcast().into_result().map_err(|error| error.to_string())? {
            NodeReply::Recorded(_) => warn!(node = %id, cause, "the node may heal itself"),
            _ => return Err("the cluster has changed meanwhile".to_owned()),
        }
        Ok(())
    }

    async fn order_quarantine(&self, is_dry_run: bool) -> Result<(), String> {
        let order = QuarantineOrder { incarnation: self.hello.incarnation, is_dry_run };
        quarantine::send_order(self.router.context.links.as_ref(), self.hello.node, &order).await
    }
}
