//! The portal: the web UI in which a customer manages the endpoints of one application and sees their usage, without a
//! login of their own.
//!
//! It is opened by a link with a token, which is then kept in a cookie. Every page validates the token with its shard
//! again, so that revoking it takes effect at once. The pages call the same functions as the API.

mod actions;
pub mod deliveries;
mod form;
pub mod form_key;
mod frame;
pub mod notices;
pub mod pages;
mod preview;
mod session;
mod usage;

use actions::{endpoint_action, resend_message, skip_message};
use axum::{
    extract::{Query, State},
    http::{StatusCode, Uri},
    response::{IntoResponse, Redirect, Response},
    routing::{get, post},
};
use deliveries::DeliveryReader;
use maud::Markup;
use notices::Pressed;
use onceward_core::webhooks::{
    EndpointId, EndpointKey, EndpointRef, EndpointView, EventTypeView, MessageId, MessageRef, MessageView, WebhookQuery,
};
use onceward_http::{
    PageRouter,
    audit::{
        AuditMode::{Change, Secret, Unaudited},
        AuditSection,
    },
    call::{Deadline, PathSegments},
    problem::Problem,
};
use onceward_services::{
    Services,
    webhooks::{
        confidential::decrypt_secret_path,
        endpoint, endpoint_message, event_type, headers,
        request::{ResourceOwner, run_query},
        secret,
    },
};
use pages::{
    ErrorPage,
    endpoint::EndpointPage,
    endpoint_form::{self, FormOutcome},
    render_page,
};
use serde::Deserialize;
use session::PortalSession;
pub use session::set_cookie_and_redirect;
use tokio::time::Instant;

use crate::page::{self, Form, live::LivePart};

pub fn page_routes() -> PageRouter<Services> {
    PageRouter::default()
        .route("/portal", get(endpoints_page), Unaudited)
        .route("/portal/session", post(session::handle_sign_in), Change(AuditSection::Cluster))
        .route("/portal/sign-out", post(session::handle_sign_out), Change(AuditSection::Cluster))
        .route("/portal/new", get(new_endpoint_page), Unaudited)
        .route("/portal/new", post(create_endpoint), Change(AuditSection::Cluster))
        .route("/portal/new/preview", post(preview_page), Unaudited)
        .route("/portal/event-types", get(event_types_page), Unaudited)
        .route("/portal/usage", get(usage_page), Unaudited)
        .route("/portal/endpoint/{endpoint}", get(endpoint_page), Secret(AuditSection::Cluster))
        .route("/portal/endpoint/{endpoint}/state", get(status_fragment), Unaudited)
        .route("/portal/endpoint/{endpoint}/stats", get(stats_fragment), Unaudited)
        .route("/portal/endpoint/{endpoint}/messages", get(messages_fragment), Unaudited)
        .route("/portal/endpoint/{endpoint}/edit", get(edit_page), Unaudited)
        .route("/portal/endpoint/{endpoint}/edit", post(update_endpoint), Change(AuditSection::Cluster))
        .route("/portal/endpoint/{endpoint}/edit/preview", post(preview_page), Unaudited)
        .route("/portal/endpoint/{endpoint}/{action}", post(endpoint_action), Change(AuditSection::Cluster))
        .route("/portal/endpoint/{endpoint}/message/{message}", get(message_page), Unaudited)
        .route(
            "/portal/endpoint/{endpoint}/message/{message}/resend",
            post(resend_message),
            Change(AuditSection::Cluster),
        )
        .route("/portal/endpoint/{endpoint}/message/{message}/skip", post(skip_message), Change(AuditSection::Cluster))
        .with_guard(frame::middleware)
        .route(frame::STYLE_PATH, get(frame::serve_style), Unaudited)
        .route(frame::LOGO_PATH, get(frame::serve_logo), Unaudited)
        .route("/portal/assets/{file}", get(page::serve_asset), Unaudited)
}

