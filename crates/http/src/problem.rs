//! The API's error responses (RFC 9457, <https://www.rfc-editor.org/rfc/rfc9457>). This is the only place where domain
//! and node errors get a status and a code. Internal details stay out of `detail`.

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use onceward_core::{
    format::Format,
    limits::{FieldError, LimitRefusal},
    operation::UnexpectedReply,
};
use onceward_shard::ServiceError;
use serde::Serialize;
use tracing::error;
use utoipa::ToSchema;

use crate::bounds;

/// The content type of an error response.
pub const PROBLEM_JSON: HeaderValue = HeaderValue::from_static("application/problem+json");

/// The code of an error. Codes are part of the contract, because clients act on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    InvalidRequest,
    CostExceedsBurst,
    Unauthorized,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    Conflict,
    PreconditionFailed,
    InProgress,
    Fenced,
    AlreadyCompleted,
    AnswerNotKept,
    Indeterminate,
    TooLarge,
    FingerprintMismatch,
    LimitReached,
    MissingPayload,
    EventTypeExists,
    RateLimited,
    Unavailable,
    OutcomeUnknown,
}

impl Code {
    pub const fn as_str(self) -> &'static str {
        match self {
            Code::InvalidRequest => "invalid_request",
            Code::CostExceedsBurst => "cost_exceeds_burst",
            Code::Unauthorized => "unauthorized",
            Code::Forbidden => "forbidden",
            Code::NotFound => "not_found",
            Code::MethodNotAllowed => "method_not_allowed",
            Code::Conflict => "conflict",
            Code::PreconditionFailed => "precondition_failed",
            Code::InProgress => "in_progress",
            Code::Fenced => "fenced",
            Code::AlreadyCompleted => "already_completed",
            Code::AnswerNotKept => "answer_not_kept",
            Code::Indeterminate => "indeterminate",
            Code::TooLarge => "too_large",
            Code::FingerprintMismatch => "fingerprint_mismatch",
            Code::LimitReached => "limit_reached",
            Code::MissingPayload => "missing_payload",
            Code::EventTypeExists => "event_type_exists",
            Code::RateLimited => "rate_limited",
            Code::Unavailable => "unavailable",
            Code::OutcomeUnknown => "outcome_unknown",
        }
    }

    const fn status(self) -> StatusCode {
        match self {
            Code::InvalidRequest | Code::CostExceedsBurst | Code::LimitReached | Code::MissingPayload => {
                StatusCode::BAD_REQUEST
            }
            Code::Unauthorized => StatusCode::UNAUTHORIZED,
            Code::Forbidden => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Code::Conflict
            | Code::InProgress
            | Code::Fenced
            | Code::AlreadyCompleted
            | Code::AnswerNotKept
            | Code::Indeterminate
            | Code::EventTypeExists => StatusCode::CONFLICT,
            Code::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
            Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Code::FingerprintMismatch => StatusCode::UNPROCESSABLE_ENTITY,
            Code::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}

/// The part of a request that contains an invalid field.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RequestPart {
    #[default]
    Body,
    Query,
    Path,
    Header,
}

/// An error response, as in RFC 9457. A response that is built from one also carries it as an extension, so that it can
/// be rewritten in another format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub status: StatusCode,
    pub code: Code,
    pub detail: String,
    pub errors: Vec<FieldError>,
    /// The part of the request that is invalid, if the error is about the request.
    pub part: Option<RequestPart>,
    pub retry_after_ms: Option<u64>,
    /// The kind of limit that is exhausted, if a limit has denied the request.
    pub reason: Option<&'static str>,
    /// The name and the limit of the policy that has denied the request. Only a gate's response template shows them.
    pub limit: Option<Box<(String, u64)>>,
}

impl Problem {
    pub fn new(code: Code, detail: impl Into<String>) -> Problem {
        let detail = detail.into();
        Problem {
            status: code.status(),
            code,
            detail,
            errors: Vec::new(),
            part: None,
            retry_after_ms: None,
            reason: None,
            limit: None,
        }
    }

