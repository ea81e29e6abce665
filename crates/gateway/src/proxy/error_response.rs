//! The gate's own error responses, in a form that the upstream's existing clients and SDKs understand.

use axum::{
    http::{HeaderValue, Request, StatusCode, Version, header::CONTENT_TYPE},
    response::Response,
};
use onceward_core::gates::{RefusalTemplate, RefusalValues};
use onceward_gates::request::connection::{NO_GRPC, grpc_problem, is_grpc};
use onceward_http::problem::{Code, Problem, ProblemMembers, retry_after_seconds};
use serde::Serialize;

/// The headers that tell the SDKs of Stripe and OpenAI whether to retry, regardless of the status.
const SHOULD_RETRY: [&str; 2] = ["stripe-should-retry", "x-should-retry"];
/// The longest `Retry-After` with which an SDK is told to retry. With a longer one, it would retry too early or block
/// its caller.
const SDK_WAIT_MS_MAX: u64 = 60_000;

const GRPC_UNIMPLEMENTED: u16 = 12;

#[derive(Serialize)]
struct GateErrorBody<'p> {
    #[serde(flatten)]
    problem: ProblemMembers<'p>,
    /// The only field that the SDKs of Stripe and OpenAI, and many like them, read.
    error: SdkError<'p>,
}

#[derive(Serialize)]
struct SdkError<'p> {
    message: &'p str,
    #[serde(rename = "type")]
    kind: &'static str,
    code: &'static str,
}

/// Like [`respond`], but renders the body of a 429 from the gate's template, if it has one.
pub fn respond_with_template(template: Option<&RefusalTemplate>, problem: Problem) -> Response {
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
    let mut response = problem.response_with_body(&GateErrorBody { problem: problem.common_members(), error });
    let should_retry = match problem.code {
        // By default, these SDKs retry every 409.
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

/// Returns an error response if the request uses a protocol that gates don't forward: gRPC, or anything else over
/// HTTP/2.
pub fn reject_unsupported_protocol<B>(request: &Request<B>) -> Option<Response> {
    let is_http2 = request.version() == Version::HTTP_2;
    if !is_grpc(request.headers()) {
        let status = StatusCode::HTTP_VERSION_NOT_SUPPORTED;
        return is_http2.then(|| respond(Problem::invalid("a gate speaks HTTP/1.1, not HTTP/2").with_status(status)));
    }
    let problem = grpc_problem();
    let mut response = if is_http2 {
        // gRPC reports errors in the headers of a 200 response without a body.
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
