//! Routes that receive webhooks. A request is verified, stored in the route's inbox, and only then answered with 200.
//!
//! - [`scheme`], [`signature`]: how providers sign; `presets.json` has the known ones
//! - [`handshake`]: the requests with which providers try a URL
//! - [`inboxes`]: what a node keeps in memory for each inbox
//! - [`hand_on`]: the attempts to deliver stored events to the upstream

#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod hand_on;
mod handshake;
pub mod inboxes;
pub(super) mod scheme;
mod signature;

use std::borrow::Cow;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use inboxes::{Cause, LocalInbox};
use onceward_core::{
    codec,
    faults::{self, Fault},
    gates::{Found, KeyTemplate, ReceiveSpec},
    webhooks::{
        Action, AppId, Inbox, MessageId, Name, NewMessage, Receive, ReceivedRequest, Sealed, Use, WebhookReply,
        bounds::{NAME_BYTES_MAX, ORDERING_KEY_BYTES_MAX, RECEIVED_BYTES_MAX},
    },
};
use onceward_dispatch::Vault;
use onceward_http::{
    bounds::BODY_BYTES_UNCOUNTED,
    call::read_within,
    problem::{Code, Problem},
};
use onceward_shard::WebhookCall;
use ring::{digest, hmac};
use scheme::{Handshake, Scheme};
use signature::{Content, Wrong};
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};
use tracing::warn;

use super::{head::RequestParts, request_context::RequestContext};
use crate::{
    Gateway,
    bounds::{STORE_AGAIN_AFTER, STORE_WAIT},
};

/// Both the provider and the upstream get it.
pub(super) const MESSAGE_ID: HeaderName = HeaderName::from_static("onceward-message-id");
const DUPLICATE: HeaderName = HeaderName::from_static("onceward-duplicate");
/// The type of an event whose provider names none.
const UNTYPED: &str = "event";

/// A request on a route that receives.
pub(super) struct Reception<'r> {
    pub context: &'r RequestContext<'r>,
    pub found: &'r Found<'r, 'r>,
    pub spec: &'r ReceiveSpec,
}

enum Taken {
    Event {
        message: MessageId,
        is_duplicate: bool,
    },
    /// The answer to a handshake.
    Challenge(String),
}

struct NotTaken(Cause, Problem);

impl From<Wrong> for NotTaken {
    fn from(wrong: Wrong) -> NotTaken {
        let (cause, detail) = match wrong {
            Wrong::Header(detail) => (Cause::Header, detail),
            Wrong::Secret(detail) => (Cause::Secret, detail),
            Wrong::Time(detail) => (Cause::Time, detail),
        };
        NotTaken(cause, Problem::new(Code::Unauthorized, detail))
    }
}

impl From<Problem> for NotTaken {
    fn from(problem: Problem) -> NotTaken {
        NotTaken(if problem.code == Code::TooLarge { Cause::TooLarge } else { Cause::Failed }, problem)
    }
}

impl Gateway {
    /// Returns the scheme of a route and its keys, or says why this node can't use them.
    fn signer(&self, spec: &ReceiveSpec) -> Result<(Cow<'static, Scheme>, Vec<hmac::Key>), String> {
        let scheme = Scheme::of(&spec.signed_by).map_err(|why| format!("the route's provider or scheme {why}"))?;
        let key = |secret| {
            scheme.key(&reveal(&self.api.vault, secret)?).map_err(|why| format!("a secret of the route {why}"))
        };
        let keys = spec.secrets.iter().map(key).collect::<Result<_, _>>()?;
        Ok((scheme, keys))
    }
}

pub fn reveal(vault: &Vault, secret: &Sealed) -> Result<Bytes, String> {
    vault.open(Use::Receiving, secret).map_err(|why| format!("a secret of the route can't be decrypted: {why}"))
}

