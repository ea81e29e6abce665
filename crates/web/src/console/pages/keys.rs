//! The *Idempotency keys* page, which lists the indeterminate keys: those whose work may or may not have been done.

use maud::{Markup, html};
use onceward_core::idempotency::{RecordSummary, UnsettledRecord};

use super::{customer_path, key, render_action_confirmation};
use crate::{
    console::keys::UNSETTLED_MAX,
    page::{
        icon,
        text::relative_time,
        ui::{self, Dialog},
    },
};

pub fn content(found: &[UnsettledRecord], what: &str, may_decide: bool) -> Markup {
    let about = "These requests began, and their outcome is unknown. Look each up in your own system, then decide here. \
                 Until then, their retries are rejected.";
    html! {
        (ui::heading("Idempotency keys", about, key::render_search_form("", "")))
        (render_action_confirmation(what))
        div.card {
            @if found.is_empty() {
                (ui::empty_state(icon::CHECK, "No key waits for a decision", "A search or a customer's page finds the keys in other states."))
            } @else {
                table {
                    thead { tr { th { "Key" } th { "Account" } th { "Started" } td {} } }
                    tbody {
                        @for (at, UnsettledRecord { account, record }) in found.iter().enumerate() {
                            @let key = record.key.to_string();
                            tr {
                                td.name.mono { (render_key_link(account.as_str(), record)) }
                                td data-label="Account" { a href=(customer_path(account.as_str())) { (account.as_str()) } }
                                td.quiet data-label="Started" { (relative_time(record.created_wall_ms)) }
                                td.end { @if may_decide { div.actions { (render_settle_buttons(at, (account.as_str(), &key), record.created_wall_ms)) } } }
                            }
                        }
                    }
                }
            }
            @if found.len() >= UNSETTLED_MAX as usize { div.pager { "There may be more. They appear when these are decided." } }
        }
    }
}

pub(super) fn render_key_link(account: &str, record: &RecordSummary) -> Markup {
    let name = record.key.to_string();
    html! { a href=(key::path(account, &name)) { (name) } @if let Some(request) = &record.request { div.quiet { (request) } } }
}

/// Renders the buttons that decide about the use of a key that began at `created_wall_ms`.
pub(super) fn render_settle_buttons(row: usize, (account, key): (&str, &str), created_wall_ms: u64) -> Markup {
    let names = html! {
        (ui::hidden_field("account", account))
        (ui::lossless_hidden_field("key", key))
        (ui::hidden_field("created", &created_wall_ms.to_string()))
    };
    let complete = Dialog {
        id: &format!("complete-{row}"),
        opener: "Mark completed",
        title: "The request took effect",
        action: "/console/keys/done",
        confirm: "Complete key",
        is_destructive: false,
    };
    let release = Dialog {
        id: &format!("release-{row}"),
        opener: "Release",
        title: "The request had no effect",
        action: "/console/keys/free",
        confirm: "Release key",
        is_destructive: true,
    };
    html! {
        (complete.render_with_body(html! {
            (names)
            p { "Retries with the key " code { (key) } " get this response." }
            label.field { "Status code" input name="status" value="200" inputmode="numeric" required; }
            label.field { "Content type" input name="type" value="application/json" required; }
            label.field { "Body" textarea name="body" rows="3" spellcheck="false" { "{}" } }
        }))
        (release.render_with_body(html! {
            (names)
            p { "The next request with the key " code { (key) } " runs again. If the first one took effect after all, it happens twice." }
        }))
    }
}
