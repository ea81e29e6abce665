//! The form of a policy. It has the fields of all algorithms, and CSS shows only those of the selected one.

use maud::{Markup, html};

use super::POLICIES;
use crate::{
    console::policy_form::{labels::label, plan_cells, risks::Risks},
    page::{
        Form,
        text::to_sentence,
        ui::{self, Tone},
        usage::algorithm_display_name,
    },
};

const ALGORITHMS: [(&str, &str); 4] = [
    ("token_bucket", "A steady rate that allows bursts"),
    ("sliding_window", "At most so many in any window"),
    ("calendar", "An amount per day, week or month"),
    ("concurrency", "At most so many at the same time"),
];

const WHEN_UNAVAILABLE: [(&str, &str); 4] = [
    ("", "The algorithm's default"),
    ("local", "Each node allows its share"),
    ("allow", "Allow all requests"),
    ("deny", "Deny all requests"),
];

/// What the field of a burst shows while the burst equals the rate's amount.
const DEFAULT_BURST: &str = "Same as the rate";
/// The number of empty rows for new plans.
const NEW_PLANS: usize = 2;
/// The most risks or concurrent changes that are listed.
const SENTENCES_SHOWN: usize = 10;

/// Renders the page that creates a policy.
pub fn render_new_policy_page(form: &Form, feedback: Option<&Markup>) -> Markup {
    html! {
        (ui::back_link(POLICIES.address, POLICIES.name))
        (ui::heading("Create policy", "", ""))
        form.card.narrow.policy method="post" {
            (render_feedback(feedback))
            (ui::text_field("name", label("name"), form.first_value("name"), "Use lower-case letters, digits, dots, hyphens and underscores."))
            (render_fields(form, true))
            div.buttons { a.button href=(POLICIES.address) { "Cancel" } button.primary { "Create policy" } }
        }
    }
}

/// Renders the start of a form: a preview, or the reason why it wasn't saved.
pub fn render_feedback(feedback: Option<&Markup>) -> Markup {
    html! {
        // Enter in a field presses the form's first button, which must neither preview nor confirm anything.
        button hidden {}
        @if let Some(feedback) = feedback { (feedback) }
    }
}

/// Renders the question whether to take these risks.
pub fn render_risks(risks: &Risks, button: &str) -> Markup {
    let confirm = html! { button.small name="drops" value=(risks.confirmation()) { (button) } };
    render_question("Nothing is saved yet.", &risks.0, &confirm)
}

/// Renders the list of changes that somebody else has saved since the form was shown.
pub fn render_concurrent_edit_warning(changes: &[String]) -> Markup {
    let advice = html! { p { "The form now has your changes on top of these. Check it, and save again." } };
    render_question("Nothing is saved yet, because somebody else has changed this policy:", changes, &advice)
}

fn render_question(start: &str, sentences: &[String], end: &Markup) -> Markup {
    let text = html! {
        p { (start) }
        ul {
            @for sentence in sentences.iter().take(SENTENCES_SHOWN) { li { (to_sentence(sentence)) } }
            @if sentences.len() > SENTENCES_SHOWN { li { "There are " (sentences.len() - SENTENCES_SHOWN) " more." } }
        }
        (end)
    };
    html! { div role="alert" { (ui::notice(Tone::Warning, text)) } }
}

