//! The form for a new endpoint, or for changes to one.

use maud::{Markup, html};
use onceward_core::webhooks::EventTypeView;
use onceward_http::problem::Problem;

use crate::page::{Form, ui};

/// The orders of an endpoint, and what they are called here.
const ORDERINGS: [(&str, &str); 3] = [
    ("best_effort", "None: each message as soon as possible"),
    ("fifo", "FIFO: one after the other"),
    ("fifo_by_key", "FIFO for each ordering key"),
];

/// `problem` says why the form was not accepted.
pub fn content(title: &str, action: &str, form: &Form, types: &[EventTypeView], problem: Option<&Problem>) -> Markup {
    let wrong = |field: &str| {
        let errors = problem.into_iter().flat_map(|problem| &problem.errors);
        let of_field: Vec<&str> =
            errors.filter(|error| error.field.starts_with(field)).map(|error| error.message.as_str()).collect();
        Some(of_field.join("; ")).filter(|text| !text.is_empty())
    };
    let in_fields = ["url", "description", "eventTypes"].iter().any(|field| wrong(field).is_some());
    html! {
        (ui::back("/portal", "Endpoints"))
        (ui::heading(title, "", ""))
        @if let Some(problem) = problem.filter(|_| !in_fields) { (ui::error(problem)) }
        form.card.narrow method="post" action=(action) {
            @if form.polls() {
                (ui::hidden("polling", "true"))
            } @else {
                (field("url", "Endpoint URL", "It gets POST requests. For example, https://shop.example/webhooks.", form.one("url"), wrong("url")))
            }
            (field("description", "Description", "Optional.", form.one("description"), wrong("description")))
            fieldset.field {
                legend { "Event types" }
                @if let Some(wrong) = wrong("eventTypes") { p.wrong { "It " (wrong) } }
                div.checks {
                    @for event_type in types {
                        label {
                            input type="checkbox" name="eventTypes" value=(event_type.name.as_str())
                                checked[form.has_type(&event_type.name)] aria-describedby="types-hint";
                            span { span.mono { (event_type.name.as_str()) } " " span.quiet { (event_type.spec.description) } }
                        }
                    }
                }
                p.hint #types-hint { "Choose none to get all events, also those that are added later." }
            }
            @if !form.polls() {
                div.field {
                    label for="ordering" { "Ordering" }
                    select #ordering name="ordering" aria-describedby="ordering-hint" {
                        @for (name, label) in ORDERINGS {
                            option value=(name) selected[form.one("ordering") == name] { (label) }
                        }
                    }
                    p.hint #ordering-hint { "With FIFO, a message that fails holds up those behind it until you skip it." }
                }
            }
            div.buttons { a.button href="/portal" { "Cancel" } button.primary { "Save" } }
        }
    }
}

fn field(name: &str, label: &str, hint: &str, value: &str, wrong: Option<String>) -> Markup {
    let hint_id = format!("{name}-hint");
    html! {
        div.field {
            label for=(name) { (label) }
            input id=(name) name=(name) value=(value) aria-describedby=(hint_id) aria-invalid=(wrong.is_some())
                required[name == "url"] spellcheck="false";
            p.hint id=(hint_id) {
                @if let Some(wrong) = wrong { span.wrong { "It " (wrong) ". " } }
                (hint)
            }
        }
    }
}
