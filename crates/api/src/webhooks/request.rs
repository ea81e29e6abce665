//! Extractors for the webhook handlers: the path parameters, checked against what the caller may access, the request
//! body, and the idempotency key that identifies a retried POST.

use axum::{
    extract::{FromRequest, FromRequestParts, RawPathParams, Request},
    http::{HeaderMap, HeaderName, Method, Uri, header::USER_AGENT, request::Parts},
};
use bytes::Bytes;
use onceward_core::{
    idempotency::Key,
    operation::UnexpectedReply,
    sha256::Sha256,
    webhooks::{
        AppId, AppRef, DeliveryAttemptId, EndpointRef, ListPage, MessageRef, MissingObject, Name, PageRequest,
        RequestIdempotencyKey, WebhookAction, WebhookAnswer, WebhookQuery, WebhookRefusal, WebhookReply,
    },
};
use onceward_http::{
    auth::Caller,
    call::{BudgetedBody, Deadline},
    problem::{Problem, RequestPart},
};
use onceward_shard::WebhookWrite;
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use super::{credentials::conflict_problem, invalid_field_problem, not_found_problem, refusal_problem};
use crate::{App, capabilities::require_cluster_format};

pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The scope of idempotency keys for operational endpoints. It cannot clash with an application's name, because
/// applications live on other shards.
const CLUSTER_SCOPE: &str = "operational-webhook";
/// The scope of idempotency keys for event types.
pub const EVENT_TYPE_SCOPE: &str = "event-type";

/// Describes, for error messages, a group of event types.
pub(super) const TYPE_GROUP_DESCRIPTION: &str = "an event type that ends in .*";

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

impl FromRequestParts<App> for ResourceOwner {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<ResourceOwner, Problem> {
        let Some(text) = path_param(parts, app, ResourceOwner::SEGMENT).await? else {
            return Ok(ResourceOwner(AppRef::Operational));
        };
        let parsed = AppRef::parse(&text);
        let Ok(caller) = Caller::from_request_parts(parts, app).await;
        match &parsed {
            Ok(AppRef::Id(id)) if caller.bound_to().is_some() => {
                let Deadline(deadline) = Deadline::from_request_parts(parts, app).await?;
                caller.check_account(&account_of_app(app, *id, deadline).await?)?;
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
async fn account_of_app(app: &App, id: AppId, deadline: Instant) -> Result<String, Problem> {
    let query = WebhookQuery::App { app: AppRef::Id(id) };
    Ok(match app.service.webhook_query(query, deadline).await? {
        WebhookAnswer::App(found) => found.account(),
        _ => id.to_string(),
    })
}

/// A type that can be parsed from a named path parameter.
pub trait FromPathParam: Sized {
    const NAME: &'static str;

    fn parse(text: &str) -> Result<Self, Problem>;
}

impl FromPathParam for EndpointRef {
    const NAME: &'static str = "endpoint_id";

    fn parse(text: &str) -> Result<EndpointRef, Problem> {
        EndpointRef::parse(text)
            .map_err(|error| invalid_field_problem(RequestPart::Path, Self::NAME, error.to_string()))
    }
}

impl FromPathParam for MessageRef {
    const NAME: &'static str = "msg_id";

    fn parse(text: &str) -> Result<MessageRef, Problem> {
        MessageRef::parse(text).map_err(|error| invalid_field_problem(RequestPart::Path, Self::NAME, error.to_string()))
    }
}

impl FromPathParam for DeliveryAttemptId {
    const NAME: &'static str = "attempt_id";

    fn parse(text: &str) -> Result<DeliveryAttemptId, Problem> {
        DeliveryAttemptId::parse(text).ok_or_else(|| not_found_problem(MissingObject::Attempt))
    }
}

impl FromPathParam for Name {
    const NAME: &'static str = "event_type_name";

    fn parse(text: &str) -> Result<Name, Problem> {
        Name::parse(text).map_err(|error| invalid_field_problem(RequestPart::Path, Self::NAME, error.to_string()))
    }
}

/// An extractor for the path parameter of type `T`.
pub struct PathParam<T>(pub T);

impl<T: FromPathParam> FromRequestParts<App> for PathParam<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<PathParam<T>, Problem> {
        let text = path_param(parts, app, T::NAME).await?.expect("the operation's path has it");
        T::parse(&text).map(PathParam)
    }
}

async fn path_param(parts: &mut Parts, app: &App, name: &str) -> Result<Option<String>, Problem> {
    let segments = RawPathParams::from_request_parts(parts, app).await;
    let segments =
        segments.map_err(|_| Problem::invalid("the path cannot be read").with_request_part(RequestPart::Path))?;
    Ok(segments.iter().find(|(found, _)| *found == name).map(|(_, text)| text.to_owned()))
}

/// An extractor for a webhook API request that changes something: its unparsed body, its idempotency key and its
/// fingerprint.
pub struct WriteRequest {
    pub body: Bytes,
    pub(super) is_from_svix_sdk: bool,
    /// The permit for a large body, held as long as any part of the body is in memory.
    _body_permit: Option<OwnedSemaphorePermit>,
    key: Option<Key>,
    fingerprint: [u8; 32],
}

impl WriteRequest {
    /// Returns the stored object that a PUT replaces, if the request comes from one of Svix's SDKs. Their models lack
    /// Onceward's own fields, so those must keep their values.
    pub async fn fetch_existing_if_svix_sdk<A>(
        &self,
        app: &App,
        query: WebhookQuery,
        deadline: Instant,
    ) -> Result<Option<A>, Problem>
    where
        A: TryFrom<WebhookAnswer>,
    {
        if !self.is_from_svix_sdk {
            return Ok(None);
        }
        Ok(app.service.webhook_query(query, deadline).await?.try_into().ok())
    }

    /// Returns the key that identifies retries of this request, if it is a POST with an `idempotency-key`.
    pub fn request_key(&self, scope: impl Into<String>) -> Option<RequestIdempotencyKey> {
        let key = self.key.clone()?;
        Some(RequestIdempotencyKey { scope: scope.into(), key, fingerprint: self.fingerprint })
    }
}

impl FromRequest<App> for WriteRequest {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &App) -> Result<WriteRequest, Problem> {
        let key = match *request.method() {
            Method::POST => idempotency_key(request.headers())?,
            _ => None,
        };
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let is_from_svix_sdk =
            request.headers().get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"svix-libs/"));
        let BudgetedBody { bytes: body, budget_permit: _body_permit } =
            BudgetedBody::from_request(request, app).await?;
        // Use a keyed digest, because the body may contain a secret that a plain hash would expose to brute force.
        let fingerprint =
            if key.is_some() { app.vault.keyed_digest(fingerprint(&method, &uri, &body)) } else { [0; 32] };
        Ok(WriteRequest { body, is_from_svix_sdk, _body_permit, key, fingerprint })
    }
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<Key>, Problem> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let wrong = |message: String| invalid_field_problem(RequestPart::Header, IDEMPOTENCY_KEY.as_str(), message);
    if values.next().is_some() {
        return Err(wrong("appears twice".to_owned()));
    }
    let text = std::str::from_utf8(value.as_bytes()).map_err(|_| wrong("must be UTF-8".to_owned()))?;
    Key::parse(text).map(Some).map_err(|error| wrong(error.to_string()))
}

