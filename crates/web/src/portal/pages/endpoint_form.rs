//! The form for a new endpoint, or for changes to one.

use std::collections::BTreeSet;

use maud::{Markup, html};
use onceward_core::webhooks::EventTypeView;
use onceward_http::problem::Problem;

use super::endpoint_options;
use crate::{
    page::{Form, ui},
    portal::preview::Previewed,
};

/// The orders of an endpoint, and what they are called here.
const ORDERINGS: [(&str, &str); 3] = [
    ("best_effort", "None: each message as soon as possible"),
    ("fifo", "FIFO: one after the other"),
    ("fifo_by_key", "FIFO for each ordering key"),
];

/// Why a form was not accepted.
pub struct Faults<'p>(Option<&'p Problem>);

impl Faults<'_> {
    /// Returns what is wrong with a field. It completes "It …".
    pub fn of(&self, field: &str) -> Option<String> {
        let errors = self.0.into_iter().flat_map(|problem| &problem.errors);
        let of_field: Vec<&str> =
            errors.filter(|error| error.field.starts_with(field)).map(|error| error.message.as_str()).collect();
        Some(of_field.join("; ")).filter(|text| !text.is_empty())
    }
}

/// What was done with a form before it is shown again.
pub enum Outcome {
    None,
    Refused(Problem),
    Previewed(Vec<Previewed>),
}

/// The form is sent to the first of `actions`, and to the second for a preview. Without an `original`, it is for a new
/// endpoint.
pub fn content(
    [action, preview_action]: [String; 2],
    (form, original): (&Form, Option<&Form>),
    types: &[EventTypeView],
    outcome: &Outcome,
) -> Markup {
    let problem = if let Outcome::Refused(problem) = outcome { Some(problem) } else { None };
    let faults = Faults(problem);
    let wrong = |field: &str| faults.of(field);
    let in_fields =
        ["url", "description", "eventTypes", "filter", "template", "oauth."].iter().any(|it| wrong(it).is_some());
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
            (endpoint_options::fields(form, &faults))
            // The Enter key presses the first button.
            div.buttons {
                a.button href="/portal" { "Cancel" }
                button.primary { "Save" }
                button formaction={ (preview_action) "#preview" } formnovalidate { "Preview" }
            }
        }
        @if let Outcome::Previewed(all) = outcome { (endpoint_options::preview(all)) }
    }
}

pub fn title(original: Option<&Form>) -> &'static str {
    if original.is_some() { "Edit endpoint" } else { "Add endpoint" }
}

pub(super) fn field(name: &str, label: &str, about: &str, value: &str, wrong: Option<String>) -> Markup {
    let is_secret = name.ends_with("Secret");
    html! {
        div.field {
            label for=(name) { (label) }
            input id=(name) name=(name) value=(value) aria-describedby={ (name) "-hint" } aria-invalid=(wrong.is_some())
                type=[is_secret.then_some("password")] autocomplete=[is_secret.then_some("new-password")]
                required[name == "url"] spellcheck="false";
            (hint(name, about, wrong))
        }
    }
}

pub(super) fn hint(name: &str, about: &str, wrong: Option<String>) -> Markup {
    html! {
        p.hint id={ (name) "-hint" } {
            @if let Some(wrong) = wrong { span.wrong { "It " (wrong) ". " } }
            (about)
        }
    }
}
