//! The page of one endpoint: its messages and its attempts, without their contents.

use maud::{Markup, html};
use onceward_core::webhooks::{AppView, AttemptView, DeliveryAttemptId, EndpointView, ListPage, MessageId};
use url::Url;

use super::{customer_path, done};
use crate::{
    console::ConsoleQuery,
    page::{
        icon, query,
        text::{NONE, number, time},
        ui,
    },
    portal::{
        deliveries::{DeliveryRow, EndpointHealth},
        pages::{endpoints, messages},
    },
};

pub struct EndpointPage<'p> {
    pub owner: &'p AppView,
    pub endpoint: &'p EndpointView,
    pub messages: ListPage<DeliveryRow>,
    pub attempts: ListPage<AttemptView>,
    pub health: EndpointHealth,
    pub shown: &'p ConsoleQuery,
    pub sees_urls: bool,
}

pub fn path(app: &str, endpoint: &str, more: &[(&str, &str)]) -> String {
    format!("/console/endpoint?{}", query(&[&[("app", app), ("endpoint", endpoint)], more].concat()))
}

/// Returns the endpoint's URL for display. Its path can be a secret, so only the origin is shown to a session that may
/// not see URLs, and to every session for a chat endpoint.
pub fn address(endpoint: &EndpointView, sees_urls: bool) -> String {
    match (sees_urls && !endpoint.spec.options.has_custom_body()) || endpoint.spec.polled {
        true => endpoints::address(endpoint).to_owned(),
        false => origin(&endpoint.spec.url),
    }
}

pub fn origin(url: &str) -> String {
    Url::parse(url).map_or("…".to_owned(), |it| it.origin().ascii_serialization() + "/…")
}

impl EndpointPage<'_> {
    pub fn content(&self) -> Markup {
        let search = ui::search("/console/endpoint", "q", "ID or event type", &self.shown.q, self.names());
        let about = html! { (endpoints::status(self.endpoint, &self.health)) " " (self.endpoint.spec.description) };
        html! {
            (ui::back(&customer_path(&self.owner.account()), &self.owner.account()))
            (ui::heading(&address(self.endpoint, self.sees_urls), about, search))
            (done(&self.shown.done))
            (ui::card("Messages", "", self.messages()))
            div #attempts { (ui::card("Attempts", "", self.attempts())) }
        }
    }

    fn names(&self) -> Markup {
        html! { (ui::hidden("app", &self.shown.app)) (ui::hidden("endpoint", &self.shown.endpoint)) }
    }

    fn messages(&self) -> Markup {
        let ConsoleQuery { app, endpoint, q, .. } = self.shown;
        html! {
            @if self.messages.items.is_empty() { (ui::empty(icon::SEND, "No messages", "")) } @else {
                table {
                    thead { tr { th { "Message ID" } th { "Event type" } th { "Status" } th { "Response" } th { "Created" } td {} } }
                    tbody { @for delivery in &self.messages.items { (self.message(delivery)) } }
                }
            }
            @if let Some(last) = self.messages.cursor.filter(|_| !self.messages.done) {
                @let older = path(app, endpoint, &[("q", q), ("before", &MessageId(last).to_string())]);
                div.pager { a.button href=(older) { "Older messages" } }
            }
        }
    }

    fn message(&self, delivery: &DeliveryRow) -> Markup {
        let (message, id) = (&delivery.message.message, delivery.message.message.id.to_string());
        html! {
            tr {
                td.name.mono { (id) }
                td data-label="Event type" { (message.event_type.as_str()) }
                td data-label="Status" { div { (messages::status(delivery)) } }
                td data-label="Response" {
                    @if let Some(attempt) = &delivery.last_attempt { (ui::status_code(attempt.response.status_code)) } @else { (NONE) }
                }
                td.quiet data-label="Created" { (time(message.created_wall_ms)) }
                td.end {
                    @if !self.endpoint.spec.polled {
                        form method="post" action="/console/endpoint/resend" {
                            (self.names()) (ui::hidden("message", &id))
                            button.small aria-label={ "Resend " (id) } { "Resend" }
                        }
                    }
                }
            }
        }
    }

    fn attempts(&self) -> Markup {
        let ConsoleQuery { app, endpoint, q, before, .. } = self.shown;
        let older = |last: DeliveryAttemptId| {
            path(app, endpoint, &[("q", q), ("before", before), ("after", &last.to_string())]) + "#attempts"
        };
        html! {
            @if self.attempts.items.is_empty() { (ui::empty(icon::SEND, "No attempts yet", "")) } @else {
                table {
                    thead { tr { th { "Message ID" } th { "Response" } th.number { "Duration" } th { "Started" } } }
                    tbody {
                        @for AttemptView { message, response: answer, .. } in &self.attempts.items {
                            tr {
                                td.name.mono { (message.to_string()) }
                                td data-label="Response" { (ui::status_code(answer.status_code)) }
                                td.number data-label="Duration" { (number(answer.duration_ms.into())) " ms" }
                                td.quiet data-label="Started" { (time(answer.started_wall_ms)) }
                            }
                        }
                    }
                }
            }
            (messages::older_attempts(&self.attempts, older))
        }
    }
}
