//! The list of an endpoint's messages, and the page of one message.

use maud::{Markup, html};
use onceward_core::webhooks::{
    AttemptView, DeliveryAttemptId, DeliveryOrder, DeliveryStatus, EndpointId, EndpointView, ListPage, MessageId,
    MessageView,
};

use super::{endpoint_path, endpoints::display_url};
use crate::{
    page::{
        icon, query_string, render_pretty_json,
        text::{NONE, exact_time, format_number, relative_time},
        ui::{self, Tone, badge},
    },
    portal::{
        PortalQuery,
        deliveries::{DeliveryRow, has_failed},
        form_key,
        notices::Pressed,
    },
};

pub fn render_status(delivery: &DeliveryRow) -> Markup {
    let message = &delivery.message;
    if delivery.is_retrying() {
        return html! {
            (badge(Tone::Warning, "Retrying")) " "
            div.quiet {
                "Next attempt "
                @if let Some(next) = message.next_attempt_wall_ms { (relative_time(next)) } @else { "when the endpoint is enabled" }
            }
        };
    }
    match message.status {
        DeliveryStatus::Failed if message.skipped => badge(Tone::Neutral, "Skipped"),
        DeliveryStatus::Failed if message.blocks => {
            html! { (badge(Tone::Bad, "Failed")) " " div.quiet { "Later messages wait for it" } }
        }
        DeliveryStatus::Succeeded => badge(Tone::Good, "Delivered"),
        DeliveryStatus::Failed => badge(Tone::Bad, "Failed"),
        DeliveryStatus::Withheld => {
            html! { (badge(Tone::Neutral, "Withheld")) " " div.quiet { "The endpoint was disabled" } }
        }
        DeliveryStatus::Pending if message.next_attempt_wall_ms.is_some() => badge(Tone::Info, "Sending"),
        DeliveryStatus::Pending | DeliveryStatus::Offered => badge(Tone::Neutral, "Pending"),
    }
}

pub fn render_test_badge(message: &MessageView) -> Markup {
    html! { @if message.is_test() { " " (badge(Tone::Neutral, "Test")) } }
}

/// Renders the messages of an endpoint, newest first.
pub fn render_list(endpoint: EndpointId, found: &ListPage<DeliveryRow>, shown: &PortalQuery) -> Markup {
    html! {
        @if !found.items.is_empty() {
            table {
                thead { tr { th { "Message ID" } th { "Event type" } th { "Status" } th { "Response" } th { "Created" } } }
                tbody { @for delivery in &found.items { (row(endpoint, delivery)) } }
            }
        } @else if !found.done {
            (ui::empty_state(icon::SEARCH, "No messages on this page", "There may be some among the older messages."))
        } @else if !shown.q.is_empty() {
            (ui::empty_state(icon::SEARCH, "No messages found", "Enter a whole message ID, event ID, event type or status code."))
        } @else if shown.only_failed() {
            (ui::empty_state(icon::CHECK, "No failed messages", "Messages that fail or wait for a retry appear here."))
        } @else {
            (ui::empty_state(icon::SEND, "No messages yet", "Send an example to test this endpoint."))
        }
        @if let Some(last) = found.cursor.filter(|_| !found.done) {
            @let older = query_string(&[("before", &MessageId(last).to_string()), ("status", &shown.status), ("q", &shown.q)]);
            div.pager { a.button href=(endpoint_path(endpoint, &format!("?{older}"))) { "Older messages" } }
        }
    }
}

fn row(endpoint: EndpointId, delivery: &DeliveryRow) -> Markup {
    let message = &delivery.message.message;
    let id = message.id.to_string();
    html! {
        tr {
            td.name.mono { a id=(id) href=(endpoint_path(endpoint, &format!("/message/{id}"))) { (id) } }
            td data-label="Event type" { span { (message.event_type.as_str()) (render_test_badge(message)) } }
            td data-label="Status" { div { (render_status(delivery)) } }
            td data-label="Response" {
                @if let Some(attempt) = &delivery.last_attempt { (ui::status_code_badge(attempt.response.status_code)) } @else { (NONE) }
            }
            td.quiet data-label="Created" { (relative_time(message.created_wall_ms)) }
        }
    }
}

