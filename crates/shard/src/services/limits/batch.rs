//! Decides a batch of independent rate-limit checks with few messages.
//!
//! Each other leader gets one message with all of its checks. While those are under way, this node answers its own from
//! memory. Any check that this doesn't decide continues like a single check, concurrently with the rest.

use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use onceward_core::{
    cluster::{NodeId, ShardId},
    limits::{CheckCommand, CheckReply, Decision},
};
use tokio::time::timeout_at;

use super::{CheckRequest, LimitService, OnCheckResult, bans, locator::BucketLocator, must_peek_first, shard_timeout};
use crate::{
    protocol::outcome::{CommandOutcome, NotApplied},
    routing::{
        forward::{BorrowedCheck, ForwardedChecksCall},
        liveness::{CallDeadlines, PendingCall},
    },
};

/// The checks of one batch request, and the callback that receives their outcomes.
#[derive(Clone, Copy)]
struct CheckBatch<'b> {
    limits: &'b Arc<LimitService>,
    requests: &'b [CheckRequest<'b>],
    on_checked: OnCheckResult<'b>,
}

/// A check that has been forwarded: its index in the batch, and where and when it was sent.
type SentCheck = (usize, PendingCall);

impl LimitService {
    pub(crate) async fn check_batch(self: &Arc<Self>, requests: &[CheckRequest<'_>], on_checked: OnCheckResult<'_>) {
        let batch = CheckBatch { limits: self, requests, on_checked };
        let locator = BucketLocator::new(&self.router, self.policies.load());
        let mut leaders: BTreeMap<ShardId, Option<NodeId>> = BTreeMap::new();
        let (mut here, mut elsewhere) = (Vec::new(), BTreeMap::<NodeId, Vec<SentCheck>>::new());
        let mut rest = FuturesUnordered::new();
        for (index, request) in requests.iter().enumerate() {
            let shard = locator.common_shard(request.items).filter(|_| !must_peek_first(*request, &locator.policies));
            let leader_of = |shard| self.router.first_node_to_try(shard).filter(|_| !self.router.quorum_is_lost(shard));
            let leader = shard.and_then(|shard| *leaders.entry(shard).or_insert_with(|| leader_of(shard)));
            match shard.zip(leader) {
                Some((shard, node)) if node == self.context.me.node => here.push((index, shard)),
                Some((shard, node)) => {
                    let wait = CallDeadlines::new(shard_timeout(&locator.policies, request.items), request.deadline);
                    elsewhere.entry(node).or_default().push((index, PendingCall { shard, leader, wait }));
                }
                None => rest.push(batch.check_individually(index)),
            }
        }
        for (node, sent) in elsewhere {
            let checks = sent.iter().map(|(index, call)| (call.shard, batch.check_at(*index), call.wait.reply_by));
            let forwarded = ForwardedChecksCall::send(&self.context, node, checks);
            rest.push(batch.receive_leader_replies(sent, forwarded).boxed());
        }
        for (index, shard) in here {
            match self.decide_from_memory(shard, batch.check_at(index)) {
                Some(CheckReply::Decided(decision)) => batch.report_decision(index, decision),
                // No tokens have been taken in these cases, so the check can safely start over as a single check.
                Some(CheckReply::AwaitsHolds(_) | CheckReply::Refused(_)) | None => {
                    rest.push(batch.check_individually(index))
                }
            }
        }
        while rest.next().await.is_some() {}
    }
}

impl<'b> CheckBatch<'b> {
    fn check_at(self, index: usize) -> BorrowedCheck<'b> {
        let CheckRequest { items, request_id, .. } = self.requests[index];
        BorrowedCheck { items, request_id }
    }

    fn report_decision(self, index: usize, decision: Decision) {
        (self.on_checked)(index, Ok(self.limits.record_for_fallback(self.requests[index].items, decision.into())));
    }

    fn check_individually(self, index: usize) -> BoxFuture<'b, ()> {
        Box::pin(async move { (self.on_checked)(index, self.limits.check(self.requests[index]).await) })
    }

    /// Processes one leader's replies to its part of the batch as they arrive. Each check times out by its own
    /// policies, without holding up the others.
    async fn receive_leader_replies(self, sent: Vec<SentCheck>, mut forwarded: ForwardedChecksCall) {
        let mut open: Vec<Option<SentCheck>> = sent.into_iter().map(Some).collect();
        let mut rest = FuturesUnordered::new();
        while let Some(due) = open.iter().flatten().map(|(_, call)| call.wait.reply_by).min() {
            let outcomes = tokio::select! {
                biased;
                outcomes = timeout_at(due, forwarded.next()) => outcomes,
                Some(()) = rest.next() => continue,
            };
            let outcomes = outcomes.unwrap_or_else(|_| {
                let now = tokio::time::Instant::now();
                let is_due = |position: &usize| open[*position].is_some_and(|(_, call)| call.wait.reply_by <= now);
                (0..open.len()).filter(is_due).map(|position| (position, CommandOutcome::Unknown)).collect()
            });
            for (position, outcome) in outcomes {
                let Some(sent) = open.get_mut(position).and_then(Option::take) else { continue };
                rest.extend(self.report_or_continue(sent, outcome.into_typed_reply::<CheckCommand>()));
            }
        }
        while rest.next().await.is_some() {}
    }

    /// Reports a check's outcome if the leader's reply is final. Otherwise it returns a future that finishes the check.
    fn report_or_continue(
        self,
        (index, call): SentCheck,
        outcome: CommandOutcome<CheckReply>,
    ) -> Option<BoxFuture<'b, ()>> {
        self.limits.router.record_outcome(call, &outcome);
        match outcome {
            CommandOutcome::Applied(CheckReply::Decided(decision))
                if !bans::requires_ban(self.requests[index].mode, &decision) =>
            {
                self.report_decision(index, decision);
                None
            }
            CommandOutcome::NotApplied(NotApplied::NotLeader { .. } | NotApplied::NoQuorum) => {
                Some(self.check_individually(index))
            }
            outcome => Some(Box::pin(async move {
                let reply = self.limits.classify_outcome(call, outcome).await;
                (self.on_checked)(index, self.limits.check_with_retries(self.requests[index], Some(reply)).await);
            })),
        }
    }
}
