//! The page *Audit*: who changed the configuration or read a secret, the newest event first.

use maud::{Markup, html};
use onceward_core::audit::{Actor, Entry, Outcome, Section};

use crate::page::{
    icon, query,
    text::{sentence, time},
    ui::{self, Tone},
};

/// `older` is the number at which the next page begins, if there is one.
pub fn content(entries: &[Entry], section: Option<Section>, older: Option<u64>) -> Markup {
    let address = |section: Option<Section>, before: &str| {
        format!("/console/audit?{}", query(&[("section", section.map_or("", Section::as_str)), ("before", before)]))
    };
    html! {
        (ui::heading("Audit log", html! { "Who changed the configuration or read a secret, or tried to. " code { "onceward audit" } " exports it." }, ""))
        div.card {
            nav.tabs aria-label="Sections" {
                @for tab in [None].into_iter().chain(Section::ALL.map(Some)) {
                    a href=(address(tab, "")) aria-current=[(tab == section).then_some("true")] { (word(tab.map_or("all", Section::as_str))) }
                }
            }
            @if entries.is_empty() { (ui::empty(icon::LIST, "No events", "Nothing has been recorded in this section.")) } @else {
                table.audit {
                    thead { tr { th { "Time" } th { "Actor" } th { "IP address" } th { "Request" } th { "Outcome" } } }
                    tbody { @for entry in entries { (row(entry)) } }
                }
            }
            @if let Some(older) = older { div.pager { a.button href=(address(section, &older.to_string())) { "Older events" } } }
        }
    }
}

fn row(Entry { number, event, .. }: &Entry) -> Markup {
    let outcome = event.outcome();
    let tone = match outcome {
        Outcome::Done => Tone::Good,
        Outcome::Started => Tone::Neutral,
        _ => Tone::Bad,
    };
    html! {
        tr {
            td.first { (time(event.wall_ms)) div.quiet { "Event " (number) ", node " (event.node) } }
            td.lines data-label="Actor" {
                @match &event.actor {
                    Actor::Anybody => { "Without a token" }
                    Actor::Token { name, .. } => { "Token " (text(name)) }
                    Actor::Customer { .. } => { "Customer" }
                }
                @if let Some(account) = event.actor.account() { div.quiet { "Account " (text(account)) } }
                @if let Some(link) = event.actor.link() { div.quiet { "Link " (link) } }
            }
            td data-label="IP address" { (event.client) }
            td.lines data-label="Request" {
                (event.method) " " (text(&event.path))
                @for (name, value) in &event.about { div.quiet { (word(name)) " " (text(value)) } }
            }
            td data-label="Outcome" {
                (ui::badge(tone, html! {
                    (word(outcome.as_str()))
                    @if let Some(status) = event.status.filter(|_| outcome != Outcome::Done) { ", " (status) }
                }))
            }
        }
    }
}

fn word(name: &str) -> String {
    sentence(name).trim_end_matches('.').to_owned()
}

/// Shows a user's text. Characters that are invisible, or turn the direction of what follows, are written as escapes.
fn text(text: &str) -> Markup {
    let shown = text.chars().map(|letter| match letter {
        ' '..='~' => letter.to_string(),
        _ => letter.escape_debug().to_string(),
    });
    html! { bdi { code { (shown.collect::<String>()) } } }
}