    pub fn invalid(detail: impl Into<String>) -> Problem {
        Problem::new(Code::InvalidRequest, detail)
    }

    /// Returns an error for one or more invalid fields. Its `detail` names them all.
    pub fn invalid_fields(mut errors: Vec<FieldError>) -> Problem {
        errors.truncate(bounds::FIELD_ERRORS_MAX);
        let detail = format_field_errors(&errors);
        Problem { errors, ..Problem::invalid(detail) }
    }

    /// Returns an error for one or more fields that are too large.
    pub fn too_large_fields(errors: Vec<FieldError>) -> Problem {
        let detail = format!("{}; nothing was done, and a key that is held stays held", format_field_errors(&errors));
        Problem { errors, ..Problem::new(Code::TooLarge, detail) }
    }

    pub fn not_found(detail: impl Into<String>) -> Problem {
        Problem::new(Code::NotFound, detail)
    }

    /// Returns a 503 error, which means that the request was definitely not applied and may be retried soon.
    pub fn unavailable(detail: impl Into<String>) -> Problem {
        Problem { retry_after_ms: Some(bounds::UNAVAILABLE_RETRY_AFTER_MS), ..Problem::new(Code::Unavailable, detail) }
    }

    /// Returns the error for a feature, named by `what`, that needs a newer format than the cluster has.
    pub fn needs_upgrade(what: &str, needed: Format, format: Format) -> Problem {
        let detail =
            format!("{what} needs format {needed}, and the cluster has format {format}: run `onceward upgrade finish`");
        Problem::new(Code::Conflict, detail)
    }

    pub fn with_status(self, status: StatusCode) -> Problem {
        Problem { status, ..self }
    }

    pub fn with_request_part(self, part: RequestPart) -> Problem {
        Problem { part: Some(part), ..self }
    }

    /// Returns the JSON members that every error body has. A response can add others.
    pub fn common_members(&self) -> ProblemMembers<'_> {
        ProblemMembers {
            kind: "about:blank",
            title: self.status.canonical_reason().unwrap_or("Error"),
            status: self.status.as_u16(),
            detail: &self.detail,
            code: self.code.as_str(),
            errors: self
                .errors
                .iter()
                .map(|error| InvalidField { field: &error.field, message: &error.message })
                .collect(),
            retry_after_ms: self.retry_after_ms,
            reason: self.reason,
        }
    }

    pub fn write_retry_after(&self, headers: &mut HeaderMap) {
        if let Some(retry_after_ms) = self.retry_after_ms {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(retry_after_seconds(retry_after_ms)));
        }
    }

    /// Builds a response with this problem's status and headers, and the given body.
    pub fn response_with_body(&self, body: &impl Serialize) -> Response {
        let mut response = json_response(self.status, PROBLEM_JSON, body);
        self.write_retry_after(response.headers_mut());
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// Builds a JSON response. Its buffers are preallocated for the body and the headers of a typical check.
pub fn json_response(status: StatusCode, content_type: HeaderValue, body: &impl Serialize) -> Response {
    let mut bytes = Vec::with_capacity(512);
    serde_json::to_writer(&mut bytes, body).expect("strings and numbers are JSON");
    let mut response = Response::new(Body::from(bytes));
    *response.status_mut() = status;
    response.headers_mut().reserve(12);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

fn format_field_errors(errors: &[FieldError]) -> String {
    let sentences: Vec<String> = errors.iter().map(|error| format!("{} {}", error.field, error.message)).collect();
    sentences.join("; ")
}

/// Converts a delay to a `Retry-After` value: whole seconds, rounded up, at least 1 and at most a year.
pub fn retry_after_seconds(retry_after_ms: u64) -> u64 {
    retry_after_ms.div_ceil(1_000).clamp(1, bounds::RETRY_AFTER_S_MAX)
}

/// The body of an error response.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Problem)]
pub struct ProblemMembers<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    title: &'static str,
    status: u16,
    /// What is wrong and what is allowed.
    detail: &'a str,
    /// A stable code: use it, not the texts, to decide what to do.
    code: &'static str,
    /// The invalid fields, if the request has any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<InvalidField<'a>>,
    /// How long to wait before retrying. Absent if waiting doesn't help.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
    /// What has run out, if a limit refuses: `rate`, `quota`, `slots`, `banned`, or `no_plan` for a key that has no plan or is
    /// blocked.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct InvalidField<'a> {
    field: &'a str,
    message: &'a str,
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = self.response_with_body(&self.common_members());
        response.extensions_mut().insert(self);
        response
    }
}

