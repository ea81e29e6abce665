//! The fast path of a check that spans several shards: a two-phase commit in the leaders' memory, without log entries.
//!
//! All leaders are asked at once to hold (reserve) the cost. If all do, the check is admitted, and the holds are
//! committed in the background. Otherwise the confirmed ones are released before the check continues. If this node dies
//! in between, the holds expire and count as spent, which can cost tokens but never admits too much.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::{NodeId, ShardId},
    limits::{Decision, HoldId, MemoryHoldReply, OtherShardsStatus, bounds::HOLD_LEASE_US},
};
use onceward_transport::{CallError, Request, TrafficClass};
use tokio::time::{Instant, timeout};

use crate::{
    protocol::wire::{self, Method, TracedCall},
    routing::{forward, liveness::CallDeadlines, router::Router},
    services::limits::{CheckError, SETTLE_TIMEOUT, locator::ShardItems, shard_call::overloaded_error},
};

/// What a failed attempt to decide a check in the leaders' memory passes on to the slower steps that follow.
#[derive(Default)]
pub(super) struct Undecided {
    /// The shards that didn't reply in time, and that the check won't wait for again.
    pub silent: Vec<ShardId>,
    /// Set if a reservation may be left in some leader's memory, where it will expire and count as spent.
    pub may_have_counted: bool,
}

/// A guard for the reservations that a check may have in the leaders' memory. Dropping it commits them if `spent` is
/// set, and releases them otherwise, without waiting.
struct HoldsGuard<'r> {
    router: &'r Arc<Router>,
    id: HoldId,
    at: Vec<(NodeId, ShardId)>,
    spent: bool,
}

/// The result of asking the leaders of a check's shards to reserve its cost in memory.
pub(super) enum InMemoryOutcome {
    Decided(Decision),
    AwaitsHolds(Decision),
    Undecided(Undecided),
}

/// Tries to decide a multi-shard check in its leaders' memory. It fails if a shard is alive but too overloaded to
/// reply.
pub(super) async fn decide(
    router: &Arc<Router>,
    parts: &[ShardItems],
    others: OtherShardsStatus,
    wait: CallDeadlines,
) -> Result<InMemoryOutcome, CheckError> {
    let asked: Vec<_> = parts.iter().map(|part| router.begin_call(part.shard, wait)).collect();
    let answer = hold_on_all_shards(router, parts, others, wait.reply_by).await;
    if let InMemoryOutcome::Undecided(undecided) = &answer {
        let silent = asked.into_iter().filter(|asked| undecided.silent.contains(&asked.shard));
        if join_all(silent.map(|asked| router.is_shard_overloaded(asked))).await.contains(&true) {
            return Err(overloaded_error(undecided.may_have_counted));
        }
    }
    Ok(answer)
}

async fn hold_on_all_shards(
    router: &Arc<Router>,
    parts: &[ShardItems],
    others: OtherShardsStatus,
    deadline: Instant,
) -> InMemoryOutcome {
    let at: Option<Vec<_>> =
        parts.iter().map(|part| Some((router.first_node_to_try(part.shard)?, part.shard))).collect();
    let Some(at) = at else { return InMemoryOutcome::Undecided(Undecided::default()) };
    let mut holds = HoldsGuard { router, id: HoldId(router.context.entropy.nonce()), at, spent: false };
    let asked = parts
        .iter()
        .zip(&holds.at)
        .map(|(part, &(node, _))| hold_on_leader(router, node, holds.id, part, others, deadline));
    let answers = join_all(asked).await;
    holds.spent = answers.iter().all(|answer| matches!(answer, Ok(MemoryHoldReply::Held { .. })));
    let undecided = if holds.spent { Undecided::default() } else { holds.release(&answers).await };
    let is_final = holds.spent || answers.iter().any(|answer| matches!(answer, Ok(MemoryHoldReply::Denied(_))));
    let mut placed = Vec::with_capacity(parts.len());
    for (part, answer) in parts.iter().zip(answers) {
        let results = match answer {
            Ok(MemoryHoldReply::Held { taken, .. }) if holds.spent => taken,
            Ok(MemoryHoldReply::Held { untaken, .. }) => untaken,
            Ok(MemoryHoldReply::Denied(decision) | MemoryHoldReply::AwaitsHolds(decision)) => decision.results,
            Ok(MemoryHoldReply::NeedsLog) | Err(_) => return InMemoryOutcome::Undecided(undecided),
        };
        placed.extend(part.positions.iter().zip(results));
    }
    placed.sort_unstable_by_key(|(position, _)| **position);
    let decision = Decision { allowed: holds.spent, results: placed.into_iter().map(|(_, result)| result).collect() };
    match is_final {
        true => InMemoryOutcome::Decided(decision),
        false if undecided.may_have_counted => InMemoryOutcome::Undecided(undecided),
        false => InMemoryOutcome::AwaitsHolds(decision),
    }
}

