//! Describes the deleted generations of a policy, and warns when their name is used again.

use onceward_core::{
    cluster::ShardId,
    limits::{Policy, PolicyName, bounds::RESTORABLE_US},
    query,
    system::DeletedPolicy,
};
use onceward_http::problem::Problem;
use onceward_shard::ServiceError;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::{Services, instant};

#[derive(Serialize, ToSchema)]
#[schema(as = DeletedPolicy)]
pub struct DeletedPolicyBody {
    /// The revision that created it.
    pub id: u64,
    #[schema(value_type = String, format = DateTime)]
    deleted_at: instant::Instant,
    #[schema(value_type = String, format = DateTime)]
    restorable_until: instant::Instant,
    /// It was deleted because an earlier policy of its name was restored.
    replaced: bool,
    /// No policy that had the name after it has been deleted. It is false if a version before 0.5.0 deleted it.
    last: bool,
}

pub async fn deleted_generations(
    services: &Services,
    name: &PolicyName,
    deadline: Instant,
) -> Result<Vec<DeletedPolicyBody>, Problem> {
    let query = query::Query::DeletedPolicies { name: name.clone() };
    let answer = services.node.query(ShardId::SYSTEM, query, deadline).await?;
    let all: Vec<DeletedPolicy> = answer.try_into().map_err(|_| ServiceError::Unknown)?;
    let body = |DeletedPolicy { created_revision, deleted_wall_ms, was_replaced, is_last }| DeletedPolicyBody {
        id: created_revision,
        deleted_at: instant::Instant::from_wall_ms(deleted_wall_ms),
        restorable_until: instant::Instant::from_wall_ms(deleted_wall_ms + RESTORABLE_US / 1_000),
        replaced: was_replaced,
        last: is_last,
    };
    Ok(all.into_iter().map(body).collect())
}

/// Returns the policy of this name that was deleted last, if it can be restored and the cluster's format can tell.
pub async fn last_deleted(
    services: &Services,
    name: &PolicyName,
    deadline: Instant,
) -> Result<Option<Policy>, Problem> {
    let query = query::Query::LastDeletedPolicy { name: name.clone() };
    if services.node.format() < query.required_format() {
        return Ok(None);
    }
    let answer = services.node.query(ShardId::SYSTEM, query, deadline).await?;
    Ok(answer.try_into().map_err(|_| ServiceError::Unknown)?)
}

/// Returns the warning for a new policy that has the name of a deleted one.
pub async fn reused_name_warning(
    services: &Services,
    name: &PolicyName,
    deadline: Instant,
) -> Result<Option<String>, Problem> {
    let Some(last) = deleted_generations(services, name, deadline).await?.pop() else { return Ok(None) };
    Ok(Some(format!(
        "this policy starts empty; the counts, credits, periods and assigned plans of the deleted one come back with \
         `onceward policy restore {name}`, until {}",
        last.restorable_until
    )))
}
