//! `POST /v1/idempotency/begin`: starts the work of a key, or returns its stored outcome.

use axum::{
    Json,
    extract::State,
    http::{HeaderValue, StatusCode},
    response::{IntoResponse, Response},
};
use onceward_core::idempotency::{
    OnLeaseExpiry, Replay,
    bounds::{FINGERPRINT_BYTES_MAX, LEASE_MS_DEFAULT, TTL_MS_DEFAULT, TTL_MS_MAX, TTL_MS_MIN, WAIT_MS_MAX},
};
use onceward_http::{
    REPLAYED,
    auth::Caller,
    call::{Deadline, JsonBody},
    json::{Field, Validator, object, read_object, truncate_for_error},
    openapi::NotAppliedResponse,
    problem::{Code, Problem, ProblemMembers},
};
use onceward_services::{
    Services,
    idempotency::{COMPLETED, parse_account, parse_key, response::ResponseOut},
    instant::Instant,
};
use onceward_shard::{BeginOutcome, BeginRequest};
use serde::Serialize;
use tokio::time::Instant as Until;
use utoipa::ToSchema;

use super::{LeaseBody, parse_attempt_id, parse_lease_ms};

#[derive(ToSchema)]
#[schema(as = BeginRequest)]
pub struct BeginBody {
    /// The API key or tenant on whose behalf you work: 1–255 bytes, no control characters.
    #[schema(value_type = String)]
    account: Field<String>,
    /// 1–255 bytes, no control characters. `"abc"` in quotes (RFC 8941) and `abc` name the same key.
    #[schema(value_type = String)]
    key: Field<String>,
    /// Your hash of the request, 1–128 bytes. It distinguishes a retry from a different request with the same key.
    #[schema(value_type = String)]
    fingerprint: Field<String>,
    /// How long the outcome is kept after the completion. Default: 86400000 (a day).
    #[schema(value_type = u64, minimum = 1000, maximum = 31_536_000_000_u64, required = false)]
    ttl_ms: Field<u64>,
    /// How long the attempt owns the key, unless it calls `extend`. Default: 30000.
    #[schema(value_type = u64, minimum = 100, maximum = 3_600_000, required = false)]
    lease_ms: Field<u64>,
    /// What happens if the lease expires without an outcome. `hold` (default): the key becomes `indeterminate`.
    /// `takeover`: the next `begin` gets the key if it has `takeover` too, and makes it `indeterminate` otherwise.
    #[schema(value_type = String, required = false)]
    on_lease_expiry: Field<String>,
    /// Your id for this attempt. While the attempt has its lease, retrying with the same id returns the same response.
    #[schema(value_type = String, min_length = 1, max_length = 64, required = false)]
    attempt_id: Field<String>,
    /// How long to wait for the outcome of another attempt, in addition to the deadline. Default: 0.
    #[schema(value_type = u64, maximum = 30_000, required = false)]
    wait_ms: Field<u64>,
}

object!(BeginBody { account, key, fingerprint, ttl_ms, lease_ms, on_lease_expiry, attempt_id, wait_ms });

/// Parses and validates the request body.
pub fn parse(body: &[u8], caller: &Caller, deadline: Until) -> Result<BeginRequest, Problem> {
    let mut validator = Validator::default();
    validate(read_object(body, &mut validator)?, validator, caller, deadline)
}

pub(super) fn validate(
    body: BeginBody,
    mut validator: Validator,
    caller: &Caller,
    deadline: Until,
) -> Result<BeginRequest, Problem> {
    const _: () = assert!(TTL_MS_MIN == 1_000 && TTL_MS_MAX == 31_536_000_000 && WAIT_MS_MAX == 30_000);
    const _: () = assert!(FINGERPRINT_BYTES_MAX == 128);
    let account = parse_account(&mut validator, caller, body.account)?;
    let path = |name: &'static str| move || name.to_owned();
    let key = parse_key(&mut validator, body.key);
    let fingerprint = "a string of 1 to 128 bytes";
    let fingerprint = validator.text(body.fingerprint, path("fingerprint"), FINGERPRINT_BYTES_MAX, fingerprint);
    let ttl_ms = match body.ttl_ms {
        Field::Absent | Field::Null => Some(TTL_MS_DEFAULT),
        given => {
            validator.number(given, path("ttl_ms"), TTL_MS_MIN..=TTL_MS_MAX, "a whole number from 1000 to 31536000000")
        }
    };
    let lease_ms = match body.lease_ms {
        Field::Absent | Field::Null => Some(LEASE_MS_DEFAULT),
        given => parse_lease_ms(&mut validator, given),
    };
    let on_lease_expiry = parse_on_lease_expiry(&mut validator, body.on_lease_expiry);
    let attempt_id = match body.attempt_id {
        Field::Absent | Field::Null => None,
        given => parse_attempt_id(&mut validator, given),
    };
    let wait_ms = match body.wait_ms {
        Field::Absent | Field::Null => Some(0),
        given => validator.number(given, path("wait_ms"), 0..=WAIT_MS_MAX, "a whole number from 0 to 30000"),
    };
    let request = || {
        Some(BeginRequest {
            account: account?,
            key: key?,
            fingerprint: fingerprint?,
            ttl_ms: ttl_ms?,
            lease_ms: lease_ms?,
            on_lease_expiry,
            attempt_id,
            wait_ms: wait_ms?,
            replay_bytes_max: None,
            deadline,
            request: None,
        })
    };
    validator.finish(request())
}

