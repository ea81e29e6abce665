//! Reads the events that wait in an inbox, as far as needed to tell where they would be forwarded.

use bytes::Bytes;
use onceward_core::webhooks::{
    AppRef, DeliveryStatus, EndpointKey, EndpointMessageView, EndpointRef, ListPage, MessageFilter, MessageId,
    MessageView, PageRequest, ReceivedRequest, Tally, WebhookQuery, bounds::PAGE_MAX,
};
use onceward_http::problem::Problem;
use onceward_services::{Services, webhooks::request::run_query};
use serde::Deserialize;
use tokio::time::Instant;

use crate::{bounds::EVENTS_CHECKED_MAX, receiving::arrival_tags};

pub(super) struct WaitingEvents {
    /// The id and the request of each event, without its headers and its body.
    pub events: Vec<(String, ReceivedRequest)>,
    /// Whether no other event waits.
    pub is_complete: bool,
}

#[derive(Deserialize)]
struct Payload {
    path: String,
}

/// Reads the newest waiting events. It stops at [`EVENTS_CHECKED_MAX`], or after half of the remaining time.
pub(super) async fn read(services: &Services, inbox: EndpointKey, deadline: Instant) -> Result<WaitingEvents, Problem> {
    let stop_at = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
    let (app, endpoint) = (AppRef::Id(inbox.app), EndpointRef::Id(inbox.endpoint));
    let list = |cursor| WebhookQuery::MessagesOfEndpoint {
        app: app.clone(),
        endpoint: endpoint.clone(),
        filter: MessageFilter::default(),
        status: Some(DeliveryStatus::Pending),
        with_payload: true,
        page: PageRequest { cursor, backwards: false, descending: true, limit: PAGE_MAX },
    };
    let count = |before| WebhookQuery::Tally {
        app: app.clone(),
        endpoint: endpoint.clone(),
        since_wall_ms: 0,
        until_wall_ms: u64::MAX,
        before: Some(MessageId(before)),
    };
    let (mut found, mut cursor) = (WaitingEvents { events: Vec::new(), is_complete: true }, None);
    loop {
        // A list reads each message, also the delivered ones. The counts show much faster where none waits.
        let tally: Option<Tally> = match cursor {
            Some(before) => Some(run_query(services, count(before), deadline).await?),
            None => None,
        };
        cursor = match tally.filter(|tally| tally.pending == 0) {
            Some(tally) => tally.next.map(|next| next.0),
            None => {
                let page: ListPage<EndpointMessageView> = run_query(services, list(cursor), deadline).await?;
                for event in page.items.iter().map(|item| parse_event(&item.message)) {
                    found.is_complete &= event.is_some();
                    found.events.extend(event);
                }
                page.cursor.filter(|_| !page.done)
            }
        };
        if cursor.is_none() {
            return Ok(found);
        }
        if !found.is_complete || found.events.len() > EVENTS_CHECKED_MAX || Instant::now() >= stop_at {
            return Ok(WaitingEvents { is_complete: false, ..found });
        }
    }
}

fn parse_event(message: &MessageView) -> Option<(String, ReceivedRequest)> {
    let Payload { path: target } = serde_json::from_slice(message.payload.as_ref()?).ok()?;
    let route = Some(arrival_tags::parse(&message.tags)?);
    let id = message.event_id.as_ref().map_or_else(|| message.id.to_string(), |id| id.as_str().to_owned());
    Some((id, ReceivedRequest { target, headers: Vec::new(), body: Bytes::new(), route }))
}