async fn endpoints_page(
    State(services): State<Services>,
    session: PortalSession,
    Query(shown): Query<PortalQuery>,
    Query(pressed): Query<Pressed>,
    Deadline(deadline): Deadline,
) -> Result<Markup, ErrorPage> {
    let notice = pressed.deletion_notice(&services, session.app.id, deadline).await?;
    let before = EndpointId::parse(&shown.before).map(|id| id.0);
    let (found, health) = deliveries::list_endpoints_with_health(&services, session.app.id, before, deadline).await?;
    Ok(render_page(
        &session,
        "Endpoints",
        pages::endpoints::content(&found, &health, &session.scoped_url("/portal/new"), notice),
    ))
}

async fn usage_page(
    State(services): State<Services>,
    session: PortalSession,
    Deadline(deadline): Deadline,
) -> Result<Markup, ErrorPage> {
    let meters = usage::read_account_meters(&services, &session.app.account(), deadline).await?;
    Ok(render_page(&session, "Usage", pages::usage::content(&meters)))
}

/// Returns the event types that the customer may see, sorted by name.
async fn visible_event_types(
    services: &Services,
    session: &PortalSession,
    deadline: Instant,
) -> Result<Vec<EventTypeView>, Problem> {
    event_type::collect_unarchived(services, |found| session.may_see_event_type(&found.spec).then_some(found), deadline)
        .await
}

async fn event_types_page(
    State(services): State<Services>,
    session: PortalSession,
    Deadline(deadline): Deadline,
) -> Result<Markup, ErrorPage> {
    let all = visible_event_types(&services, &session, deadline).await?;
    Ok(render_page(&session, "Event types", pages::event_types::content(&all)))
}

async fn new_endpoint_page(
    State(services): State<Services>,
    session: PortalSession,
    uri: Uri,
    Deadline(deadline): Deadline,
) -> Result<Response, ErrorPage> {
    form_page(&services, &session, &uri, (&Form::default(), None), FormOutcome::None, deadline).await
}

