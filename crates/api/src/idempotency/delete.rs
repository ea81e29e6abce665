//! `DELETE /v1/idempotency/{account}/{key}`: lets an operator free a key, as if it had never been used.

use axum::{extract::State, http::StatusCode};
use onceward_core::idempotency::{DeleteRecordCommand, DeleteRecordReply};
use onceward_http::{
    auth::Caller,
    call::{Deadline, PathSegments},
    openapi::NotAppliedResponse,
    problem::Problem,
};
use tokio::time::Instant;
use tracing::info;

use super::{key_not_found_problem, parse_account_and_key};
use crate::App;

/// Frees a key in any state.
///
/// The next retry does the work. An attempt that still has the key is fenced. If the work of an `indeterminate` key was
/// done, settle the key instead.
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
    State(app): State<App>,
    caller: Caller,
    PathSegments((account, key)): PathSegments<(String, String)>,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    delete_key_record(&app, &caller, account, key, deadline).await.map(|()| StatusCode::NO_CONTENT)
}

/// Deletes the record of a key, whatever its state.
pub async fn delete_key_record(
    app: &App,
    caller: &Caller,
    account: String,
    key: String,
    deadline: Instant,
) -> Result<(), Problem> {
    let (account, key) = parse_account_and_key(caller, account, key)?;
    let command = DeleteRecordCommand { account: account.clone(), key: key.clone() };
    match app.service.delete_record(command, deadline).await? {
        DeleteRecordReply::Deleted => {
            info!(account = account.as_str(), key = key.as_str(), "idempotency key deleted");
            Ok(())
        }
        DeleteRecordReply::NotFound => Err(key_not_found_problem(&account, &key)),
    }
}
