//! The buttons that reset and ban a rate-limit key. They appear on several pages, so each form includes the page to
//! return to.

use axum::response::Redirect;
use maud::{Markup, html};

use super::{BANS, customer_path};
use crate::console::session::ConsoleSession;
use crate::page::{
    Form, sign_in,
    ui::{self, Dialog},
};

/// Redirects to the page that showed the form, or else to the key's customer page if the session may open that. The page
/// shows the confirmation for `done`.
pub fn redirect_back(session: &ConsoleSession, form: &Form, key: &str, done: &str) -> Redirect {
    let back = form.first_value("back");
    let other = if session.sees_customers() { customer_path(key) } else { BANS.address.to_owned() };
    let back = if sign_in::is_page_below("/console", back) { back.to_owned() } else { other };
    Redirect::to(&format!("{back}{}done={done}", if back.contains('?') { '&' } else { '?' }))
}

/// Renders the button and dialog that reset a key. `id` must be unique on the page, and `back` is that page's path and
/// query.
pub fn render_reset_dialog(id: &str, opener: &str, (policy, key): (&str, &str), back: &str) -> Markup {
    let dialog = Dialog {
        id,
        opener,
        title: &format!("Reset the usage of {}?", policy.trim_start_matches('=')),
        action: &reset_path(policy),
        confirm: "Reset",
        is_destructive: true,
    };
    dialog.render_with_body(html! {
        (ui::lossless_hidden_field("key", key))
        (ui::hidden_field("back", back))
        // A second reset would forgive what the key has used since the first.
        p data-acts-again {
            code { (key) } " gets its whole limit again, and keeps its plan. A ban is lifted. "
            "Its reservations and slots end, even if their calls still run."
        }
    })
}

/// Renders the button and dialog that lift a key's ban, which resets it. The parameters are those of
/// [`render_reset_dialog`].
pub fn render_lift_ban_dialog(id: &str, (policy, key): (&str, &str), back: &str) -> Markup {
    let dialog = Dialog {
        id,
        opener: "Lift ban",
        title: &format!("Lift the ban under {}?", policy.trim_start_matches('=')),
        action: &reset_path(policy),
        confirm: "Lift ban",
        is_destructive: false,
    };
    dialog.render_with_body(html! {
        (ui::lossless_hidden_field("key", key))
        (ui::hidden_field("back", back))
        (ui::hidden_field("ban", "lift"))
        p { "The ban of " code { (key) } " ends at once, and its usage is reset." }
    })
}

fn reset_path(policy: &str) -> String {
    // The name of an inline rate contains a slash.
    format!("/console/policy/{}/fill", policy.replace('/', "%2F"))
}

/// Renders the button and dialog that ban a key, with `id` and `back` as in [`render_reset_dialog`]. The user chooses one of the
/// `policies`, and enters the key unless it is given.
pub fn render_ban_dialog(id: &str, policies: &[&str], key: Option<&str>, back: &str) -> Markup {
    if policies.is_empty() {
        return html! {};
    }
    let opener = if key.is_some() { "Ban" } else { "Ban a key" };
    let dialog =
        Dialog { id, opener, title: "Ban a key", action: "/console/bans", confirm: "Ban", is_destructive: true };
    let [key_id, policy_id, for_id, hint_id] = ["key", "policy", "for", "hint"].map(|name| format!("{id}-{name}"));
    dialog.render_with_body(html! {
        (ui::hidden_field("back", back))
        @if let Some(key) = key {
            (ui::lossless_hidden_field("key", key))
            p { "The limit refuses every request of " code { (key) } " until the ban ends or is lifted." }
        } @else {
            div.field {
                label for=(key_id) { "Key, exactly as Refusals shows it" }
                input id=(key_id) name="typed_key" required spellcheck="false" autocomplete="off";
            }
        }
        div.field {
            label for=(policy_id) { "Limit" }
            select id=(policy_id) name="policy" {
                @for policy in policies { option value=(policy) { (policy.trim_start_matches('=')) } }
            }
        }
        div.field {
            label for=(for_id) { "Duration" }
            input id=(for_id) name="for" required pattern=".*[A-Za-z].*" title="A number with a unit, like 15min" aria-describedby=(hint_id) spellcheck="false" autocomplete="off";
            p.hint id=(hint_id) { "Like 15min, 2h or 7d. It replaces a ban that the key has." }
        }
    })
}
