//! Handles the buttons on the pages of an endpoint and of a message.

use axum::{extract::State, http::Uri, response::Redirect};
use onceward_core::webhooks::{
    AppRef, EndpointPatch, EndpointRef, JobSelection, JobView, MessageFilter, Name, RequestIdempotencyKey, Resend,
    SkipDelivery, StartJob, WebhookAction, bounds::GRACE_SECONDS_DEFAULT,
};
use onceward_http::{
    audit,
    call::{Deadline, PathSegments},
    problem::{Code, Problem},
};
use onceward_services::{
    Services,
    webhooks::{
        endpoint, endpoint_message, headers,
        request::{ResourceOwner, submit_action},
        secret,
    },
};
use tokio::time::Instant;

use super::{
    fetch_endpoint,
    form::{header_patch, in_words_of_header_form},
    form_key,
    notices::Pressed,
    pages::{self, ErrorPage},
    parse_endpoint_ref, parse_message_ref,
    session::PortalSession,
};
use crate::page::Form;

pub async fn endpoint_action(
    State(services): State<Services>,
    session: PortalSession,
    uri: Uri,
    PathSegments((endpoint, action)): PathSegments<(String, String)>,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    if action == "delete" {
        return Ok(delete(&services, &session, &endpoint, &form, deadline).await?);
    }
    let found = fetch_endpoint(&services, &session, &endpoint, deadline).await?.id;
    let (owner, endpoint) = (session.app_ref(), EndpointRef::Id(found));
    let request = form_key::request_key(&services, session.app.id, &uri, &form);
    let pressed = match action.as_str() {
        "enable" | "disable" => {
            let patch = EndpointPatch { disabled: Some(action == "disable"), ..EndpointPatch::default() };
            endpoint::patch(&services, ResourceOwner(owner), endpoint, patch, request, deadline).await?;
            Pressed::new(&format!("{action}d"), "")
        }
        "rotate" => {
            let drawn = (secret::generate(), GRACE_SECONDS_DEFAULT);
            secret::rotate(&services, owner, endpoint, drawn, request, deadline).await?;
            Pressed::new("rotated", "")
        }
        "set-header" | "remove-header" => {
            let (name, value) =
                (form.first_value("name").trim(), (action == "set-header").then(|| form.first_value("value").trim()));
            audit::add_event_detail("header", name);
            let patch = header_patch(name, value)?;
            let stored = headers::store_headers(&services, (owner, endpoint), true, patch, request, deadline).await;
            stored.map_err(|problem| in_words_of_header_form(problem, "this header"))?;
            Pressed::new(&action, name)
        }
        "example" => {
            let event_type =
                Name::parse(form.first_value("eventType")).map_err(|_| Problem::invalid("choose an event type"))?;
            let sent =
                endpoint_message::publish_example(&services, owner, endpoint, event_type, request, deadline).await?;
            Pressed::new("example", sent.id)
        }
        "recover" => Pressed::new("recover", recover(&services, (owner, endpoint), &form, request, deadline).await?.id),
        _ => return Err(Problem::not_found("there is no such button").into()),
    };
    Ok(Redirect::to(&pages::endpoint_path(found, &pressed.query())))
}

async fn delete(
    services: &Services,
    session: &PortalSession,
    endpoint: &str,
    form: &Form,
    deadline: Instant,
) -> Result<Redirect, Problem> {
    // An endpoint that isn't found is deleted already, unless the form is from another application's page.
    let is_own_form = form.first_value("app") == session.app.id.to_string();
    match endpoint::delete(services, session.app_ref(), parse_endpoint_ref(endpoint)?, deadline).await {
        Err(problem) if problem.code != Code::NotFound || !is_own_form => Err(problem),
        _ => Ok(Redirect::to(&format!("/portal{}", Pressed::new("deleted", endpoint).query()))),
    }
}

/// Starts the job for the form *Recover*.
async fn recover(
    services: &Services,
    (app, endpoint): (AppRef, EndpointRef),
    form: &Form,
    request: Option<RequestIdempotencyKey>,
    deadline: Instant,
) -> Result<JobView, Problem> {
    let which = if form.first_value("which") == "missing" { JobSelection::Missing } else { JobSelection::Undelivered };
    let filter = MessageFilter { after_wall_ms: form.since_wall_ms(), ..MessageFilter::default() };
    let start = WebhookAction::StartJob(StartJob { app, endpoint, which, filter });
    submit_action(services, start, request, deadline).await.map_err(|problem| match problem.code {
        Code::LimitReached => Problem::new(problem.code, "too many recoveries of this endpoint are still running"),
        _ => problem,
    })
}

/// Returns the page that had a message's button: the endpoint's, or the message's own.
fn page_after(form: &Form, (endpoint, message): (&str, &str), done: &str) -> String {
    match form.first_value("back") {
        "endpoint" => format!("/portal/endpoint/{endpoint}{}", Pressed::new(done, message).query()),
        _ => format!("/portal/endpoint/{endpoint}/message/{message}?done={done}"),
    }
}

pub async fn resend_message(
    State(services): State<Services>,
    session: PortalSession,
    uri: Uri,
    PathSegments((endpoint, message)): PathSegments<(String, String)>,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    let back = page_after(&form, (&endpoint, &message), "resent");
    let (message, endpoint) = (parse_message_ref(&message)?, parse_endpoint_ref(&endpoint)?);
    let resend = WebhookAction::Resend(Resend { app: session.app_ref(), message, endpoint });
    submit_action::<()>(&services, resend, form_key::request_key(&services, session.app.id, &uri, &form), deadline)
        .await?;
    Ok(Redirect::to(&back))
}

pub async fn skip_message(
    State(services): State<Services>,
    session: PortalSession,
    uri: Uri,
    PathSegments((endpoint, message)): PathSegments<(String, String)>,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    let back = page_after(&form, (&endpoint, &message), "skipped");
    let (message, endpoint) = (parse_message_ref(&message)?, parse_endpoint_ref(&endpoint)?);
    let skip = WebhookAction::Skip(SkipDelivery { app: session.app_ref(), message, endpoint });
    submit_action::<()>(&services, skip, form_key::request_key(&services, session.app.id, &uri, &form), deadline)
        .await?;
    Ok(Redirect::to(&back))
}
