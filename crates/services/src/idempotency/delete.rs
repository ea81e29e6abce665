//! Frees an idempotency key, as if it had never been used.

use axum::http::StatusCode;
use onceward_core::idempotency::{DeleteRecordCommand, DeleteRecordReply, RecordState};
use onceward_http::{
    auth::Caller,
    problem::{Code, Problem},
};
use tokio::time::Instant;
use tracing::info;

use super::{key_not_found_problem, parse_account_and_key};
use crate::Services;

/// Deletes the record of a key, if it is indeterminate.
pub async fn release(
    services: &Services,
    caller: &Caller,
    account: String,
    key: String,
    deadline: Instant,
) -> Result<StatusCode, Problem> {
    let (account, key) = parse_account_and_key(caller, account, key)?;
    submit(services, DeleteRecordCommand { account, key, only_indeterminate: true }, deadline).await
}

pub async fn submit(
    services: &Services,
    command: DeleteRecordCommand,
    deadline: Instant,
) -> Result<StatusCode, Problem> {
    let (account, key) = (command.account.clone(), command.key.clone());
    match services.node.delete_record(command, deadline).await? {
        DeleteRecordReply::Deleted => {
            info!(account = account.as_str(), key = key.as_str(), "idempotency key deleted");
            Ok(StatusCode::NO_CONTENT)
        }
        DeleteRecordReply::NotFound => Err(key_not_found_problem(&account, &key)),
        DeleteRecordReply::NotIndeterminate(RecordState::Completed) => Err(Problem::new(
            Code::AlreadyCompleted,
            "this key was not released: its work is done, and retries get its response",
        )),
        DeleteRecordReply::NotIndeterminate(_) => {
            Err(Problem::new(Code::InProgress, "this key was not released: it is in progress, and not indeterminate"))
        }
    }
}