/// Hashes the method, the URI and the body. Each is prefixed with its length, so that different requests never hash the
/// same bytes.
fn fingerprint(method: &Method, uri: &Uri, body: &[u8]) -> [u8; 32] {
    let target = uri.path_and_query().map_or("", |target| target.as_str());
    let mut digest = Sha256::default();
    for part in [method.as_str().as_bytes(), target.as_bytes(), body] {
        digest.update((part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    digest.finalize()
}

/// Submits `action`, and returns its reply. A rejection is converted to an error response.
pub async fn submit_action<R>(
    app: &App,
    action: WebhookAction,
    request: Option<RequestIdempotencyKey>,
    deadline: Instant,
) -> Result<R, Problem>
where
    R: TryFrom<WebhookReply, Error = UnexpectedReply>,
{
    let what = if action.names_type_group() { TYPE_GROUP_DESCRIPTION } else { "this call" };
    require_cluster_format(app, what, action.required_format())?;
    let sets_headers = matches!(action, WebhookAction::SetHeaders(_));
    match app.service.webhook_write(WebhookWrite { action, request }, deadline).await? {
        WebhookReply::Refused(WebhookRefusal::TwoCredentials) if sets_headers => Err(conflict_problem("headers")),
        WebhookReply::Refused(refusal) => Err(refusal_problem(refusal)),
        reply => Ok(reply.try_into()?),
    }
}

/// Runs a query. A missing object is converted to a 404 error.
pub async fn run_query<A>(app: &App, query: WebhookQuery, deadline: Instant) -> Result<A, Problem>
where
    A: TryFrom<WebhookAnswer, Error = UnexpectedReply>,
{
    match app.service.webhook_query(query, deadline).await? {
        WebhookAnswer::NotFound(what) => Err(not_found_problem(what)),
        answer => Ok(answer.try_into()?),
    }
}

/// Reads a page of a filtered list. A shard scans only a limited number of rows per query, so this repeats the query
/// while nothing has matched, for up to half of the remaining time.
pub async fn query_page<T>(
    app: &App,
    mut page: PageRequest,
    query: impl Fn(PageRequest) -> WebhookQuery,
    deadline: Instant,
) -> Result<ListPage<T>, Problem>
where
    ListPage<T>: TryFrom<WebhookAnswer, Error = UnexpectedReply>,
{
    let until = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
    let mut found: ListPage<T> = run_query(app, query(page), deadline).await?;
    while !found.done && found.items.is_empty() && Instant::now() < until {
        page.cursor = found.cursor;
        // An empty page is a valid response, so don't fail if the shard is too busy for another query.
        let Ok(next) = run_query(app, query(page), deadline).await else { break };
        found = next;
    }
    Ok(found)
}
