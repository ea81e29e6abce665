//! The gate's own errors, written so that the clients of somebody else's API can read them.

use axum::{
    http::{HeaderMap, HeaderValue, Request, StatusCode, Version, header::CONTENT_TYPE},
    response::Response,
};
use onceward_core::gates::{RefusalTemplate, RefusalValues};
use onceward_http::problem::{Code, Problem, ProblemMembers, retry_after_seconds};
use serde::Serialize;

/// The SDKs of Stripe and OpenAI obey these headers, whatever the status is.
const SHOULD_RETRY: [&str; 2] = ["stripe-should-retry", "x-should-retry"];
/// With a longer `Retry-After`, an SDK would retry too early or block its caller.
const SDK_WAIT_MS_MAX: u64 = 60_000;

const NO_GRPC: &str = "a gate does not pass gRPC on; put Envoy before the service and let it ask Onceward for limits";
const GRPC_UNIMPLEMENTED: u16 = 12;

#[derive(Serialize)]
struct Refusal<'p> {
    #[serde(flatten)]
    problem: ProblemMembers<'p>,
    /// Those SDKs, and many that follow them, read only this member.
    error: SdkError<'p>,
}

#[derive(Serialize)]
struct SdkError<'p> {
    message: &'p str,
    #[serde(rename = "type")]
    kind: &'static str,
    code: &'static str,
}

/// Responds like [`respond`], but a 429 has the body of the gate's template, if there is one.
pub fn respond_as(template: Option<&RefusalTemplate>, problem: Problem) -> Response {
    let body = template.filter(|_| problem.code == Code::RateLimited).map(|template| {
        template.render(RefusalValues {
            policy: problem.limit.as_ref().map(|limit| limit.0.as_str()),
            limit: problem.limit.as_ref().map(|limit| limit.1),
            reason: problem.reason,
            detail: &problem.detail,
            retry_after: problem.retry_after_ms.map(retry_after_seconds),
            retry_after_ms: problem.retry_after_ms,
        })
    });
    let mut response = respond(problem);
    if let Some(body) = body {
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        *response.body_mut() = body.into();
    }
    response
}

pub fn respond(problem: Problem) -> Response {
    let kind = match problem.code {
        Code::RateLimited => "rate_limit_error",
        Code::Unauthorized => "authentication_error",
        Code::InProgress | Code::Indeterminate | Code::FingerprintMismatch | Code::AnswerNotKept => "idempotency_error",
        Code::Unavailable | Code::OutcomeUnknown => "api_error",
        _ => "invalid_request_error",
    };
    let error = SdkError { message: &problem.detail, kind, code: problem.code.as_str() };
    let mut response = problem.respond_with(&Refusal { problem: problem.members(), error });
    let should_retry = match problem.code {
        // By themselves, they retry every 409.
        Code::Indeterminate | Code::AnswerNotKept => Some(false),
        Code::RateLimited => Some(problem.retry_after_ms.is_some_and(|wait_ms| wait_ms <= SDK_WAIT_MS_MAX)),
        _ => None,
    };
    if let Some(should_retry) = should_retry {
        for name in SHOULD_RETRY {
            response.headers_mut().insert(name, HeaderValue::from_static(if should_retry { "true" } else { "false" }));
        }
    }
    response.extensions_mut().insert(problem);
    response
}

/// The response to a request in a protocol that gates don't pass on: gRPC, and anything else over HTTP/2.
pub fn of_protocol<B>(request: &Request<B>) -> Option<Response> {
    let is_http2 = request.version() == Version::HTTP_2;
    if !is_grpc(request.headers()) {
        let status = StatusCode::HTTP_VERSION_NOT_SUPPORTED;
        return is_http2.then(|| respond(Problem::invalid("a gate speaks HTTP/1.1, not HTTP/2").with_status(status)));
    }
    let problem = Problem::invalid(NO_GRPC).with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE);
    let mut response = if is_http2 {
        // gRPC has its errors in a 200 without a body.
        let mut response = Response::default();
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response.extensions_mut().insert(problem);
        response
    } else {
        respond(problem)
    };
    response.headers_mut().insert("grpc-status", HeaderValue::from(GRPC_UNIMPLEMENTED));
    response.headers_mut().insert("grpc-message", HeaderValue::from_static(NO_GRPC));
    Some(response)
}

/// gRPC-Web is ordinary HTTP.
fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}
