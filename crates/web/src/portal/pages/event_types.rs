//! The page *Event types*: the catalogue, with examples and schemas.

use maud::{Markup, html};
use onceward_core::webhooks::EventTypeView;
use onceward_services::webhooks::endpoint_message;

use crate::page::{
    icon, render_pretty_json,
    ui::{self, Tone},
};

pub fn content(all: &[EventTypeView]) -> Markup {
    html! {
        (ui::heading("Event types", "The events that you can subscribe to, and what their messages look like.", ""))
        @if all.is_empty() {
            div.card { (ui::empty_state(icon::LIST, "No event types yet", "Your endpoints get all messages anyway.")) }
        }
        @for event_type in all {
            section.card {
                div.title {
                    h2.mono id=(event_type.name.as_str()) { (event_type.name.as_str()) }
                    @if event_type.spec.deprecated { (ui::badge(Tone::Warning, "Deprecated")) }
                }
                p.quiet { (event_type.spec.description) }
                @if let Ok(example) = endpoint_message::first_example_payload(event_type.clone()) {
                    details.fold { summary { "Example" } (render_pretty_json(&example)) }
                }
                @if let Some(schemas) = &event_type.spec.schemas {
                    details.fold { summary { "Schema" } (render_pretty_json(schemas.as_bytes())) }
                }
            }
        }
    }
}
