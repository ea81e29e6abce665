//! Reads what keys were charged in the periods that a quota retains.

use bytes::Bytes;
use onceward_core::{
    cluster::ShardId,
    limits::{ListedPeriod, PeriodCharges, PeriodSelector, PeriodsPage, PeriodsQuery, Policy, PolicyName},
    query,
};
use onceward_http::problem::Problem;
use onceward_shard::ServiceError;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{paging::PaginationParams, shard_of};
use crate::{Services, bounds::INTEGER_MAX, instant};

/// What a key was charged in one period.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[schema(as = KeyPeriod)]
pub struct KeyPeriodBody {
    pub key: String,
    #[schema(value_type = String, format = DateTime)]
    pub start: instant::Instant,
    #[schema(value_type = String, format = DateTime)]
    pub end: instant::Instant,
    /// The plan of the period's last charge. Null for the default.
    pub plan: Option<String>,
    /// That plan's allowance.
    pub limit: u64,
    /// The total cost of the key's checks, after refunds and settlements. Until the period is final, it includes
    /// estimates.
    pub charged: u64,
    /// The credits that were spent.
    pub prepaid: u64,
    /// The units that were admitted as overage.
    pub overage: u64,
    /// The period has ended, and its numbers never change again.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// Debt carried over from earlier periods. It is paid first, and is not part of `charged`.
    pub carried_debt: u64,
}

/// Identifies the policy whose periods are read. It may be a deleted one.
pub struct PolicyGeneration {
    pub name: PolicyName,
    pub id: u64,
    /// The policy revision that a shard must have to serve the query.
    pub revision: u64,
}

impl From<&Policy> for PolicyGeneration {
    fn from(policy: &Policy) -> PolicyGeneration {
        PolicyGeneration { name: policy.name.clone(), id: policy.created_revision, revision: policy.revision }
    }
}

impl From<ListedPeriod> for KeyPeriodBody {
    fn from(ListedPeriod { key, count, is_final }: ListedPeriod) -> KeyPeriodBody {
        let PeriodCharges { start_ms, end_ms, plan, limit, charged, prepaid, overage, .. } = count;
        let [start, end] = [start_ms, end_ms].map(instant::Instant::from_wall_ms);
        let [charged, prepaid, overage] = [charged, prepaid, overage].map(|units| units.min(INTEGER_MAX));
        KeyPeriodBody {
            key,
            start,
            end,
            plan,
            limit,
            charged,
            prepaid,
            overage,
            is_final,
            carried_debt: count.carried_debt.min(INTEGER_MAX),
        }
    }
}

pub async fn query_periods(
    services: &Services,
    (policy, shard): (&PolicyGeneration, ShardId),
    which: PeriodSelector,
    PaginationParams { limit, after }: PaginationParams<Bytes>,
    deadline: Instant,
) -> Result<PeriodsPage, Problem> {
    let (revision, limit) = (policy.revision, limit as u32);
    let created_revision = Some(policy.id);
    let query = PeriodsQuery { policy: policy.name.to_string(), revision, which, after, limit, created_revision };
    let answer = services.node.query(shard, query::Query::Periods(query), deadline).await?;
    let page: Option<PeriodsPage> = answer.try_into().map_err(|_| ServiceError::Unknown)?;
    page.ok_or_else(|| Problem::unavailable("a shard has not got the newest revision of the policy yet"))
}

/// Returns the latest periods of a key, which must be valid. The list is empty if the policy retains no periods.
pub async fn latest_periods(
    services: &Services,
    policy: &Policy,
    key: &str,
    limit: usize,
    deadline: Instant,
) -> Result<Vec<KeyPeriodBody>, Problem> {
    if policy.spec.keep_periods() == 0 {
        return Ok(Vec::new());
    }
    let (which, paging) = (PeriodSelector::OfKey(key.to_owned()), PaginationParams { limit, after: None });
    let page =
        query_periods(services, (&policy.into(), shard_of(services, policy, key)), which, paging, deadline).await?;
    Ok(page.periods.into_iter().map(KeyPeriodBody::from).collect())
}
