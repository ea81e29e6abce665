//! Sends webhook commands and queries to their shards, and extracts from a request who owns a resource and how long each
//! call may take.

use std::time::Duration;

use axum::{
    extract::{FromRequestParts, RawPathParams},
    http::{HeaderName, request::Parts},
};
use onceward_core::{
    operation::UnexpectedReply,
    webhooks::{
        AppId, AppRef, ListPage, PageRequest, RequestIdempotencyKey, WebhookAction, WebhookAnswer, WebhookQuery,
        WebhookRefusal, WebhookReply,
    },
};
use onceward_http::{
    auth::Caller,
    call::Deadline,
    problem::{Problem, RequestPart},
};
use onceward_shard::WebhookWrite;
use tokio::time::Instant;

use super::{
    credentials::conflict_problem,
    problems::{invalid_field_problem, not_found_problem, refusal_problem},
};
use crate::Services;

pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The scope of idempotency keys for operational endpoints. It cannot clash with an application's name, because
/// applications live on other shards.
const CLUSTER_SCOPE: &str = "operational-webhook";

/// An extractor for the owner of the endpoints or messages in a path: an application that the caller may access, or the
/// cluster.
pub struct ResourceOwner(pub AppRef);

impl ResourceOwner {
    pub const SEGMENT: &str = "app_id";

    /// The scope in which an `idempotency-key` is unique.
    pub fn idempotency_scope(&self) -> String {
        match &self.0 {
            AppRef::Id(id) => id.to_string(),
            AppRef::Uid(uid) => uid.as_str().to_owned(),
            AppRef::Operational => CLUSTER_SCOPE.to_owned(),
        }
    }
}

impl FromRequestParts<Services> for ResourceOwner {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, services: &Services) -> Result<ResourceOwner, Problem> {
        let Some(text) = path_param(parts, services, ResourceOwner::SEGMENT).await? else {
            return Ok(ResourceOwner(AppRef::Operational));
        };
        let parsed = AppRef::parse(&text);
        let Ok(caller) = Caller::from_request_parts(parts, services).await;
        match &parsed {
            Ok(AppRef::Id(id)) if caller.bound_to().is_some() => {
                let Deadline(deadline) = Deadline::from_request_parts(parts, services).await?;
                caller.check_account(&account_of_app(services, *id, deadline).await?)?;
            }
            _ => caller.check_account(&text)?,
        }
        parsed
            .map(ResourceOwner)
            .map_err(|error| invalid_field_problem(RequestPart::Path, ResourceOwner::SEGMENT, error.to_string()))
    }
}

/// Returns the account of the application with this id. If there is no such application, the id itself is returned, so
/// that a caller without access cannot find out whether it exists.
async fn account_of_app(services: &Services, id: AppId, deadline: Instant) -> Result<String, Problem> {
    let query = WebhookQuery::App { app: AppRef::Id(id) };
    Ok(match services.node.webhook_query(query, deadline).await? {
        WebhookAnswer::App(found) => found.account(),
        _ => id.to_string(),
    })
}

pub async fn path_param(parts: &mut Parts, services: &Services, name: &str) -> Result<Option<String>, Problem> {
    let segments = RawPathParams::from_request_parts(parts, services).await;
    let segments =
        segments.map_err(|_| Problem::invalid("the path cannot be read").with_request_part(RequestPart::Path))?;
    Ok(segments.iter().find(|(found, _)| *found == name).map(|(_, text)| text.to_owned()))
}

/// Submits `action`, and returns its reply. A rejection is converted to an error response.
pub async fn submit_action<R>(
    services: &Services,
    action: WebhookAction,
    request: Option<RequestIdempotencyKey>,
    deadline: Instant,
) -> Result<R, Problem>
where
    R: TryFrom<WebhookReply, Error = UnexpectedReply>,
{
    let sets_headers = matches!(action, WebhookAction::SetHeaders(_));
    match services.node.webhook_write(WebhookWrite { action, request }, deadline).await? {
        WebhookReply::Refused(WebhookRefusal::TwoCredentials) if sets_headers => Err(conflict_problem("headers")),
        WebhookReply::Refused(refusal) => Err(refusal_problem(refusal)),
        reply => Ok(reply.try_into()?),
    }
}

/// Runs a query. A missing object is converted to a 404 error.
pub async fn run_query<A>(services: &Services, query: WebhookQuery, deadline: Instant) -> Result<A, Problem>
where
    A: TryFrom<WebhookAnswer, Error = UnexpectedReply>,
{
    match services.node.webhook_query(query, deadline).await? {
        WebhookAnswer::NotFound(what) => Err(not_found_problem(what)),
        answer => Ok(answer.try_into()?),
    }
}

/// Reads a page of a filtered list. A shard scans only a limited number of rows per query, so this repeats the query
/// while nothing has matched, for up to half of the remaining time.
pub async fn query_page<T>(
    services: &Services,
    mut page: PageRequest,
    query: impl Fn(PageRequest) -> WebhookQuery,
    deadline: Instant,
) -> Result<ListPage<T>, Problem>
where
    ListPage<T>: TryFrom<WebhookAnswer, Error = UnexpectedReply>,
{
    let until = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
    let mut found: ListPage<T> = run_query(services, query(page), deadline).await?;
    while !found.done && found.items.is_empty() && Instant::now() < until {
        page.cursor = found.cursor;
        // An empty page is a valid response, so don't fail if the shard is too busy for another query.
        let Ok(next) = run_query(services, query(page), deadline).await else { break };
        found = next;
    }
    Ok(found)
}

/// An extractor for the request's timeout. Importing a large document takes longer, so the timeout applies to each read
/// and each write separately.
pub struct PerOperationTimeout(pub Duration);

impl FromRequestParts<Services> for PerOperationTimeout {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, services: &Services) -> Result<PerOperationTimeout, Problem> {
        let Deadline(deadline) = Deadline::from_request_parts(parts, services).await?;
        Ok(PerOperationTimeout(deadline.saturating_duration_since(Instant::now())))
    }
}
