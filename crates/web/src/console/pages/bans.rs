//! The page *Bans*: the keys that are banned now.

use maud::{Markup, html};
use onceward_services::limits::ban_list::{BannedBody, BansBody};

use super::{BANS, customer_path, key_actions, link_if, render_action_confirmation};
use crate::{
    console::ConsoleQuery,
    page::{
        icon, query_string,
        text::{relative_instant, to_sentence},
        ui::{self, Tone, badge},
    },
};

/// Renders the page. `bannable` lists the policies under which the session may ban keys.
pub fn content(found: &BansBody, bannable: &[&str], shown: &ConsoleQuery, sees_customers: bool) -> Markup {
    let ConsoleQuery { q, policy, after, .. } = shown;
    let (text, here) = (q.trim(), path(q, policy, after));
    let about = match policy.as_str() {
        "" => "The keys that are banned now.".to_owned(),
        _ => format!("The keys that are banned now under {}.", policy.trim_start_matches('=')),
    };
    let actions = html! {
        (ui::search_form(BANS.address, "q", "Part of a key", text, ui::hidden_field("policy", policy)))
        (key_actions::render_ban_dialog("ban", bannable, None, ""))
    };
    html! {
        (ui::heading("Bans", about, actions))
        (render_action_confirmation(&shown.done))
        div.card {
            @if found.data.is_empty() { (ui::empty_state(icon::CHECK, "No bans", "No such key is banned now.")) } @else {
                (table(&found.data, &here, sees_customers))
            }
            div.pager {
                @if !policy.is_empty() { a href=(path(text, "", "")) { "All limits" } }
                @if let Some(next) = &found.iterator { a.button href=(path(text, policy, next)) { "Next" } }
            }
        }
    }
}

/// The bans that were found for a customer page.
#[derive(Default)]
pub struct CustomerBans {
    pub bans: Vec<BannedBody>,
    /// The reason why the list may be incomplete, if it is.
    pub incomplete: Option<String>,
}

impl CustomerBans {
    pub fn is_empty(&self) -> bool {
        self.bans.is_empty() && self.incomplete.is_none()
    }

    /// Renders the bans as a card. `here` is the URL of the page that shows it.
    pub fn card(&self, here: &str) -> Markup {
        let body = html! {
            @if !self.bans.is_empty() { (table(&self.bans, here, true)) }
            @if let Some(why) = &self.incomplete { p.quiet.unused { "This list may be incomplete. " (to_sentence(why)) } }
        };
        html! { @if !self.is_empty() { (ui::card("Bans", "", body)) } }
    }
}

fn table(bans: &[BannedBody], here: &str, sees_customers: bool) -> Markup {
    html! {
        table {
            thead { tr { th { "Key" } th { "Limit" } th { "Begun by" } th { "Ends" } td {} } }
            tbody { @for (at, ban) in bans.iter().enumerate() { (row(at, ban, here, sees_customers)) } }
        }
    }
}

pub fn path(text: &str, policy: &str, after: &str) -> String {
    format!("{}?{}", BANS.address, query_string(&[("q", text), ("policy", policy), ("after", after)]))
}

pub fn render_badge(is_enforced: bool) -> Markup {
    match is_enforced {
        true => badge(Tone::Bad, "Banned"),
        false => {
            html! { (badge(Tone::Neutral, "Ban not enforced")) div.quiet { "The key is exempt, or the policy is a shadow" } }
        }
    }
}

fn row(
    at: usize,
    BannedBody { policy, key, by, ends_at, enforced, .. }: &BannedBody,
    here: &str,
    sees_customers: bool,
) -> Markup {
    html! {
        tr {
            td.name { (link_if(sees_customers, &customer_path(key), key)) " " (render_badge(*enforced)) }
            td data-label="Limit" { a href=(path("", policy, "")) { (policy.trim_start_matches('=')) } }
            td data-label="Begun by" { @if *by == "person" { "A person" } @else { "The policy" } }
            td data-label="Ends" { (relative_instant(*ends_at)) }
            td.end { div.actions { (key_actions::render_lift_ban_dialog(&format!("banned-{at}"), (policy, key), here)) } }
        }
    }
}
