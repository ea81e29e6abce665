//! The errors of this service: problem details (RFC 9457) with a stable `code`.

use std::time::Duration;

use axum::{
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde_json::json;

/// The default delay before a client should retry.
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Problem {
    status: StatusCode,
    code: &'static str,
    title: &'static str,
    detail: String,
    retry_after: Option<Duration>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Problem {
    fn new(status: StatusCode, code: &'static str, title: &'static str, detail: impl Into<String>) -> Problem {
        Problem { status, code, title, detail: detail.into(), retry_after: None, headers: Vec::new() }
    }

    fn retry_after(self, wait: Duration) -> Problem {
        Problem { retry_after: Some(wait), ..self }
    }

    pub fn no_account() -> Problem {
        let detail = "send your API key: Authorization: Bearer KEY";
        let mut problem =
            Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", "The API key is missing or invalid", detail);
        problem.headers.push((header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")));
        problem
    }

    pub fn no_key() -> Problem {
        let detail = "every payment needs its own key, so that repeating the request does not pay twice; create a \
                      random key, send it as Idempotency-Key: \"…\", and use it for every repetition";
        Problem::new(StatusCode::BAD_REQUEST, "idempotency_key_missing", "Idempotency-Key is missing", detail)
    }

    pub fn bad_key(detail: &str) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "idempotency_key_invalid", "Idempotency-Key is invalid", detail)
    }

    pub fn bad_request(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "invalid_request", "The payment is invalid", detail)
    }

    pub fn not_json() -> Problem {
        let detail = "send Content-Type: application/json";
        Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", "The body must be JSON", detail)
    }

    pub fn too_large(bytes_max: usize) -> Problem {
        let detail = format!("the body may have at most {bytes_max} bytes");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", "The body is too large", detail)
    }

    pub fn not_found() -> Problem {
        let detail = "this does not exist, or it belongs to another account";
        Problem::new(StatusCode::NOT_FOUND, "not_found", "Not found", detail)
    }

    /// `headers` describe the limit, and are passed on unchanged.
    pub fn rate_limited(headers: HeaderMap) -> Problem {
        let headers = headers.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
        let detail = "the account has made too many payments; try again later";
        let problem = Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", "Too many payments", detail);
        Problem { headers, ..problem }
    }

    pub fn in_progress(retry_after: Duration) -> Problem {
        let detail = "another request with this key is still running; repeat yours with the same key to get the answer";
        Problem::new(StatusCode::CONFLICT, "in_progress", "A request with this key is running", detail)
            .retry_after(retry_after)
    }

    pub fn superseded() -> Problem {
        let detail = "a newer request took over this key, because this one took too long; ask again with the same key";
        Problem::new(StatusCode::CONFLICT, "in_progress", "A newer request took over", detail).retry_after(RETRY_AFTER)
    }

    pub fn other_request() -> Problem {
        let detail = "this key was used for another request; a new payment needs a new key";
        Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "fingerprint_mismatch",
            "Idempotency-Key is already used",
            detail,
        )
    }

    /// This request has not paid, but an earlier one with the same key may have.
    pub fn unavailable() -> Problem {
        let detail = "this request did not pay; ask again with the same key";
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", "Temporarily unavailable", detail)
            .retry_after(RETRY_AFTER)
    }

    /// No request with this key has paid, and none that is running will.
    pub fn bank_offline() -> Problem {
        let detail = "the recipient's bank does not answer; nothing was paid with this key; try again, with the same \
                      key or another";
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "bank_offline", "The bank does not answer", detail)
            .retry_after(RETRY_AFTER)
    }

    /// This request may have paid.
    pub fn outcome_unknown() -> Problem {
        let detail = "this request may have paid; ask again with the same key, which never pays twice";
        Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome_unknown", "The outcome is not known yet", detail)
            .retry_after(RETRY_AFTER)
    }

    pub fn internal() -> Problem {
        let detail = "the service has a problem; ask again later with the same key";
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "Internal error", detail)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Problem { status, code, title, detail, retry_after, headers } = self;
        let mut headers = HeaderMap::from_iter(headers);
        let mut body = json!({
            "type": "about:blank", "title": title, "status": status.as_u16(), "code": code, "detail": detail
        });
        if let Some(wait) = retry_after {
            let wait_ms = wait.as_millis() as u64;
            body["retry_after_ms"] = wait_ms.into();
            // Whole seconds, rounded up, so that waiting this long is always enough.
            headers.insert(header::RETRY_AFTER, HeaderValue::from(wait_ms.div_ceil(1000).max(1)));
        }
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        (status, headers, body.to_string()).into_response()
    }
}
