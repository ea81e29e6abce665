//! `GET /v1/idempotency/{account}`: lists an account's keys page by page, in byte order. `GET /v1/idempotency` lists
//! the indeterminate keys of all accounts.

use axum::{
    Json,
    extract::{Query, RawQuery, State},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use onceward_core::idempotency::{
    Key, RecordState, RecordSummary, UnsettledRecord,
    bounds::{PAGE_DEFAULT, PAGE_MAX},
};
use onceward_http::{
    auth::Caller,
    call::{Deadline, PathSegments},
    json::{DUPLICATE, Field, Validator, truncate_for_error},
    openapi::NoQuorumResponse,
    problem::Problem,
};
use onceward_services::{
    Services,
    idempotency::{COMPLETED, IN_PROGRESS, INDETERMINATE, parse_account, state_name},
    instant::Instant,
};
use serde::Serialize;
use utoipa::ToSchema;

/// The version of the pagination cursor (`iterator`), stored in its first byte. Cursors of other versions are rejected.
const ITERATOR_VERSION: u8 = 1;

/// The filter and pagination parameters of a request to list keys.
#[derive(Debug, Default, PartialEq, Eq)]
struct KeyListParams {
    state: Option<RecordState>,
    limit: Option<u32>,
    after: Option<Key>,
}

/// Parses the query parameters.
fn parse_list_params(validator: &mut Validator, parameters: Vec<(String, String)>) -> KeyListParams {
    let mut page = KeyListParams::default();
    let mut seen: Vec<&str> = Vec::new();
    for (name, value) in &parameters {
        if seen.contains(&name.as_str()) {
            validator.reject(truncate_for_error(name), DUPLICATE);
            continue;
        }
        match name.as_str() {
            "state" => page.state = parse_state(validator, value),
            "limit" => page.limit = parse_limit(validator, value),
            "iterator" => page.after = decode_cursor(validator, value),
            unknown => {
                validator.reject(truncate_for_error(unknown), "is unknown; expected one of: state, limit, iterator");
                continue;
            }
        }
        seen.push(name);
    }
    page
}

fn parse_state(validator: &mut Validator, value: &str) -> Option<RecordState> {
    match value {
        IN_PROGRESS => return Some(RecordState::InProgress),
        COMPLETED => return Some(RecordState::Completed),
        INDETERMINATE => return Some(RecordState::Indeterminate),
        _ => {}
    }
    let allowed = "\"in_progress\", \"completed\" or \"indeterminate\"";
    validator.reject("state", format!("must be {allowed}, not {:?}", truncate_for_error(value)));
    None
}

fn parse_limit(validator: &mut Validator, value: &str) -> Option<u32> {
    const _: () = assert!(PAGE_MAX == 250);
    // `parse` would also accept a sign.
    let digits = value.bytes().all(|byte| byte.is_ascii_digit());
    let limit = value.parse().ok().filter(|limit| digits && (1..=PAGE_MAX).contains(limit));
    if limit.is_none() {
        validator.reject("limit", format!("must be a whole number from 1 to 250, not {:?}", truncate_for_error(value)));
    }
    limit
}

fn decode_cursor(validator: &mut Validator, value: &str) -> Option<Key> {
    let bytes = URL_SAFE_NO_PAD.decode(value).ok();
    let key = bytes.as_deref().and_then(|bytes| match bytes {
        [ITERATOR_VERSION, key @ ..] => std::str::from_utf8(key).ok(),
        _ => None,
    });
    let key = key.and_then(|key| Key::parse(key).ok());
    if key.is_none() {
        validator.reject("iterator", "must be the iterator of an earlier page of this list");
    }
    key
}

fn encode_cursor(after: &Key) -> String {
    URL_SAFE_NO_PAD.encode([&[ITERATOR_VERSION], after.to_string().as_bytes()].concat())
}

#[derive(Serialize, ToSchema)]
#[schema(as = IdempotencyKeys)]
pub struct RecordsBody {
    /// May have fewer keys than `limit`, or none, even if more follow.
    data: Vec<RecordSummaryBody>,
    /// Pass it as `iterator` to get the next page. Null at the end of the list.
    iterator: Option<String>,
    /// True on the last page.
    done: bool,
}

#[derive(Serialize, ToSchema)]
#[schema(as = IdempotencyKeySummary)]
pub struct RecordSummaryBody {
    /// The key as other calls accept it: a key that begins with a quote is itself in quotes.
    key: String,
    /// `in_progress`, `completed` or `indeterminate`.
    state: &'static str,
    #[schema(value_type = String, format = "date-time")]
    created_at: Instant,
    /// Absent once the key is completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    lease_expires_at: Option<Instant>,
    /// Only for completed keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    completed_at: Option<Instant>,
    /// Only for completed keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    expires_at: Option<Instant>,
    /// The method and path of the request, if a gate has begun the key and it is not completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<String>,
}

fn summary_body(record: RecordSummary) -> RecordSummaryBody {
    RecordSummaryBody {
        key: record.key.to_string(),
        state: state_name(record.state),
        created_at: Instant::from_wall_ms(record.created_wall_ms),
        lease_expires_at: record.lease_expires_wall_ms.map(Instant::from_wall_ms),
        completed_at: record.completed_wall_ms.map(Instant::from_wall_ms),
        expires_at: record.expires_wall_ms.map(Instant::from_wall_ms),
        request: record.request,
    }
}

/// Lists the keys of an account.
///
/// Each page is read on its own: a key created or deleted between two pages may or may not be listed. For an account
/// that is named like an operation (`begin`), percent-encode one of its letters (`%62egin`).
#[utoipa::path(
    get, path = "/v1/idempotency/{account}", tag = "idempotency",
    params(
        ("account" = String, Path, description = "percent-encoded"),
        (
            "state" = Option<String>, Query,
            description = "in_progress, completed or indeterminate; default: keys in all states"
        ),
        ("limit" = Option<u32>, Query, description = "1 to 250, default 50"),
        ("iterator" = Option<String>, Query, description = "the iterator of the previous page")
    ),
    responses(
        (status = 200, description = "a page of the list", body = RecordsBody),
        (status = 400, description = "invalid_request"),
        NoQuorumResponse,
    )
)]
pub async fn list_keys(
    State(services): State<Services>,
    caller: Caller,
    PathSegments(name): PathSegments<String>,
    Deadline(deadline): Deadline,
    query: Result<Query<Vec<(String, String)>>, axum::extract::rejection::QueryRejection>,
) -> Result<Json<RecordsBody>, Problem> {
    let mut validator = Validator::default();
    let account = parse_account(&mut validator, &caller, Field::Given(name))?;
    let Query(parameters) = query.map_err(|_| Problem::invalid("the query cannot be parsed"))?;
    let page = parse_list_params(&mut validator, parameters);
    let account = validator.finish(account)?;
    let limit = page.limit.unwrap_or(PAGE_DEFAULT);
    let records = services.node.list_records(account, page.state, page.after, limit, deadline).await?;
    Ok(Json(RecordsBody {
        iterator: records.next.as_ref().map(encode_cursor),
        done: records.next.is_none(),
        data: records.records.into_iter().map(summary_body).collect(),
    }))
}

