//! The form for a new endpoint, or for changes to one.

use std::collections::BTreeSet;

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

/// `problem` says why the form was not accepted. A form without an `original` is for a new endpoint.
pub fn content(
    action: &str,
    (form, original): (&Form, Option<&Form>),
    types: &[EventTypeView],
    problem: Option<&Problem>,
) -> Markup {
    let wrong = |field: &str| {
        let errors = problem.into_iter().flat_map(|problem| &problem.errors);
        let of_field: Vec<&str> =
            errors.filter(|error| error.field.starts_with(field)).map(|error| error.message.as_str()).collect();
        Some(of_field.join("; ")).filter(|text| !text.is_empty())
    };
    let in_fields = ["url", "description", "eventTypes"].iter().any(|field| wrong(field).is_some());
    let mut unlisted = BTreeSet::from_iter(original.into_iter().chain([form]).flat_map(|it| it.all("eventTypes")));
    unlisted.retain(|name| types.iter().all(|listed| listed.name.as_str() != *name));
    let choices = types.iter().map(|it| (it.name.as_str(), it.spec.description.as_str()));
    let choices = choices.chain(unlisted.into_iter().map(|name| (name, "It is not in the list of event types.")));
    html! {
        (ui::back("/portal", "Endpoints"))
        (ui::heading(title(original), "", ""))
        @if let Some(problem) = problem.filter(|_| !in_fields) { (ui::error(problem)) }
        // After Back, a browser would restore what was typed beside a newer original.
        form.card.narrow method="post" autocomplete="off" action=(action) {
            @if let Some(original) = original { (ui::original(original)) }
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
                    @for (name, description) in choices {
                        label {
                            input type="checkbox" name="eventTypes" value=(name)
                                checked[form.has_type(name)] aria-describedby="types-hint";
                            span { span.mono { (name) } " " span.quiet { (description) } }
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

pub fn title(original: Option<&Form>) -> &'static str {
    if original.is_some() { "Edit endpoint" } else { "Add endpoint" }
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
