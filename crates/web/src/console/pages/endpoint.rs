//! The page of one endpoint: its messages and its attempts, without their contents.

use maud::{Markup, html};
use onceward_core::webhooks::{AppView, AttemptView, DeliveryAttemptId, EndpointView, ListPage, MessageId};
use url::Url;

use super::customer_path;
use crate::{
    console::ConsoleQuery,
    page::{
        icon,
        live::LivePart,
        query_string,
        text::{NONE, format_number, relative_time},
        ui,
    },
    portal::{
        deliveries::{DeliveryRow, EndpointHealth},
        form_key::PageKey,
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
    /// Whether the session may see whole URLs, and skip messages.
    pub manages_webhooks: bool,
    pub key: &'p PageKey,
    /// The notice about the message that was just resent or skipped.
    pub notice: Markup,
}

pub fn path(app: &str, endpoint: &str, more: &[(&str, &str)]) -> String {
    format!("/console/endpoint?{}", query_string(&[&[("app", app), ("endpoint", endpoint)], more].concat()))
}

/// Returns the endpoint's URL for display. Its path can be a secret, so only the origin is shown to a session that may
/// not see URLs, and to every session for a chat endpoint.
pub fn display_url(endpoint: &EndpointView, sees_urls: bool) -> String {
    match (sees_urls && !endpoint.spec.has_secret_path()) || endpoint.spec.polled {
        true => endpoints::display_url(endpoint).to_owned(),
        false => origin(&endpoint.spec.url),
    }
}

pub fn origin(url: &str) -> String {
    Url::parse(url).map_or("…".to_owned(), |it| it.origin().ascii_serialization() + "/…")
}

impl EndpointPage<'_> {
    pub fn content(&self, live: &LivePart) -> Markup {
        let search = ui::search_form(
            "/console/endpoint",
            "q",
            "ID or event type",
            &self.shown.q,
            self.render_hidden_id_fields(),
        );
        html! {
            (ui::back_link(&customer_path(&self.owner.account()), &self.owner.account()))
            (ui::heading(&display_url(self.endpoint, self.manages_webhooks), &self.endpoint.spec.description, search))
            div hx-vals=(self.key.htmx_values()) { (live.wrap(&self.render_live_fragment())) }
        }
    }

    pub fn render_live_fragment(&self) -> Markup {
        let buttons = |message: MessageId| {
            html! {
                (self.render_button("resend", message, html! { button.small #unblock-resend { "Recover message" } }))
                @if self.manages_webhooks { (self.render_button("skip", message, html! { button.small #unblock-skip { "Skip message" } })) }
            }
        };
        html! {
            (self.notice)
            p.state { (endpoints::render_status(self.endpoint, &self.health)) }
            (endpoints::render_blocked_notice(&self.health, buttons))
            (ui::card("Messages", "", self.messages()))
            div #attempts { (ui::card("Attempts", "", self.attempts())) }
        }
    }

    fn render_button(&self, action: &str, message: MessageId, button: Markup) -> Markup {
        html! {
            form method="post" action={ "/console/endpoint/" (action) } {
                (self.render_hidden_id_fields()) (ui::hidden_field("message", &message.to_string())) (self.key.field())
                (ui::hidden_field("q", &self.shown.q)) (ui::hidden_field("before", &self.shown.before))
                (button)
            }
        }
    }

    fn render_hidden_id_fields(&self) -> Markup {
        html! { (ui::hidden_field("app", &self.shown.app)) (ui::hidden_field("endpoint", &self.shown.endpoint)) }
    }

    fn messages(&self) -> Markup {
        let ConsoleQuery { app, endpoint, q, .. } = self.shown;
        html! {
            @if self.messages.items.is_empty() { (ui::empty_state(icon::SEND, "No messages", "")) } @else {
                table {
                    thead { tr { th { "Message ID" } th { "Event type" } th { "Status" } th { "Response" } th { "Created" } td {} } }
                    tbody { @for delivery in &self.messages.items { (self.render_message_row(delivery)) } }
                }
            }
            @if let Some(last) = self.messages.cursor.filter(|_| !self.messages.done) {
                @let older = path(app, endpoint, &[("q", q), ("before", &MessageId(last).to_string())]);
                div.pager { a.button href=(older) { "Older messages" } }
            }
        }
    }

    fn render_message_row(&self, delivery: &DeliveryRow) -> Markup {
        let (message, id) = (&delivery.message.message, delivery.message.message.id.to_string());
        html! {
            tr {
                td.name.mono { (id) }
                td data-label="Event type" { span { (message.event_type.as_str()) (messages::render_test_badge(message)) } }
                td data-label="Status" { div { (messages::render_status(delivery)) } }
                td data-label="Response" {
                    @if let Some(attempt) = &delivery.last_attempt { (ui::status_code_badge(attempt.response.status_code)) } @else { (NONE) }
                }
                td.quiet data-label="Created" { (relative_time(message.created_wall_ms)) }
                td.end {
                    @if !self.endpoint.spec.polled {
                        (self.render_button("resend", message.id, html! { button.small id=(id) aria-label={ "Resend " (id) } { "Resend" } }))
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
            @if self.attempts.items.is_empty() { (ui::empty_state(icon::SEND, "No attempts yet", "")) } @else {
                table {
                    thead { tr { th { "Message ID" } th { "Response" } th.number { "Duration" } th { "Started" } } }
                    tbody {
                        @for AttemptView { message, response: answer, .. } in &self.attempts.items {
                            tr {
                                td.name.mono { (message.to_string()) }
                                td data-label="Response" { (ui::status_code_badge(answer.status_code)) }
                                td.number data-label="Duration" { (format_number(answer.duration_ms.into())) " ms" }
                                td.quiet data-label="Started" { (relative_time(answer.started_wall_ms)) }
                            }
                        }
                    }
                }
            }
            (messages::older_attempts_link(&self.attempts, older))
        }
    }
}
