//! A part of a page that htmx reloads from the page's own address.

use std::convert::Infallible;

use axum::{extract::FromRequestParts, http::request::Parts};
use maud::{Markup, html};

/// An extractor that tells a request for the part from one for the whole page.
pub struct LivePart {
    address: String,
    pub is_requested: bool,
}

impl<S: Send + Sync> FromRequestParts<S> for LivePart {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<LivePart, Infallible> {
        let address = parts.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
        Ok(LivePart { address, is_requested: is_for_part(parts) })
    }
}

impl LivePart {
    pub fn wrap(&self, content: &Markup) -> Markup {
        auto_refreshing(&self.address, content)
    }
}

/// Returns whether htmx has sent this request.
pub fn is_for_part(request: &Parts) -> bool {
    request.headers.contains_key("hx-request")
}

/// Wraps a part that htmx reloads from `address` every two seconds.
pub fn auto_refreshing(address: &str, content: &Markup) -> Markup {
    html! { div hx-get=(address) hx-trigger="every 2s" { (content) } }
}
