//! The middleware's own error responses (problem details). They have the same statuses and codes as a gate's.

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde_json::json;

use crate::Decision;

pub(super) struct Problem {
    pub status: StatusCode,
    pub code: &'static str,
    pub detail: String,
    pub retry_after_ms: Option<u64>,
    pub reason: Option<String>,
}

impl Problem {
    pub(super) fn new(status: StatusCode, code: &'static str, detail: impl Into<String>) -> Problem {
        Problem { status, code, detail: detail.into(), retry_after_ms: None, reason: None }
    }

    pub(super) fn invalid(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "invalid_request", detail)
    }

    pub(super) fn unavailable(why: &str) -> Problem {
        let problem = Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", format!("not applied: {why}"));
        Problem { retry_after_ms: Some(1_000), ..problem }
    }

    pub(super) fn too_many_requests(decision: &Decision) -> Problem {
        let denied = decision.results.iter().filter(|result| !result.allowed);
        let longest = denied.max_by_key(|result| (result.retry_after.is_none(), result.retry_after));
        let (reason, limit) = (longest.and_then(|result| result.reason.clone()), decision.limit);
        let cause = match reason.as_deref() {
            Some("rate") => format!("the rate limit of {limit} is used up"),
            Some("quota") => format!("the quota of {limit} is used up"),
            Some("slots") => format!("all {limit} slots are in use"),
            Some("no_plan") => "the key has no plan, or is blocked".to_owned(),
            Some("banned") => "the key is banned".to_owned(),
            _ => "too many requests".to_owned(),
        };
        let retry_after_ms = decision.retry_after.map(|wait| wait.as_millis() as u64);
        let detail = format!("{cause}; {}", retry_advice(retry_after_ms));
        Problem { retry_after_ms, reason, ..Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", detail) }
    }

    pub(super) fn in_progress() -> Problem {
        let detail = "a request is outstanding for this {key_header}: send yours again to get its answer";
        Problem { retry_after_ms: Some(1_000), ..Problem::new(StatusCode::CONFLICT, "in_progress", detail) }
    }

    pub(super) fn handler_failed() -> Problem {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "handler_failed", "the handler failed while it was running")
    }
}

fn retry_advice(wait_ms: Option<u64>) -> String {
    let Some(ms) = wait_ms else { return "asking again does not help".to_owned() };
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes"), (1_000, "seconds")];
    match units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms) {
        Some((unit_ms, unit)) => format!("ask again in about {} {unit}", (ms + unit_ms / 2) / unit_ms),
        None => format!("ask again in {ms} ms"),
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Problem { status, code, detail, retry_after_ms, reason } = self;
        let mut body = json!({
            "type": "about:blank", "title": status.canonical_reason(), "status": status.as_u16(), "detail": detail,
            "code": code,
        });
        if let Some(reason) = reason {
            body["reason"] = reason.into();
        }
        let mut headers = header::HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if let Some(retry_after_ms) = retry_after_ms {
            body["retry_after_ms"] = retry_after_ms.into();
            headers.insert(header::RETRY_AFTER, retry_after_ms.div_ceil(1_000).max(1).into());
        }
        (status, headers, body.to_string()).into_response()
    }
}
