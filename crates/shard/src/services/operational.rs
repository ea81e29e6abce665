//! Copies operational endpoints from the system shard into every data shard. A message about a delivery can then commit
//! in the same entry as the delivery's outcome.

use onceward_core::{
    cluster::ShardId,
    query::{self, Query},
    webhooks::{CopyOperationalEndpoints, WebhookAnswer, WebhookQuery},
};
use tokio::time::Instant;

use crate::{
    actor::shard_actor::Shard,
    protocol::outcome::CommandOutcome,
    routing::router::Router,
    services::copies::{self, CopiedFromSystemShard},
};

pub(crate) struct OperationalEndpoints;

/// Copies the current operational endpoints to every data shard. A shard that can't be reached by `deadline` gets them
/// later.
pub(crate) async fn copy_to_all(router: &Router, deadline: Instant) {
    if let Some(revision) = revision_of(router, ShardId::SYSTEM, deadline).await {
        copies::copy_to_all::<OperationalEndpoints>(router, revision, deadline).await;
    }
}

impl CopiedFromSystemShard for OperationalEndpoints {
    fn newest_revision(system: &Shard) -> Option<u64> {
        let query = Query::Webhook(WebhookQuery::OperationalRevision);
        let answer = system.group.read(|rows| query::answer(ShardId::SYSTEM, rows, &query)).ok()?;
        WebhookAnswer::try_from(answer).ok()?.try_into().ok()
    }

    async fn copy_to_shard(router: &Router, shard: ShardId, revision: u64, deadline: Instant) -> Option<u64> {
        let mut reached = revision_of(router, shard, deadline).await?;
        while reached < revision {
            let Some(copy) = read_endpoints(router, deadline).await else { break };
            match router.submit_idempotent(shard, copy, deadline).await {
                (CommandOutcome::Applied(revision), _) if revision > reached => reached = revision,
                _ => break,
            }
        }
        Some(reached)
    }
}

async fn revision_of(router: &Router, shard: ShardId, deadline: Instant) -> Option<u64> {
    query_shard(router, shard, WebhookQuery::OperationalRevision, deadline).await
}

async fn read_endpoints(router: &Router, deadline: Instant) -> Option<CopyOperationalEndpoints> {
    query_shard(router, ShardId::SYSTEM, WebhookQuery::OperationalEndpoints, deadline).await
}

async fn query_shard<A: TryFrom<WebhookAnswer>>(
    router: &Router,
    shard: ShardId,
    query: WebhookQuery,
    deadline: Instant,
) -> Option<A> {
    router.query::<WebhookAnswer>(shard, Query::Webhook(query), deadline).await.downcast().into_reply()
}
