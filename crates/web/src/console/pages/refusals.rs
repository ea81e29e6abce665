//! The page *Refusals*. The pages about customers show the same table.

use maud::{Markup, html};
use onceward_api::limits::refused::{RefusalsBody, RefusedBody};
use onceward_core::limits::Policy;
use onceward_http::problem::Problem;
use onceward_traffic::Search;

use super::{Back, REFUSALS, customer_path, done, reset, warning};
use crate::page::{
    icon, query,
    text::{instant, number, sentence},
    ui::{self, Tone, badge},
};

pub struct RefusalTable {
    pub found: RefusalsBody,
    /// Whether the session may reset each row.
    pub may_reset: Vec<bool>,
}

/// The rows that a policy's page shows.
const OF_POLICY_SHOWN: usize = 10;

pub fn content(table: &RefusalTable, Search { text, selection, .. }: &Search, what: &str) -> Markup {
    let (policy, order) = (selection.policy.as_deref().unwrap_or(""), if selection.by_count { "count" } else { "" });
    let kept = html! { (ui::hidden("policy", policy)) (ui::hidden("order", order)) };
    let about = match policy {
        "" => "The keys that a limit has refused in the last 24 hours.".to_owned(),
        _ => format!("The keys that {} has refused in the last 24 hours.", policy.trim_start_matches('=')),
    };
    let links = html! {
        @if !policy.is_empty() { a.button.small href=(path(text, "", order)) { "All limits" } }
        @if selection.by_count { a.button.small href=(path(text, policy, "")) { "Sort by time" } }
        @else { a.button.small href=(path(text, policy, "count")) { "Sort by count" } }
    };
    let title = if selection.by_count { "Most refused first" } else { "Latest first" };
    html! {
        (ui::heading("Refusals", about, ui::search(REFUSALS.address, "q", "Part of a key", text, kept)))
        (done(what))
        (ui::card(title, links, table.show(Back::Refusals(text))))
    }
}

/// Shows whom a policy has refused most often, or as a shadow would have.
pub fn of_policy(policy: &Policy, table: Result<&RefusalTable, &Problem>) -> Markup {
    let title =
        if policy.spec.is_shadow { "Would have refused in the last 24 hours" } else { "Refused in the last 24 hours" };
    let has_more = table.is_ok_and(|table| table.found.data.len() > OF_POLICY_SHOWN);
    let all = html! { @if has_more { a.button.small href=(path("", policy.name.as_str(), "count")) { "View all" } } };
    ui::card(title, all, table.map_or_else(ui::error, |table| table.first_rows(OF_POLICY_SHOWN, Back::Policy(""))))
}

fn path(text: &str, policy: &str, order: &str) -> String {
    format!("{}?{}", REFUSALS.address, query(&[("q", text), ("policy", policy), ("order", order)]))
}

impl RefusalTable {
    /// `back` is the page that shows the table.
    pub fn show(&self, back: Back<'_>) -> Markup {
        html! {
            @for text in &self.found.warnings { (warning(text)) }
            (self.first_rows(usize::MAX, back))
        }
    }

    fn first_rows(&self, count: usize, back: Back<'_>) -> Markup {
        let RefusalsBody { data, incomplete, .. } = &self.found;
        html! {
            @if data.is_empty() {
                (ui::empty(icon::CHECK, "No refusals", "No such key was refused in the last 24 hours."))
            } @else {
                table {
                    thead { tr { th { "Key" } th { "Limit" } th { "Reason" } th.number { "Refusals" } th { "Last" } td {} } }
                    tbody {
                        @for (at, (refused, may_reset)) in data.iter().zip(&self.may_reset).take(count).enumerate() {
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
                span { a href=(path("", &refused.policy, "count")) { (refused.policy.trim_start_matches('=')) } @if let Some(plan) = &refused.plan { " " (badge(Tone::Info, plan)) } }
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