/// Renders the form's fields. An existing policy is only offered the algorithms that can keep its counts.
pub fn render_fields(form: &Form, is_new: bool) -> Markup {
    let chosen = form.first_value("algorithm");
    let is_rate = |algorithm: &str| matches!(algorithm, "token_bucket" | "sliding_window");
    let offered =
        ALGORITHMS.into_iter().filter(|(name, _)| is_new || *name == chosen || (is_rate(name) && is_rate(chosen)));
    let field = |name: &str, hint: &str| ui::text_field(name, label(name), form.first_value(name), hint);
    let has_exceptions = ["exempt", "deny", "on_unavailable"].iter().any(|name| !form.first_value(name).is_empty());
    let keys = |name: &str, label: &str, hint: &str| {
        html! {
            div.field {
                label for=(name) { (label) }
                textarea id=(name) name=(name) rows="2" spellcheck="false" aria-describedby={ (name) "-hint" } { (form.first_value(name)) }
                p.hint id={ (name) "-hint" } { (hint) }
            }
        }
    };
    html! {
        fieldset.field {
            legend { (label("algorithm")) }
            div.choices {
                @for (name, about) in offered {
                    label {
                        input type="radio" name="algorithm" value=(name) checked[name == chosen];
                        span { strong { (algorithm_display_name(name)) } " " span.quiet { (about) } }
                    }
                }
            }
        }
        (render_select(form, "default", &[("", "Get the default limit"), ("deny", "Are denied")]))
        div.fields.default-limit {
            div.not-for-slots { (field("rate", "Like 100/s, 5000/15min or 100000/month.")) }
            div.for-bucket.field {
                label for="burst" { (label("burst")) }
                input #burst name="burst" value=(form.first_value("burst")) placeholder=(DEFAULT_BURST) aria-describedby="burst-hint" inputmode="numeric" autocomplete="off";
                p.hint #burst-hint { "If it equals the rate's amount, it follows that." }
            }
            div.for-calendar { (field("overage", "Units beyond the quota, or unlimited.")) }
            div.for-slots { (field("limit", "The slots that each key has.")) }
        }
        div.fields.for-rate {
            (render_select(form, "shadow", &[("", "Refuse requests"), ("true", "Only count (shadow)")]))
            (field("ban_ms", "A refused key stays refused for this long, like 15min. Default: no ban."))
        }
        div.fields.for-calendar {
            (field("time_zone", "Like Europe/Berlin. Default: UTC."))
            (field("notify_at", "Percentages for a webhook, like 80, 100."))
            (field("notify_below", "A webhook tells when a key has fewer credits, like 1000."))
            (field("keep_periods", "Keeps each key's count for invoices. Default: 13 months."))
        }
        (plan_rows(form))
        details.fold open[!is_new || has_exceptions] {
            summary { "Exceptions and outages" }
            div.fields {
                (keys("exempt", label("exempt"), "One on each line. A * at the end matches any ending."))
                (keys("deny", label("overrides"), "One on each line. In double quotes, a key is read as JSON, and keeps its spaces."))
            }
            (render_select(form, "on_unavailable", &WHEN_UNAVAILABLE))
        }
    }
}

fn render_select(form: &Form, name: &str, options: &[(&str, &str)]) -> Markup {
    html! {
        div.field {
            label for=(name) { (label(name)) }
            select id=(name) name=(name) {
                @for (value, text) in options { option value=(value) selected[form.first_value(name) == *value] { (text) } }
            }
        }
    }
}

fn plan_rows(form: &Form) -> Markup {
    html! {
        fieldset.field aria-describedby="plans-hint" {
            legend { (label("plans")) }
            @for (at, [name, limit, burst, overage]) in plan_cells(form).chain([[""; 4]; NEW_PLANS]).enumerate() {
                @let label = |what: &str| format!("{what} of plan {}", at + 1);
                div.row {
                    input name="plan_name" value=(name) placeholder="Name" aria-label=(label("Name")) spellcheck="false";
                    input name="plan_limit" value=(limit) placeholder="Limit" aria-label=(label("Limit")) spellcheck="false";
                    input.for-bucket name="plan_burst" value=(burst) placeholder=(if name.is_empty() { "Burst" } else { DEFAULT_BURST }) aria-label=(label("Burst")) inputmode="numeric";
                    input.for-calendar name="plan_overage" value=(overage) placeholder="Overage" aria-label=(label("Overage")) spellcheck="false";
                }
            }
            p.hint #plans-hint { "Write a limit like the default one, or deny. Clear a row to remove its plan. Saving adds empty rows." }
        }
    }
}