/// Asks one leader to reserve its part of a check in memory. After an error, it is unknown whether the reservation
/// exists.
async fn hold_on_leader(
    router: &Router,
    node: NodeId,
    id: HoldId,
    part: &ShardItems,
    others: OtherShardsStatus,
    deadline: Instant,
) -> Result<MemoryHoldReply, CallError> {
    let context = &router.context;
    if node == context.me.node {
        return Ok(router
            .local_replica(part.shard)
            .map_or(MemoryHoldReply::NeedsLog, |shard| shard.try_hold_in_memory(id, &part.items, others)));
    }
    context.stats.commands_forwarded.add(1);
    let (body, timeout) = (wire::encode(&(id, &part.items)), deadline.saturating_duration_since(Instant::now()));
    let method = if others == OtherShardsStatus::Unknown { Method::HoldAhead } else { Method::HoldAfterPrecheck };
    let request = Request { class: TrafficClass::Data, method: method.code(), shard: part.shard, body, timeout };
    let span = forward::forward_span(node);
    match context.links.call(node, TracedCall::wrap(&span, request)).await {
        Ok(body) => wire::decode(&body).map_err(CallError::Lost),
        Err(error) if forward::not_applied_reason(&error).is_some() => Ok(MemoryHoldReply::NeedsLog),
        Err(error) => Err(error),
    }
}

/// Commits or releases a reservation in one leader's memory. Returns true only if the leader confirms that it has ended
/// it.
async fn settle_on_leader(router: &Router, (node, shard): (NodeId, ShardId), id: HoldId, spent: bool) -> bool {
    if node == router.context.me.node {
        return settle_locally(router, shard, id, spent);
    }
    let (method, body) = (Method::SettleAhead.code(), wire::encode(&(id, spent)));
    // This request is never retried, so the leader must accept it for as long as the reservation lasts.
    let request =
        Request { class: TrafficClass::Data, method, shard, body, timeout: Duration::from_micros(HOLD_LEASE_US) };
    let answer = timeout(SETTLE_TIMEOUT, router.context.links.call(node, request)).await;
    matches!(answer, Ok(Ok(body)) if wire::decode(&body) == Ok(true))
}

fn settle_locally(router: &Router, shard: ShardId, id: HoldId, spent: bool) -> bool {
    router.local_replica(shard).is_some_and(|shard| shard.settle_memory_hold(id, spent))
}

impl HoldsGuard<'_> {
    /// Releases the reservations that leaders have confirmed, and waits for that. Those on shards that didn't reply are
    /// released in the background when `self` is dropped.
    async fn release(&mut self, answers: &[Result<MemoryHoldReply, CallError>]) -> Undecided {
        let (router, id) = (self.router, self.id);
        let asked = || self.at.iter().copied().zip(answers);
        let held = asked().filter(|(_, answer)| matches!(answer, Ok(MemoryHoldReply::Held { .. })));
        let ended = join_all(held.map(|(at, _)| settle_on_leader(router, at, id, false))).await;
        let silent = asked().filter(|(_, answer)| matches!(answer, Err(CallError::TimedOut)));
        let silent = silent.map(|((_, shard), _)| shard).collect();
        self.at = asked().filter(|(_, answer)| answer.is_err()).map(|(at, _)| at).collect();
        Undecided { silent, may_have_counted: ended.contains(&false) || !self.at.is_empty() }
    }
}

impl Drop for HoldsGuard<'_> {
    fn drop(&mut self) {
        let (id, spent) = (self.id, self.spent);
        for (node, shard) in self.at.drain(..) {
            if node == self.router.context.me.node {
                settle_locally(self.router, shard, id, spent);
            } else {
                let router = Arc::clone(self.router);
                tokio::spawn(async move { settle_on_leader(&router, (node, shard), id, spent).await });
            }
        }
    }
}
