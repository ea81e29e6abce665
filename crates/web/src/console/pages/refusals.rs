//! The *Refusals* page, and its table, which the customer pages also show.

use maud::{Markup, html};
use onceward_core::limits::Policy;
use onceward_duration::format_duration;
use onceward_http::problem::Problem;
use onceward_services::limits::refusal_list::{RefusalsBody, RefusedBody};
use onceward_traffic::RefusalSearch;

use super::{REFUSALS, bans, customer_path, key_actions, policy_path, render_action_confirmation, warning};
use crate::page::{
    icon, query_string,
    text::{format_number, relative_instant, to_sentence},
    ui::{self, Tone, badge},
};

pub struct RefusalTable {
    pub found: RefusalsBody,
    /// The current state of each row's key, in the same order.
    pub states: Vec<RefusedKeyState>,
}

/// The current state of a refused key: whether it is banned, and what the session may do to it.
pub struct RefusedKeyState {
    pub may_reset: bool,
    pub may_ban: bool,
    pub ban: BanState,
}

/// Whether a key is currently banned. It is looked up only for keys that a rate, a plan or a ban has refused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BanState {
    Running { left_ms: u64, is_enforced: bool },
    Over,
    Unknown,
}

pub fn content(table: &RefusalTable, RefusalSearch { text, selection, .. }: &RefusalSearch, what: &str) -> Markup {
    let (policy, order) = (selection.policy.as_deref().unwrap_or(""), if selection.by_count { "count" } else { "" });
    let kept = html! { (ui::hidden_field("policy", policy)) (ui::hidden_field("order", order)) };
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
        (ui::heading("Refusals", about, ui::search_form(REFUSALS.address, "q", "Part of a key", text, kept)))
        (render_action_confirmation(what))
        (ui::card(title, links, table.to_markup(&path(text, policy, order))))
    }
}

/// Renders the keys that a policy has refused most often, or that a shadow policy would have refused.
pub fn render_most_refused_keys(policy: &Policy, found: Result<&(RefusalTable, bool), &Problem>) -> Markup {
    let title =
        if policy.spec.is_shadow { "Would have refused in the last 24 hours" } else { "Refused in the last 24 hours" };
    let has_more = found.is_ok_and(|(_, has_more)| *has_more);
    let all = html! { @if has_more { a.button.small href=(path("", policy.name.as_str(), "count")) { "View all" } } };
    ui::card(
        title,
        all,
        found.map_or_else(ui::error_notice, |(table, _)| table.to_markup(&policy_path(policy.name.as_str(), &[]))),
    )
}

fn path(text: &str, policy: &str, order: &str) -> String {
    format!("{}?{}", REFUSALS.address, query_string(&[("q", text), ("policy", policy), ("order", order)]))
}

impl RefusalTable {
    /// Renders the table. `here` is the path and the query of the page that shows it.
    pub fn to_markup(&self, here: &str) -> Markup {
        let RefusalsBody { data, incomplete, warnings } = &self.found;
        html! {
            @for text in warnings { (warning(text)) }
            @if data.is_empty() {
                (ui::empty_state(icon::CHECK, "No refusals", "No such key was refused in the last 24 hours."))
            } @else {
                table {
                    thead { tr { th { "Key" } th { "Limit" } th { "Reason" } th.number { "Refusals" } th { "Last" } td {} } }
                    tbody { @for (at, (refused, state)) in data.iter().zip(&self.states).enumerate() { (row(at, refused, state, here)) } }
                }
            }
            @if !incomplete.is_empty() {
                p.quiet.unused { "This list may be incomplete." @for why in incomplete { " " (to_sentence(why)) } }
            }
        }
    }
}

fn row(at: usize, refused: &RefusedBody, state: &RefusedKeyState, here: &str) -> Markup {
    let (policy, key) = (refused.policy.as_str(), refused.key.as_str());
    // A reset or a ban has no effect on refusals with these reasons.
    let is_counted = !["no_plan", "unknown_plan", "unreadable"].contains(&refused.reason);
    html! {
        tr {
            td.name { a href=(customer_path(&refused.key)) { (refused.key) } }
            td data-label="Limit" {
                span { a href=(path("", &refused.policy, "count")) { (refused.policy.trim_start_matches('=')) } @if let Some(plan) = &refused.plan { " " (badge(Tone::Info, plan)) } }
            }
            td data-label="Reason" {
                div {
                    (render_reason(refused, state.ban))
                    @if refused.shadow { div.quiet { "Shadow: the requests passed" } }
                }
            }
            td.number data-label="Refusals" { (format_number(refused.count)) }
            td data-label="Last" {
                div { (relative_instant(refused.last_at)) @if refused.count > 1 { div.quiet { "First " (relative_instant(refused.first_at)) } } }
            }
            td.end {
                div.actions {
                    @if is_counted && state.may_reset {
                        @if matches!(state.ban, BanState::Running { .. }) { (key_actions::render_lift_ban_dialog(&format!("refused-{at}"), (policy, key), here)) }
                        @else { (key_actions::render_reset_dialog(&format!("refused-{at}"), "Reset", (policy, key), here)) }
                    }
                    @if is_counted && state.may_ban { (key_actions::render_ban_dialog(&format!("ban-{at}"), &[policy], Some(key), here)) }
                }
            }
        }
    }
}

fn render_reason(refused: &RefusedBody, ban: BanState) -> Markup {
    match (refused.reason, ban) {
        (_, BanState::Running { left_ms, is_enforced }) => {
            html! { (bans::render_badge(is_enforced)) div.quiet { "For another " (format_duration(left_ms)) } }
        }
        ("banned", BanState::Over) => badge(Tone::Neutral, "Ban has ended"),
        ("banned", BanState::Unknown) => badge(Tone::Warning, "Was banned"),
        (reason, _) => badge(if refused.shadow { Tone::Neutral } else { Tone::Warning }, reason_label(reason)),
    }
}

/// Returns the label for a refusal reason from the API.
pub(super) fn reason_label(reason: &str) -> &'static str {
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
