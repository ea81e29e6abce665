//! Extractors for the webhook handlers: the path parameters, checked against what the caller may access, the request
//! body, and the idempotency key that identifies a retried POST.

use axum::{
    extract::{FromRequest, FromRequestParts, Request},
    http::{HeaderMap, Method, Uri, header::USER_AGENT, request::Parts},
};
use bytes::Bytes;
use onceward_core::{
    idempotency::Key,
    sha256::Sha256,
    webhooks::{
        DeliveryAttemptId, EndpointRef, MessageRef, MissingObject, Name, RequestIdempotencyKey, WebhookAnswer,
        WebhookQuery,
    },
};
use onceward_http::{
    call::BudgetedBody,
    problem::{Problem, RequestPart},
};
use onceward_services::{
    Services,
    webhooks::{
        problems::{invalid_field_problem, not_found_problem},
        request::{IDEMPOTENCY_KEY, path_param},
    },
};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

/// The scope of idempotency keys for event types.
pub const EVENT_TYPE_SCOPE: &str = "event-type";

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

impl<T: FromPathParam> FromRequestParts<Services> for PathParam<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, services: &Services) -> Result<PathParam<T>, Problem> {
        let text = path_param(parts, services, T::NAME).await?.expect("the operation's path has it");
        T::parse(&text).map(PathParam)
    }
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
        services: &Services,
        query: WebhookQuery,
        deadline: Instant,
    ) -> Result<Option<A>, Problem>
    where
        A: TryFrom<WebhookAnswer>,
    {
        if !self.is_from_svix_sdk {
            return Ok(None);
        }
        Ok(services.node.webhook_query(query, deadline).await?.try_into().ok())
    }

    /// Returns the key that identifies retries of this request, if it is a POST with an `idempotency-key`.
    pub fn request_key(&self, scope: impl Into<String>) -> Option<RequestIdempotencyKey> {
        let key = self.key.clone()?;
        Some(RequestIdempotencyKey { scope: scope.into(), key, fingerprint: self.fingerprint })
    }
}

impl FromRequest<Services> for WriteRequest {
    type Rejection = Problem;

    async fn from_request(request: Request, services: &Services) -> Result<WriteRequest, Problem> {
        let key = match *request.method() {
            Method::POST => idempotency_key(request.headers())?,
            _ => None,
        };
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let is_from_svix_sdk =
            request.headers().get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"svix-libs/"));
        let BudgetedBody { bytes: body, budget_permit: _body_permit } =
            BudgetedBody::from_request(request, services).await?;
        // Use a keyed digest, because the body may contain a secret that a plain hash would expose to brute force.
        let fingerprint =
            if key.is_some() { services.vault.keyed_digest(fingerprint(&method, &uri, &body)) } else { [0; 32] };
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
