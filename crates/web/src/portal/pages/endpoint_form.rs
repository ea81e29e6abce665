//! The form for a new endpoint, or for changes to one.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use onceward_core::webhooks::{EventTypeView, Name};
use onceward_http::problem::Problem;

use super::endpoint_options;
use crate::{
    page::{
        Form,
        ui::{self, Tone},
    },
    portal::{form_key, preview::MessagePreview},
};

/// The ordering modes of an endpoint, with their labels.
const ORDERINGS: [(&str, &str); 3] = [
    ("best_effort", "None: each message as soon as possible"),
    ("fifo", "FIFO: one after the other"),
    ("fifo_by_key", "FIFO for each ordering key"),
];

const PRESETS: [(&str, &str); 4] =
    [("", "None: send the event itself"), ("slack", "Slack"), ("discord", "Discord"), ("teams", "Microsoft Teams")];

const GROUP_DESCRIPTION: &str = "All events of this group, also those that are added later";

/// The fields that show their own errors, with their labels. An error for `oauth` as a whole is shown next to the token
/// URL.
const LABELS: [(&str, &str); 13] = [
    ("url", "Endpoint URL"),
    ("preset", "Chat message"),
    ("description", "Description"),
    ("eventTypes", "Event types"),
    ("throttleRate", "Messages per second"),
    ("filter", "Filter"),
    ("template", "Template"),
    ("oauth.tokenUrl", "Token URL"),
    ("oauth.clientId", "Client ID"),
    ("oauth.clientSecret", "Client secret"),
    ("oauth.scopes", "Scopes"),
    ("oauth.audience", "Audience"),
    ("oauth.resource", "Resource"),
];

/// Phrases in the API's error messages that refer to its JSON, with their replacements for this form.
const REWORDED: [(&str, &str); 6] = [
    (", not a string", ""),
    (", not null", ""),
    ("a preset; set one of them to null", "a chat message; remove one of them"),
    ("as clientId and clientSecret", "as the client ID and the client secret"),
    ("a list of up to 32 scopes without spaces,", "up to 32 scopes,"),
    ("the origin of the endpoint's URL", "the host or port of the endpoint URL"),
];

/// The validation errors of a submitted form.
pub struct FormErrors<'p>(Option<&'p Problem>);

impl FormErrors<'_> {
    /// Returns the error for a field, as a phrase that completes the sentence "It …".
    pub fn for_field(&self, field: &str) -> Option<String> {
        let errors = self.0.into_iter().flat_map(|problem| &problem.errors);
        let is_its = |name: &str| name.starts_with(field) || (name, field) == ("oauth", "oauth.tokenUrl");
        let own = Vec::from_iter(errors.filter(|error| is_its(&error.field)).map(|error| error.message.as_str()));
        let reworded = REWORDED.iter().fold(own.join("; "), |text, (of_api, here)| text.replace(of_api, here));
        Some(reworded).filter(|text| !text.is_empty())
    }

    /// Renders the list of invalid fields above the form, because they may be scrolled out of view.
    fn summary(&self) -> Markup {
        let Some(problem) = self.0 else { return html! {} };
        let wrong = Vec::from_iter(LABELS.into_iter().filter(|(name, _)| self.for_field(name).is_some()));
        let list = html! {
            "Nothing is saved. Correct "
            @for (at, (name, label)) in wrong.iter().enumerate() { @if at > 0 { ", " } a href={ "#" (name) } { (label) } }
            "."
        };
        if wrong.is_empty() {
            ui::error_notice(problem)
        } else {
            html! { div role="alert" { (ui::notice(Tone::Bad, list)) } }
        }
    }
}

/// The result of submitting a form, which is shown with it.
pub enum FormOutcome {
    None,
    Refused(Problem),
    Previewed(Vec<MessagePreview>),
}

