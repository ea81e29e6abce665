//! Reads the state of an idempotency key, without its fencing token.

use onceward_core::idempotency::{Account, Key, RecordView};
use onceward_http::{auth::Caller, problem::Problem};
use serde::Serialize;
use utoipa::ToSchema;

use super::{key_not_found_problem, parse_account_and_key, response::ResponseOut, state_name};
use crate::{Services, instant::Instant};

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

pub async fn fetch_record(
    services: &Services,
    caller: &Caller,
    account: String,
    key: String,
    deadline: tokio::time::Instant,
) -> Result<RecordBody, Problem> {
    let (account, key) = parse_account_and_key(caller, account, key)?;
    match services.node.get_record(account.clone(), key.clone(), deadline).await? {
        Some(record) => Ok(record_body(&account, &key, record)),
        None => Err(key_not_found_problem(&account, &key)),
    }
}
