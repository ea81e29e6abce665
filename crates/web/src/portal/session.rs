//! Authenticates portal users: the token in the browser's cookie determines the application.
//!
//! All tabs of a browser share the cookie, so another link may have replaced it since a page was shown. Therefore a URL
//! that changes something includes its application's id, unless it has the id of an endpoint.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, State},
    http::{StatusCode, Uri, request::Parts},
    response::{IntoResponse, Response},
};
use onceward_core::webhooks::{AppRef, AppView, EventTypeSpec, PortalTokenId, WebhookAction};
use onceward_http::{
    FrontendState, audit,
    auth::{Caller, customer},
    call::{Deadline, request_context},
    problem::{Code, Problem},
};
use onceward_services::{Services, webhooks::request::submit_action};
use url::form_urlencoded;

use super::{
    frame::PlainPage,
    pages::{self, ErrorPage},
    usage,
};
use crate::page::{
    Form,
    live::is_for_part,
    sign_in::{TokenCookie, requested_page},
};

const EXPIRED: &str = "This link is no longer valid. Open the page again from where you found the link.";
const NOT_KEPT: &str = "This browser keeps no sign-in inside the page of another site. Update it, or allow this site's \
                        cookies.";

fn cookie(services: &Services) -> TokenCookie {
    let is_partitioned = !services.frontend.portal.origins.0.is_empty();
    // With one name for both kinds, a browser would send the tokens of two accounts.
    let name = if is_partitioned { "onceward-portal-partitioned" } else { "onceward-portal" };
    TokenCookie { name, root: "/portal", is_partitioned }
}

pub struct PortalSession {
    pub app: AppView,
    /// Whether the navigation includes the *Usage* page.
    pub shows_usage: bool,
    /// Whether the page is inside a frame.
    pub is_framed: bool,
    pub frontend: Arc<FrontendState>,
    token: PortalTokenId,
    caller: Caller,
}

impl PortalSession {
    pub fn app_ref(&self) -> AppRef {
        AppRef::Id(self.app.id)
    }

    /// Returns a URL for this path that works only while the current application is signed in.
    pub fn scoped_url(&self, path: &str) -> String {
        format!("{path}?app={}", self.app.id)
    }

    /// Rejects a URL that was made for another application.
    fn check_url_scope(&self, uri: &Uri) -> Result<(), Problem> {
        let mut parameters = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        if parameters.any(|(name, app)| name == "app" && app != self.app.id.to_string()) {
            let detail = "nothing was changed: this page belongs to one account, and the browser has opened the portal of \
                another one since. Open the link of the first account again, and then reload this page";
            return Err(Problem::new(Code::Conflict, detail));
        }
        Ok(())
    }

    pub fn may_see_event_type(&self, event_type: &EventTypeSpec) -> bool {
        self.caller.may_see_event_type(event_type)
    }
}

impl FromRequestParts<Services> for PortalSession {
    type Rejection = Response;

    /// Authenticates the request, and responds with the sign-in page if it has no valid token.
    async fn from_request_parts(parts: &mut Parts, services: &Services) -> Result<PortalSession, Response> {
        let has_header = |name: &str, value: &str| parts.headers.get(name).is_some_and(|found| found == value);
        let (is_framed, page) = (has_header("sec-fetch-dest", "iframe"), requested_page(parts));
        let Some(text) = cookie(services).read(&parts.headers) else {
            let comes_from_sign_in = is_framed && has_header("sec-fetch-site", "same-origin");
            let why = if page.is_none() { Some(EXPIRED) } else { comes_from_sign_in.then_some(NOT_KEPT) };
            return Err(sign_in_page_response(why, page.unwrap_or_default()));
        };
        let context = request_context(&parts.extensions);
        let recognised = match Deadline::from_headers(&context, &parts.headers) {
            Ok(Deadline(deadline)) => customer::authenticate(&services.frontend, text, context.client, deadline).await,
            Err(problem) => Err(problem),
        };
        match recognised {
            Ok((token, view)) => {
                // The fragments that htmx loads have no navigation, so skip this lookup for them.
                let shows_usage = !is_for_part(parts) && usage::has_usage_page(services).await;
                let session = PortalSession {
                    app: view.app.clone(),
                    shows_usage,
                    is_framed,
                    frontend: services.frontend.clone(),
                    token,
                    caller: Caller::from_portal_token(token, view),
                };
                audit::set_caller(&session.caller, true).await;
                session.check_url_scope(&parts.uri).map_err(|problem| ErrorPage(problem).into_response())?;
                Ok(session)
            }
            Err(problem) if problem.code == Code::Unauthorized => {
                Err(sign_in_page_response(Some(EXPIRED), page.unwrap_or_default()))
            }
            Err(problem) => Err(ErrorPage(problem).into_response()),
        }
    }
}

/// Responds with the sign-in page, which leads to the page `next`.
fn sign_in_page_response(why: Option<&str>, next: &str) -> Response {
    let content = pages::render_sign_in_page(why, next);
    PlainPage { status: StatusCode::UNAUTHORIZED, title: "Sign in", content }.into_response()
}

/// Stores the token in the cookie, and redirects to the portal.
pub fn set_cookie_and_redirect(services: &Services, token: &str) -> Result<Response, Problem> {
    cookie(services).store_and_redirect(services, token, "")
}

/// Signs in with the token from a portal link.
pub async fn handle_sign_in(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    client: ClientIp,
    form: Form,
) -> Result<Response, Response> {
    // People paste the whole link as a code.
    let text = form.first_value("token").rsplit('#').next().unwrap_or_default().trim();
    let next = form.first_value("next");
    match customer::authenticate(&services.frontend, text, client.0, deadline).await {
        Ok((token, view)) => {
            // Another frame may replace the cookie before this one has followed the redirect.
            let next = match next.contains('?') || !cookie(&services).is_partitioned {
                true => next.to_owned(),
                false => format!("{}?app={}", if next.is_empty() { "/portal" } else { next }, view.app.id),
            };
            audit::set_caller(&Caller::from_portal_token(token, view), true).await;
            cookie(&services)
                .store_and_redirect(&services, text, &next)
                .map_err(|problem| ErrorPage(problem).into_response())
        }
        Err(problem) if problem.code == Code::Unauthorized => {
            Err(sign_in_page_response(Some("This link is not valid."), next))
        }
        Err(problem) => Err(ErrorPage(problem).into_response()),
    }
}

/// Signs out, and revokes the token.
pub async fn handle_sign_out(
    State(services): State<Services>,
    session: PortalSession,
    Deadline(deadline): Deadline,
) -> Result<Response, ErrorPage> {
    submit_action::<()>(&services, WebhookAction::DeletePortalToken { token: session.token }, None, deadline).await?;
    Ok(set_cookie_and_redirect(&services, "")?)
}

/// An extractor for the client's IP address.
pub struct ClientIp(std::net::IpAddr);

impl FromRequestParts<Services> for ClientIp {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Services) -> Result<ClientIp, Problem> {
        Ok(ClientIp(request_context(&parts.extensions).client))
    }
}
