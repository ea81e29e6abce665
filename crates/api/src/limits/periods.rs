//! Lists what keys were charged in each period that a quota retains.

use axum::{
    Json,
    extract::{Query, State},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures::future::try_join_all;
use jiff::civil::Date;
use onceward_core::{
    cluster::ShardId,
    limits::{
        CalendarSpan, ListedPeriod, OtherGenerations, OtherGenerationsQuery, PeriodSelector, Policy, ResetCommand,
    },
    query,
};
use onceward_http::{
    auth::Caller,
    call::{Deadline, PathSegments},
    json::{Validator, truncate_for_error},
    openapi::NoQuorumResponse,
    problem::{Code, Problem},
};
use onceward_services::{
    Services,
    deleted_policies::deleted_generations,
    limits::{
        data_shard_count,
        paging::PaginationParams,
        periods::{KeyPeriodBody, PolicyGeneration, query_periods},
        reset, shard_of,
    },
    policies,
};
use onceward_shard::ServiceError;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::deleted_policies;

#[derive(Debug, Default, Serialize, ToSchema)]
#[schema(as = KeyPeriods)]
pub struct PeriodsBody {
    pub data: Vec<KeyPeriodBody>,
    /// Pass it as `iterator` to get the next page. Null at the end of the list.
    pub iterator: Option<String>,
    pub done: bool,
    /// Only when listing all keys. If each page says true, the month or the day is over, and the list has all that was
    /// charged in it under this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub complete: Option<bool>,
    /// Present and true if the policy may no longer keep some of these periods. The list is never complete then.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub truncated: bool,
    /// Only when listing all keys: the id of the policy whose periods these are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy_id: Option<u64>,
    /// The ids of deleted policies of this name that have periods which this list lacks. It is not complete then.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub deleted: Vec<u64>,
    /// Present and true if a purged policy of this name had such periods. The list is complete then only with
    /// `accept_purged`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub purged: bool,
}

impl PeriodsBody {
    fn new(periods: Vec<ListedPeriod>, next: Option<Bytes>) -> PeriodsBody {
        let (data, done) = (periods.into_iter().map(KeyPeriodBody::from).collect(), next.is_none());
        PeriodsBody {
            data,
            iterator: next.map(|position| URL_SAFE_NO_PAD.encode(position)),
            done,
            ..PeriodsBody::default()
        }
    }
}

async fn require_policy_with_periods(services: &Services, policy: &str, deadline: Instant) -> Result<Policy, Problem> {
    let policy = policies::stored_policy(services, policy, deadline).await?;
    if policy.spec.keep_periods() == 0 {
        let detail =
            format!("the policy {:?} keeps no periods: that needs a calendar with keep_periods", policy.name.as_str());
        return Err(Problem::new(Code::Conflict, detail));
    }
    Ok(policy)
}

/// Finds the policy of this name and id, which may be deleted.
async fn find_generation(
    services: &Services,
    policy: &str,
    id: u64,
    deadline: Instant,
) -> Result<PolicyGeneration, Problem> {
    let name = policies::parse_policy_name(policy)?;
    if deleted_generations(services, &name, deadline).await?.iter().any(|deleted| deleted.id == id) {
        return Ok(PolicyGeneration { name, id, revision: 0 });
    }
    let live = services.node.policy(name, deadline).await?.filter(|live| live.created_revision == id);
    live.as_ref().map(PolicyGeneration::from).ok_or_else(|| deleted_policies::deleted_policy_not_found(policy))
}

/// Queries all shards for charges in `span` under other generations of the policy, that is, other policies that have
/// had its name.
async fn query_other_generations(
    services: &Services,
    policy: &PolicyGeneration,
    span: CalendarSpan,
    deadline: Instant,
) -> Result<OtherGenerations, ServiceError> {
    let ask = async |shard| {
        let query = query::Query::OtherGenerations(OtherGenerationsQuery {
            policy: policy.name.clone(),
            except: policy.id,
            span,
        });
        OtherGenerations::try_from(services.node.query(ShardId(shard), query, deadline).await?)
            .map_err(|_| ServiceError::Unknown)
    };
    Ok(try_join_all((1..=data_shard_count(services)).map(ask))
        .await?
        .into_iter()
        .fold(OtherGenerations::default(), OtherGenerations::merge))
}

/// Lists the periods in which a key was charged, the latest first.
#[utoipa::path(
    get, path = "/v1/limits/{policy}/{key}/periods", tag = "limits",
    params(
        ("policy" = String, Path),
        ("key" = String, Path, description = "percent-encoded"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "default: 100"),
        ("iterator" = Option<String>, Query, description = "from the page before"),
    ),
    responses(
        (status = 200, description = "a page", body = PeriodsBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy"),
        (status = 409, description = "conflict: the policy keeps no periods"),
        NoQuorumResponse,
    )
)]
pub async fn list_periods_of_key(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    PathSegments((policy, key)): PathSegments<(String, String)>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Result<Json<PeriodsBody>, Problem> {
    let ResetCommand { policy, key, .. } = reset::build_reset_command(policy, key)?;
    let mut validator = Validator::default();
    let epoch = |bytes: Vec<u8>| (bytes.len() == size_of::<u64>()).then(|| bytes.into());
    let paging = PaginationParams::parse(&mut validator, parameters, epoch, None);
    validator.finish(Some(()))?;
    caller.check_bucket(&policy, &key)?;
    let policy = &require_policy_with_periods(&services, &policy, deadline).await?;
    let position = (&policy.into(), shard_of(&services, policy, &key));
    let page = query_periods(&services, position, PeriodSelector::OfKey(key), paging, deadline).await?;
    Ok(Json(PeriodsBody::new(page.periods, page.next)))
}

/// Parses a month like `2026-01`, or a day like `2026-01-31`.
fn parse_month_or_day(text: &str) -> Option<CalendarSpan> {
    let mut parts = text.trim().splitn(3, ['-', '/']);
    let year: u16 = parts.next().filter(|year| year.len() == 4)?.parse().ok()?;
    let (month, day): (u8, Option<u8>) = (parts.next()?.parse().ok()?, parts.next().map(str::parse).transpose().ok()?);
    Date::new(year.try_into().ok()?, i8::try_from(month).ok()?, i8::try_from(day.unwrap_or(1)).ok()?).ok()?;
    Some(CalendarSpan { year, month, day })
}

/// Lists the periods of all keys that end in a month, or on a day.
///
/// A period is listed from its first charge on, under its last day in the policy's time zone. The list is unordered,
/// and a page may be shorter than `limit` even if more follow.
#[utoipa::path(
    get, path = "/v1/policies/{policy}/periods", tag = "policies",
    params(
        ("policy" = String, Path),
        ("period" = String, Query, description = "a month like 2026-01, or a day like 2026-01-31"),
        ("id" = Option<u64>, Query, description = "only the policy of this name with this id, which may be deleted"),
        ("accept_purged" = Option<bool>, Query, description = "true: the list can be complete without purged policies"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "default: 100"),
        ("iterator" = Option<String>, Query, description = "from the page before"),
    ),
    responses(
        (status = 200, description = "a page", body = PeriodsBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy"),
        (status = 409, description = "conflict: the policy keeps no periods"),
        NoQuorumResponse,
    )
)]
pub async fn list_periods(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
    Query(mut parameters): Query<Vec<(String, String)>>,
) -> Result<Json<PeriodsBody>, Problem> {
    let mut validator = Validator::default();
    let [given, id, accepts_purged] = ["period", "id", "accept_purged"]
        .map(|own| parameters.iter().position(|(name, _)| name == own).map(|at| parameters.remove(at).1));
    let id =
        id.and_then(|id| id.parse().map_err(|_| validator.reject("id", "must be the id of a policy, like 17")).ok());
    let accepts_purged = accepts_purged.is_some_and(|given| {
        given.parse().map_err(|_| validator.reject("accept_purged", "must be true or false")).unwrap_or(false)
    });
    let span = given.as_deref().and_then(parse_month_or_day);
    if span.is_none() {
        let not = given.map(|text| format!(", not {:?}", truncate_for_error(&text))).unwrap_or_default();
        validator.reject("period", format!("must be a month like 2026-01 or a day like 2026-01-31{not}"));
    }
    // The list walks the shards in order. An iterator holds a shard and a position in it.
    let position = |bytes: Vec<u8>| {
        let (shard, after) = bytes.split_first_chunk()?;
        let shard =
            Some(u16::from_be_bytes(*shard)).filter(|shard| (1..=data_shard_count(&services)).contains(shard))?;
        Some((shard, Some(Bytes::copy_from_slice(after)).filter(|after| !after.is_empty())))
    };
    let PaginationParams { limit, after } =
        PaginationParams::parse(&mut validator, parameters, position, Some("period, id, accept_purged"));
    let span @ CalendarSpan { year, month, day } = validator.finish(span)?;
    let which = PeriodSelector::EndingIn { year, month, day };
    let policy = &match id {
        Some(id) => find_generation(&services, &policy, id, deadline).await?,
        None => PolicyGeneration::from(&require_policy_with_periods(&services, &policy, deadline).await?),
    };
    let ((mut shard, mut after), mut periods, mut is_complete) = (after.unwrap_or((1, None)), Vec::new(), true);
    let (last_shard, mut truncated) = (data_shard_count(&services), false);
    while shard <= last_shard && periods.len() < limit {
        let paging = PaginationParams { limit: limit - periods.len(), after };
        let page = query_periods(&services, (policy, ShardId(shard)), which.clone(), paging, deadline).await?;
        periods.extend(page.periods);
        truncated |= page.has_lost;
        (is_complete, after) = (is_complete && page.is_complete, page.next);
        if after.is_some() {
            break;
        }
        shard += 1;
    }
    let next = (shard <= last_shard).then(|| [&shard.to_be_bytes()[..], &after.unwrap_or_default()].concat().into());
    let OtherGenerations { restorable, has_purged } = if id.is_some() {
        OtherGenerations::default()
    } else {
        query_other_generations(&services, policy, span, deadline).await?
    };
    Ok(Json(PeriodsBody {
        complete: Some(is_complete && restorable.is_empty() && (accepts_purged || !has_purged)),
        truncated,
        policy_id: Some(policy.id),
        deleted: restorable.into_iter().collect(),
        purged: has_purged,
        ..PeriodsBody::new(periods, next)
    }))
}
