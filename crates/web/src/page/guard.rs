//! The processing that all requests for pages share: the defence against other sites, and the headers of responses.

use axum::{
    extract::Request,
    http::{
        HeaderValue, Method, StatusCode,
        header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS},
    },
    middleware::Next,
    response::{IntoResponse, Response},
};
use onceward_http::{
    auth,
    problem::{Code, Problem},
};

/// The header with which `forms.js` submits a form.
const FROM_SCRIPT: &str = "onceward-form";

/// Middleware for the pages that no site may frame.
pub async fn unframed(request: Request, next: Next) -> Response {
    with_policy("frame-ancestors 'none'", request, next).await
}

/// Rejects cross-site requests other than GET, and adds security headers. The content security policy allows only
/// content from the node itself, and ends with `directives`.
pub async fn with_policy(directives: &str, request: Request, next: Next) -> Response {
    let is_foreign = request.method() != Method::GET && auth::cross_site_header(request.headers()).is_some();
    let is_from_script = request.headers().contains_key(FROM_SCRIPT);
    let mut response = match is_foreign {
        true => Problem::new(Code::Forbidden, "the request came from a page of another site").into_response(),
        false => next.run(request).await,
    };
    // A script can't read where a redirect leads without loading that page.
    if is_from_script && response.status() == StatusCode::SEE_OTHER {
        *response.status_mut() = StatusCode::NO_CONTENT;
    }
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; form-action 'self'; \
         base-uri 'none'; {directives}"
    );
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, policy.try_into().expect("the settings have only plain origins"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
