//! The page *Audit*: who changed the configuration or read a secret, the newest event first.

use maud::{Markup, html};
use onceward_core::audit::{Actor, AuditEntry, AuditEvent, AuditOutcome, AuditSection};
use onceward_duration::format_exact_duration;
use onceward_http::FrontendState;

use super::{AUDIT, audit_actions::ActionDescription};
use crate::page::{
    icon, query_string,
    text::{exact_time, to_sentence},
    ui::{self, Tone},
};

/// The details which say that a successful call has changed nothing. Only older releases write `saved`.
const NO_EFFECT: [(&str, &str); 3] = [("dry_run", "true"), ("changed", "nothing"), ("saved", "no")];
/// The labels of the details that may name a customer.
const CUSTOMER_LABELS: [&str; 4] = ["Application", "Uid", "Account", "Key"];

pub struct AuditPage<'p> {
    pub rows: &'p [EventRow],
    pub section: Option<AuditSection>,
    /// The search text.
    pub text: &'p str,
    /// The event number at which the next page begins, if there is one.
    pub older: Option<u64>,
    /// Whether the search may have missed customers whose names have the text.
    pub lacks_customers: bool,
}

impl AuditPage<'_> {
    pub fn content(&self) -> Markup {
        let AuditPage { rows, section, text, older, lacks_customers } = *self;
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
            ui::search_form(AUDIT.address, "q", "Words, id or name", text, ui::hidden_field("section", name(section)));
        let why_empty = match (text, older) {
            (_, Some(_)) => "The search has not reached the older events.",
            ("", None) => "Nothing has been recorded in this section.",
            (_, None) => "No event in this section has this text.",
        };
        html! {
            (ui::heading("Audit log", about, search))
            @if lacks_customers {
                (ui::notice(Tone::Info, "Not all customers' names could be searched. A whole id or uid finds a customer's events."))
            }
            div.card {
                nav.tabs aria-label="Sections" {
                    @for tab in [None].into_iter().chain(AuditSection::ALL.map(Some)) {
                        a href=(address(tab, "")) aria-current=[(tab == section).then_some("true")] { (capitalize(tab.map_or("all", AuditSection::as_str))) }
                    }
                }
                @if rows.is_empty() { (ui::empty_state(icon::LIST, "No events", why_empty)) } @else {
                    table.audit {
                        thead { tr { th { "Time" } th { "Actor" } th { "IP address" } th { "Action" } th { "Outcome" } } }
                        tbody { @for row in rows { (row.render()) } }
                    }
                }
                @if let Some(older) = older { div.pager { a.button href=(address(section, &older.to_string())) { "Older events" } } }
            }
        }
    }
}

/// An event in the words of the page. The search reads the same words.
pub struct EventRow {
    entry: AuditEntry,
    /// The kind of the actor and its name, followed by its account and its link. Each is a label and a value.
    actor: Vec<(&'static str, String)>,
    summary: &'static str,
    /// The subjects and the details of the call, each as a label and a value.
    details: Vec<(String, String)>,
    outcome: (Tone, String),
}

impl EventRow {
    pub fn new(entry: AuditEntry, frontend: &FrontendState) -> EventRow {
        let event = &entry.event;
        let mut actor = vec![match &event.actor {
            Actor::Anybody => ("Without a token", String::new()),
            Actor::Token { name, .. } => ("Token", name.clone()),
            Actor::Customer { .. } => ("Customer", String::new()),
        }];
        actor.extend(event.actor.account().map(|account| ("Account", account.to_owned())));
        actor.extend(event.actor.link().map(|link| ("Link", link.to_owned())));
        let ActionDescription { summary, names } = ActionDescription::from_event(event, frontend);
        let details = names.into_iter().map(|(name, value)| (parameter_label(name), parameter_value(name, value)));
        let (details, outcome) = (details.collect(), describe_outcome(event));
        EventRow { entry, actor, summary, details, outcome }
    }

    pub fn number(&self) -> u64 {
        self.entry.number
    }

    /// Returns the values that may name a customer.
    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        let named = self.details.iter().filter(|(label, _)| CUSTOMER_LABELS.contains(&label.as_str()));
        named.map(|(_, value)| value.as_str()).chain(self.entry.event.actor.account())
    }

    pub fn add_customer(&mut self, name: Option<&str>) {
        self.details.extend(name.map(|name| ("Customer".to_owned(), name.to_owned())));
    }

    /// Returns whether the row has these words, which are in lower case and have one space between them. It finds a
    /// value both as it is and as it is shown.
    pub fn contains(&self, words: &str) -> bool {
        let event = &self.entry.event;
        let has_words = |show: fn(&str) -> String| {
            let actor = self.actor.iter().map(|(label, value)| format!("{label} {}", show(value)));
            let details = self.details.iter().map(|(label, value)| format!("{label} {}", show(value)));
            let call = format!("{} {} {}", event.method, event.path, self.outcome.1);
            let all = actor.chain([event.client.clone(), self.summary.to_owned()]).chain(details).chain([call]);
            let all = Vec::from_iter(all).join(" ").to_lowercase();
            words.split_whitespace().all(|word| all.contains(word))
        };
        has_words(str::to_owned) || (words.contains('\\') && has_words(escape_invisible))
    }

    fn render(&self) -> Markup {
        let AuditEntry { number, event, .. } = &self.entry;
        let labelled = |(label, value): &(&str, String)| html! { (label) @if !value.is_empty() { " " (render_untrusted_text(value)) } };
        html! {
            tr {
                td.first { (exact_time(event.wall_ms)) div.quiet { "Event " (number) ", node " (event.node) } }
                td.lines data-label="Actor" {
                    @for (at, line) in self.actor.iter().enumerate() { div.quiet[at > 0] { (labelled(line)) } }
                }
                td data-label="IP address" { (event.client) }
                td.lines data-label="Action" {
                    (self.summary)
                    @for (label, value) in &self.details { div { span.quiet { (label) } " " (render_untrusted_text(value)) } }
                    div.quiet { (event.method) " " (render_untrusted_text(&event.path)) }
                }
                td data-label="Outcome" { (ui::badge(self.outcome.0, &self.outcome.1)) }
            }
        }
    }
}

fn describe_outcome(event: &AuditEvent) -> (Tone, String) {
    let (outcome, name) = (event.outcome(), capitalize(event.outcome().as_str()));
    let has_no_effect = event.about.iter().any(|(name, value)| NO_EFFECT.contains(&(name.as_str(), value.as_str())));
    match (outcome, event.status) {
        (AuditOutcome::Done, _) if has_no_effect => (Tone::Neutral, "Nothing changed".to_owned()),
        (AuditOutcome::Done, _) => (Tone::Good, name),
        (_, None) => (Tone::Neutral, name),
        (_, Some(status)) => (Tone::Bad, format!("{name}, {status}")),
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

fn parameter_value(name: &str, value: String) -> String {
    value.parse().ok().filter(|_| name == "ban_ms").map_or(value, format_exact_duration)
}

fn capitalize(name: &str) -> String {
    to_sentence(name).trim_end_matches('.').to_owned()
}

fn render_untrusted_text(text: &str) -> Markup {
    html! { bdi { code { (escape_invisible(text)) } } }
}

/// Writes invisible characters, and those that change the text direction, as escapes.
fn escape_invisible(text: &str) -> String {
    let shown = text.chars().map(|letter| match letter {
        ' '..='~' => letter.to_string(),
        _ => letter.escape_debug().to_string(),
    });
    shown.collect()
}