impl Reception<'_> {
    /// The upstream will get these `headers`.
    pub(super) async fn answer(&self, headers: HeaderMap, body: Body) -> Result<Response, Problem> {
        let (gateway, inbox) = (self.context.gateway, Inbox::new(&self.context.gate.name, &self.spec.inbox));
        let local = gateway.inboxes.get(&inbox);
        let count = |outcome| gateway.api.frontend.metrics.received(inbox.as_str(), outcome);
        match self.take(&inbox, &local, headers, body).await {
            Ok(Taken::Event { message, is_duplicate }) => {
                count(if is_duplicate { "duplicate" } else { "stored" });
                // The body is empty, because Twilio would read it as instructions.
                Ok([(MESSAGE_ID, message.to_string()), (DUPLICATE, is_duplicate.to_string())].into_response())
            }
            Ok(Taken::Challenge(challenge)) => {
                count("handshake");
                Ok(([(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], challenge).into_response())
            }
            Err(NotTaken(cause, problem)) => {
                count(cause.as_outcome());
                if cause == Cause::TooLarge {
                    gateway.api.frontend.metrics.received_too_large.inc();
                }
                local.note(cause, &problem.detail, gateway.api.clock.wall_ms());
                Err(problem)
            }
        }
    }

    async fn take(
        &self,
        inbox: &Inbox,
        local: &LocalInbox,
        mut headers: HeaderMap,
        body: Body,
    ) -> Result<Taken, NotTaken> {
        let RequestContext { gateway, head, .. } = self.context;
        let unusable = |why: String| {
            warn!(%inbox, why, "a route can't receive");
            Problem::unavailable("not applied: this node can't verify the request; its log says why")
        };
        let (scheme, keys) = gateway.signer(self.spec).map_err(unusable)?;
        if head.method != Method::POST {
            let Some(token) = &self.spec.verify_token else {
                return Err(Problem::invalid("a webhook must be a POST")
                    .with_status(StatusCode::METHOD_NOT_ALLOWED)
                    .into());
            };
            let token = reveal(&gateway.api.vault, token).map_err(unusable)?;
            return Ok(Taken::Challenge(handshake::of_meta(head.uri.query().unwrap_or_default(), &token)?));
        }
        let claimed = scheme.claimed(&head.headers)?;
        let body = read_within(body, RECEIVED_BYTES_MAX, &gateway.api.frontend, &local.buffered).await?;
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let content = Content { public_url: self.spec.public_url.as_deref().unwrap_or_default(), target, body: &body };
        let mut turn = None;
        if body.len() > BODY_BYTES_UNCOUNTED {
            turn = local.verifying.acquire().await.ok();
            yield_now().await;
        }
        scheme.verify(&claimed, content, &keys, gateway.api.clock.wall_ms() / 1_000)?;
        if let Some(challenge) =
            (scheme.handshake == Some(Handshake::Slack)).then(|| handshake::of_slack(&body)).flatten()
        {
            return Ok(Taken::Challenge(challenge));
        }
        scheme.unsign(&mut headers);
        let message = self.message(&scheme, claimed.id, content, request(target, &headers, body.clone()));
        drop(turn);
        Ok(self.store(inbox, message).await?)
    }

    fn message(&self, scheme: &Scheme, signed_id: Option<&str>, content: Content<'_>, payload: Bytes) -> NewMessage {
        let RequestContext { gates, head, sender, .. } = self.context;
        let parts = RequestParts::new(head, *sender, content.body, None);
        let secret = &gates.head.as_ref().expect("there is a gate").secret;
        let first = |templates: &[KeyTemplate]| templates.iter().find_map(|it| self.found.fill(it, &parts, secret));
        let event_id = match signed_id.map(str::to_owned).or_else(|| first(&scheme.event_id)) {
            Some(id) => Name::parse(&id).unwrap_or_else(|_| hashed(&[id.as_bytes()])),
            // A URL that is not signed must not make an event a new one.
            None if content.public_url.is_empty() => hashed(&[content.body]),
            None => hashed(&[content.target.as_bytes(), b" ", content.body]),
        };
        let ordering_key = first(self.spec.ordering_key.as_slice())
            .map(|key| if key.len() > ORDERING_KEY_BYTES_MAX { secret.hash(key) } else { key });
        let retention_us = self.context.gateway.api.webhooks.retention_us();
        NewMessage {
            event_type: event_type(first(&scheme.event_type).as_deref().unwrap_or(UNTYPED)),
            event_id: Some(event_id),
            channels: Vec::new(),
            tags: Vec::new(),
            payload,
            payload_retention_us: Some(retention_us),
            ordering_key,
        }
    }

    /// Tries again during an election, because some providers never do. The event's id makes that safe.
    async fn store(&self, inbox: &Inbox, message: NewMessage) -> Result<Taken, Problem> {
        let api = &self.context.gateway.api;
        let retention_us = api.webhooks.retention_us();
        let action = Action::Receive(Receive { inbox: inbox.clone(), message, retention_us });
        if faults::active(Fault::AnswerUnstored) {
            let call = WebhookCall { action, request: None };
            return Ok(match api.service.webhook(call, Instant::now() + STORE_AGAIN_AFTER).await {
                Ok(WebhookReply::Published { message, repeated }) => {
                    Taken::Event { message: message.id, is_duplicate: repeated }
                }
                _ => Taken::Event { message: MessageId(AppId::OPERATIONAL.0), is_duplicate: false },
            });
        }
        let (deadline, mut unknown) = (Instant::now() + STORE_WAIT, None);
        loop {
            let problem =
                match api.service.webhook(WebhookCall { action: action.clone(), request: None }, deadline).await {
                    Ok(WebhookReply::Published { message, repeated }) => {
                        return Ok(Taken::Event { message: message.id, is_duplicate: repeated });
                    }
                    Ok(_) => Problem::unavailable("not applied: the upgrade has not reached this shard yet"),
                    Err(error) => Problem::from(error),
                };
            if problem.code == Code::OutcomeUnknown {
                unknown = Some(problem.clone());
            }
            if Instant::now() + STORE_AGAIN_AFTER >= deadline {
                return Err(unknown.unwrap_or(problem));
            }
            sleep(STORE_AGAIN_AFTER).await;
        }
    }
}

/// Encodes the request that the upstream will get.
fn request(target: &str, headers: &HeaderMap, body: Bytes) -> Bytes {
    let is_kept =
        |name: &HeaderName| ![header::CONNECTION, header::CONTENT_LENGTH, header::TE, header::UPGRADE].contains(name);
    let owned =
        |(name, value): (&HeaderName, &HeaderValue)| (name.to_string(), Bytes::copy_from_slice(value.as_bytes()));
    let headers = headers.iter().filter(|(name, _)| is_kept(name)).map(owned).collect();
    codec::encode(&ReceivedRequest { target: target.to_owned(), headers, body })
}

fn hashed(parts: &[&[u8]]) -> Name {
    let mut context = digest::Context::new(&digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    Name::parse(&format!("sha256-{}", hex::encode(context.finish()))).expect("it has only letters, digits and a hyphen")
}

/// Writes a type such as `orders/create` or `Push Hook` with the characters that event types may have.
fn event_type(text: &str) -> Name {
    let allowed = |it: char| match it {
        '/' | ':' | '.' => '.',
        '-' => '-',
        _ if it.is_ascii_alphanumeric() => it,
        _ => '_',
    };
    let text: String = text.chars().take(NAME_BYTES_MAX).map(allowed).collect();
    Name::parse(&text).expect("a template that is filled is not empty")
}