#[derive(Serialize, ToSchema)]
#[schema(as = IndeterminateKeys)]
pub struct IndeterminateBody {
    data: Vec<IndeterminateKeyBody>,
    /// False if there may be more.
    done: bool,
}

#[derive(Serialize, ToSchema)]
#[schema(as = IndeterminateKey)]
pub struct IndeterminateKeyBody {
    account: String,
    /// The key as other calls accept it.
    key: String,
    #[schema(value_type = String, format = "date-time")]
    created_at: Instant,
    /// The method and path of the request, if a gate has begun the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<String>,
}

/// Lists the indeterminate keys of all accounts.
///
/// Returns at most 250 keys per shard. The next ones appear when these are settled or freed.
#[utoipa::path(
    get, path = "/v1/idempotency", tag = "idempotency",
    responses(
        (status = 200, description = "the keys, by account", body = IndeterminateBody),
        (status = 400, description = "invalid_request"),
        NoQuorumResponse,
    )
)]
pub async fn list_indeterminate_keys(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    RawQuery(query): RawQuery,
) -> Result<Json<IndeterminateBody>, Problem> {
    if query.is_some_and(|query| !query.is_empty()) {
        return Err(Problem::invalid("this list has no parameters; /v1/idempotency/{account} has them"));
    }
    let found = services.node.list_indeterminate(PAGE_MAX, deadline).await?;
    let body = |UnsettledRecord { account, record }| IndeterminateKeyBody {
        account: account.as_str().to_owned(),
        key: record.key.to_string(),
        created_at: Instant::from_wall_ms(record.created_wall_ms),
        request: record.request,
    };
    let mut data: Vec<_> = found.into_iter().map(body).collect();
    data.sort_by(|one, other| one.account.cmp(&other.account));
    Ok(Json(IndeterminateBody { done: data.len() < PAGE_MAX as usize, data }))
}
