//! Authenticates portal users: the token in the browser's cookie determines the application.
//!
//! All tabs of a browser share the cookie, so another link may have replaced it since a page was shown. Therefore a URL
//! that changes something includes its application's id, unless it has the id of an endpoint.

use axum::{
    extract::{FromRequestParts, State},
    http::{StatusCode, Uri, header::SET_COOKIE, request::Parts},
    response::{IntoResponse, Redirect, Response},
};
use onceward_api::{App, webhooks::request::submit_action};
use onceward_core::webhooks::{AppRef, AppView, EventTypeSpec, PortalTokenId, WebhookAction};
use onceward_http::{
    audit,
    auth::{Caller, customer},
    call::{Deadline, request_context},
    problem::{Code, Problem},
};
use url::form_urlencoded;

use super::{
    pages,
    pages::{ErrorPage, render_page},
    usage,
};
use crate::{page, page::Form};

const COOKIE_NAME: &str = "onceward-portal";

pub struct PortalSession {
    pub app: AppView,
    /// Whether the navigation includes the *Usage* page.
    pub shows_usage: bool,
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

impl FromRequestParts<App> for PortalSession {
    type Rejection = Response;

    /// Authenticates the request, and responds with the sign-in page if it has no valid token.
    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<PortalSession, Response> {
        let Some(text) = page::cookie(&parts.headers, COOKIE_NAME).map(str::to_owned) else {
            return Err(sign_in_page_response(None));
        };
        let context = request_context(&parts.extensions);
        let recognised = match Deadline::from_headers(&context, &parts.headers) {
            Ok(Deadline(deadline)) => customer::authenticate(&app.frontend, &text, context.client, deadline).await,
            Err(problem) => Err(problem),
        };
        match recognised {
            Ok((token, view)) => {
                // The fragments that htmx loads have no navigation, so skip this lookup for them.
                let shows_usage = !parts.headers.contains_key("hx-request") && usage::has_usage_page(app).await;
                let session = PortalSession {
                    app: view.app.clone(),
                    shows_usage,
                    token,
                    caller: Caller::from_portal_token(token, view),
                };
                audit::set_caller(&session.caller, true).await;
                session.check_url_scope(&parts.uri).map_err(|problem| ErrorPage(problem).into_response())?;
                Ok(session)
            }
            Err(problem) if problem.code == Code::Unauthorized => Err(sign_in_page_response(Some(
                "This link is no longer valid. Open the page again from where you found the link.",
            ))),
            Err(problem) => Err(ErrorPage(problem).into_response()),
        }
    }
}

fn sign_in_page_response(why: Option<&str>) -> Response {
    (StatusCode::UNAUTHORIZED, render_page(None, "Sign in", pages::render_sign_in_page(why))).into_response()
}

/// Stores the token in the cookie, and redirects to the portal.
pub fn set_cookie_and_redirect(app: &App, token: &str) -> Result<Response, Problem> {
    Ok(([(SET_COOKIE, page::set_cookie_header(app, "/portal", COOKIE_NAME, token)?)], Redirect::to("/portal"))
        .into_response())
}

/// Signs in with the token from a portal link.
pub async fn handle_sign_in(
    State(app): State<App>,
    Deadline(deadline): Deadline,
    client: ClientIp,
    form: Form,
) -> Result<Response, Response> {
    let text = form.first_value("token").trim();
    match customer::authenticate(&app.frontend, text, client.0, deadline).await {
        Ok(_) => set_cookie_and_redirect(&app, text).map_err(|problem| ErrorPage(problem).into_response()),
        Err(problem) if problem.code == Code::Unauthorized => {
            Err(sign_in_page_response(Some("This link is not valid.")))
        }
        Err(problem) => Err(ErrorPage(problem).into_response()),
    }
}

/// Signs out, and revokes the token.
pub async fn handle_sign_out(
    State(app): State<App>,
    session: PortalSession,
    Deadline(deadline): Deadline,
) -> Result<Response, ErrorPage> {
    submit_action::<()>(&app, WebhookAction::DeletePortalToken { token: session.token }, None, deadline).await?;
    Ok(set_cookie_and_redirect(&app, "")?)
}

/// An extractor for the client's IP address.
pub struct ClientIp(std::net::IpAddr);

impl FromRequestParts<App> for ClientIp {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &App) -> Result<ClientIp, Problem> {
        Ok(ClientIp(request_context(&parts.extensions).client))
    }
}
