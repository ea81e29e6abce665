//! The code that the web UIs share: the [portal](crate::portal) for customers and the [console](crate::console) for
//! operators.
//!
//! All assets of a page come from the node that serves it. The pages work without JavaScript, and htmx keeps lists up
//! to date.

pub mod duration;
mod form;
pub mod history;
pub mod icon;
pub mod json;
mod layout;
pub mod text;
pub mod ui;
pub mod usage;

use axum::{
    extract::Request,
    http::{
        HeaderMap, HeaderValue, Method,
        header::{
            CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, COOKIE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
        },
    },
    middleware::Next,
    response::{IntoResponse, Response},
};
pub use form::{Form, query_string};
pub use json::render_pretty_json;
pub use layout::{NavLink, PageLayout};
use onceward_api::App;
use onceward_http::{
    auth,
    call::PathSegments,
    problem::{Code, Problem},
};

const STYLE: &str = concat!("style-", env!("CARGO_PKG_VERSION"), ".css");
const HTMX: &str = "htmx-2.0.11.js";
const LIVE: &str = concat!("live-", env!("CARGO_PKG_VERSION"), ".js");
pub const PORTAL: &str = concat!("portal-", env!("CARGO_PKG_VERSION"), ".js");
pub const CONSOLE: &str = concat!("console-", env!("CARGO_PKG_VERSION"), ".js");
pub const PLOT: &str = "uplot-1.6.32.js";
pub const PLOT_STYLE: &str = "uplot-1.6.32.css";
pub const VIEWER: &str = "swagger-ui-5.36.0.js";
pub const VIEWER_STYLE: &str = "swagger-ui-5.36.0.css";
pub const REFERENCE: &str = concat!("reference-", env!("CARGO_PKG_VERSION"), ".js");
pub const REFERENCE_STYLE: &str = concat!("reference-", env!("CARGO_PKG_VERSION"), ".css");

/// Middleware that rejects cross-site requests other than GET, and adds security headers. The CSP allows only content
/// from the node itself.
pub async fn security_middleware(request: Request, next: Next) -> Response {
    const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                          form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
    let is_foreign = request.method() != Method::GET && auth::cross_site_header(request.headers()).is_some();
    let mut response = match is_foreign {
        true => Problem::new(Code::Forbidden, "the request came from a page of another site").into_response(),
        false => next.run(request).await,
    };
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(CSP));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Serves a static asset. The file names contain a version, so browsers may cache them.
pub async fn serve_asset(PathSegments(file): PathSegments<String>) -> Result<Response, Problem> {
    let (kind, text) = match file.as_str() {
        STYLE => ("text/css", include_str!("../../assets/style.css")),
        HTMX => ("text/javascript", include_str!("../../assets/htmx-2.0.11.min.js")),
        LIVE => ("text/javascript", include_str!("../../assets/live.js")),
        PORTAL => ("text/javascript", include_str!("../../assets/portal.js")),
        CONSOLE => ("text/javascript", include_str!("../../assets/console.js")),
        PLOT => ("text/javascript", include_str!("../../assets/uplot-1.6.32.min.js")),
        PLOT_STYLE => ("text/css", include_str!("../../assets/uplot-1.6.32.min.css")),
        VIEWER => ("text/javascript", include_str!("../../assets/swagger-ui-5.36.0.min.js")),
        VIEWER_STYLE => ("text/css", include_str!("../../assets/swagger-ui-5.36.0.min.css")),
        REFERENCE => ("text/javascript", include_str!("../../assets/reference.js")),
        REFERENCE_STYLE => ("text/css", include_str!("../../assets/reference.css")),
        _ => return Err(Problem::not_found("there is no such file")),
    };
    let headers = [(CONTENT_TYPE, kind), (CACHE_CONTROL, "max-age=86400"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    Ok((headers, text).into_response())
}

/// Returns the value of a cookie, or `None` if it is missing or empty.
pub fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let pairs = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = pairs.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(found, _)| *found == name).map(|(_, value)| value).filter(|value| !value.is_empty())
}

/// Builds a `Set-Cookie` value that stores a token in an `HttpOnly` session cookie. An empty value removes the cookie.
pub fn set_cookie_header(app: &App, root: &str, name: &str, value: &str) -> Result<HeaderValue, Problem> {
    let is_https = app.frontend.settings.tls.cert.is_some()
        || app.webhooks.portal_url.as_ref().is_some_and(|url| url.starts_with("https:"));
    let secure = if is_https { "; Secure" } else { "" };
    let age = if value.is_empty() { "; Max-Age=0" } else { "" };
    let cookie = format!("{name}={value}; Path={root}; HttpOnly; SameSite=Lax{secure}{age}");
    let fits = !value.contains([';', ',', ' ']);
    let cookie = HeaderValue::from_bytes(cookie.as_bytes()).ok().filter(|_| fits);
    cookie.ok_or_else(|| {
        Problem::invalid("browsers can't keep this token: it has a space, a comma, a semicolon or letters beyond ASCII")
    })
}
