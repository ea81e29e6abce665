//! Writes policies to the system shard, and copies them into every data shard before the write returns.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    limits::{CopyPolicies, Policy, PolicyDataSummary, PolicyName, PolicySpec},
    query::{self, Answer, Query},
    system::{PolicyDeletionCommand, PolicyReply, SystemCommand},
};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::{
    actor::shard_actor::Shard,
    protocol::outcome::{CommandOutcome, ServiceError},
    routing::router::Router,
    services::{
        copies::{CopiedFromSystemShard, copy_to_all},
        limits::date,
    },
};

/// The most bytes of policies in one copy command, so that it fits into a log entry.
const COPY_BYTES_MAX: u32 = 512 << 10;
/// The backoff before retrying a shard that refuses policy changes, as it does for two seconds after a change of
/// leaders.
const REFUSED_BACKOFF: Duration = Duration::from_millis(100);
/// How many policies one page of a list query has.
const LIST_PAGE: u32 = 100;

/// The result of creating, replacing or restoring a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PutPolicyOutcome {
    /// The policy was stored, and applies to all later checks, except on `pending_shards`. Those get it once they have
    /// a quorum.
    Stored { policy: Policy, created: bool, pending_shards: Vec<ShardId> },
    /// Nothing was stored, because the cluster allows at most `max` of the things that `what` names.
    LimitReached { what: String, max: u64 },
    /// Nothing was stored, because changing the algorithm would lose the quota periods that the policy keeps.
    KeepsPeriods,
    /// Nothing was stored, because the current policy doesn't match the write's precondition.
    PreconditionFailed,
}

/// What a deletion removes of the current and the earlier policies of one name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyRemoval {
    /// Deletes the policy. It stays restorable if its keys have data.
    Restorable,
    /// Deletes the policy and its keys' data for good.
    Purge,
    /// Purges the data of all deleted policies of this name.
    PurgeDeleted,
    /// Purges the data of the deleted policy that was created at this revision.
    PurgeOne(u64),
}

/// Writes or restores a policy, and copies it to the data shards. Returns `None` if there is no policy to restore.
pub(crate) async fn write_and_distribute(
    router: &Router,
    command: SystemCommand,
    deadline: Instant,
) -> Result<Option<PutPolicyOutcome>, ServiceError> {
    Ok(match submit_policy_command(router, command, deadline).await? {
        PolicyReply::Stored { policy, created } => {
            let pending_shards = copy_to_all::<Policies>(router, policy.revision, deadline).await;
            Some(PutPolicyOutcome::Stored { policy, created, pending_shards })
        }
        PolicyReply::LimitReached { what, max } => Some(PutPolicyOutcome::LimitReached { what, max }),
        PolicyReply::KeepsPeriods => Some(PutPolicyOutcome::KeepsPeriods),
        PolicyReply::Changed => Some(PutPolicyOutcome::PreconditionFailed),
        PolicyReply::Deleted { .. } | PolicyReply::NotFound => None,
    })
}

/// Queries all data shards for whether any key has stored state under a policy, and which plans are in use.
pub(crate) async fn policy_data_summary(router: &Router, policy: &PolicyName, deadline: Instant) -> PolicyDataSummary {
    let shards = router.context.manifest.shards().filter(|shard| !shard.is_system());
    let query_shard =
        |shard| router.query::<PolicyDataSummary>(shard, Query::PolicyDataSummary { policy: policy.clone() }, deadline);
    join_all(shards.map(query_shard))
        .await
        .into_iter()
        .map(CommandOutcome::into_reply)
        .fold(PolicyDataSummary::default(), PolicyDataSummary::merge)
}

/// Deletes a policy. Returns the shards that still have it, or `None` if there was no such policy.
pub(crate) async fn delete(
    router: &Router,
    name: PolicyName,
    removal: PolicyRemoval,
    deadline: Instant,
) -> Result<Option<Vec<ShardId>>, ServiceError> {
    let soon = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 4;
    let command = match removal {
        PolicyRemoval::Restorable if policy_data_summary(router, &name, soon).await.has_data => {
            SystemCommand::PolicyDeletion(PolicyDeletionCommand::Begin {
                name,
                wall_ms: router.context.clock.wall_ms(),
            })
        }
        PolicyRemoval::Restorable | PolicyRemoval::Purge => SystemCommand::DeletePolicy { name },
        PolicyRemoval::PurgeDeleted => SystemCommand::PolicyDeletion(PolicyDeletionCommand::Finish { name }),
        PolicyRemoval::PurgeOne(created_revision) => {
            SystemCommand::PolicyDeletion(PolicyDeletionCommand::Purge { name, created_revision })
        }
    };
    match submit_policy_command(router, command, deadline).await? {
        PolicyReply::Deleted { revision } => Ok(Some(copy_to_all::<Policies>(router, revision, deadline).await)),
        PolicyReply::NotFound => Ok(None),
        PolicyReply::Stored { .. }
        | PolicyReply::LimitReached { .. }
        | PolicyReply::KeepsPeriods
        | PolicyReply::Changed => Err(ServiceError::Unknown),
    }
}

async fn submit_policy_command(
    router: &Router,
    command: SystemCommand,
    deadline: Instant,
) -> Result<PolicyReply, ServiceError> {
    router.submit(ShardId::SYSTEM, command, deadline).await.downcast().into_result()
}

pub(crate) async fn get(router: &Router, name: &str, deadline: Instant) -> Result<Option<Policy>, ServiceError> {
    let query = Query::Policy { name: name.to_owned() };
    router.query(ShardId::SYSTEM, query, deadline).await.into_result()
}

