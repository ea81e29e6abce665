//! Rejects an endpoint that has both credentials in its URL and an `Authorization` header, because a delivery can carry
//! only one of them.
//!
//! These checks read the endpoint before it is changed, and work with every format. From format 3 on, the shard checks
//! again, which also catches concurrent calls.

use onceward_core::webhooks::{
    AppRef, EndpointRef, WebhookAnswer, WebhookQuery, has_authorization_header, has_credentials,
};
use onceward_http::problem::{Problem, RequestPart};
use tokio::time::Instant;

use super::invalid_field_problem;
use crate::App;

/// The error message for the conflict. It follows the field name `url` or `headers`.
pub const CONFLICT: &str =
    "would give the endpoint both credentials in its URL and an Authorization header; only one of them can be sent";

pub fn conflict_problem(field: &str) -> Problem {
    invalid_field_problem(RequestPart::Body, field, CONFLICT)
}

/// Checks a new URL, with its password masked, against the stored headers. An unchanged URL is always accepted.
pub async fn check_url_against_headers(
    app: &App,
    (owner, endpoint): (&AppRef, &EndpointRef),
    url: &str,
    deadline: Instant,
) -> Result<(), Problem> {
    if !has_credentials(url) {
        return Ok(());
    }
    let query = WebhookQuery::Headers { app: owner.clone(), endpoint: endpoint.clone() };
    let WebhookAnswer::Headers(headers) = app.service.webhook_query(query, deadline).await? else { return Ok(()) };
    if has_authorization_header(headers.keys())
        && stored_url(app, (owner, endpoint), deadline).await?.is_some_and(|stored| stored != url)
    {
        return Err(conflict_problem("url"));
    }
    Ok(())
}

/// Checks the names of new headers against the stored URL.
pub async fn check_headers_against_url(
    app: &App,
    of: (&AppRef, &EndpointRef),
    names: impl IntoIterator<Item = &String>,
    deadline: Instant,
) -> Result<(), Problem> {
    if has_authorization_header(names) && stored_url(app, of, deadline).await?.is_some_and(|url| has_credentials(&url))
    {
        return Err(conflict_problem("headers"));
    }
    Ok(())
}

/// Returns the endpoint's URL, or `None` if the endpoint doesn't exist or is a polling endpoint.
async fn stored_url(
    app: &App,
    (owner, endpoint): (&AppRef, &EndpointRef),
    deadline: Instant,
) -> Result<Option<String>, Problem> {
    let query = WebhookQuery::Endpoint { app: owner.clone(), endpoint: endpoint.clone() };
    Ok(match app.service.webhook_query(query, deadline).await? {
        WebhookAnswer::Endpoint(found) if !found.spec.polled => Some(found.spec.url),
        _ => None,
    })
}
