//! Authenticates console users. A user needs a configured API token with the permission `cluster` or `support`, which
//! is kept in a cookie.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, State},
    http::{
        HeaderValue, StatusCode,
        header::{AUTHORIZATION, SET_COOKIE},
        request::Parts,
    },
    response::{IntoResponse, Redirect, Response},
};
use maud::Markup;
use onceward_core::limits::Policy;
use onceward_http::{
    audit,
    auth::{AccessRequirement, Caller},
    call::request_context,
    problem::{Code, Problem},
};
use onceward_settings::Permission;

use super::{Console, pages, pages::ErrorPage};
use crate::page::{self, Form, NavLink, PageLayout};

const COOKIE_NAME: &str = "onceward-console";

pub struct ConsoleSession {
    caller: Caller,
    /// Whether the user has signed in with a token. It is false for a local browser on a node without configured
    /// tokens.
    has_token: bool,
}

impl ConsoleSession {
    /// Checks that the session has the access that the equivalent API operation requires.
    pub fn authorize(&self, access: impl Into<AccessRequirement>) -> Result<Caller, Problem> {
        self.caller.check_access(access.into())?;
        Ok(self.caller.clone())
    }

    pub fn has_permission(&self, permission: Permission) -> bool {
        self.caller.check_access(AccessRequirement::Unbound(permission)).is_ok()
    }

    pub fn may_reset(&self, policy: &Policy) -> bool {
        self.has_permission(Permission::Policies)
            || (self.has_permission(Permission::Support) && policy.spec.kind.is_rate())
    }

    pub fn may_ban(&self, policy: &Policy) -> bool {
        self.has_permission(Permission::Policies) && policy.spec.kind.is_rate() && !policy.spec.is_shadow
    }

    /// Like [`ConsoleSession::if_permitted`], for a section of a customer's page, which the permission `support` may
    /// also see.
    pub async fn if_permitted_or_support<T>(&self, permission: Permission, read: impl Future<Output = T>) -> Option<T> {
        self.if_permitted(if self.has_permission(permission) { permission } else { Permission::Support }, read).await
    }

    /// Runs `read` only if the session has the permission, and otherwise returns `None`.
    pub async fn if_permitted<T>(&self, permission: Permission, read: impl Future<Output = T>) -> Option<T> {
        if self.has_permission(permission) { Some(read.await) } else { None }
    }

    pub fn render_page(&self, link: NavLink, content: Markup) -> Markup {
        self.render_subpage(link, link.name, content)
    }

    /// Renders a subpage of a navigation link. The navigation lists only the pages that the session may open.
    pub fn render_subpage(&self, link: NavLink, title: &str, content: Markup) -> Markup {
        let links: Vec<NavLink> = pages::LINKS
            .iter()
            .filter(|(_, rights)| rights.iter().any(|permission| self.has_permission(*permission)))
            .map(|(link, _)| *link)
            .chain([pages::REFERENCE])
            .collect();
        let sign_out = self.has_token.then(|| "/console/sign-out".to_owned());
        PageLayout { links: &links, current: link.name, sign_out, ..pages::base_layout(title) }
            .render_with_content(&content)
    }
}

impl FromRequestParts<Arc<Console>> for ConsoleSession {
    type Rejection = Response;

    /// Authenticates the request, and responds with the sign-in page if it has no valid token. If no tokens are
    /// configured, local clients may do everything, and that includes a local browser.
    async fn from_request_parts(parts: &mut Parts, console: &Arc<Console>) -> Result<ConsoleSession, Response> {
        let client = request_context(&parts.extensions).client;
        let mut headers = parts.headers.clone();
        let token = page::cookie(&parts.headers, COOKIE_NAME).and_then(bearer_header);
        let has_token = token.is_some();
        if let Some(token) = token {
            headers.insert(AUTHORIZATION, token);
        }
        let caller = match console.api.frontend.authenticator.identify(&headers, client) {
            Ok(caller) => {
                let access = caller.check_access(AccessRequirement::Either(Permission::Cluster, Permission::Support));
                audit::set_caller(&caller, access.is_ok()).await;
                access.map(|()| caller)
            }
            Err(problem) => Err(problem),
        };
        match caller {
            Ok(caller) => Ok(ConsoleSession { caller, has_token }),
            Err(problem) if problem.code == Code::Unauthorized && !has_token => Err(sign_in_page_response(None)),
            Err(problem) => Err(sign_in_page_response(Some(&problem))),
        }
    }
}

fn bearer_header(token: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(format!("Bearer {token}").as_bytes()).ok()
}

fn sign_in_page_response(why: Option<&Problem>) -> Response {
    let status = why.map_or(StatusCode::UNAUTHORIZED, |problem| problem.status);
    (status, pages::base_layout("Sign in").render_with_content(&pages::render_sign_in_page(why))).into_response()
}

/// Stores the entered token in the cookie. It is validated when the next page loads.
pub async fn handle_sign_in(State(console): State<Arc<Console>>, form: Form) -> Result<Response, ErrorPage> {
    set_cookie_and_redirect(&console, form.first_value("token").trim())
}

pub async fn handle_sign_out(State(console): State<Arc<Console>>) -> Result<Response, ErrorPage> {
    set_cookie_and_redirect(&console, "")
}

fn set_cookie_and_redirect(console: &Console, token: &str) -> Result<Response, ErrorPage> {
    let cookie = page::set_cookie_header(&console.api, "/console", COOKIE_NAME, token)?;
    Ok(([(SET_COOKIE, cookie)], Redirect::to("/console")).into_response())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;

    use super::*;

    #[test]
    fn session_cookie_is_converted_to_a_bearer_token() {
        let mut headers = HeaderMap::new();
        headers.insert("cookie", HeaderValue::from_static("a=b; onceward-console=secret; c=d"));
        let token = page::cookie(&headers, COOKIE_NAME).and_then(bearer_header);
        assert_eq!(token, Some(HeaderValue::from_static("Bearer secret")));
        headers.insert("cookie", HeaderValue::from_static("onceward-console="));
        assert_eq!(page::cookie(&headers, COOKIE_NAME), None);
    }
}
