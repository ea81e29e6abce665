//! The portal's HTML templates, with a file for each page. Nothing here reads or changes the cluster's state.

pub mod endpoint;
pub mod endpoint_form;
mod endpoint_options;
pub mod endpoints;
pub mod event_types;
pub mod messages;
pub mod usage;

use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use onceward_core::webhooks::EndpointId;
use onceward_http::problem::Problem;

use super::{
    frame::{self, PlainPage},
    session::PortalSession,
};
use crate::page::{
    NavLink, PageLayout, icon,
    ui::{self, Tone},
};

const ENDPOINTS: NavLink = NavLink { group: "", address: "/portal", name: "Endpoints", icon: icon::SEND };
const EVENT_TYPES: NavLink =
    NavLink { group: "", address: "/portal/event-types", name: "Event types", icon: icon::LIST };
const USAGE: NavLink = NavLink { group: "", address: "/portal/usage", name: "Usage", icon: icon::GAUGE };

/// An error that is rendered as an HTML page.
pub struct ErrorPage(pub Problem);

impl From<Problem> for ErrorPage {
    fn from(problem: Problem) -> ErrorPage {
        ErrorPage(problem)
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        let content = ui::error_page(&self.0, "/portal", "Back to endpoints");
        PlainPage { status: self.0.status, title: "Error", content }.into_response()
    }
}

pub fn endpoint_path(endpoint: EndpointId, query: &str) -> String {
    format!("/portal/endpoint/{endpoint}{query}")
}

pub fn render_page(session: &PortalSession, title: &str, content: Markup) -> Markup {
    let brand = &session.frontend.portal;
    let links: &[NavLink] =
        if session.shows_usage { &[ENDPOINTS, EVENT_TYPES, USAGE] } else { &[ENDPOINTS, EVENT_TYPES] };
    let base = frame::layout(brand, &session.app.spec.name, title);
    let exit_text = brand.name.as_ref().map_or("Back".to_owned(), |name| format!("Back to {name}"));
    // The page around a frame has its own ways out.
    let layout = PageLayout {
        links,
        current: if links.iter().any(|link| link.name == title) { title } else { ENDPOINTS.name },
        sign_out: (!session.is_framed).then(|| session.scoped_url("/portal/sign-out")),
        exit: brand.back_url.as_deref().filter(|_| !session.is_framed).map(|address| (address, exit_text)),
        head: html! { (base.head) meta name="app" content=(session.app.id); },
        ..base
    };
    layout.render_with_content(&content)
}

pub fn render_sign_in_page(why: Option<&str>, next: &str) -> Markup {
    html! {
        h1 { "Sign in" }
        @if let Some(why) = why { div role="alert" { (ui::notice(Tone::Bad, why)) } }
        p.quiet { "This page opens by a link from the service whose webhooks you get. If you have a code instead, enter it here." }
        form method="post" action="/portal/session" {
            (ui::hidden_field("next", next))
            div.field {
                label for="token" { "Code" }
                input #token name="token" required autocomplete="off" spellcheck="false";
            }
            button.primary { "Sign in" }
        }
    }
}