impl From<ServiceError> for Problem {
    fn from(error: ServiceError) -> Problem {
        match error {
            ServiceError::Unavailable { reason, retry_after_ms } => Problem {
                retry_after_ms: Some(retry_after_ms),
                ..Problem::new(Code::Unavailable, format!("not applied: {reason}"))
            },
            ServiceError::NeedsUpgrade { needed, format } => Problem::needs_upgrade("this call", needed, format),
            ServiceError::Unknown => Problem::new(
                Code::OutcomeUnknown,
                "the deadline passed after the write was handed to the log, so it may or may not be applied. \
                 Repeat the call with the same identity (request_id, attempt_id, token, eventId or idempotency-key)",
            ),
        }
    }
}

impl From<UnexpectedReply> for Problem {
    fn from(error: UnexpectedReply) -> Problem {
        error!("{error}");
        ServiceError::Unknown.into()
    }
}

/// Returns the error for a policy that was recreated, while the shards still disagree about where its buckets are.
pub fn policy_replaced_problem(policy: &str) -> Problem {
    Problem::unavailable(format!(
        "not applied: policy {policy:?} was deleted and created again, and not all shards know that yet"
    ))
}

impl From<LimitRefusal> for Problem {
    fn from(refusal: LimitRefusal) -> Problem {
        match refusal {
            LimitRefusal::PolicyNotFound { policy } => policy_not_found(&policy),
            LimitRefusal::Misplaced { policy } => policy_replaced_problem(&policy),
            LimitRefusal::PlanNotFound { policy, plan } => {
                Problem::not_found(format!("the policy {policy:?} has no plan {plan:?}"))
            }
            LimitRefusal::NeedsLease { policy } => Problem::invalid(format!(
                "the policy {policy:?} counts slots, so a check needs request_id and lease_ms, and must reserve"
            )),
            LimitRefusal::RequestIdSpent { policy, key } => Problem::new(
                Code::Conflict,
                format!("this request_id has had its lease on policy {policy:?} and key {key:?}: use a new request_id"),
            ),
            LimitRefusal::DebtWaits => {
                Problem::unavailable("not applied: the shard has a new leader, and makes no debt for two seconds")
            }
            LimitRefusal::NoDate { .. } => {
                Problem::unavailable("not applied: a quota needs the date, and no majority of nodes has told it")
            }
            LimitRefusal::CostExceedsBurst { policy, key, cost, burst } => Problem::new(
                Code::CostExceedsBurst,
                format!(
                    "a cost of {cost} on policy {policy:?} and key {key:?} can never be admitted: its capacity is {burst}"
                ),
            ),
            LimitRefusal::RequestIdReused { policy, key, admitted_cost } => Problem::new(
                Code::FingerprintMismatch,
                format!(
                    "this request_id was admitted on policy {policy:?} and key {key:?} with a cost of {admitted_cost}; \
                     repeat it with that cost, or use a new request_id"
                ),
            ),
        }
    }
}

pub fn policy_not_found(name: &str) -> Problem {
    Problem::not_found(format!("there is no policy {name:?}"))
}
