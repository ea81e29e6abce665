//! Assigns plans and anchors to keys, and reads the assignments.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use futures::future::{join_all, try_join_all};
use onceward_core::{
    cluster::ShardId,
    limits::{
        AssignCommand, Assignment, AssignmentChange, AssignmentSelector, AssignmentUpdate, AssignmentsQuery,
        LimitRefusal, PeriodAnchor, Policy,
    },
    query,
};
use onceward_http::{
    json::{Field, Validator, object, read_object, truncate_for_error},
    problem::Problem,
};
use onceward_shard::{ServiceError, time_zones};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{data_shard_count, key_warnings, shard_of};
use crate::{Services, instant, policies};

/// The maximum number of keys that get their own warning in the response to an import.
const WARNINGS_MAX: usize = 10;

/// Omitted fields stay unchanged, and `null` removes a field.
#[derive(ToSchema)]
#[schema(as = AssignmentRequest)]
pub struct AssignBody {
    /// One of the policy's plans.
    #[schema(value_type = Option<String>, required = false)]
    plan: Field<String>,
    /// Only for a calendar: the key's periods begin on this day, at this time. Like `2026-01-31T00:00:00Z`, or
    /// `2026-01-31` for midnight in the policy's time zone.
    #[schema(value_type = Option<String>, required = false)]
    anchor: Field<String>,
    /// In an import, it names the key. With a key in the path, it must be that one.
    #[schema(value_type = String, required = false)]
    pub key: Field<String>,
}

object!(AssignBody { plan, anchor, key });

#[derive(Debug, Clone, Serialize, ToSchema)]
#[schema(as = Assignment)]
pub struct AssignmentBody {
    pub key: String,
    /// If the policy no longer has this plan, the default applies.
    pub plan: Option<String>,
    #[schema(value_type = Option<String>, format = DateTime)]
    pub anchor: Option<instant::Instant>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = AssignmentsStored)]
