//! Assigns plans and anchors to keys, one at a time or in batches, and lists them.

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::{Query, State},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use futures::future::{join_all, try_join_all};
use onceward_core::{
    cluster::ShardId,
    limits::{
        AssignCommand, Assignment, AssignmentChange, AssignmentSelector, AssignmentUpdate, AssignmentsQuery,
        LimitRefusal, PeriodAnchor, Policy, bounds::ASSIGNMENTS_MAX,
    },
    query,
};
use onceward_http::{
    call::{Deadline, JsonBody, PathSegments},
    json::{BoundedList, Field, FromJson, Object, Validator, object, read_object, truncate_for_error},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::Problem,
};
use onceward_shard::{ServiceError, time_zones};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{data_shard_count, key_warnings, paging::PaginationParams, shard_of};
use crate::{App, instant, policies};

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
    key: Field<String>,
}

#[derive(ToSchema)]
#[schema(as = AssignmentImport)]
pub struct ImportBody {
    #[schema(value_type = Vec<AssignBody>, min_items = 1, max_items = 1000)]
    assignments: Field<BoundedList<Object<AssignBody>, ASSIGNMENTS_MAX>>,
    /// `true` checks the assignments, and stores none.
    #[schema(value_type = bool, required = false)]
    dry_run: Field<bool>,
}

object!(AssignBody { plan, anchor, key });
object!(ImportBody { assignments, dry_run });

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
fn parse_assignment(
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
    Some(AssignmentChange { key: super::parse_key(validator, body.key, || format!("{at}key"))?, plan, anchor })
}

