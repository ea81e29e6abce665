//! The part of an endpoint's form for its filter, its body template and its OAuth client, and the preview of the first
//! two.

use maud::{Markup, html};

use super::endpoint_form::{FormErrors, field, hint, select};
use crate::{
    page::{
        Form,
        json::render_pretty_json,
        text::relative_time,
        ui::{self, Tone},
    },
    portal::preview::{MESSAGES_SHOWN, MessagePreview},
};

const CLIENT_AUTHS: [(&str, &str); 2] = [("basic", "As Basic authentication"), ("body", "In the request's body")];

pub fn fields(form: &Form, faults: &FormErrors<'_>) -> Markup {
    let is_used = |names: &[&str]| {
        names.iter().any(|name| !form.first_value(name).is_empty() || faults.for_field(name).is_some())
    };
    let area = |name: &str, label: &str, about: &str| {
        html! {
            div.field {
                label for=(name) { (label) }
                textarea id=(name) name=(name) rows="4" spellcheck="false" aria-describedby={ (name) "-hint" }
                    aria-invalid=(faults.for_field(name).is_some()) { (form.first_value(name)) }
                (hint(name, about, faults.for_field(name)))
            }
        }
    };
    let text = |name: &str, label: &str, about: &str| {
        field(name, label, about, form.first_value(name), faults.for_field(name))
    };
    html! {
        details.fold open[is_used(&["filter"])] {
            summary { "Filter by payload" }
            (area("filter", "Filter", r#"Only matching messages are sent. For example, {"site": "north", "severity": {"$gte": 3}}."#))
        }
        @if !form.is_polled_endpoint() {
            details.fold open[is_used(&["template"])] {
                summary { "Send another body" }
                (area("template", "Template", r#"Your own JSON instead of the payload, like {"text": "Order {payload.order.id} is paid"}. It can also name {event.type}, {event.id} and {event.time}."#))
            }
            details.fold open[is_used(&["oauth", "oauth.tokenUrl", "oauth.clientId"])] {
                summary { "Authenticate with OAuth 2" }
                (text("oauth.tokenUrl", "Token URL", "For the client credentials grant. To stop using OAuth, empty this and the client ID."))
                (text("oauth.clientId", "Client ID", ""))
                (text("oauth.clientSecret", "Client secret", "It is never shown again. Leave it empty to keep the stored one."))
                (select("oauth.clientAuth", "Send the ID and the secret", "", &CLIENT_AUTHS, form, faults))
                (text("oauth.scopes", "Scopes", "Optional. Separate them with spaces."))
                (text("oauth.audience", "Audience", "Optional."))
                (text("oauth.resource", "Resource", "Optional. Some token servers need the API's address, like https://api.example.com."))
            }
        }
    }
}

pub fn preview(all: &[MessagePreview]) -> Markup {
    let list = html! {
        @if all.is_empty() { p.quiet { "There are no messages of these event types yet." } }
        @for (index, MessagePreview { message, is_matched, body }) in all.iter().enumerate() {
            details.fold open[all.iter().position(|it| it.is_matched) == Some(index)] {
                summary {
                    @match (is_matched, body) {
                        (false, _) => (ui::badge(Tone::Warning, "Filtered out")),
                        (true, Ok(_)) => (ui::badge(Tone::Info, "Would be sent")),
                        (true, Err(_)) => (ui::badge(Tone::Bad, "Would fail")),
                    }
                    span.mono { (message.event_type.as_str()) }
                    span.quiet { (relative_time(message.created_wall_ms)) }
                }
                @match body {
                    Ok(body) => (render_pretty_json(body)),
                    Err(why) => p.wrong { "The template " (why) "." },
                }
            }
        }
    };
    let about = html! { span.quiet { "It tries the " (MESSAGES_SHOWN) " latest messages. Nothing is saved yet." } };
    html! { div #preview { div role="status" { (ui::card("Preview", about, list)) } } }
}
