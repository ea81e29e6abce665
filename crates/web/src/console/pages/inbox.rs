//! The pages of an inbox: the list of its events and refused requests, and the details of one event.

use maud::{Markup, html};
use onceward_core::{
    gates::{ReceiveSpec, RouteSpec, SignedBy},
    webhooks::{
        AttemptView, InboxView, ListPage, MessageId, MessageView, QualifiedInboxName, bounds::WAITING_COUNTED_MAX,
    },
};
use onceward_gates::receiving::inboxes::{RejectionCause, RejectionsByCause};

use super::{GATES, warning};
use crate::{
    console::ConsoleQuery,
    page::{
        icon, query_string,
        text::{NONE, exact_time, format_number, relative_time, to_sentence},
        ui::{self, Tone, badge},
    },
    portal::{deliveries::DeliveryRow, form_key, pages::messages},
};

pub fn path(inbox: &QualifiedInboxName) -> String {
    format!("/console/inbox/{inbox}")
}

pub fn provider_name(spec: &ReceiveSpec) -> &str {
    match &spec.signed_by {
        SignedBy::Provider(name) => name,
        SignedBy::Scheme(_) => "a custom provider",
    }
}

pub struct InboxPage<'p> {
    pub inbox: &'p QualifiedInboxName,
    pub route: Option<(&'p RouteSpec, &'p ReceiveSpec)>,
    pub stored: Option<&'p InboxView>,
    pub refusals: &'p RejectionsByCause,
    pub events: &'p ListPage<DeliveryRow>,
    pub sees_gates: bool,
}

impl InboxPage<'_> {
    pub fn content(&self, shown: &ConsoleQuery) -> Markup {
        let (stored, waiting) = self.stored.map_or((0, 0), |view| (view.stored, view.waiting));
        let more = if waiting >= WAITING_COUNTED_MAX as u64 { " or more" } else { "" };
        let about = html! {
            @if let Some((route, spec)) = self.route { code { (route.path) } " receives webhooks from " (provider_name(spec)) "." }
        };
        let search = ui::search_form(
            &path(self.inbox),
            "q",
            "ID, type or status",
            &shown.q,
            ui::hidden_field("status", &shown.status),
        );
        let (filter, other) = if shown.status == "failed" { ("Show all", "") } else { ("Show only failed", "failed") };
        let filter =
            html! { a href=(format!("?{}", query_string(&[("q", &shown.q), ("status", other)]))) { (filter) } };
        html! {
            @if self.sees_gates { (ui::back_link(GATES.address, GATES.name)) }
            (ui::heading(self.inbox.as_str(), about, search))
            @if self.route.is_none() { (warning("no route has this inbox any more, so its waiting events fail")) }
            div.stats {
                (ui::stat("Stored", format_number(stored), "Each event counts once."))
                (ui::stat("Waiting", format!("{}{more}", format_number(waiting)), "They wait for an attempt."))
                (ui::stat("Refused", format_number(self.refusals.values().map(|it| it.count).sum()), "Counted since the nodes started."))
            }
            @if !self.refusals.is_empty() { (ui::card("Refused requests", "They are not stored.", self.render_refused_requests())) }
            (ui::card("Events", filter, self.events(shown)))
        }
    }

    fn render_refused_requests(&self) -> Markup {
        let name = |cause| match cause {
            RejectionCause::Header => "Wrong header",
            RejectionCause::Secret => "Wrong secret",
            RejectionCause::Time => "Wrong time",
            RejectionCause::TooLarge => "Too large",
            RejectionCause::Failed => "Not stored",
        };
        html! {
            table {
                thead { tr { th { "Cause" } th { "The last one" } th { "At" } th.number { "Requests" } } }
                tbody {
                    @for (cause, refused) in self.refusals {
                        tr {
                            td.name { (badge(Tone::Bad, name(*cause))) }
                            td.lines data-label="The last one" { (to_sentence(&refused.last_detail)) }
                            td.quiet data-label="At" { (relative_time(refused.last_wall_ms)) }
                            td.number data-label="Requests" { (format_number(refused.count)) }
                        }
                    }
                }
            }
        }
    }

    fn events(&self, shown: &ConsoleQuery) -> Markup {
        html! {
            @if self.events.items.is_empty() {
                (ui::empty_state(icon::SEARCH, "No events found", "Each event appears here once its signature is verified."))
            } @else {
                table {
                    thead { tr { th { "Event ID" } th { "Type" } th { "Status" } th { "Response" } th { "Received" } th.number { "Duplicates" } } }
                    tbody { @for delivery in &self.events.items { (self.row(delivery)) } }
                }
            }
            @if let Some(last) = self.events.cursor.filter(|_| !self.events.done) {
                @let older = query_string(&[("before", &MessageId(last).to_string()), ("status", &shown.status), ("q", &shown.q)]);
                div.pager { a.button href=(format!("?{older}")) { "Older events" } }
            }
        }
    }

    fn row(&self, delivery: &DeliveryRow) -> Markup {
        let event = &delivery.message.message;
        html! {
            tr {
                td.name.mono { a href=(format!("{}/{}", path(self.inbox), event.id)) { (event_id(event)) } }
                td data-label="Type" { (event.event_type.as_str()) }
                td data-label="Status" { div { (messages::render_status(delivery)) } }
                td data-label="Response" {
                    @if let Some(attempt) = &delivery.last_attempt { (ui::status_code_badge(attempt.response.status_code)) } @else { (NONE) }
                }
                td.quiet data-label="Received" { (relative_time(event.created_wall_ms)) }
                td.number data-label="Duplicates" { (format_number(event.arrivals.map_or(0, |it| it.duplicates.into()))) }
            }
        }
    }
}

fn event_id(event: &MessageView) -> &str {
    event.event_id.as_ref().map_or(NONE, |id| id.as_str())
}

pub fn render_event_page(
    inbox: &QualifiedInboxName,
    (event, delivery): (&MessageView, Option<&DeliveryRow>),
    state: Markup,
) -> Markup {
    let actions = html! {
        @if delivery.is_some_and(DeliveryRow::is_skippable) {
            form method="post" { (form_key::new_field()) button name="action" value="skip" { "Skip" } }
        }
        form method="post" { (form_key::new_field()) button.primary name="action" value="resend" { "Resend" } }
    };
    html! {
        (ui::back_link(&path(inbox), inbox.as_str()))
        (ui::heading(event.event_type.as_str(), "", actions))
        (state)
        (messages::payload_card(event))
    }
}

/// Renders the part of an event's page that can change.
pub fn render_event_state(
    (event, delivery): (&MessageView, Option<&DeliveryRow>),
    attempts: &ListPage<AttemptView>,
    notice: Markup,
) -> Markup {
    html! {
        (notice)
        dl.card.details {
            (messages::status_detail(delivery))
            div { dt { "Event ID" } dd.mono { (event_id(event)) } }
            div { dt { "Message ID" } dd.mono { (event.id) } }
            div { dt { "Received" } dd { (exact_time(event.created_wall_ms)) } }
            @if let Some(arrivals) = event.arrivals.filter(|it| it.duplicates > 0) {
                div { dt { "Duplicates" } dd { (format_number(arrivals.duplicates.into())) ", the last " (relative_time(arrivals.last_wall_ms)) } }
            }
            @if let Some(key) = &event.ordering_key { div { dt { "Ordering key" } dd.mono { (key) } } }
        }
        (messages::attempts_card(attempts))
    }
}
