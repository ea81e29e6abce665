//! Shows the delivery status of an endpoint's messages, and resends or skips one. The permission `support` is enough
//! for all but the skip, so nothing here reads a payload, a response or a secret. The portal shows those.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    http::Uri,
    response::Redirect,
};
use maud::Markup;
use onceward_core::webhooks::{
    AppId, AppRef, AppView, EndpointRef, EndpointView, MessageId, MessageRef, Resend, SkipDelivery, WebhookAction,
    WebhookQuery,
};
use onceward_http::{
    audit,
    auth::AccessRequirement::{Either, Unbound},
    call::Deadline,
    problem::Problem,
};
use onceward_services::webhooks::confidential::decrypt_secret_path;
use onceward_services::webhooks::request::{run_query, submit_action};
use onceward_settings::Permission;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery,
    pages::{self, ErrorPage, endpoint::EndpointPage},
    session::ConsoleSession,
};
use crate::{
    page::{Form, live::LivePart},
    portal::{
        deliveries::DeliveryReader,
        form_key::{self, PageKey},
        notices::Pressed,
    },
};

const ATTEMPTS_SHOWN: u32 = 25;

fn parse_endpoint_ids(app: &str, endpoint: &str) -> Result<(AppId, EndpointRef), Problem> {
    let names = AppId::parse(app).zip(EndpointRef::parse(endpoint).ok());
    names.ok_or_else(|| Problem::not_found("there is no such endpoint"))
}

pub async fn show(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
    Query(pressed): Query<Pressed>,
    Query(key): Query<PageKey>,
    live: LivePart,
) -> Result<Markup, ErrorPage> {
    session.authorize(Either(Permission::Webhooks, Permission::Support))?;
    let (services, (owner, endpoint)) = (&console.services, parse_endpoint_ids(&shown.app, &shown.endpoint)?);
    let (owner, mut endpoint): (AppView, EndpointView) = tokio::try_join!(
        run_query(services, WebhookQuery::App { app: AppRef::Id(owner) }, deadline),
        run_query(services, WebhookQuery::Endpoint { app: AppRef::Id(owner), endpoint }, deadline),
    )?;
    decrypt_secret_path(services, &mut endpoint.spec);
    let deliveries = DeliveryReader { services, owner: owner.id, endpoint: &endpoint, deadline };
    let before = MessageId::parse(&shown.before).map(|id| id.0);
    let (messages, attempts, health, notice) = tokio::try_join!(
        deliveries.list(shown.q.trim(), false, before),
        deliveries.attempts_before(&shown.after, ATTEMPTS_SHOWN),
        deliveries.health(),
        pressed.named_message_notice(deliveries),
    )?;
    let manages_webhooks = session.has_permission(Permission::Webhooks);
    let page = EndpointPage {
        owner: &owner,
        endpoint: &endpoint,
        messages,
        attempts,
        health,
        shown: &shown,
        manages_webhooks,
        key: &key,
        notice,
    };
    if live.is_requested {
        return Ok(page.render_live_fragment());
    }
    Ok(session.render_subpage(pages::CUSTOMERS, "Endpoint", page.content(&live)))
}

pub async fn resend(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    uri: Uri,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    session.authorize(Either(Permission::Webhooks, Permission::Support))?;
    let resend = |app, message, endpoint| WebhookAction::Resend(Resend { app, message, endpoint });
    act_on_message(&console, (&uri, &form), ("resent", resend), deadline).await
}

pub async fn skip(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    uri: Uri,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    session.authorize(Unbound(Permission::Webhooks))?;
    let skip = |app, message, endpoint| WebhookAction::Skip(SkipDelivery { app, message, endpoint });
    act_on_message(&console, (&uri, &form), ("skipped", skip), deadline).await
}

/// Submits an action for the form's message, and redirects to the same search and page of the endpoint.
async fn act_on_message(
    console: &Console,
    (uri, form): (&Uri, &Form),
    (done, action): (&str, impl FnOnce(AppRef, MessageRef, EndpointRef) -> WebhookAction),
    deadline: Instant,
) -> Result<Redirect, ErrorPage> {
    let [owner, endpoint, message, q, before] =
        ["app", "endpoint", "message", "q", "before"].map(|name| form.first_value(name));
    for (name, value) in [("application", owner), ("endpoint", endpoint), ("message", message)] {
        audit::add_event_detail(name, value);
    }
    let back = pages::endpoint::path(owner, endpoint, &[("q", q), ("before", before), ("done", done), ("of", message)]);
    let (app, endpoint) = parse_endpoint_ids(owner, endpoint)?;
    let message = MessageRef::parse(message).map_err(|_| Problem::not_found("there is no such message"))?;
    let request = form_key::request_key(&console.services, app, uri, form);
    submit_action::<()>(&console.services, action(AppRef::Id(app), message, endpoint), request, deadline).await?;
    Ok(Redirect::to(&back))
}
