//! Authenticates console users. A user needs a configured API token with the permission `cluster` or `support`, which
//! is kept in a cookie.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, Request, State},
    http::{HeaderValue, StatusCode, header::AUTHORIZATION, request::Parts},
    response::{IntoResponse, Response},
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
use crate::page::{
    Form, NavLink, PageLayout,
    sign_in::{TokenCookie, requested_page},
};

const COOKIE: TokenCookie = TokenCookie { name: "onceward-console", root: "/console", is_partitioned: false };
/// The largest sign-in form, which has a token and the address of a page.
const FORM_BYTES_MAX: usize = 64 << 10;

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

    /// Returns whether the session may open a customer's page, of which each of these permissions shows a section.
    pub fn sees_customers(&self) -> bool {
        let permissions = [Permission::Limits, Permission::Keys, Permission::Webhooks, Permission::Support];
        permissions.into_iter().any(|permission| self.has_permission(permission))
    }

    pub fn sees_bans(&self) -> bool {
        self.has_permission(Permission::Policies) || self.has_permission(Permission::Support)
    }

    /// Checks that the session may use the form of a policy, which shows the policy too.
    pub fn authorize_policy_form(&self) -> Result<Caller, Problem> {
        self.authorize(AccessRequirement::Unbound(Permission::Policies))?;
        self.authorize(Permission::Limits)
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
        let (token, page) = (COOKIE.read(&parts.headers), requested_page(parts));
        match authenticate(console, parts, token).await {
            Ok(caller) => Ok(ConsoleSession { caller, has_token: token.is_some() }),
            Err(problem) if problem.code == Code::Unauthorized && page.is_none() => {
                let why = if token.is_some() { &problem.detail } else { "you are signed out" };
                let detail = format!("{why}. Sign in again in another tab, and then go on here");
                Err(sign_in_page_response(Some(&Problem { detail, ..problem }), ""))
            }
            Err(problem) => {
                let is_expected = problem.code == Code::Unauthorized && token.is_none();
                Err(sign_in_page_response((!is_expected).then_some(&problem), page.unwrap_or_default()))
            }
        }
    }
}

/// Identifies the caller who has this token, and checks that they may use the console.
async fn authenticate(console: &Console, request: &Parts, token: Option<&str>) -> Result<Caller, Problem> {
    let mut headers = request.headers.clone();
    headers.extend(token.and_then(bearer_header).map(|token| (AUTHORIZATION, token)));
    let caller =
        console.services.frontend.authenticator.identify(&headers, request_context(&request.extensions).client)?;
    let access = caller.check_access(AccessRequirement::Either(Permission::Cluster, Permission::Support));
    audit::set_caller(&caller, access.is_ok()).await;
    access.map(|()| caller)
}

fn bearer_header(token: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(format!("Bearer {token}").as_bytes()).ok()
}

/// Responds with the sign-in page, which leads to the page `next`.
fn sign_in_page_response(why: Option<&Problem>, next: &str) -> Response {
    let status = why.map_or(StatusCode::UNAUTHORIZED, |problem| problem.status);
    (status, pages::base_layout("Sign in").render_with_content(&pages::render_sign_in_page(why, next))).into_response()
}

/// Stores the entered token in the cookie, if it opens the console.
pub async fn handle_sign_in(State(console): State<Arc<Console>>, request: Request) -> Result<Response, ErrorPage> {
    let (parts, body) = request.into_parts();
    let form = Form::read(Request::from_parts(parts.clone(), body), FORM_BYTES_MAX).await?;
    let (token, next) = (form.first_value("token").trim(), form.first_value("next"));
    let caller = authenticate(&console, &parts, Some(token)).await;
    let stored = caller.and_then(|_| COOKIE.store_and_redirect(&console.services, token, next));
    Ok(stored.unwrap_or_else(|problem| sign_in_page_response(Some(&problem), next)))
}

pub async fn handle_sign_out(State(console): State<Arc<Console>>, parts: Parts) -> Result<Response, ErrorPage> {
    // This names the caller in the audit log. One whose token has expired signs out too.
    let _ = authenticate(&console, &parts, COOKIE.read(&parts.headers)).await;
    Ok(COOKIE.store_and_redirect(&console.services, "", "")?)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;

    use super::*;

    #[test]
    fn session_cookie_is_converted_to_a_bearer_token() {
        let mut headers = HeaderMap::new();
        headers.insert("cookie", HeaderValue::from_static("a=b; onceward-console=secret; c=d"));
        let token = COOKIE.read(&headers).and_then(bearer_header);
        assert_eq!(token, Some(HeaderValue::from_static("Bearer secret")));
        headers.insert("cookie", HeaderValue::from_static("onceward-console="));
        assert_eq!(COOKIE.read(&headers), None);
    }
}
