//! The page *Refusals*. The pages about customers show the same table.

use maud::{Markup, html};
use onceward_api::limits::refused::{RefusalsBody, RefusedBody};

use super::{Back, REFUSALS, customer_path, done, reset, warning};
use crate::page::{
    icon,
    text::{instant, number, sentence},
    ui::{self, Tone, badge},
};

pub struct RefusalTable {
    pub found: RefusalsBody,
    /// Whether the session may reset each row.
    pub may_reset: Vec<bool>,
}

pub fn content(table: &RefusalTable, text: &str, what: &str) -> Markup {
    let search = ui::search(REFUSALS.address, "q", "Part of a key", text, "");
    html! {
        (ui::heading("Refusals", "The keys that a limit has refused in the last 24 hours.", search))
        (done(what))
        div.card { (table.show(Back::Refusals(text))) }
    }
}

impl RefusalTable {
    /// `back` is the page that shows the table.
    pub fn show(&self, back: Back<'_>) -> Markup {
        let RefusalsBody { data, incomplete, warnings } = &self.found;
        html! {
            @for text in warnings { (warning(text)) }
            @if data.is_empty() {
                (ui::empty(icon::CHECK, "No refusals", "No such key was refused in the last 24 hours."))
            } @else {
                table {
                    thead { tr { th { "Key" } th { "Limit" } th { "Reason" } th.number { "Refusals" } th { "Last" } td {} } }
                    tbody {
                        @for (at, (refused, may_reset)) in data.iter().zip(&self.may_reset).enumerate() {
                            // A reset changes nothing about these.
                            @let button = (*may_reset && !["no_plan", "unknown_plan", "unreadable"].contains(&refused.reason))
                                .then(|| reset(&format!("refused-{at}"), "Reset", (&refused.policy, &refused.key), back));
                            (row(refused, button))
                        }
                    }
                }
            }
            @if !incomplete.is_empty() {
                p.quiet.unused { "This list may be incomplete." @for why in incomplete { " " (sentence(why)) } }
            }
        }
    }
}

fn row(refused: &RefusedBody, button: Option<Markup>) -> Markup {
    html! {
        tr {
            td.name { a href=(customer_path(&refused.key)) { (refused.key) } }
            td data-label="Limit" {
                span { (refused.policy.trim_start_matches('=')) @if let Some(plan) = &refused.plan { " " (badge(Tone::Info, plan)) } }
            }
            td data-label="Reason" {
                div {
                    (badge(if refused.shadow { Tone::Neutral } else { Tone::Warning }, told(refused.reason)))
                    @if refused.shadow { div.quiet { "Shadow: the requests passed" } }
                }
            }
            td.number data-label="Refusals" { (number(refused.count)) }
            td data-label="Last" {
                div { (instant(refused.last_at)) @if refused.count > 1 { div.quiet { "First " (instant(refused.first_at)) } } }
            }
            td.end { @if let Some(button) = button { div.actions { (button) } } }
        }
    }
}

/// Puts a reason of the API into words.
pub(super) fn told(reason: &str) -> &'static str {
    match reason {
        "rate" => "Rate exceeded",
        "quota" => "Quota used up",
        "slots" => "No free slot",
        "no_plan" => "Blocked, or no plan",
        "banned" => "Banned",
        "unknown_plan" => "The policy lacks this plan",
        "unreadable" => "The gate can't read the request",
        _ => "Shard unavailable",
    }
}
