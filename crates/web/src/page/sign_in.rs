//! What the sign-ins of the console and the portal share: the cookie with the token, and the page that was asked for.

use axum::{
    http::{
        HeaderMap, HeaderValue, Method,
        header::{COOKIE, SET_COOKIE},
        request::Parts,
    },
    response::{IntoResponse, Redirect, Response},
};
use onceward_http::problem::Problem;
use onceward_services::Services;

/// The `HttpOnly` session cookie that holds a token.
pub struct TokenCookie {
    pub name: &'static str,
    /// The base path of the pages: `/portal` or `/console`.
    pub root: &'static str,
    /// Whether it works in a frame on another site. The browser then keeps a separate one for each such site, which it
    /// allows even if it blocks third-party cookies.
    pub is_partitioned: bool,
}

impl TokenCookie {
    /// Returns the token, or `None` if the cookie is missing or empty.
    pub fn read<'h>(&self, headers: &'h HeaderMap) -> Option<&'h str> {
        let pairs = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
        let mut pairs = pairs.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
        pairs.find(|(found, _)| *found == self.name).map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    /// Stores a token, or removes the cookie if that is empty. Redirects to `next` if that is one of these pages, and
    /// otherwise to the first.
    pub fn store_and_redirect(&self, services: &Services, token: &str, next: &str) -> Result<Response, Problem> {
        let TokenCookie { name, root, is_partitioned } = *self;
        let is_https = services.frontend.settings.tls.cert.is_some()
            || services.webhooks.portal_url.as_ref().is_some_and(|url| url.starts_with("https:"));
        let scope = match (is_partitioned, is_https) {
            (true, _) => "SameSite=None; Secure; Partitioned",
            (false, true) => "SameSite=Lax; Secure",
            (false, false) => "SameSite=Lax",
        };
        let age = if token.is_empty() { "; Max-Age=0" } else { "" };
        let cookie = HeaderValue::try_from(format!("{name}={token}; Path={root}; HttpOnly; {scope}{age}"));
        let cookie = cookie.ok().filter(|_| token.is_ascii() && !token.contains([';', ',', ' '])).ok_or_else(|| {
            Problem::invalid(
                "browsers can't keep this token: it has a space, a comma, a semicolon or letters beyond ASCII",
            )
        })?;
        Ok(([(SET_COOKIE, cookie)], Redirect::to(if is_page_below(root, next) { next } else { root })).into_response())
    }
}

/// Returns whether an address from a form is one of the pages below `root`, and fits into a redirect.
pub fn is_page_below(root: &str, address: &str) -> bool {
    address.strip_prefix(root).is_some_and(|rest| rest.starts_with(['/', '?']))
        && address.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Returns the address of the page that a request opens, or `None` if it comes from a form or a live part of a page.
pub fn requested_page(request: &Parts) -> Option<&str> {
    let is_page = request.method == Method::GET && !super::live::is_for_part(request);
    Some(request.uri.path_and_query().filter(|_| is_page)?.as_str())
}