pub struct StoredBody {
    /// The number of keys in the request.
    assigned: usize,
    /// Why assignments have no effect. It names up to ten keys, and counts the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Assignments)]
pub struct PageBody {
    pub data: Vec<AssignmentBody>,
    /// Pass it as `iterator` to get the next page. Null at the end of the list.
    pub iterator: Option<String>,
    pub done: bool,
}

/// Checks that the policy has this plan. The error message lists the plans that it does have.
pub(super) fn check_plan_exists(policy: &Policy, plan: &str) -> Result<(), String> {
    let plans: Vec<&str> = policy.spec.plans.keys().map(String::as_str).collect();
    if plans.contains(&plan) {
        return Ok(());
    }
    let has = if plans.is_empty() { "none".to_owned() } else { plans.join(", ") };
    Err(format!("the policy {:?} has no plan {:?}; it has {has}", policy.name.as_str(), truncate_for_error(plan)))
}

fn parse_anchor(policy: &Policy, text: &str) -> Result<PeriodAnchor, String> {
    let Some(calendar) = policy.spec.kind.calendar() else {
        return Err("is only for a policy with the algorithm calendar".to_owned());
    };
    let allowed = "an instant like \"2026-01-31T00:00:00Z\" or a date like \"2026-01-31\", from 1970 to 8999";
    time_zones::parse_quota_anchor(text.trim(), &calendar.time_zone)
        .ok_or_else(|| format!("must be {allowed}, not {:?}", truncate_for_error(text)))
}

/// Parses one assignment. `at` is its JSON path: empty, or ending in a dot.
pub fn parse_assignment(
    validator: &mut Validator,
    policy: &Policy,
    body: AssignBody,
    at: &str,
) -> Option<AssignmentChange> {
    fn parse_field_update<T>(
        validator: &mut Validator,
        given: Field<String>,
        path: String,
        read: impl FnOnce(String) -> Result<T, String>,
    ) -> AssignmentUpdate<T> {
        let is_absent = matches!(given, Field::Absent);
        match validator.optional(given, || path.clone(), "a string or null").map(read) {
            None if is_absent => return AssignmentUpdate::Keep,
            Some(Ok(value)) => return AssignmentUpdate::Set(value),
            Some(Err(why)) => validator.reject(path, why),
            None => {}
        }
        AssignmentUpdate::Remove
    }
    let plan = parse_field_update(validator, body.plan, format!("{at}plan"), |plan| {
        check_plan_exists(policy, &plan).map(|()| plan)
    });
    let anchor = parse_field_update(validator, body.anchor, format!("{at}anchor"), |text| parse_anchor(policy, &text));
    if plan == AssignmentUpdate::Keep && anchor == AssignmentUpdate::Keep {
        validator.reject(format!("{at}plan"), "is missing; give a plan or an anchor, or null to remove one");
    }
    Some(AssignmentChange { key: crate::limits::parse_key(validator, body.key, || format!("{at}key"))?, plan, anchor })
}

/// Validates and stores the assignment of one key.
pub async fn assign_key(
    services: &Services,
    policy: &str,
    key: String,
    body: &[u8],
    deadline: Instant,
) -> Result<StoredBody, Problem> {
    let mut validator = Validator::default();
    let mut body: AssignBody = read_object(body, &mut validator)?;
    let named = std::mem::replace(&mut body.key, Field::Given(key.clone()));
    if validator.optional(named.accept_integer(), || "key".to_owned(), "a string").is_some_and(|named| named != key) {
        validator.reject("key", "must be the key in the path, or left out");
    }
    let policy = policies::stored_policy(services, policy, deadline).await?;
    let change = parse_assignment(&mut validator, &policy, body, "");
    store_assignments(services, &policy, vec![validator.finish(change)?], deadline).await
}

/// Returns a warning if a plan has no effect on this key.
pub fn idle_plan_warning(Policy { name, spec, .. }: &Policy, key: &str) -> Option<String> {
    let what = match spec.overrides.contains_key(key) {
        true => "an override",
        false => spec.exempt.contains(key).then_some("an exemption")?,
    };
    Some(format!(
        "{:?} has {what} in {:?}, which takes precedence over its plan",
        truncate_for_error(key),
        name.as_str()
    ))
}

impl StoredBody {
    pub fn new(services: &Services, policy: &Policy, changes: &[AssignmentChange]) -> StoredBody {
        let warning = |AssignmentChange { key, plan, anchor }: &AssignmentChange| {
            let unlikely = || key_warnings::unlikely_key_warning(services, policy, key);
            match (plan, anchor) {
                (AssignmentUpdate::Set(_), _) => idle_plan_warning(policy, key).or_else(unlikely),
                (_, AssignmentUpdate::Set(_)) => unlikely(),
                _ => None,
            }
        };
        let mut all = changes.iter().filter_map(warning);
        let mut warnings: Vec<_> = all.by_ref().take(WARNINGS_MAX).collect();
        warnings
            .extend(Some(all.count()).filter(|more| *more > 0).map(|more| format!("{more} more keys have a warning")));
        StoredBody { assigned: changes.len(), warnings }
    }
}

pub async fn store_assignments(
    services: &Services,
    policy: &Policy,
    all: Vec<AssignmentChange>,
    deadline: Instant,
) -> Result<StoredBody, Problem> {
    let (stored, data_shards, name) =
        (StoredBody::new(services, policy, &all), data_shard_count(services), policy.name.as_str());
    let mut parts: BTreeMap<ShardId, Vec<AssignmentChange>> = BTreeMap::new();
    for change in all {
        parts.entry(policy.placement.shard(name, &change.key, data_shards)).or_default().push(change);
    }
    let replies = join_all(parts.into_iter().map(|(shard, changes)| {
        let command = AssignCommand { policy: name.to_owned(), created_revision: policy.created_revision, changes };
        services.node.assign_plans(shard, command, deadline)
    }))
    .await;
    let is_stored = |reply: &Result<Option<LimitRefusal>, ServiceError>| *reply == Ok(None);
    if replies.iter().all(is_stored) {
        return Ok(stored);
    }
    let has_effect = replies.iter().any(|reply| is_stored(reply) || *reply == Err(ServiceError::Unknown));
    Err(match replies.into_iter().find(|reply| !is_stored(reply)) {
        _ if has_effect => ServiceError::Unknown.into(),
        Some(Err(error)) => error.into(),
        Some(Ok(Some(refusal @ LimitRefusal::NoDate { .. }))) => refusal.into(),
        _ => Problem::unavailable("not applied: a shard has not got the newest revision of the policy yet"),
    })
}

async fn query_assignments(
    services: &Services,
    shard: ShardId,
    policy: &Policy,
    which: AssignmentSelector,
    deadline: Instant,
) -> Result<Vec<AssignmentBody>, Problem> {
    let query = query::Query::Assignments(AssignmentsQuery { policy: policy.name.to_string(), which });
    let answer = services.node.query(shard, query, deadline).await?;
    let found: Vec<(String, Assignment)> = answer.try_into().map_err(|_| ServiceError::Unknown)?;
    let anchor = |anchor: PeriodAnchor| instant::Instant::from_wall_ms(anchor.wall_ms);
    Ok(found
        .into_iter()
        .map(|(key, it)| AssignmentBody { key, plan: it.plan, anchor: it.anchor.map(anchor) })
        .collect())
}

pub(super) async fn assignment_of_key(
    services: &Services,
    policy: &Policy,
    key: &str,
    deadline: Instant,
) -> Result<Option<AssignmentBody>, Problem> {
    Ok(query_assignments(
        services,
        shard_of(services, policy, key),
        policy,
        AssignmentSelector::Key(key.to_owned()),
        deadline,
    )
    .await?
    .pop())
}

/// Returns at most `limit` assignments whose keys sort after `after`.
pub async fn list_page(
    services: &Services,
    policy: &Policy,
    after: Option<String>,
    limit: usize,
    deadline: Instant,
) -> Result<PageBody, Problem> {
    let which = AssignmentSelector::Page { after, limit: limit as u32 + 1 };
    let shards = (1..=data_shard_count(services))
        .map(|shard| query_assignments(services, ShardId(shard), policy, which.clone(), deadline));
    let mut data: Vec<AssignmentBody> = try_join_all(shards).await?.into_iter().flatten().collect();
    data.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    let done = data.len() <= limit;
    data.truncate(limit);
    let iterator = data.last().filter(|_| !done).map(|last| URL_SAFE_NO_PAD.encode(&last.key));
    Ok(PageBody { data, iterator, done })
}
