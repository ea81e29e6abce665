//! The page *Audit*: who changed the configuration or read a secret, the newest event first.

use maud::{Markup, html};
use onceward_core::audit::{Actor, AuditEntry, AuditOutcome, AuditSection};
use onceward_http::FrontendState;

use super::{AUDIT, audit_actions::ActionDescription};
use crate::page::{
    duration, icon, query_string,
    text::{exact_time, to_sentence},
    ui::{self, Tone},
};

pub struct AuditPage<'p> {
    pub entries: &'p [AuditEntry],
    pub section: Option<AuditSection>,
    /// The search text.
    pub text: &'p str,
    /// The event number at which the next page begins, if there is one.
    pub older: Option<u64>,
    pub frontend: &'p FrontendState,
}

impl AuditPage<'_> {
    pub fn content(&self) -> Markup {
        let AuditPage { entries, section, text, older, frontend } = *self;
        let name = |section: Option<AuditSection>| section.map_or("", AuditSection::as_str);
        let address = |section: Option<AuditSection>, before: &str| {
            format!(
                "{}?{}",
                AUDIT.address,
                query_string(&[("q", text), ("section", name(section)), ("before", before)])
            )
        };
        let about = html! { "Who changed the configuration or read a secret, or tried to. " code { "onceward audit" } " exports it." };
        let search =
            ui::search_form(AUDIT.address, "q", "Id or name", text, ui::hidden_field("section", name(section)));
        let why_empty = match (text, older) {
            ("", _) => "Nothing has been recorded in this section.",
            (_, None) => "No event in this section has this text.",
            (_, Some(_)) => "The search has not reached the older events.",
        };
        html! {
            (ui::heading("Audit log", about, search))
            div.card {
                nav.tabs aria-label="Sections" {
                    @for tab in [None].into_iter().chain(AuditSection::ALL.map(Some)) {
                        a href=(address(tab, "")) aria-current=[(tab == section).then_some("true")] { (capitalize(tab.map_or("all", AuditSection::as_str))) }
                    }
                }
                @if entries.is_empty() { (ui::empty_state(icon::LIST, "No events", why_empty)) } @else {
                    table.audit {
                        thead { tr { th { "Time" } th { "Actor" } th { "IP address" } th { "Action" } th { "Outcome" } } }
                        tbody { @for entry in entries { (row(entry, &ActionDescription::from_event(&entry.event, frontend))) } }
                    }
                }
                @if let Some(older) = older { div.pager { a.button href=(address(section, &older.to_string())) { "Older events" } } }
            }
        }
    }
}

fn row(AuditEntry { number, event, .. }: &AuditEntry, action: &ActionDescription<'_>) -> Markup {
    let outcome = event.outcome();
    let tone = match outcome {
        AuditOutcome::Done => Tone::Good,
        AuditOutcome::Started => Tone::Neutral,
        _ => Tone::Bad,
    };
    html! {
        tr {
            td.first { (exact_time(event.wall_ms)) div.quiet { "Event " (number) ", node " (event.node) } }
            td.lines data-label="Actor" {
                @match &event.actor {
                    Actor::Anybody => { "Without a token" }
                    Actor::Token { name, .. } => { "Token " (render_untrusted_text(name)) }
                    Actor::Customer { .. } => { "Customer" }
                }
                @if let Some(account) = event.actor.account() { div.quiet { "Account " (render_untrusted_text(account)) } }
                @if let Some(link) = event.actor.link() { div.quiet { "Link " (link) } }
            }
            td data-label="IP address" { (event.client) }
            td.lines data-label="Action" {
                (action.summary)
                @for (name, value) in &action.names { div { span.quiet { (parameter_label(name)) } " " (render_parameter_value(name, value)) } }
                div.quiet { (event.method) " " (render_untrusted_text(&event.path)) }
            }
            td data-label="Outcome" {
                (ui::badge(tone, html! {
                    (capitalize(outcome.as_str()))
                    @if let Some(status) = event.status.filter(|_| outcome != AuditOutcome::Done) { ", " (status) }
                }))
            }
        }
    }
}

/// Turns the name of a parameter, like `endpoint_id`, into a label.
fn parameter_label(name: &str) -> String {
    match name.strip_suffix("_id").unwrap_or(name) {
        "app" => "Application".to_owned(),
        "msg" => "Message".to_owned(),
        "ban_ms" => "For".to_owned(),
        name => capitalize(&name.replace('_', " ")),
    }
}

fn render_parameter_value(name: &str, value: &str) -> Markup {
    render_untrusted_text(
        &value.parse().ok().filter(|_| name == "ban_ms").map_or_else(|| value.to_owned(), duration::format_ms),
    )
}

fn capitalize(name: &str) -> String {
    to_sentence(name).trim_end_matches('.').to_owned()
}

/// Renders user-supplied text. Invisible characters, and those that change the text direction, are shown as escapes.
fn render_untrusted_text(text: &str) -> Markup {
    let shown = text.chars().map(|letter| match letter {
        ' '..='~' => letter.to_string(),
        _ => letter.escape_debug().to_string(),
    });
    html! { bdi { code { (shown.collect::<String>()) } } }
}