fn parse_on_lease_expiry(validator: &mut Validator, field: Field<String>) -> OnLeaseExpiry {
    const ALLOWED: &str = "\"takeover\" or \"hold\"";
    match validator.optional(field, || "on_lease_expiry".to_owned(), ALLOWED).as_deref() {
        None | Some("hold") => OnLeaseExpiry::Hold,
        Some("takeover") => OnLeaseExpiry::Takeover,
        Some(other) => {
            validator.reject("on_lease_expiry", format!("must be {ALLOWED}, not {:?}", truncate_for_error(other)));
            OnLeaseExpiry::Hold
        }
    }
}

/// You own the key: do the work, then call `complete`.
#[derive(Serialize, ToSchema)]
#[schema(as = Started)]
pub struct StartedBody {
    /// Always `started`.
    state: &'static str,
    /// The fencing token: greater than this key's earlier ones, and below 2^53.
    token: u64,
    #[serde(flatten)]
    lease: LeaseBody,
}

/// The stored outcome of the key.
#[derive(Serialize, ToSchema)]
#[schema(as = Completed)]
pub struct CompletedBody {
    /// Always `completed`.
    state: &'static str,
    response: ResponseOut,
    #[schema(value_type = String, format = "date-time")]
    completed_at: Instant,
}

/// Starts the work of a key, or returns its stored outcome.
///
/// 201: do the work, then call `complete`. 200: the work was done before, and this is its response.
#[utoipa::path(
    post, path = "/v1/idempotency/begin", tag = "idempotency", request_body = BeginBody,
    responses(
        (status = 201, description = "started", body = StartedBody),
        (
            status = 200, description = "completed: the stored response", body = CompletedBody,
            headers(("Idempotent-Replayed" = String, description = "true"))
        ),
        (status = 400, description = "invalid_request"),
        (
            status = 409,
            description = "in_progress: another attempt holds the key; indeterminate: an attempt ended without an \
                outcome, and it or this call has `hold`, or a restore may have lost its outcome; fenced: \
                this attempt has abandoned the key with `retire`, or by its id",
            body = ProblemMembers,
            headers(("Retry-After" = u64, description = "with in_progress: seconds, rounded up, at least 1"))
        ),
        (status = 413, description = "too_large: the body or the key is too long; nothing was started"),
        (status = 422, description = "fingerprint_mismatch: the key was begun with another fingerprint"),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: retry with the same attempt_id"),
    )
)]
pub async fn begin(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Response, Problem> {
    let request = parse(&body, &caller, deadline)?;
    // Don't keep a large body in memory while the call waits.
    drop(body);
    Ok(match response_body(&services, services.node.begin(request).await?)? {
        Begun::Started(body) => (StatusCode::CREATED, Json(body)).into_response(),
        Begun::Completed(body) => ([(REPLAYED, HeaderValue::from_static("true"))], Json(body)).into_response(),
    })
}

pub(super) enum Begun {
    Started(StartedBody),
    Completed(CompletedBody),
}

/// Counts an outcome, and returns the body or the problem that the caller gets for it.
pub(super) fn response_body(services: &Services, outcome: BeginOutcome) -> Result<Begun, Problem> {
    services.frontend.metrics.record_begin(outcome_label(&outcome));
    match outcome {
        BeginOutcome::Started { token, lease } => {
            Ok(Begun::Started(StartedBody { state: "started", token, lease: lease.into() }))
        }
        BeginOutcome::Completed(Replay { response, completed_wall_ms }) => Ok(Begun::Completed(CompletedBody {
            state: COMPLETED,
            response: response.into(),
            completed_at: Instant::from_wall_ms(completed_wall_ms),
        })),
        BeginOutcome::ReplayTooLarge => Err(replay_too_large_problem()),
        BeginOutcome::InProgress { retry_after_ms } => Err(Problem {
            retry_after_ms: Some(retry_after_ms),
            ..Problem::new(
                Code::InProgress,
                format!(
                    "another attempt holds this key; ask again in {retry_after_ms} ms, or wait for it with wait_ms"
                ),
            )
        }),
        BeginOutcome::Indeterminate => Err(Problem::new(
            Code::Indeterminate,
            "an attempt on this key ended without an outcome, and on_lease_expiry \"hold\" allows no second one: its \
             owner can still complete or abandon it, or a person can settle or release it. Or a restore may have lost \
             the outcome of this key: see `onceward restored`",
        )),
        BeginOutcome::FingerprintMismatch => Err(Problem::new(
            Code::FingerprintMismatch,
            "this key was begun with another fingerprint: it belongs to another request",
        )),
        BeginOutcome::Retired => Err(Problem::new(
            Code::Fenced,
            "the attempt with this attempt_id has abandoned the key with \"retire\": begin with a new attempt_id",
        )),
    }
}

pub(super) fn replay_too_large_problem() -> Problem {
    Problem::new(
        Code::TooLarge,
        "the stored response is too large for a batch; send this begin to /v1/idempotency/begin",
    )
}

fn outcome_label(answer: &BeginOutcome) -> &'static str {
    match answer {
        BeginOutcome::Started { .. } => "started",
        BeginOutcome::Completed(_) | BeginOutcome::ReplayTooLarge => COMPLETED,
        BeginOutcome::InProgress { .. } => onceward_services::idempotency::IN_PROGRESS,
        BeginOutcome::Indeterminate => onceward_services::idempotency::INDETERMINATE,
        BeginOutcome::FingerprintMismatch => "fingerprint_mismatch",
        BeginOutcome::Retired => "fenced",
    }
}
