//! Errors of `/api/v1` in Svix's format: `{code, detail}`, or a 422 with a list of invalid fields. A [`Problem`] is
//! rewritten just before the response is sent, so that errors raised before the handler have the same format. Calls to
//! parts of Svix's API that are not supported get an error that names the feature.

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, Uri, header},
    response::Response,
};
use serde::Serialize;
use utoipa::ToSchema;

use crate::problem::{Code, Problem, RequestPart};

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Returns whether the path belongs to the webhooks API, whose errors have Svix's format.
pub fn is_webhooks_path(path: &str) -> bool {
    path.strip_prefix("/api/v1").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Removes a trailing slash from a path of the webhooks API. Older Svix SDKs send one after the names of collections.
pub fn trim_trailing_slash(uri: &mut Uri) {
    let Some(path) = uri.path().strip_suffix('/').filter(|path| is_webhooks_path(path)) else { return };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    // This can't fail: a URI without its trailing slash is still valid.
    if let Ok(trimmed) = Uri::try_from(format!("{path}{query}")) {
        *uri = trimmed;
    }
}

/// The unsupported parts of Svix's API: a path prefix, in which `*` matches any segment, and the feature's name.
const UNSUPPORTED: [(&str, &str); 21] = [
    ("/api/v1/app/*/autoconfig", "autoconfig"),
    ("/api/v1/app/*/destination", "destinations"),
    ("/api/v1/app/*/endpoint/*/attempt-stats", "attempt-stats"),
    ("/api/v1/app/*/endpoint/*/mtls", "mTLS"),
    ("/api/v1/app/*/endpoint/*/oauth", "this call for OAuth; set the endpoint's field oauth instead"),
    ("/api/v1/app/*/endpoint/*/transformation", "transformations"),
    ("/api/v1/app/*/integration", "integrations"),
    ("/api/v1/app/*/mcp-events", "MCP events"),
    ("/api/v1/app/*/msg/bulk-expunge", "bulk-expunge"),
    ("/api/v1/app/*/msg/expunge-all-contents", "expunge-all-contents"),
    ("/api/v1/app/*/msg/precheck/active", "precheck"),
    ("/api/v1/auth/app/*/expire-all", "expire-all"),
    ("/api/v1/auth/stream", "streams"),
    ("/api/v1/auth/stream-logout", "streams"),
    ("/api/v1/auth/stream-portal-access", "streams"),
    ("/api/v1/connector", "connectors"),
    ("/api/v1/environment", "environments"),
    ("/api/v1/event-type/export", "the export of event types"),
    ("/api/v1/stats/usage", "usage statistics"),
    ("/api/v1/stream", "streams"),
    ("/ingest/api/v1", "ingest"),
];

/// Returns the error for an unsupported Svix path. The status is 404, because the SDKs would retry a 501.
pub(crate) fn unsupported_path_problem(path: &str) -> Option<Problem> {
    let begins_with = |pattern: &str| {
        let mut segments = path.split('/');
        pattern.split('/').all(|wanted| segments.next().is_some_and(|segment| wanted == "*" || wanted == segment))
    };
    let (_, name) = UNSUPPORTED.into_iter().find(|(pattern, _)| begins_with(pattern))?;
    Some(Problem::not_found(format!("this part of Svix's API is not supported: {name}")))
}

#[derive(Serialize, ToSchema)]
#[schema(as = HttpErrorOut)]
pub struct HttpErrorBody<'a> {
    /// A stable code: use it, not the texts, to decide what to do.
    code: &'static str,
    /// What is wrong and what is allowed.
    detail: &'a str,
}

#[derive(Serialize, ToSchema)]
#[schema(as = HTTPValidationError)]
pub struct ValidationErrorBody<'a> {
    /// A stable code: use it, not the texts, to decide what to do.
    code: &'static str,
    detail: Vec<InvalidPlace<'a>>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ValidationError)]
pub struct InvalidPlace<'a> {
    /// `body`, `query`, `path` or `header`, and then the path of the field.
    loc: Vec<&'a str>,
    /// What is wrong and what is allowed.
    msg: &'a str,
    /// Always `value_error`.
    #[serde(rename = "type")]
    kind: &'static str,
}

/// Rewrites a response that was built from a [`Problem`] in Svix's format. Other responses are left unchanged.
pub fn rewrite_error_response(mut response: Response) -> Response {
    let Some(problem) = response.extensions_mut().remove::<Problem>() else { return response };
    let (status, body) = serialize_error(&problem);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, JSON);
    headers.remove(header::CONTENT_LENGTH);
    *response.status_mut() = status;
    *response.body_mut() = Body::from(body);
    response
}

fn serialize_error(problem: &Problem) -> (StatusCode, Vec<u8>) {
    let code = problem.code.as_str();
    let written = match problem.part.filter(|_| is_unprocessable(problem)) {
        Some(part) => {
            let body = ValidationErrorBody { code, detail: invalid_fields(problem, part) };
            (StatusCode::UNPROCESSABLE_ENTITY, serde_json::to_vec(&body))
        }
        None => (problem.status, serde_json::to_vec(&HttpErrorBody { code, detail: &problem.detail })),
    };
    (written.0, written.1.expect("strings are JSON"))
}

fn is_unprocessable(problem: &Problem) -> bool {
    match problem.code {
        Code::InvalidRequest => problem.status == StatusCode::BAD_REQUEST,
        _ => problem.status == StatusCode::UNPROCESSABLE_ENTITY,
    }
}

fn invalid_fields(problem: &Problem, part: RequestPart) -> Vec<InvalidPlace<'_>> {
    let name = match part {
        RequestPart::Body => "body",
        RequestPart::Query => "query",
        RequestPart::Path => "path",
        RequestPart::Header => "header",
    };
    let kind = "value_error";
    if problem.errors.is_empty() {
        return vec![InvalidPlace { loc: vec![name], msg: &problem.detail, kind }];
    }
    let errors = problem.errors.iter().map(|error| {
        let loc = std::iter::once(name).chain(path_segments(&error.field)).collect();
        InvalidPlace { loc, msg: &error.message, kind }
    });
    errors.collect()
}

/// Splits a JSON path like `channels[3]` or `headers["X-A"]` into its segments. Dots and brackets within quotes are
/// part of a name.
fn path_segments(path: &str) -> impl Iterator<Item = &str> {
    let mut steps = Vec::new();
    let (mut start, mut quoted, mut escaped) = (0, false, false);
    for (at, byte) in path.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            b'.' | b'[' if !quoted => {
                steps.push(&path[start..at]);
                start = if byte == b'.' { at + 1 } else { at };
            }
            _ => {}
        }
    }
    steps.push(&path[start..]);
    steps.into_iter().filter(|step| !step.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_below_api_v1_belong_to_the_webhooks_api() {
        for path in ["/api/v1", "/api/v1/", "/api/v1/app/x"] {
            assert!(is_webhooks_path(path), "{path}");
        }
        for path in ["/", "/api", "/api/v11", "/api/v2/app", "/v1/limits/check", "/x/api/v1"] {
            assert!(!is_webhooks_path(path), "{path}");
        }
    }

    #[test]
    fn json_path_is_split_into_segments() {
        let steps = |path| path_segments(path).collect::<Vec<_>>();
        assert_eq!(steps("url"), ["url"]);
        assert_eq!(steps("channels[3]"), ["channels", "[3]"]);
        assert_eq!(steps("application.metadata[\"a.b[\\\"\"]"), ["application", "metadata", "[\"a.b[\\\"\"]"]);
        assert_eq!(steps(""), [""; 0]);
    }
}