async fn create_endpoint(
    State(services): State<Services>,
    session: PortalSession,
    uri: Uri,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Response, ErrorPage> {
    let request = form_key::request_key(&services, session.app.id, &uri, &form);
    let made = match form.endpoint_body().and_then(|body| endpoint::parse(&body)) {
        Ok(described) => {
            endpoint::create(&services, ResourceOwner(session.app_ref()), described, request, deadline).await
        }
        Err(problem) => Err(problem),
    };
    match made {
        Ok((endpoint, _)) => Ok(Redirect::to(&pages::endpoint_path(endpoint.id, "?done=created")).into_response()),
        Err(problem) => {
            form_page(&services, &session, &uri, (&form, None), FormOutcome::Refused(problem), deadline).await
        }
    }
}

async fn preview_page(
    State(services): State<Services>,
    session: PortalSession,
    uri: Uri,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Response, ErrorPage> {
    let channels = match uri.path().strip_prefix("/portal/endpoint/").and_then(|rest| rest.split('/').next()) {
        Some(endpoint) => fetch_endpoint(&services, &session, endpoint, deadline).await?.spec.channels,
        None => None,
    };
    let outcome = preview::preview_messages(&services, session.app_ref(), &form, channels, deadline).await;
    let outcome = outcome.map_or_else(FormOutcome::Refused, FormOutcome::Previewed);
    form_page(&services, &session, &uri, (&form, form.original().as_ref()), outcome, deadline).await
}

/// Renders an endpoint's form, with its errors or its preview. The form posts back to the path that it came from.
async fn form_page(
    services: &Services,
    session: &PortalSession,
    uri: &Uri,
    (form, original): (&Form, Option<&Form>),
    outcome: FormOutcome,
    deadline: Instant,
) -> Result<Response, ErrorPage> {
    let types = visible_event_types(services, session, deadline).await?;
    let title = endpoint_form::title(original);
    let path = uri.path().trim_end_matches("/preview");
    let actions = [session.scoped_url(path), session.scoped_url(&format!("{path}/preview"))];
    let form = endpoint_form::content(actions, (form, original), &types, &outcome);
    let status = if let FormOutcome::Refused(problem) = outcome { problem.status } else { StatusCode::OK };
    Ok((status, render_page(session, title, form)).into_response())
}

/// Parses the endpoint id or uid in a URL path.
fn parse_endpoint_ref(text: &str) -> Result<EndpointRef, Problem> {
    EndpointRef::parse(text).map_err(|_| Problem::not_found("there is no such endpoint"))
}

async fn fetch_endpoint(
    services: &Services,
    session: &PortalSession,
    endpoint: &str,
    deadline: Instant,
) -> Result<EndpointView, Problem> {
    let query = WebhookQuery::Endpoint { app: session.app_ref(), endpoint: parse_endpoint_ref(endpoint)? };
    let mut found: EndpointView = run_query(services, query, deadline).await?;
    decrypt_secret_path(services, &mut found.spec);
    Ok(found)
}

async fn edit_page(
    State(services): State<Services>,
    session: PortalSession,
    uri: Uri,
    PathSegments(endpoint): PathSegments<String>,
    Deadline(deadline): Deadline,
) -> Result<Response, ErrorPage> {
    let form = Form::from_endpoint(&fetch_endpoint(&services, &session, &endpoint, deadline).await?);
    form_page(&services, &session, &uri, (&form, Some(&form)), FormOutcome::None, deadline).await
}

async fn update_endpoint(
    State(services): State<Services>,
    session: PortalSession,
    uri: Uri,
    PathSegments(endpoint): PathSegments<String>,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Response, ErrorPage> {
    let changed = match form.endpoint_body().and_then(|body| endpoint::parse_patch(&body)) {
        Ok(patch) => {
            let request = form_key::request_key(&services, session.app.id, &uri, &form);
            let (owner, endpoint) = (ResourceOwner(session.app_ref()), parse_endpoint_ref(&endpoint)?);
            endpoint::patch(&services, owner, endpoint, patch, request, deadline).await
        }
        Err(problem) => Err(problem),
    };
    match changed {
        Ok((endpoint, _)) => Ok(Redirect::to(&pages::endpoint_path(endpoint.id, "?done=changed")).into_response()),
        Err(problem) => {
            let original = match form.original() {
                Some(original) => original,
                None => Form::from_endpoint(&fetch_endpoint(&services, &session, &endpoint, deadline).await?),
            };
            form_page(&services, &session, &uri, (&form, Some(&original)), FormOutcome::Refused(problem), deadline)
                .await
        }
    }
}

/// The URL query parameters of the portal's pages. Each page uses some of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PortalQuery {
    /// The search text for the list of messages.
    q: String,
    /// If this is `failed`, only failed messages are listed.
    status: String,
    /// The pagination cursor: only older messages, attempts or endpoints are listed.
    before: String,
}

impl PortalQuery {
    fn only_failed(&self) -> bool {
        self.status == "failed"
    }
}

async fn render_message_list(
    services: &Services,
    session: &PortalSession,
    endpoint: &EndpointView,
    shown: &PortalQuery,
    deadline: Instant,
) -> Result<Markup, Problem> {
    let deliveries = DeliveryReader { services, owner: session.app.id, endpoint, deadline };
    let before = MessageId::parse(&shown.before).map(|id| id.0);
    let found = deliveries.list(shown.q.trim(), shown.only_failed(), before).await?;
    Ok(pages::messages::render_list(endpoint.id, &found, shown))
}

async fn messages_fragment(
    State(services): State<Services>,
    session: PortalSession,
    PathSegments(endpoint): PathSegments<String>,
    Query(shown): Query<PortalQuery>,
    Deadline(deadline): Deadline,
) -> Result<Markup, ErrorPage> {
    let found = fetch_endpoint(&services, &session, &endpoint, deadline).await?;
    Ok(render_message_list(&services, &session, &found, &shown, deadline).await?)
}

async fn status_fragment(
    State(services): State<Services>,
    session: PortalSession,
    PathSegments(endpoint): PathSegments<String>,
    Query(pressed): Query<Pressed>,
    Query(key): Query<form_key::PageKey>,
    Deadline(deadline): Deadline,
) -> Result<Markup, ErrorPage> {
    let found = fetch_endpoint(&services, &session, &endpoint, deadline).await?;
    let deliveries = DeliveryReader { services: &services, owner: session.app.id, endpoint: &found, deadline };
    Ok(render_state(deliveries, &pressed, &key).await?)
}

/// Renders an endpoint's status, below the notice about the last button. Both follow the state while the page is open.
async fn render_state(
    deliveries: DeliveryReader<'_>,
    pressed: &Pressed,
    key: &form_key::PageKey,
) -> Result<Markup, Problem> {
    let (notice, health) = tokio::try_join!(pressed.endpoint_notice(deliveries), deliveries.health())?;
    Ok(pages::endpoint::render_status_line(deliveries.endpoint, &health, notice, key))
}

async fn stats_fragment(
    State(services): State<Services>,
    session: PortalSession,
    PathSegments(endpoint): PathSegments<String>,
    Deadline(deadline): Deadline,
) -> Result<Markup, ErrorPage> {
    let found = fetch_endpoint(&services, &session, &endpoint, deadline).await?;
    let stats =
        DeliveryReader { services: &services, owner: session.app.id, endpoint: &found, deadline }.stats().await?;
    Ok(pages::endpoint::stats(&stats))
}

async fn endpoint_page(
    State(services): State<Services>,
    session: PortalSession,
    PathSegments(endpoint): PathSegments<String>,
    Query(shown): Query<PortalQuery>,
    Query(pressed): Query<Pressed>,
    Query(key): Query<form_key::PageKey>,
    Deadline(deadline): Deadline,
) -> Result<Markup, ErrorPage> {
    let found = fetch_endpoint(&services, &session, &endpoint, deadline).await?;
    let types = visible_event_types(&services, &session, deadline).await?;
    let with_example = |event_type: &EventTypeView| endpoint_message::first_example_payload(event_type.clone()).is_ok();
    let deliveries = DeliveryReader { services: &services, owner: session.app.id, endpoint: &found, deadline };
    let shown = EndpointPage {
        endpoint: &found,
        owner: session.app.id,
        state: render_state(deliveries, &pressed, &key).await?,
        stats: deliveries.stats().await?,
        secret: secret::newest_secret(&services, session.app_ref(), EndpointRef::Id(found.id), deadline).await?,
        headers: headers::fetch_headers(&services, session.app_ref(), EndpointRef::Id(found.id), deadline).await?,
        messages: render_message_list(&services, &session, &found, &shown, deadline).await?,
        examples: types.iter().filter(|found| with_example(found)).map(|found| found.name.as_str()).collect(),
        shown: &shown,
        pressed: &pressed,
        key: &key,
    };
    Ok(render_page(&session, "Endpoint", shown.content()))
}

async fn message_page(
    State(services): State<Services>,
    session: PortalSession,
    PathSegments((endpoint, message)): PathSegments<(String, String)>,
    Query(shown): Query<PortalQuery>,
    Query(pressed): Query<Pressed>,
    Deadline(deadline): Deadline,
    live: LivePart,
) -> Result<Markup, ErrorPage> {
    let found = fetch_endpoint(&services, &session, &endpoint, deadline).await?;
    let (message, with_payload) = (parse_message_ref(&message)?, !live.is_requested);
    let query = WebhookQuery::Message { app: session.app_ref(), message, with_payload };
    let message: MessageView = run_query(&services, query, deadline).await?;
    let reader = DeliveryReader { services: &services, owner: session.app.id, endpoint: &found, deadline };
    let delivery = reader.find_delivery(MessageRef::Id(message.id)).await?;
    let key = EndpointKey { app: session.app.id, endpoint: found.id };
    let attempts = deliveries::attempts_of_message(&services, (key, message.id), &shown.before, deadline).await?;
    let state = pages::messages::render_message_state(&found, (&message, delivery.as_ref()), &attempts, &pressed);
    if live.is_requested {
        return Ok(state);
    }
    let content = pages::messages::render_message_page(&found, (&message, delivery.as_ref()), live.wrap(&state));
    Ok(render_page(&session, "Message", content))
}

fn parse_message_ref(text: &str) -> Result<MessageRef, Problem> {
    MessageRef::parse(text).map_err(|_| Problem::not_found("there is no such message"))
}