/// Renders the form. It posts to `action`, or to `preview_action` for a preview. Without an `original`, it is for a new
/// endpoint.
pub fn content(
    [action, preview_action]: [String; 2],
    (form, original): (&Form, Option<&Form>),
    types: &[EventTypeView],
    outcome: &FormOutcome,
) -> Markup {
    let problem = if let FormOutcome::Refused(problem) = outcome { Some(problem) } else { None };
    let form_errors = FormErrors(problem);
    let wrong = |field: &str| form_errors.for_field(field);
    let choices = event_type_choices(types, original.into_iter().chain([form]).flat_map(|it| it.values("eventTypes")));
    html! {
        (ui::back_link("/portal", "Endpoints"))
        (ui::heading(title(original), "", ""))
        (form_errors.summary())
        // Turn off autocomplete. Otherwise, after Back, a browser would restore the old input next to a newer hidden
        // original.
        form.card.narrow method="post" autocomplete="off" action=(action) {
            (form_key::kept_field(form))
            @if let Some(original) = original { (ui::original_form_field(original)) }
            @if form.is_polled_endpoint() {
                (ui::hidden_field("polling", "true"))
            } @else {
                (field("url", "Endpoint URL", "It gets POST requests. For example, https://shop.example/webhooks.", form.first_value("url"), wrong("url")))
                (select("preset", "Chat message", "For a chat's webhook URL: each event becomes a message in its channel.", &PRESETS, form, &form_errors))
            }
            (field("description", "Description", "Optional.", form.first_value("description"), wrong("description")))
            fieldset.field #eventTypes {
                legend { "Event types" }
                @if let Some(wrong) = wrong("eventTypes") { p.wrong { "It " (wrong) } }
                div.checks {
                    @for (name, description) in choices {
                        label.group[name.ends_with('*')] {
                            input type="checkbox" name="eventTypes" value=(name)
                                checked[form.has_event_type(&name)] aria-describedby="types-hint";
                            span { span.mono { (name) } " " span.quiet { (description) } }
                        }
                    }
                }
                p.hint #types-hint { "Choose none to get all events, also those that are added later." }
            }
            (field("otherEventTypes", "Further types or groups", "Optional. Like user.* or order.paid, with commas between them.", form.first_value("otherEventTypes"), None))
            @if !form.is_polled_endpoint() {
                div.field {
                    label for="ordering" { "Ordering" }
                    select #ordering name="ordering" aria-describedby="ordering-hint" {
                        @for (name, label) in ORDERINGS {
                            option value=(name) selected[form.first_value("ordering") == name] { (label) }
                        }
                    }
                    p.hint #ordering-hint { "With FIFO, a message that fails holds up those behind it until you skip it." }
                }
                (field("throttleRate", "Messages per second", "Optional. A message that your server answers with 429 is sent again soon.", form.first_value("throttleRate"), wrong("throttleRate")))
            }
            (endpoint_options::fields(form, &form_errors))
            // Save comes first, because the Enter key submits with the first button.
            div.buttons {
                a.button href="/portal" { "Cancel" }
                button.primary { "Save" }
                button formaction={ (preview_action) "#preview" } formnovalidate { "Preview" }
            }
        }
        @if let FormOutcome::Previewed(all) = outcome { (endpoint_options::preview(all)) }
    }
}

/// Returns the names and descriptions of the checkboxes: each event type after its groups, and then those of `chosen`
/// that are neither.
fn event_type_choices<'t>(types: &'t [EventTypeView], chosen: impl Iterator<Item = &'t str>) -> Vec<(String, &'t str)> {
    // A group sorts before its types, because `*` is less than any character of a name.
    let mut listed = BTreeMap::new();
    for EventTypeView { name, spec, .. } in types {
        let name = name.as_str();
        let groups = name.match_indices('.').map(|(at, _)| format!("{}.*", &name[..at]));
        listed.extend(groups.filter(|it| Name::parse_type_or_group(it).is_ok()).map(|it| (it, GROUP_DESCRIPTION)));
        listed.insert(name.to_owned(), spec.description.as_str());
    }
    let unlisted = BTreeSet::from_iter(chosen.filter(|name| !listed.contains_key(*name)));
    let describe =
        |name: &str| if name.ends_with('*') { GROUP_DESCRIPTION } else { "It is not in the list of event types." };
    listed.into_iter().chain(unlisted.into_iter().map(|name| (name.to_owned(), describe(name)))).collect()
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

pub(super) fn select(
    name: &str,
    label: &str,
    about: &str,
    choices: &[(&str, &str)],
    form: &Form,
    form_errors: &FormErrors<'_>,
) -> Markup {
    html! {
        div.field {
            label for=(name) { (label) }
            select id=(name) name=(name) aria-describedby={ (name) "-hint" } {
                @for (value, label) in choices { option value=(value) selected[form.first_value(name) == *value] { (label) } }
            }
            (hint(name, about, form_errors.for_field(name)))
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
