//! Fits the portal into the service that offers it: the sites that may frame it, and the brand around each page.

use axum::{
    extract::{Request, State},
    http::{
        StatusCode,
        header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
    },
    middleware::Next,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use maud::{Markup, Render, html};
use onceward_http::{call::request_context, problem::Problem};
use onceward_services::Services;
use onceward_settings::PortalSettings;

use crate::page::{self, PageLayout, guard, icon};

pub const STYLE_PATH: &str = "/portal/brand.css";
pub const LOGO_PATH: &str = "/portal/logo";
/// The relative luminance above which black has more contrast with a colour than white has (WCAG 2).
const LIGHT_FROM: f64 = 0.179;

/// A page without a session. [`middleware`] puts the brand around it, because an error doesn't know the settings.
#[derive(Clone)]
pub struct PlainPage {
    pub status: StatusCode,
    pub title: &'static str,
    pub content: Markup,
}

impl IntoResponse for PlainPage {
    fn into_response(self) -> Response {
        let mut response = (self.status, html! {}).into_response();
        response.extensions_mut().insert(self);
        response
    }
}

pub async fn middleware(request: Request, next: Next) -> Response {
    let frontend = request_context(request.extensions()).frontend.clone();
    let PortalSettings { origins, logo, .. } = &frontend.portal;
    let ancestors = if origins.0.is_empty() { "'none'".to_owned() } else { origins.0.join(" ") };
    let images = if logo.is_some() { "img-src 'self'; " } else { "" };
    let mut response = guard::with_policy(&format!("{images}frame-ancestors {ancestors}"), request, next).await;
    if let Some(PlainPage { title, content, .. }) = response.extensions_mut().remove() {
        *response.body_mut() = layout(&frontend.portal, "", title).render_with_content(&content).into_string().into();
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    response
}

/// Returns the layout of a page without the navigation. `customer` is the name of the application, or empty.
pub fn layout<'p>(brand: &'p PortalSettings, customer: &'p str, title: &'p str) -> PageLayout<'p> {
    let name = brand.name.as_deref().unwrap_or(customer);
    let initial = name.chars().find(|letter| letter.is_alphanumeric());
    let initial = initial.map_or_else(|| icon::SEND.render(), |letter| letter.to_uppercase().to_string().render());
    PageLayout {
        root: "/portal",
        name: if name.is_empty() { "Webhooks" } else { name },
        logo: html! { @if brand.logo.is_some() { img src=(LOGO_PATH) alt=""; } @else { (initial) } },
        aside: html! { @if brand.name.is_some() && !customer.is_empty() { span.quiet { (customer) } } },
        head: html! { @if brand.color.is_some() { link rel="stylesheet" href=(STYLE_PATH); } },
        title,
        links: &[],
        current: "",
        sign_out: None,
        exit: None,
        styles: &[],
        scripts: &[page::PORTAL],
    }
}

/// Serves the style sheet with the brand's colour. Links get a shade of it that can be read on their background.
pub async fn serve_style(State(services): State<Services>) -> Result<Response, Problem> {
    let rgb =
        services.frontend.portal.rgb().ok_or_else(|| Problem::not_found("the portal has no colour of its own"))?;
    let (color, text) = (format!("#{}", hex::encode(rgb)), if luminance(rgb) > LIGHT_FROM { "#000" } else { "#fff" });
    let style = format!(
        ":root {{ --primary: {color}; --on-primary: {text}; \
         --accent: light-dark(oklch(from {color} min(l, 0.45) c h), oklch(from {color} max(l, 0.8) c h)); }}\n"
    );
    Ok(asset("text/css", style.into()))
}

pub async fn serve_logo(State(services): State<Services>) -> Result<Response, Problem> {
    let logo = services.frontend.portal.logo.as_ref().ok_or_else(|| Problem::not_found("the portal has no logo"))?;
    Ok(asset(logo.media_type, Bytes::from_owner(logo.bytes.clone())))
}

fn asset(media_type: &'static str, body: Bytes) -> Response {
    // An SVG file that is opened by itself is a page, whose scripts would have the customer's session.
    let policy = (CONTENT_SECURITY_POLICY, "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:");
    ([(CONTENT_TYPE, media_type), (CACHE_CONTROL, "max-age=300"), (X_CONTENT_TYPE_OPTIONS, "nosniff"), policy], body)
        .into_response()
}

/// Returns the relative luminance of an sRGB colour, from 0 for black to 1 for white.
fn luminance(rgb: [u8; 3]) -> f64 {
    let [red, green, blue] = rgb.map(|channel| match f64::from(channel) / 255.0 {
        dark @ ..=0.04045 => dark / 12.92,
        value => ((value + 0.055) / 1.055).powf(2.4),
    });
    0.2126 * red + 0.7152 * green + 0.0722 * blue
}
