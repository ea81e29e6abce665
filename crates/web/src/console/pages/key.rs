//! The page of one idempotency key, and the search for it.

use maud::{Markup, html};
use onceward_services::idempotency::read::RecordBody;

use super::{KEYS, customer_path, keys::render_settle_buttons};
use crate::page::{
    icon, query_string, render_pretty_json,
    text::exact_instant,
    ui::{self, Tone, badge},
};

const PATH: &str = "/console/key";

pub fn path(account: &str, key: &str) -> String {
    format!("{PATH}?{}", query_string(&[("account", account), ("key", key)]))
}

/// Renders the form that looks up a key of any account.
pub fn render_search_form(account: &str, key: &str) -> Markup {
    let more = html! { input name="key" value=(key) placeholder="Key" aria-label="Key" spellcheck="false" required; };
    ui::search_form(PATH, "account", "Account", account, more)
}

/// Renders the form that looks up a key of this account.
pub fn render_account_search_form(account: &str) -> Markup {
    ui::search_form(PATH, "key", "Whole key", "", ui::hidden_field("account", account))
}

/// Renders the badge for a key's state, given its name in the API.
fn render_state_badge(name: &str) -> Markup {
    match name {
        "in_progress" => badge(Tone::Info, "In progress"),
        "completed" => badge(Tone::Good, "Completed"),
        _ => badge(Tone::Warning, "Needs a decision"),
    }
}

pub fn content(account: &str, key: &str, found: Option<&RecordBody>, sees_response: bool, may_decide: bool) -> Markup {
    html! {
        (ui::back_link(KEYS.address, KEYS.name))
        (ui::heading("Idempotency key", "", render_search_form(account, key)))
        @if let Some(record) = found.filter(|record| may_decide && record.state == "indeterminate") {
            @let buttons = render_settle_buttons(0, (account, key), record.created_at.wall_ms());
            (ui::card("Did the request take effect?", buttons, html! {
                p.quiet { "Look it up in your own system, then decide here. Until then, its retries are rejected." }
            }))
        }
        @if let Some(record) = found { (render_record_details(record, sees_response)) } @else {
            div.card { (ui::empty_state(icon::SEARCH, "No such key", "The account has never used it, or it has expired. Both are case-sensitive.")) }
        }
    }
}

fn render_record_details(record: &RecordBody, sees_response: bool) -> Markup {
    let times = [
        ("Created", Some(record.created_at)),
        ("Lease ends", record.lease_expires_at),
        ("Completed", record.completed_at),
        ("Expires", record.expires_at),
    ];
    let response = record.response.as_ref().map(|it| serde_json::to_value(it).expect("strings and numbers are JSON"));
    html! {
        dl.card.details {
            div { dt { "Key" } dd.mono { (record.key) } }
            div { dt { "Account" } dd { a href=(customer_path(&record.account)) { (record.account) } } }
            div { dt { "State" } dd { (render_state_badge(record.state)) } }
            @for (name, at) in times { @if let Some(at) = at { div { dt { (name) } dd { (exact_instant(at)) } } } }
            @if let Some(response) = &response { div { dt { "Status code" } dd { (response["status"].to_string()) } } }
        }
        @if let Some(response) = response.filter(|_| sees_response) {
            (ui::card("Stored response", "", render_pretty_json(response.to_string().as_bytes())))
        }
    }
}
