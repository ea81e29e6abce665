//! The page *Endpoints*. The console shows the same table on a customer's page.

use maud::{Markup, html};
use onceward_core::webhooks::{AttemptView, EndpointId, EndpointView, ListPage, MessageId};

use super::endpoint_path;
use crate::page::{
    icon,
    text::{NONE, relative_time},
    ui::{self, Tone},
};
use crate::portal::deliveries::{EndpointHealth, has_failed};

/// The most event types that a row lists. The endpoint's own page lists all.
const TYPES_SHOWN: usize = 3;

/// Renders the page. `health` has one entry for each endpoint.
pub fn content(found: &ListPage<EndpointView>, health: &[EndpointHealth], add_address: &str, notice: Markup) -> Markup {
    let add = html! { a.button.primary href=(add_address) { (icon::PLUS) "Add endpoint" } };
    html! {
        (ui::heading("Endpoints", "The URLs that get a message when something happens.", add))
        (notice)
        div.card {
            @if found.items.is_empty() {
                (ui::empty_state(icon::SEND, "No endpoints yet", "Add the URL of your server to start getting webhooks."))
            } @else {
                (table(&found.items, health, |it| html! { a href=(endpoint_path(it.id, "")) { (display_url(it)) } }))
            }
            @if let Some(last) = found.cursor.filter(|_| !found.done) {
                div.pager { a.button href=(format!("/portal?before={}", EndpointId(last))) { "Older endpoints" } }
            }
        }
    }
}

pub fn table(endpoints: &[EndpointView], health: &[EndpointHealth], link: impl Fn(&EndpointView) -> Markup) -> Markup {
    html! {
        table {
            thead { tr { th { "URL" } th { "Status" } th { "Event types" } th { "Last attempt" } } }
            tbody {
                @for (endpoint, health) in endpoints.iter().zip(health) {
                    tr {
                        td.name {
                            (link(endpoint))
                            div.quiet { (endpoint.spec.description) }
                        }
                        td data-label="Status" { (render_status(endpoint, health)) }
                        td data-label="Event types" { (render_event_types(endpoint, TYPES_SHOWN)) }
                        td data-label="Last attempt" {
                            @if let Some(AttemptView { response: answer, .. }) = &health.last_attempt {
                                span { (ui::status_code_badge(answer.status_code)) " " span.quiet { (relative_time(answer.started_wall_ms)) } }
                            } @else { (NONE) }
                        }
                    }
                }
            }
        }
    }
}

pub fn display_url(endpoint: &EndpointView) -> &str {
    if endpoint.spec.polled { "Polling endpoint" } else { &endpoint.spec.url }
}

pub fn render_status(endpoint: &EndpointView, health: &EndpointHealth) -> Markup {
    match (endpoint.spec.disabled, health.last_attempt.as_ref().is_some_and(has_failed)) {
        (true, _) => ui::badge(Tone::Neutral, "Disabled"),
        _ if !health.blocking.is_empty() => ui::badge(Tone::Bad, "Blocked"),
        _ if health.slowed.is_some() => ui::badge(Tone::Warning, "Slowed"),
        (false, true) => ui::badge(Tone::Bad, "Failing"),
        (false, false) => ui::badge(Tone::Good, "Enabled"),
    }
}

/// Renders the notice that exhausted messages block an endpoint. `buttons` renders the forms for the oldest one.
pub fn render_blocked_notice(health: &EndpointHealth, buttons: impl FnOnce(MessageId) -> Markup) -> Markup {
    let [oldest, others @ ..] = &health.blocking[..] else { return html! {} };
    let text = html! {
        p {
            "This endpoint is blocked: the message " span.mono { (oldest.to_string()) } " has failed for good, and later "
            "ones of its order wait for it."
            @if !others.is_empty() { " Further messages block other ordering keys." }
        }
        div.actions { (buttons(*oldest)) }
    };
    ui::notice(Tone::Bad, text)
}

/// Renders at most `max` of the event types that an endpoint is subscribed to.
pub fn render_event_types(endpoint: &EndpointView, max: usize) -> Markup {
    let narrowed = html! {
        @if let Some(channels) = &endpoint.spec.channels {
            " on " (if channels.len() == 1 { "the channel " } else { "the channels " })
            (Vec::from_iter(channels.iter().map(String::as_str)).join(", "))
        }
        @if endpoint.spec.options.filter.is_some() { " that match its filter" }
    };
    let Some(types) = &endpoint.spec.event_types else { return html! { "All events" (narrowed) } };
    html! {
        span.tags {
            @for name in types.iter().take(max) { code { (name.as_str()) } " " }
            @if types.len() > max { span.quiet { "and " (types.len() - max) " more" } }
        }
        (narrowed)
    }
}
