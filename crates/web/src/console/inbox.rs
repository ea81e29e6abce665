//! Shows the events of an inbox, and resends them.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    http::Uri,
    response::Redirect,
};
use maud::Markup;
use onceward_core::{
    gates::GateName,
    webhooks::{
        AppRef, EndpointKey, EndpointRef, EndpointView, Id, InboxName, InboxView, ListPage, MessageId, MessageRef,
        MessageView, QualifiedInboxName, Resend, SkipDelivery, WebhookAction, WebhookQuery,
    },
};
use onceward_gates::receiving::inboxes;
use onceward_http::{
    audit,
    auth::AccessRequirement::Unbound,
    call::{Deadline, PathSegments},
    problem::Problem,
};
use onceward_services::webhooks::request::{run_query, submit_action};
use onceward_settings::Permission;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery, nodes,
    pages::{self, ErrorPage},
    session::ConsoleSession,
};
use crate::{
    page::{Form, live::LivePart},
    portal::{
        deliveries::{DeliveryReader, attempts_of_message},
        form_key,
        notices::Pressed,
    },
};

/// Returns the inbox with these names, and its stored state, which exists once it has received an event.
async fn find(
    console: &Console,
    gate: &str,
    name: &str,
    deadline: Instant,
) -> Result<(QualifiedInboxName, Option<InboxView>), Problem> {
    let names = GateName::parse(gate).ok().zip(InboxName::parse(name).ok());
    let (gate, name) = names.ok_or_else(inbox_not_found)?;
    let inbox = QualifiedInboxName::new(&gate, &name);
    let stored = inboxes::list_stored_inboxes(&console.services, gate, deadline)
        .await?
        .into_iter()
        .find(|view| view.inbox == inbox);
    Ok((inbox, stored))
}

fn inbox_not_found() -> Problem {
    Problem::not_found("there is no such inbox")
}

/// Returns the inbox of an event, the endpoint that represents its upstream, and the event's id.
async fn find_event(
    console: &Console,
    (gate, name, event): &(String, String, String),
    deadline: Instant,
) -> Result<(QualifiedInboxName, EndpointKey, MessageId), Problem> {
    let (inbox, stored) = find(console, gate, name, deadline).await?;
    let event = MessageId::parse(event).ok_or_else(|| Problem::not_found("there is no such event"))?;
    Ok((inbox, stored.ok_or_else(inbox_not_found)?.endpoint, event))
}

async fn fetch_endpoint(console: &Console, key: EndpointKey, deadline: Instant) -> Result<EndpointView, Problem> {
    let query = WebhookQuery::Endpoint { app: AppRef::Id(key.app), endpoint: EndpointRef::Id(key.endpoint) };
    run_query(&console.services, query, deadline).await
}

pub async fn show(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments((gate, name)): PathSegments<(String, String)>,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(Unbound(Permission::Webhooks))?;
    let ((inbox, stored), services) = (find(&console, &gate, &name, deadline).await?, &console.services);
    let gates = services.node.local_gates().unwrap_or_default();
    let route = gates.get_by_name(&gate).and_then(|gate| gate.spec.route_of_inbox(&name));
    let events = match &stored {
        Some(InboxView { endpoint: key, .. }) => {
            let endpoint = fetch_endpoint(&console, *key, deadline).await?;
            let before: Option<Id> = MessageId::parse(&shown.before).map(|id| id.0);
            let deliveries = DeliveryReader { services, owner: key.app, endpoint: &endpoint, deadline };
            deliveries.list(shown.q.trim(), shown.status == "failed", before).await?
        }
        None if route.is_some() => ListPage { items: Vec::new(), done: true, cursor: None },
        None => return Err(inbox_not_found().into()),
    };
    let refusals = nodes::query_inbox_rejections(&console, &inbox).await;
    let page = pages::inbox::InboxPage {
        inbox: &inbox,
        route,
        stored: stored.as_ref(),
        refusals: &refusals,
        events: &events,
        sees_gates: session.has_permission(Permission::Gates),
    };
    Ok(session.render_subpage(pages::GATES, inbox.as_str(), page.content(&shown)))
}

pub async fn show_event(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments(names): PathSegments<(String, String, String)>,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
    Query(pressed): Query<Pressed>,
    live: LivePart,
) -> Result<Markup, ErrorPage> {
    session.authorize(Unbound(Permission::Webhooks))?;
    let (inbox, key, event) = find_event(&console, &names, deadline).await?;
    let (app, message) = (AppRef::Id(key.app), MessageRef::Id(event));
    let endpoint = fetch_endpoint(&console, key, deadline).await?;
    let reader = DeliveryReader { services: &console.services, owner: key.app, endpoint: &endpoint, deadline };
    let delivery = reader.find_delivery(message.clone()).await?;
    let attempts = attempts_of_message(&console.services, (key, event), &shown.before, deadline).await?;
    let event: MessageView = run_query(
        &console.services,
        WebhookQuery::Message { app, message, with_payload: !live.is_requested },
        deadline,
    )
    .await?;
    let notice = pressed.message_notice(&endpoint, delivery.as_ref());
    let state = pages::inbox::render_event_state((&event, delivery.as_ref()), &attempts, notice);
    if live.is_requested {
        return Ok(state);
    }
    let content = pages::inbox::render_event_page(&inbox, (&event, delivery.as_ref()), live.wrap(&state));
    Ok(session.render_subpage(pages::GATES, event.event_type.as_str(), content))
}

/// Resends an event, or skips it.
pub async fn resend_or_skip(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments(names): PathSegments<(String, String, String)>,
    uri: Uri,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    session.authorize(Unbound(Permission::Webhooks))?;
    let (inbox, EndpointKey { app, endpoint }, event) = find_event(&console, &names, deadline).await?;
    let request = form_key::request_key(&console.services, app, &uri, &form);
    let (app, message, endpoint) = (AppRef::Id(app), MessageRef::Id(event), EndpointRef::Id(endpoint));
    let (action, done) = match form.first_value("action") {
        "resend" => (WebhookAction::Resend(Resend { app, message, endpoint }), "resent"),
        "skip" => (WebhookAction::Skip(SkipDelivery { app, message, endpoint }), "skipped"),
        _ => return Err(Problem::invalid("the action must be resend or skip").into()),
    };
    audit::add_event_detail("action", form.first_value("action"));
    submit_action::<()>(&console.services, action, request, deadline).await?;
    Ok(Redirect::to(&format!("{}/{event}?done={done}", pages::inbox::path(&inbox))))
}
