//! The *Policies* page: all policies, with their checks in the last hour.

use std::collections::BTreeMap;

use maud::{Markup, html};
use onceward_core::limits::Policy;
use onceward_traffic::CheckCounts;

use super::{POLICIES, policy_path};
use crate::page::{
    icon,
    text::{NONE, format_number, format_percent},
    ui::{self, Tone},
    usage::{algorithm_display_name, default_limit, limit_text},
};

/// The most policies that are listed. Others can be found by searching for their name.
const POLICIES_SHOWN: usize = 200;
/// The most plan names that a row shows.
const PLANS_SHOWN: usize = 3;

pub fn content(found: &[Policy], checks: &BTreeMap<String, CheckCounts>, search: &str, may_create: bool) -> Markup {
    let actions = html! {
        (ui::search_form(POLICIES.address, "q", "Name", search, ""))
        @if may_create { a.button.primary href="/console/policies/new" { (icon::PLUS) "Create policy" } }
    };
    html! {
        (ui::heading("Policies", "Rate limits, quotas and concurrency limits.", actions))
        div.card {
            @if !found.is_empty() {
                table {
                    thead {
                        tr {
                            th { "Policy" } th { "Default limit" } th { "Plans" }
                            th.number { "Overrides" } th.number { "Checks, last hour" } th.number { "Denied" }
                        }
                    }
                    tbody {
                        @for policy in found.iter().take(POLICIES_SHOWN) {
                            (row(policy, checks.get(policy.name.as_str()).copied().unwrap_or_default()))
                        }
                    }
                }
            } @else if search.is_empty() {
                (ui::empty_state(icon::SLIDERS, "No policies yet", "A policy says how much each key may use."))
            } @else {
                (ui::empty_state(icon::SEARCH, "No policies found", "Try a part of the name."))
            }
            @if found.len() > POLICIES_SHOWN { div.pager { "There are " (found.len() - POLICIES_SHOWN) " more. Search for their names." } }
        }
    }
}

fn row(Policy { name, spec, .. }: &Policy, tally: CheckCounts) -> Markup {
    let plans = &spec.plans;
    html! {
        tr {
            td.name { a href=(policy_path(name.as_str(), &[])) { (name) } " " div.quiet { (algorithm_display_name(spec.kind.name())) @if spec.is_shadow { ", shadow" } } }
            td data-label="Default limit" { (limit_text(spec, default_limit(spec))) }
            td data-label="Plans" {
                span.tags {
                    @if plans.is_empty() { (NONE) }
                    @for plan in plans.keys().take(PLANS_SHOWN) { (ui::badge(Tone::Info, plan)) " " }
                    @if plans.len() > PLANS_SHOWN { span.quiet { "and " (plans.len() - PLANS_SHOWN) " more" } }
                }
            }
            td.number data-label="Overrides" { (format_number(spec.overrides.len() as u64)) }
            td.number data-label="Checks, last hour" { (format_number(tally.total())) }
            td.number data-label="Denied" {
                div {
                    (format_percent(tally.refused, tally.total()))
                    @if tally.would_refuse > 0 { div.quiet { (format_percent(tally.would_refuse, tally.total())) " would be denied" } }
                }
            }
        }
    }
}
