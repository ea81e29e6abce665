//! The log commands of the two-phase commit for a check that spans several shards. They reserve the cost on all shards
//! but one, let the last shard decide, and then commit or release the reservations.

use std::sync::Arc;

use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    limits::{CheckCommand, CheckItem, DecideCommand, EndHold, ForgetOutcome, HoldCommand, HoldId},
};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::{LimitService, SETTLE_TIMEOUT, shard_call::ShardReply};
use crate::routing::{forward::BorrowedCheck, liveness::CallDeadlines, router::Router};

#[derive(Clone, Copy)]
pub(super) struct CommitAttempt {
    /// The id of the check's reservations. It is derived from the `request_id` if there is one, so that retries of a
    /// request share a reservation.
    pub hold: HoldId,
    pub nonce: u128,
}

impl CommitAttempt {
    pub(super) fn new(router: &Router, BorrowedCheck { items, request_id }: BorrowedCheck<'_>) -> CommitAttempt {
        let nonce = router.context.entropy.nonce();
        CommitAttempt { hold: request_id.map_or(HoldId(nonce), |id| hold_id(id, items)), nonce }
    }

    pub(super) async fn hold(
        self,
        limits: &LimitService,
        shard: ShardId,
        check: BorrowedCheck<'_>,
        decider: ShardId,
        wait: CallDeadlines,
    ) -> ShardReply {
        let (id, attempt, CheckCommand { items, request_id }) = (self.hold, self.nonce, to_owned_command(check));
        let hold = HoldCommand { id, attempt, decider, items, request_id };
        limits.call_shard(shard, wait, || limits.router.submit(shard, hold, wait.reply_by)).await
    }

    pub(super) async fn submit_to_decider(
        self,
        limits: &LimitService,
        shard: ShardId,
        check: BorrowedCheck<'_>,
        holders: Vec<ShardId>,
        wait: CallDeadlines,
    ) -> ShardReply {
        let decide = DecideCommand { id: self.hold, attempt: self.nonce, holders, check: to_owned_command(check) };
        limits.call_shard(shard, wait, || limits.router.submit(shard, decide, wait.reply_by)).await
    }

    /// Commits or releases the check's reservation on one shard. Returns whether the reservation still existed, or
    /// `None` if the command was refused or its outcome is unknown.
    pub(super) async fn end_hold(self, router: &Router, shard: ShardId, is_admitted: bool) -> Option<bool> {
        let (id, attempt, deadline) = (self.hold, self.nonce, Instant::now() + SETTLE_TIMEOUT);
        router.submit(shard, EndHold { id, attempt, is_admitted }, deadline).await.into_reply()
    }

    /// Commits the reservations on all `holders`. If all of them confirm, it has the `decider` shard delete its record
    /// of the decision, which is no longer needed. Returns the holders that still had their reservations.
    pub(super) async fn commit_holds(
        self,
        router: Arc<Router>,
        holders: Vec<ShardId>,
        decider: Option<ShardId>,
    ) -> Vec<ShardId> {
        let ended = join_all(holders.iter().map(|&shard| self.end_hold(&router, shard, true))).await;
        if let Some(decider) = decider.filter(|_| ended.iter().all(Option::is_some)) {
            router.submit(decider, ForgetOutcome { attempt: self.nonce }, Instant::now() + SETTLE_TIMEOUT).await;
        }
        holders.into_iter().zip(ended).filter(|(_, existed)| *existed == Some(true)).map(|(shard, _)| shard).collect()
    }
}

fn to_owned_command(BorrowedCheck { items, request_id }: BorrowedCheck<'_>) -> CheckCommand {
    CheckCommand { items: items.to_vec(), request_id: request_id.map(str::to_owned) }
}

fn hold_id(request_id: &str, items: &[CheckItem]) -> HoldId {
    let mut hash = Sha256::new();
    let mut part = |bytes: &[u8]| {
        hash.update((bytes.len() as u64).to_le_bytes());
        hash.update(bytes);
    };
    part(request_id.as_bytes());
    for item in items {
        part(item.policy.as_bytes());
        part(item.key.as_bytes());
        part(&item.cost.to_le_bytes());
    }
    let digest: [u8; 32] = hash.finalize().into();
    HoldId(u128::from_le_bytes(digest[..16].try_into().expect("a digest has 32 bytes")))
}
