//! The recovery of the two-phase commit: it finishes multi-shard checks whose coordinating node has died or timed out.
//!
//! A shard with an overdue reservation requests the outcome from the deciding shard. That request also aborts the check
//! if it is still undecided. A deciding shard with an overdue admission tells the other shards to commit.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    faults::{self, Fault},
    limits::{FenceCommand, OverdueCheck},
};
use tokio::time::{Instant, sleep};

use super::{SETTLE_TIMEOUT, attempt::CommitAttempt};
use crate::{actor::shard_actor::Shard, routing::router::Router};

const POLL_EVERY: Duration = Duration::from_millis(250);
/// How many unfinished multi-shard checks a leader resolves concurrently.
const PAGE: usize = 256;

pub(crate) async fn run_recovery_loop(router: Arc<Router>) {
    loop {
        sleep(POLL_EVERY).await;
        let led = router.local_shards().filter(|shard| !shard.id.is_system() && shard.check_leader().is_ok());
        join_all(led.map(|shard| resolve_overdue_checks(&router, shard))).await;
    }
}

/// Resolves all overdue multi-shard checks on one shard. Those that fail stay in its rows, and are tried again in the
/// next pass.
async fn resolve_overdue_checks(router: &Arc<Router>, shard: Arc<Shard>) -> Option<()> {
    let mut after = None;
    loop {
        let now = shard.clock_now()?;
        let page = shard.group.read(|rows| OverdueCheck::list_page(rows, after.as_deref(), PAGE, now)).ok()?;
        after = Some(page.last()?.0.clone());
        join_all(page.into_iter().map(|(_, overdue)| resolve_overdue_check(router, shard.id, overdue))).await;
    }
}

async fn resolve_overdue_check(router: &Arc<Router>, shard: ShardId, overdue: OverdueCheck) -> Option<()> {
    let is_up = |shard: &ShardId| !router.quorum_is_lost(*shard);
    match overdue {
        OverdueCheck::Hold { id, attempts, decider } if is_up(&decider) => {
            for nonce in attempts {
                let (fence, deadline) = (FenceCommand { attempt: nonce }, Instant::now() + SETTLE_TIMEOUT);
                let is_admitted = router.submit(decider, fence, deadline).await.into_reply()?;
                let is_admitted = is_admitted || faults::active(Fault::CommitUnasked);
                CommitAttempt { hold: id, nonce }.end_hold(router, shard, is_admitted).await?;
            }
        }
        OverdueCheck::Admission { id, attempt, holders } if holders.iter().all(is_up) => {
            CommitAttempt { hold: id, nonce: attempt }.commit_holds(router.clone(), holders, Some(shard)).await;
        }
        OverdueCheck::Hold { .. } | OverdueCheck::Admission { .. } => {}
    }
    Some(())
}