/// Renders the page of a message. It has no delivery if it was never sent to the endpoint.
pub fn render_message_page(
    endpoint: &EndpointView,
    (message, delivery): (&MessageView, Option<&DeliveryRow>),
    state: Markup,
) -> Markup {
    let path = |action: &str| endpoint_path(endpoint.id, &format!("/message/{}/{action}", message.id));
    let actions = html! {
        @if endpoint.spec.ordering != DeliveryOrder::BestEffort && delivery.is_some_and(DeliveryRow::is_skippable) {
            form method="post" action=(path("skip")) { (form_key::new_field()) button { "Skip" } }
        }
        @if delivery.is_some() || !message.is_test() {
            form method="post" action=(path("resend")) { (form_key::new_field()) button.primary { "Resend" } }
        }
    };
    html! {
        (ui::back_link(&endpoint_path(endpoint.id, ""), "Endpoint"))
        (ui::heading(message.event_type.as_str(), render_test_badge(message), actions))
        (state)
        (payload_card(message))
    }
}

/// Renders the part of a message's page that can change.
pub fn render_message_state(
    endpoint: &EndpointView,
    (message, delivery): (&MessageView, Option<&DeliveryRow>),
    attempts: &ListPage<AttemptView>,
    pressed: &Pressed,
) -> Markup {
    html! {
        (pressed.message_notice(endpoint, delivery))
        dl.card.details {
            (status_detail(delivery))
            div { dt { "Message ID" } dd.mono { (message.id) } }
            @if let Some(id) = &message.event_id { div { dt { "Event ID" } dd.mono { (id.as_str()) } } }
            div { dt { "Created" } dd { (exact_time(message.created_wall_ms)) } }
            div { dt { "Endpoint" } dd { (display_url(endpoint)) } }
        }
        (attempts_card(attempts))
    }
}

/// Renders the status of a message, for use in a `dl.details`.
pub fn status_detail(delivery: Option<&DeliveryRow>) -> Markup {
    let status = delivery.map_or_else(|| badge(Tone::Neutral, "Never sent to this endpoint"), render_status);
    html! { div { dt { "Status" } dd { (status) } } }
}

pub fn payload_card(message: &MessageView) -> Markup {
    let gone = || html! { p.quiet { "The payload is no longer kept." } };
    ui::card("Payload", "", message.payload.as_ref().map_or_else(gone, |payload| render_pretty_json(payload)))
}

pub fn attempts_card(attempts: &ListPage<AttemptView>) -> Markup {
    html! {
        (ui::card("Attempts", "", html! {
            @if attempts.items.is_empty() && attempts.done { (ui::empty_state(icon::SEND, "No attempts yet", "Each attempt appears here with its response.")) }
            @for attempt in &attempts.items {
                details.fold id=(attempt.id) {
                    summary id={ (attempt.id) "-summary" } {
                        @if has_failed(attempt) { (badge(Tone::Bad, "Failed")) } @else { (badge(Tone::Good, "Delivered")) }
                        " " (ui::status_code_badge(attempt.response.status_code))
                        " " span.quiet { (relative_time(attempt.response.started_wall_ms)) }
                        " " span.quiet { (format_number(attempt.response.duration_ms.into())) " ms" }
                    }
                    pre tabindex="0" { (attempt.response.body) }
                }
            }
            (older_attempts_link(attempts, |last| format!("?before={last}")))
        }))
    }
}

/// Renders the link to the next page of attempts, if there is one.
pub fn older_attempts_link(attempts: &ListPage<AttemptView>, address: impl Fn(DeliveryAttemptId) -> String) -> Markup {
    html! {
        @if let Some(last) = attempts.cursor.filter(|_| !attempts.done) {
            div.pager { a.button href=(address(DeliveryAttemptId(last))) { "Older attempts" } }
        }
    }
}
