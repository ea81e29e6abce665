//! The *Customers* page, which lists the customers with a plan, and searches for any other.

use std::{collections::BTreeSet, sync::Arc};

use maud::{Markup, html};
use onceward_core::{gates::KeyPart, limits::Policy, system::Gate};

use super::{CUSTOMERS, bans::CustomerBans, customer_path, refusals::RefusalTable, render_action_confirmation};
use crate::{
    console::{
        ConsoleQuery,
        customer_list::{CustomerListPage, CustomerRow},
    },
    page::{
        icon, query_string,
        ui::{self, Dialog, Tone},
        usage::UsageMeter,
    },
};

/// The results of a search other than customers.
#[derive(Default)]
pub struct OtherSearchResults {
    /// Whether the session may search the names of applications.
    pub sees_names: bool,
    /// Whether the usage of the key that was searched for could not be read.
    pub has_unread_usage: bool,
    /// Whether the search stopped before it reached the oldest applications.
    pub has_unread_names: bool,
    pub bans: CustomerBans,
    pub refusals: Option<RefusalTable>,
}

/// Renders the page. `gates` are the gates that can identify a customer by an API key.
pub fn content(
    customers: &CustomerListPage<'_>,
    found @ OtherSearchResults { has_unread_names, bans, refusals, .. }: &OtherSearchResults,
    policies: &[Policy],
    gates: &[Arc<Gate>],
    shown: &ConsoleQuery,
) -> Markup {
    let (text, plans) = (shown.q.trim(), policies.iter().flat_map(|it| it.spec.plans.keys()).collect::<BTreeSet<_>>());
    let filter = html! {
        @if !plans.is_empty() {
            select name="plan" aria-label="Plan" {
                option value="" { "All plans" }
                @for plan in plans { option selected[*plan == shown.plan] { (plan) } }
            }
        }
    };
    let search = html! {
        (ui::search_form(CUSTOMERS.address, "q", "Customer's id or name", text, filter))
        @if !gates.is_empty() { (render_api_key_search_dialog(gates)) }
    };
    let here = format!(
        "{}?{}",
        CUSTOMERS.address,
        query_string(&[("q", text), ("plan", &shown.plan), ("after", &shown.after)])
    );
    let may_open = !text.is_empty() && !customers.by_key.contains_key(text);
    html! {
        (ui::heading("Customers", "Customers with an assigned plan. A search also finds any other.", search))
        (render_action_confirmation(&shown.done))
        (bans.card(&here))
        @if let Some(table) = refusals.as_ref().filter(|table| !(table.found.data.is_empty() && table.found.incomplete.is_empty())) {
            (ui::card("Refusals in the last 24 hours", "", table.to_markup(&here)))
        }
        div.card {
            @if !customers.by_key.is_empty() {
                table {
                    thead { tr { th { "Customer" } th { "Plan and policies" } th { "Tightest limit" } } }
                    tbody { @for (key, customer) in &customers.by_key { (row(key, customer)) } }
                }
            } @else {
                (render_empty_list(customers, found, shown))
            }
            @if *has_unread_names { p.quiet.unused { "The names of older applications were not searched. Try a longer text, or the whole UID." } }
            @if may_open || customers.more_after.is_some() {
                div.pager {
                    @if may_open { a href=(customer_path(text)) { "Open the key “" (text) "” as it is written" } }
                    @if let Some(last) = &customers.more_after {
                        a.button href={ "?" (query_string(&[("q", text), ("plan", &shown.plan), ("after", last)])) } { "Next" }
                    }
                }
            }
        }
    }
}

/// Renders a page without customers. It says that there are none only as far as the search has looked.
fn render_empty_list(customers: &CustomerListPage<'_>, found: &OtherSearchResults, shown: &ConsoleQuery) -> Markup {
    let (title, hint) = if customers.more_after.is_some() {
        ("The search is not finished", "Press Next to go on.")
    } else if found.has_unread_names || found.has_unread_usage {
        ("The search is not finished", "Not everything could be read in time.")
    } else if !shown.after.is_empty() {
        ("No more customers", "")
    } else if !shown.plan.is_empty() {
        ("No such assignment", "A customer whose checks name the plan is found only by their whole id.")
    } else if shown.q.trim().is_empty() {
        let hint = "Add plans to a policy, then search for a customer to assign one.";
        return ui::empty_state(icon::PERSON, "No plans assigned", hint);
    } else if !found.sees_names {
        ("No such id found", "A search for names needs the permission support or webhooks.")
    } else {
        ("No customer found", "A key that has only usage is found only as a whole, and in the same case.")
    };
    ui::empty_state(icon::SEARCH, title, hint)
}

/// Renders the dialog that finds a customer by API key. Unlike the search it uses POST, so that the key never appears
/// in a URL.
fn render_api_key_search_dialog(gates: &[Arc<Gate>]) -> Markup {
    let dialog = Dialog {
        id: "credential",
        opener: "Find by API key",
        title: "Find a customer by API key",
        action: CUSTOMERS.address,
        confirm: "Find",
        is_destructive: false,
    };
    let reads_scheme = |gate: &Arc<Gate>| matches!(gate.spec.credential_part(), Some(KeyPart::Header(name)) if name == "authorization");
    dialog.render_with_body(html! {
        div.field {
            label for="gate" { "Gate" }
            select #gate name="gate" { @for gate in gates { option { (gate.name.as_str()) } } }
        }
        div.field {
            label for="api-key" { "API key" }
            input #api-key name="credential" type="password" required aria-describedby="api-key-hint" autocomplete="off";
            p.hint #api-key-hint {
                "Enter it exactly as the customer sends it"
                @if gates.iter().any(reads_scheme) { ": for the header Authorization, like " code { "Bearer sk-ann" } }
                ". It is neither stored nor logged."
            }
        }
    })
}

fn row(key: &str, customer: &CustomerRow<'_>) -> Markup {
    let plans = customer.policies_by_plan(|meter| meter.usage.plan.as_deref());
    html! {
        tr {
            td.name {
                a href=(customer_path(key)) { (key) }
                @if let Some(name) = customer.name.as_deref().filter(|name| *name != key) { div.quiet { (name) } }
            }
            td data-label="Plan" {
                div {
                    @if plans.is_empty() && !customer.has_unread_usage { span.quiet { "No plan" } }
                    @for (plan, policies) in plans {
                        div { (ui::badge(Tone::Info, plan)) " " span.quiet { (Vec::from_iter(policies).join(", ")) } }
                    }
                    @for plan in customer.policies_by_plan(UsageMeter::overridden_assigned_plan).keys() {
                        div.quiet { (plan) " is assigned, but checks name another plan" }
                    }
                }
            }
            td data-label="Tightest limit" {
                @if customer.has_unread_usage { span.quiet { "Can't be read right now" } }
                @else if let Some(meter) = customer.tightest_meter() { span { (meter.summary()) " " span.quiet { (meter.usage.policy) } } }
            }
        }
    }
}
