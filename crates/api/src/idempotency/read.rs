//! `GET /v1/idempotency/{account}/{key}`: returns the state of a key, without its fencing token.

use axum::{Json, extract::State};
use onceward_core::idempotency::{Account, Key, RecordView};
use onceward_http::{
    auth::Caller,
    call::{Deadline, PathSegments},
    openapi::NoQuorumResponse,
    problem::Problem,
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{Instant, key_not_found_problem, parse_account_and_key, response::ResponseOut, state_name};
use crate::App;

#[derive(Serialize, ToSchema)]
#[schema(as = IdempotencyKey)]
pub struct RecordBody {
    pub account: String,
    /// The key as other calls accept it: a key that begins with a quote is itself in quotes.
    pub key: String,
    /// `in_progress`, `completed` or `indeterminate`.
    pub state: &'static str,
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Instant,
    /// Absent once the key is completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    pub lease_expires_at: Option<Instant>,
    /// Only for completed keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    pub completed_at: Option<Instant>,
    /// Only for completed keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    pub expires_at: Option<Instant>,
    /// Only for completed keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response: Option<ResponseOut>,
}

fn record_body(account: &Account, key: &Key, record: RecordView) -> RecordBody {
    RecordBody {
        account: account.as_str().to_owned(),
        key: key.to_string(),
        state: state_name(record.state),
        created_at: Instant::from_wall_ms(record.created_wall_ms),
        lease_expires_at: record.lease_expires_wall_ms.map(Instant::from_wall_ms),
        completed_at: record.completed_wall_ms.map(Instant::from_wall_ms),
        expires_at: record.expires_wall_ms.map(Instant::from_wall_ms),
        response: record.response.map(ResponseOut::from),
    }
}

/// Returns the state of a key.
///
/// The read is linearizable: it sees everything that was acknowledged before it began.
#[utoipa::path(
    get, path = "/v1/idempotency/{account}/{key}", tag = "idempotency",
    params(
        ("account" = String, Path, description = "percent-encoded"),
        ("key" = String, Path, description = "percent-encoded, with or without quotes")
    ),
    responses(
        (status = 200, description = "the key", body = RecordBody),
        (status = 404, description = "not_found: no such key"),
        (status = 413, description = "too_large: the key is too long"),
        NoQuorumResponse,
    )
)]
pub async fn read_key(
    State(app): State<App>,
    caller: Caller,
    PathSegments((account, key)): PathSegments<(String, String)>,
    Deadline(deadline): Deadline,
) -> Result<Json<RecordBody>, Problem> {
    fetch_record(&app, &caller, account, key, deadline).await.map(Json)
}

pub async fn fetch_record(
    app: &App,
    caller: &Caller,
    account: String,
    key: String,
    deadline: tokio::time::Instant,
) -> Result<RecordBody, Problem> {
    let (account, key) = parse_account_and_key(caller, account, key)?;
    match app.service.get_record(account.clone(), key.clone(), deadline).await? {
        Some(record) => Ok(record_body(&account, &key, record)),
        None => Err(key_not_found_problem(&account, &key)),
    }
}