/// Reads all policies from the leader of the system shard, sorted by name.
pub(crate) async fn list(router: &Router, deadline: Instant) -> Result<Vec<Policy>, ServiceError> {
    let mut all: Vec<Policy> = Vec::new();
    loop {
        let after = all.last().map(|policy| policy.name.as_str().to_owned());
        let query = Query::Policies { after, limit: LIST_PAGE };
        let (policies, more): (Vec<Policy>, bool) =
            router.query(ShardId::SYSTEM, query, deadline).await.into_result()?;
        let got_any = !policies.is_empty();
        all.extend(policies);
        if !(more && got_any) {
            return Ok(all);
        }
    }
}

pub(crate) struct Policies;

impl CopiedFromSystemShard for Policies {
    fn newest_revision(system: &Shard) -> Option<u64> {
        let query = Query::PolicyChanges { since: u64::MAX, bytes_max: 0 };
        match system.group.read(|rows| query::answer(ShardId::SYSTEM, rows, &query)) {
            Ok(Answer::PolicyChanges { head, .. }) => Some(head),
            _ => None,
        }
    }

    async fn copy_to_shard(router: &Router, shard: ShardId, revision: u64, deadline: Instant) -> Option<u64> {
        let mut reached: u64 = router.query(shard, Query::SyncedRevision, deadline).await.into_reply()?;
        while reached < revision {
            let query = Query::PolicyChanges { since: reached, bytes_max: COPY_BYTES_MAX };
            let CommandOutcome::Applied(copy) = router.query::<CopyPolicies>(ShardId::SYSTEM, query, deadline).await
            else {
                return Some(reached);
            };
            if !date::set_before_policy_change(router, shard, &copy, deadline).await {
                return Some(reached);
            }
            match router.submit(shard, copy, deadline).await {
                // The shard has refused the copy, because its previous leader may still be answering checks under the
                // old policies.
                CommandOutcome::Applied(synced_revision) if synced_revision <= reached => {
                    if Instant::now() + REFUSED_BACKOFF >= deadline {
                        return Some(reached);
                    }
                    sleep(REFUSED_BACKOFF).await;
                }
                CommandOutcome::Applied(synced_revision) => reached = synced_revision,
                CommandOutcome::Unknown if Instant::now() < deadline => {}
                _ => return Some(reached),
            }
        }
        Some(reached)
    }
}

impl Policies {
    /// Deletes the tombstones of policies up to revision `through`, which every data shard has seen. Returns false if
    /// that must be retried.
    pub(crate) async fn delete_tombstones(router: &Router, through: u64, deadline: Instant) -> bool {
        let command = SystemCommand::ForgetDeletedPolicies { through };
        let done = matches!(router.submit(ShardId::SYSTEM, command, deadline).await, CommandOutcome::Applied(_));
        if done {
            debug!(through, "every data shard has the policies");
        }
        done
    }
}

/// An immutable snapshot of this node's cached policies.
#[derive(Clone)]
pub(crate) struct PolicySnapshot(Arc<BTreeMap<String, Arc<Policy>>>);

impl PolicySnapshot {
    pub(crate) fn get(&self, name: &str) -> Option<Arc<Policy>> {
        self.0.get(name).cloned().or_else(|| Policy::from_implicit_name(name).map(Arc::new))
    }

    /// Returns a stored policy. Unlike `get`, it doesn't make one from a name that is itself a rate.
    pub(crate) fn get_stored(&self, name: &str) -> Option<&Policy> {
        self.0.get(name).map(Arc::as_ref)
    }
}

/// A cache of the policies in this node's replica of the system shard. It may be slightly stale, so it only decides
/// which shard is called first, how long a check waits for it, and what happens if it doesn't reply. It also says
/// whether a check must first read for a ban, and which items are checked separately as shadows.
#[derive(Default)]
pub(crate) struct PolicyCache(ArcSwap<BTreeMap<String, Arc<Policy>>>);

impl PolicyCache {
    pub(crate) fn load(&self) -> PolicySnapshot {
        PolicySnapshot(self.0.load_full())
    }

    pub(crate) fn test(&self, name: &str, test: fn(&PolicySpec) -> bool) -> Option<bool> {
        self.0.load().get(name).map(|policy| test(&policy.spec))
    }

    /// Keeps the cache up to date with the system shard's replica, until its Raft group stops.
    pub(crate) async fn sync_from_replica(self: Arc<Self>, system: Arc<Shard>) {
        let mut applied = system.group.applied_index();
        let mut seen = None;
        loop {
            let head = Policies::newest_revision(&system);
            if head != seen {
                match read_all(&system) {
                    Some(policies) => self.0.store(Arc::new(policies)),
                    None => warn!("the policies of this replica can't be read"),
                }
                seen = head;
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }
}

fn read_all(system: &Shard) -> Option<BTreeMap<String, Arc<Policy>>> {
    let mut all = BTreeMap::new();
    let mut after: Option<String> = None;
    loop {
        let query = Query::Policies { after, limit: LIST_PAGE };
        let answer = system.group.read(|rows| query::answer(ShardId::SYSTEM, rows, &query)).ok()?;
        let Answer::Policies { policies, more } = answer else { return None };
        after = policies.last().map(|policy| policy.name.as_str().to_owned());
        all.extend(policies.into_iter().map(|policy| (policy.name.as_str().to_owned(), Arc::new(policy))));
        if !more || after.is_none() {
            return Some(all);
        }
    }
}
