//! Lets the pages of `portal.origins` call the webhook API from a browser, with a portal token and no other.

use axum::{
    http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header},
    response::{IntoResponse, Response},
};

use crate::{
    FrontendState, auth,
    problem::{Code, Problem},
};

/// Returns the origin of the page that has sent a request, if it is a listed one.
pub(crate) fn listed_origin(frontend: &FrontendState, headers: &HeaderMap) -> Option<HeaderValue> {
    let is_listed = |origin: &&HeaderValue| frontend.portal.origins.0.iter().any(|listed| listed == *origin);
    headers.get(header::ORIGIN).filter(is_listed).filter(|_| auth::cross_site_header(headers).is_some()).cloned()
}

/// Responds to a request from a listed origin, unless it may go on to its handler.
///
/// A preflight doesn't say which token follows. So a request with another token arrives too, and must have no effect.
pub(crate) fn intercept<B>(frontend: &FrontendState, request: &Request<B>) -> Option<Response> {
    let headers = request.headers();
    if request.method() == Method::OPTIONS {
        let wanted = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();
        let allowed = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, PUT, PATCH, DELETE")),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.unwrap_or(HeaderValue::from_static("authorization"))),
            (header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600")),
        ];
        return Some((StatusCode::NO_CONTENT, allowed).into_response());
    }
    let has_portal_token = auth::portal_token(headers).is_some_and(|token| !frontend.authenticator.has_token(token));
    let refusal = || Problem::new(Code::Forbidden, "a page may call the API only with a portal token").into_response();
    (!has_portal_token).then(refusal)
}

/// Lets the page read a response.
pub(crate) fn allow(headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    headers.append(header::VARY, HeaderValue::from_static("origin"));
}
