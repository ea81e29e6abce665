//! The form of a policy. It has the fields of all algorithms, and CSS shows only those of the selected one.

use maud::{Markup, html};
use onceward_http::problem::Problem;

use super::POLICIES;
use crate::{
    console::policy_form::plan_cells,
    page::{Form, ui, usage::algorithm_display_name},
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

/// The number of empty rows for new plans.
const NEW_PLANS: usize = 2;

/// Renders the page that creates a policy.
pub fn render_new_policy_page(form: &Form, problem: Option<&Problem>) -> Markup {
    html! {
        (ui::back_link(POLICIES.address, POLICIES.name))
        (ui::heading("Create policy", "", ""))
        @if let Some(problem) = problem { (ui::error_notice(problem)) }
        form.card.narrow.policy method="post" {
            (ui::text_field("name", "Name", form.first_value("name"), "Use lower-case letters, digits, dots, hyphens and underscores."))
            (render_fields(form, true))
            div.buttons { a.button href=(POLICIES.address) { "Cancel" } button.primary { "Create policy" } }
        }
    }
}

/// Renders the form's fields. An existing policy is only offered the algorithms that can keep its counts.
pub fn render_fields(form: &Form, is_new: bool) -> Markup {
    let chosen = form.first_value("algorithm");
    let is_rate = |algorithm: &str| matches!(algorithm, "token_bucket" | "sliding_window");
    let offered =
        ALGORITHMS.into_iter().filter(|(name, _)| is_new || *name == chosen || (is_rate(name) && is_rate(chosen)));
    let field = |name: &str, label: &str, hint: &str| ui::text_field(name, label, form.first_value(name), hint);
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
            legend { "Algorithm" }
            div.choices {
                @for (name, about) in offered {
                    label {
                        input type="radio" name="algorithm" value=(name) checked[name == chosen];
                        span { strong { (algorithm_display_name(name)) } " " span.quiet { (about) } }
                    }
                }
            }
        }
        (render_select(form, "default", "Keys without a plan", &[("", "Get the default limit"), ("deny", "Are denied")]))
        div.fields.default-limit {
            div.not-for-slots { (field("rate", "Rate", "Like 100/s, 5000/15min or 100000/month.")) }
            div.for-bucket { (field("burst", "Burst", "Default: the rate's amount.")) }
            div.for-calendar { (field("overage", "Overage", "Units beyond the quota, or unlimited.")) }
            div.for-slots { (field("limit", "Concurrent requests", "The slots that each key has.")) }
        }
        div.fields.for-rate {
            (render_select(form, "shadow", "Beyond the limit", &[("", "Refuse requests"), ("true", "Only count (shadow)")]))
            (field("ban_ms", "Ban", "A refused key stays refused for this long, like 15min. Default: no ban."))
        }
        div.fields.for-calendar {
            (field("time_zone", "Time zone", "Like Europe/Berlin. Default: UTC."))
            (field("notify_at", "Notify at", "Percentages for a webhook, like 80, 100."))
            (field("notify_below", "Low credits", "A webhook tells when a key has fewer credits, like 1000."))
            (field("keep_periods", "Periods to keep", "Keeps each key's count for invoices. Default: 13 months."))
        }
        (plan_rows(form))
        details.fold open[!is_new] {
            summary { "Exceptions and outages" }
            div.fields {
                (keys("exempt", "Exempt keys", "One on each line. A * at the end matches any ending."))
                (keys("deny", "Denied keys", "One on each line. In double quotes, a key is read as JSON, and keeps its spaces."))
            }
            (render_select(form, "on_unavailable", "While a shard is unavailable", &WHEN_UNAVAILABLE))
        }
    }
}

fn render_select(form: &Form, name: &str, label: &str, options: &[(&str, &str)]) -> Markup {
    html! {
        div.field {
            label for=(name) { (label) }
            select id=(name) name=(name) {
                @for (value, text) in options { option value=(value) selected[form.first_value(name) == *value] { (text) } }
            }
        }
    }
}

fn plan_rows(form: &Form) -> Markup {
    html! {
        fieldset.field aria-describedby="plans-hint" {
            legend { "Plans" }
            @for (at, [name, limit, burst, overage]) in plan_cells(form).chain([[""; 4]; NEW_PLANS]).enumerate() {
                @let label = |what: &str| format!("{what} of plan {}", at + 1);
                div.row {
                    input name="plan_name" value=(name) placeholder="Name" aria-label=(label("Name")) spellcheck="false";
                    input name="plan_limit" value=(limit) placeholder="Limit" aria-label=(label("Limit")) spellcheck="false";
                    input.for-bucket name="plan_burst" value=(burst) placeholder="Burst" aria-label=(label("Burst")) inputmode="numeric";
                    input.for-calendar name="plan_overage" value=(overage) placeholder="Overage" aria-label=(label("Overage")) spellcheck="false";
                }
            }
            p.hint #plans-hint { "Write a limit like the default one, or deny. Clear a row to remove its plan. Saving adds empty rows." }
        }
    }
}