/// Gives a key a plan, or an anchor for its periods.
///
/// Each check that begins after the response uses them. The key's usage is kept. The assignment lasts until it is
/// removed, or until the policy is deleted.
#[utoipa::path(
    put, path = "/v1/limits/{policy}/{key}", tag = "limits", request_body = AssignBody,
    params(("policy" = String, Path), ("key" = String, Path, description = "percent-encoded")),
    responses(
        (status = 200, description = "stored", body = StoredBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn assign(
    State(app): State<App>,
    Deadline(deadline): Deadline,
    PathSegments((policy, key)): PathSegments<(String, String)>,
    JsonBody(body): JsonBody,
) -> Result<Json<StoredBody>, Problem> {
    assign_key(&app, &policy, key, &body, deadline).await.map(Json)
}

/// Implements [`assign`] without the HTTP extractors, so that other front ends can call it.
pub async fn assign_key(
    app: &App,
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
    let policy = policies::stored_policy(app, policy, deadline).await?;
    let change = parse_assignment(&mut validator, &policy, body, "");
    store_assignments(app, &policy, vec![validator.finish(change)?], deadline).await
}

/// Assigns up to 1000 keys.
///
/// If one assignment is invalid, none is stored. After a 504 some may be, and the call is safe to retry.
#[utoipa::path(
    post, path = "/v1/policies/{policy}/assignments", tag = "policies", request_body = ImportBody,
    params(("policy" = String, Path)),
    responses(
        (status = 200, description = "stored", body = StoredBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn import_assignments(
    State(app): State<App>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
    JsonBody(body): JsonBody,
) -> Result<Json<StoredBody>, Problem> {
    const _: () = assert!(ASSIGNMENTS_MAX == 1_000);
    const ALLOWED: &str = "a list of 1 to 1000 assignments";
    let mut validator = Validator::default();
    let body: ImportBody = read_object(&body, &mut validator)?;
    let policy = policies::stored_policy(&app, &policy, deadline).await?;
    let given = validator.required(body.assignments, || "assignments".to_owned(), ALLOWED);
    if let Some(count) = given.as_ref().map(|given| given.count).filter(|count| !(1..=ASSIGNMENTS_MAX).contains(count))
    {
        validator.reject("assignments", format!("must be {ALLOWED}, not of {count}"));
    }
    let mut changes = BTreeMap::new();
    for (at, body) in given.and_then(BoundedList::into_vec_if_within_limit).into_iter().flatten().enumerate() {
        let at = format!("assignments[{at}]");
        let Some(body) = validator.required(body, || at.clone(), Object::<AssignBody>::WHAT) else { continue };
        let body = validator.object(body, format_args!("{at}."));
        let Some(change) = parse_assignment(&mut validator, &policy, body, &format!("{at}.")) else { continue };
        if changes.insert(change.key.clone(), change).is_some() {
            validator.reject(format!("{at}.key"), "occurs more than once");
        }
    }
    let dry_run = validator.optional(body.dry_run, || "dry_run".to_owned(), "true or false");
    if dry_run == Some(true) {
        onceward_http::audit::add_event_detail("dry_run", true);
    }
    let changes: Vec<_> = validator.finish(Some(changes.into_values().collect()))?;
    // An event keeps only the start of a long text, so the number comes first.
    let keys = Vec::from_iter(changes.iter().map(|change: &AssignmentChange| change.key.as_str())).join(", ");
    onceward_http::audit::add_event_detail("keys", format_args!("{}: {keys}", changes.len()));
    if dry_run == Some(true) {
        return Ok(Json(StoredBody::new(&app, &policy, &changes)));
    }
    store_assignments(&app, &policy, changes, deadline).await.map(Json)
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
    fn new(app: &App, policy: &Policy, changes: &[AssignmentChange]) -> StoredBody {
        let warning = |AssignmentChange { key, plan, anchor }: &AssignmentChange| {
            let unlikely = || key_warnings::unlikely_key_warning(app, policy, key);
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

async fn store_assignments(
    app: &App,
    policy: &Policy,
    all: Vec<AssignmentChange>,
    deadline: Instant,
) -> Result<StoredBody, Problem> {
    let (stored, data_shards, name) = (StoredBody::new(app, policy, &all), data_shard_count(app), policy.name.as_str());
    let mut parts: BTreeMap<ShardId, Vec<AssignmentChange>> = BTreeMap::new();
    for change in all {
        parts.entry(policy.placement.shard(name, &change.key, data_shards)).or_default().push(change);
    }
    let replies = join_all(parts.into_iter().map(|(shard, changes)| {
        let command = AssignCommand { policy: name.to_owned(), created_revision: policy.created_revision, changes };
        app.service.assign_plans(shard, command, deadline)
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
    app: &App,
    shard: ShardId,
    policy: &Policy,
    which: AssignmentSelector,
    deadline: Instant,
) -> Result<Vec<AssignmentBody>, Problem> {
    let query = query::Query::Assignments(AssignmentsQuery { policy: policy.name.to_string(), which });
    let answer = app.service.query(shard, query, deadline).await?;
    let found: Vec<(String, Assignment)> = answer.try_into().map_err(|_| ServiceError::Unknown)?;
    let anchor = |anchor: PeriodAnchor| instant::Instant::from_wall_ms(anchor.wall_ms);
    Ok(found
        .into_iter()
        .map(|(key, it)| AssignmentBody { key, plan: it.plan, anchor: it.anchor.map(anchor) })
        .collect())
}

pub(super) async fn assignment_of_key(
    app: &App,
    policy: &Policy,
    key: &str,
    deadline: Instant,
) -> Result<Option<AssignmentBody>, Problem> {
    Ok(query_assignments(app, shard_of(app, policy, key), policy, AssignmentSelector::Key(key.to_owned()), deadline)
        .await?
        .pop())
}

/// Lists the assignments of a policy, in the order of their keys' bytes.
#[utoipa::path(
    get, path = "/v1/policies/{policy}/assignments", tag = "policies",
    params(
        ("policy" = String, Path),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "default: 100"),
        ("iterator" = Option<String>, Query, description = "from the page before"),
    ),
    responses(
        (status = 200, description = "a page", body = PageBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy"),
        NoQuorumResponse,
    )
)]
pub async fn list_assignments(
    State(app): State<App>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Result<Json<PageBody>, Problem> {
    let mut validator = Validator::default();
    let PaginationParams { limit, after } =
        PaginationParams::parse(&mut validator, parameters, |bytes| String::from_utf8(bytes).ok(), None);
    validator.finish(Some(()))?;
    let policy = policies::stored_policy(&app, &policy, deadline).await?;
    list_page(&app, &policy, after, limit, deadline).await.map(Json)
}

/// Returns at most `limit` assignments whose keys sort after `after`.
pub async fn list_page(
    app: &App,
    policy: &Policy,
    after: Option<String>,
    limit: usize,
    deadline: Instant,
) -> Result<PageBody, Problem> {
    let which = AssignmentSelector::Page { after, limit: limit as u32 + 1 };
    let shards = (1..=data_shard_count(app))
        .map(|shard| query_assignments(app, ShardId(shard), policy, which.clone(), deadline));
    let mut data: Vec<AssignmentBody> = try_join_all(shards).await?.into_iter().flatten().collect();
    data.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    let done = data.len() <= limit;
    data.truncate(limit);
    let iterator = data.last().filter(|_| !done).map(|last| URL_SAFE_NO_PAD.encode(&last.key));
    Ok(PageBody { data, iterator, done })
}
