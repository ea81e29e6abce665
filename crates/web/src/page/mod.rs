//! The code that the web UIs share: the [portal](crate::portal) for customers and the [console](crate::console) for
//! operators.
//!
//! All assets of a page come from the node that serves it. The pages work without JavaScript. With it, htmx keeps
//! lists up to date, and a form that is refused keeps its input.

mod form;
pub mod guard;
pub mod history;
pub mod icon;
pub mod json;
mod layout;
pub mod live;
pub mod sign_in;
pub mod text;
pub mod ui;
pub mod usage;

use axum::{
    http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
    response::{IntoResponse, Response},
};
pub use form::{Form, query_string, with_labels};
pub use json::render_pretty_json;
pub use layout::{NavLink, PageLayout};
use onceward_http::{call::PathSegments, problem::Problem};

const STYLE: &str = concat!("style-", env!("CARGO_PKG_VERSION"), ".css");
const HTMX: &str = "htmx-2.0.11.js";
const LIVE: &str = concat!("live-", env!("CARGO_PKG_VERSION"), ".js");
const STALE: &str = concat!("stale-", env!("CARGO_PKG_VERSION"), ".js");
const FORMS: &str = concat!("forms-", env!("CARGO_PKG_VERSION"), ".js");
pub const PORTAL: &str = concat!("portal-", env!("CARGO_PKG_VERSION"), ".js");
pub const CONSOLE: &str = concat!("console-", env!("CARGO_PKG_VERSION"), ".js");
pub const PLOT: &str = "uplot-1.6.32.js";
pub const PLOT_STYLE: &str = "uplot-1.6.32.css";
pub const VIEWER: &str = "swagger-ui-5.36.0.js";
pub const VIEWER_STYLE: &str = "swagger-ui-5.36.0.css";
pub const REFERENCE: &str = concat!("reference-", env!("CARGO_PKG_VERSION"), ".js");
pub const REFERENCE_STYLE: &str = concat!("reference-", env!("CARGO_PKG_VERSION"), ".css");

/// Serves a static asset. The file names contain a version, so browsers may cache them.
pub async fn serve_asset(PathSegments(file): PathSegments<String>) -> Result<Response, Problem> {
    let (kind, text) = match file.as_str() {
        STYLE => ("text/css", include_str!("../../assets/style.css")),
        HTMX => ("text/javascript", include_str!("../../assets/htmx-2.0.11.min.js")),
        LIVE => ("text/javascript", include_str!("../../assets/live.js")),
        STALE => ("text/javascript", include_str!("../../assets/stale.js")),
        FORMS => ("text/javascript", include_str!("../../assets/forms.js")),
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
