//! Assigns plans and anchors to keys, one at a time or in batches, and lists them.

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::{Query, State},
};
use onceward_core::limits::{AssignmentChange, bounds::ASSIGNMENTS_MAX};
use onceward_http::{
    call::{Deadline, JsonBody, PathSegments},
    json::{BoundedList, Field, FromJson, Object, Validator, object, read_object},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::Problem,
};
use onceward_services::{
    Services,
    limits::{
        assignments::{AssignBody, PageBody, StoredBody, assign_key, list_page, parse_assignment, store_assignments},
        paging::PaginationParams,
    },
    policies,
};
use utoipa::ToSchema;

#[derive(ToSchema)]
#[schema(as = AssignmentImport)]
pub struct ImportBody {
    #[schema(value_type = Vec<AssignBody>, min_items = 1, max_items = 1000)]
    assignments: Field<BoundedList<Object<AssignBody>, ASSIGNMENTS_MAX>>,
    /// `true` checks the assignments, and stores none.
    #[schema(value_type = bool, required = false)]
    dry_run: Field<bool>,
}

object!(ImportBody { assignments, dry_run });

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
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments((policy, key)): PathSegments<(String, String)>,
    JsonBody(body): JsonBody,
) -> Result<Json<StoredBody>, Problem> {
    assign_key(&services, &policy, key, &body, deadline).await.map(Json)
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
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
    JsonBody(body): JsonBody,
) -> Result<Json<StoredBody>, Problem> {
    const _: () = assert!(ASSIGNMENTS_MAX == 1_000);
    const ALLOWED: &str = "a list of 1 to 1000 assignments";
    let mut validator = Validator::default();
    let body: ImportBody = read_object(&body, &mut validator)?;
    let policy = policies::stored_policy(&services, &policy, deadline).await?;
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
        return Ok(Json(StoredBody::new(&services, &policy, &changes)));
    }
    store_assignments(&services, &policy, changes, deadline).await.map(Json)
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
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Result<Json<PageBody>, Problem> {
    let mut validator = Validator::default();
    let PaginationParams { limit, after } =
        PaginationParams::parse(&mut validator, parameters, |bytes| String::from_utf8(bytes).ok(), None);
    validator.finish(Some(()))?;
    let policy = policies::stored_policy(&services, &policy, deadline).await?;
    list_page(&services, &policy, after, limit, deadline).await.map(Json)
}
