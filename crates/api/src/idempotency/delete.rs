//! Lets an operator free a key, as if it had never been used: `DELETE /v1/idempotency/{account}/{key}` in any state,
//! and `POST …/release` only while it is indeterminate.

use axum::{extract::State, http::StatusCode};
use onceward_core::idempotency::DeleteRecordCommand;
use onceward_http::{
    auth::Caller,
    call::{Deadline, PathSegments},
    openapi::NotAppliedResponse,
    problem::Problem,
};
use onceward_services::{
    Services,
    idempotency::{
        delete::{release, submit},
        parse_account_and_key,
    },
};

/// Frees a key in any state.
///
/// The next retry does the work. An attempt that still has the key is fenced. For an `indeterminate` key, use `release` or
/// `settle` instead.
#[utoipa::path(
    delete, path = "/v1/idempotency/{account}/{key}", tag = "idempotency",
    params(
        ("account" = String, Path, description = "percent-encoded"),
        ("key" = String, Path, description = "percent-encoded, with or without quotes")
    ),
    responses(
        (status = 204, description = "deleted"),
        (status = 404, description = "not_found: no such key"),
        (status = 413, description = "too_large: the key is too long"),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: if the key was deleted, a retry returns not_found"),
    )
)]
pub async fn delete_key(
    State(services): State<Services>,
    caller: Caller,
    PathSegments((account, key)): PathSegments<(String, String)>,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    let (account, key) = parse_account_and_key(&caller, account, key)?;
    submit(&services, DeleteRecordCommand { account, key, only_indeterminate: false }, deadline).await
}

/// Frees an indeterminate key whose work was not done.
///
/// The next retry does the work. A key that has meanwhile been completed, or is in progress again, stays as it is.
#[utoipa::path(
    post, path = "/v1/idempotency/{account}/{key}/release", tag = "idempotency",
    params(
        ("account" = String, Path, description = "percent-encoded"),
        ("key" = String, Path, description = "percent-encoded, with or without quotes")
    ),
    responses(
        (status = 204, description = "released"),
        (status = 404, description = "not_found: no such key"),
        (
            status = 409,
            description = "already_completed, in_progress: the key is not indeterminate, and nothing was changed"
        ),
        (status = 413, description = "too_large: the key is too long"),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: read the key before you retry"),
    )
)]
pub async fn release_key(
    State(services): State<Services>,
    caller: Caller,
    PathSegments((account, key)): PathSegments<(String, String)>,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    release(&services, &caller, account, key, deadline).await
}
