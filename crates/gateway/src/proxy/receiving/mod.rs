//! Routes that receive webhooks. A request is verified, stored in the route's inbox, and only then acknowledged with
//! 200.
//!
//! - [`onceward_gates::receiving`]: the secrets of a route, and a node's in-memory state for each inbox
//! - [`event`]: the stored form of a request
//! - [`subscriber`]: detection of duplicates
//! - [`handshake`]: the requests with which providers verify a URL
//! - [`forward`]: delivery of stored events to the upstream
//! - [`format5`]: duplicates of the events that format 5 has stored

mod event;
mod format5;
pub mod forward;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod handshake;
mod subscriber;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use onceward_core::{
    faults::{self, Fault},
    gates::{ReceiveSpec, RouteMatch},
    webhooks::{
        AppId, MessageId, QualifiedInboxName, ReceiveEvent, WebhookAction, WebhookReply, bounds::RECEIVED_BYTES_MAX,
    },
};
use onceward_gates::{
    bounds::STORE_RETRY_BACKOFF,
    receiving::{
        inboxes::{LocalInboxState, RejectionCause},
        signer::{RouteSigner, decrypt_secret},
    },
    request::context::RequestContext,
};
use onceward_http::{
    bounds::BODY_BYTES_UNCOUNTED,
    call::{attach_permit, read_body_bytes},
    problem::{Code, Problem},
};
use onceward_schemes::{
    scheme::{Handshake, SignedPart, SigningScheme, SpecialProvider},
    signature::{SignatureHeaders, SignedContent, VerifyError},
    token::TokenLocation,
};
use onceward_shard::WebhookWrite;
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};
use tracing::warn;

use super::error_response;
use crate::bounds::STORE_WAIT;

/// The header with a stored event's message id, which both the provider and the upstream get.
pub(super) const MESSAGE_ID: HeaderName = HeaderName::from_static("onceward-message-id");
const DUPLICATE: HeaderName = HeaderName::from_static("onceward-duplicate");
/// The response body for Twilio, which reads a response as instructions and logs an error if it has no content type.
const EMPTY_TWIML: &str = r#"<?xml version="1.0" encoding="UTF-8"?><Response/>"#;

/// An incoming request on a route that receives webhooks.
pub(super) struct IncomingWebhook<'r> {
    pub context: &'r RequestContext<'r>,
    pub found: &'r RouteMatch<'r, 'r>,
    pub spec: &'r ReceiveSpec,
}

pub(super) enum WebhookHandling {
    Responded(Response),
    /// The request is verified, but needs the upstream's own response instead of being stored. The value is its body.
    ForUpstream(Bytes),
}

/// The credentials in a webhook's headers.
enum WebhookCredentials<'h> {
    /// A plain token that matches the route's secret with this index.
    Token(usize),
    Signature(SignatureHeaders<'h>),
    /// None, because the provider's signature is in the body.
    InBody,
}

enum AcceptedWebhook {
    Event {
        message: MessageId,
        is_duplicate: bool,
    },
    /// The response to a provider's handshake.
    Challenge(Response),
    ForUpstream(Bytes),
}

struct WebhookRejection(RejectionCause, Problem);

impl From<VerifyError> for WebhookRejection {
    fn from(wrong: VerifyError) -> WebhookRejection {
        let (cause, detail) = match wrong {
            VerifyError::Header(detail) => (RejectionCause::Header, detail),
            VerifyError::Secret(detail) => (RejectionCause::Secret, detail),
            VerifyError::Time(detail) => (RejectionCause::Time, detail),
        };
        WebhookRejection(cause, Problem::new(Code::Unauthorized, detail))
    }
}

impl From<Problem> for WebhookRejection {
    fn from(problem: Problem) -> WebhookRejection {
        WebhookRejection(
            if problem.code == Code::TooLarge { RejectionCause::TooLarge } else { RejectionCause::Failed },
            problem,
        )
    }
}

fn cannot_verify_error(inbox: &QualifiedInboxName, why: &str) -> Problem {
    warn!(%inbox, why, "a route can't receive");
    Problem::unavailable("not applied: this node can't verify the request; its log says why")
}

impl IncomingWebhook<'_> {
    /// Verifies and stores the webhook, and returns the response for the provider. `headers` are those that the
    /// upstream will get.
    pub(super) async fn respond(&self, headers: HeaderMap, body: Body) -> WebhookHandling {
        let (gateway, inbox) =
            (self.context.gateway, QualifiedInboxName::new(&self.context.gate.name, &self.spec.inbox));
        let (local, signer) = (
            gateway.inboxes.get(&inbox),
            RouteSigner::from_spec(self.spec, &gateway.services.vault, self.context.gates),
        );
        let taken = match &signer {
            Ok(signer) => self.verify_and_store(signer, &inbox, &local, headers, body).await,
            Err(why) => Err(cannot_verify_error(&inbox, why).into()),
        };
        let scheme_has = |has: fn(&SigningScheme) -> bool| signer.as_ref().is_ok_and(|signer| has(&signer.scheme));
        let count = |outcome| gateway.services.frontend.metrics.record_inbox_request(inbox.as_str(), outcome);
        WebhookHandling::Responded(match taken {
            Ok(AcceptedWebhook::Event { message, is_duplicate }) => {
                count(if is_duplicate { "duplicate" } else { "stored" });
                let headers = [(MESSAGE_ID, message.to_string()), (DUPLICATE, is_duplicate.to_string())];
                if scheme_has(|scheme| scheme.signs(&SignedPart::Form)) {
                    (headers, [(header::CONTENT_TYPE, "text/xml")], EMPTY_TWIML).into_response()
                } else if scheme_has(|scheme| scheme.special == Some(SpecialProvider::Adyen)) {
                    (headers, "[accepted]").into_response()
                } else {
                    headers.into_response()
                }
            }
            Ok(AcceptedWebhook::Challenge(response)) => {
                count("handshake");
                response
            }
            Ok(AcceptedWebhook::ForUpstream(body)) => {
                count("passed");
                return WebhookHandling::ForUpstream(body);
            }
            Err(WebhookRejection(cause, problem)) => {
                count(cause.metric_label());
                if cause == RejectionCause::TooLarge {
                    gateway.services.frontend.metrics.received_too_large.inc();
                }
                local.record_rejection(cause, &problem.detail, gateway.services.clock.wall_ms());
                // Some providers send their credentials only after a `WWW-Authenticate` challenge.
                let asks =
                    cause == RejectionCause::Header && scheme_has(|scheme| scheme.token == Some(TokenLocation::Basic));
                let challenge = asks.then_some([(header::WWW_AUTHENTICATE, "Basic realm=\"webhooks\"")]);
                (challenge, error_response::respond(problem)).into_response()
            }
        })
    }

    async fn verify_and_store(
        &self,
        signer: &RouteSigner,
        inbox: &QualifiedInboxName,
        local: &LocalInboxState,
        headers: HeaderMap,
        body: Body,
    ) -> Result<AcceptedWebhook, WebhookRejection> {
        let (RequestContext { gateway, head, .. }, scheme) = (self.context, &*signer.scheme);
        if head.method != Method::POST {
            let Some(token) = &self.spec.verify_token else {
                return Err(Problem::invalid("a webhook must be a POST")
                    .with_status(StatusCode::METHOD_NOT_ALLOWED)
                    .into());
            };
            let token =
                decrypt_secret(&gateway.services.vault, token).map_err(|why| cannot_verify_error(inbox, &why))?;
            let challenge = handshake::meta_challenge(head.uri.query().unwrap_or_default(), &token)?;
            return Ok(AcceptedWebhook::Challenge(handshake::echo(challenge)));
        }
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let proof = match &scheme.token {
            Some(token) => {
                token.read(&head.headers, target).and_then(|it| signer.find_token(&it)).map(WebhookCredentials::Token)
            }
            None if scheme.signs_in_body(&head.headers) => Ok(WebhookCredentials::InBody),
            None => scheme.parse_signature_headers(&head.headers).map(WebhookCredentials::Signature),
        };
        let is_of_slack = scheme.handshake == Some(Handshake::Slack);
        let read = |bytes_max| read_body_bytes(body, bytes_max, self.context.reserve_body().within(&local.buffered));
        let public_url = self.spec.public_url.as_deref().unwrap_or_default();
        if let Some(challenge) = handshake::standard_challenge(scheme, &head.headers) {
            // The body only helps to choose the secret, so a larger one is left unread.
            let body = read(BODY_BYTES_UNCOUNTED).await.unwrap_or_default();
            let content = SignedContent { public_url, target, body: &body };
            let response = handshake::respond_to_standard(signer, (&head.headers, content), challenge);
            return Ok(AcceptedWebhook::Challenge(response));
        }
        let (proof, body) = match proof {
            Ok(proof) => (proof, read(RECEIVED_BYTES_MAX).await?),
            Err(wrong) => {
                let is_check =
                    is_of_slack && read(BODY_BYTES_UNCOUNTED).await.is_ok_and(|it| handshake::is_ssl_check(&it));
                return if is_check {
                    Ok(AcceptedWebhook::Challenge(handshake::echo(String::new())))
                } else {
                    Err(wrong.into())
                };
            }
        };
        let mut permit = None;
        if body.len() > BODY_BYTES_UNCOUNTED {
            permit = local.verifying.acquire().await.ok();
            yield_now().await;
        }
        let content = SignedContent { public_url, target, body: &body };
        let now_ms = gateway.services.clock.wall_ms();
        let (verified_by, signed_id, body) = match proof {
            WebhookCredentials::Token(number) => (vec![number], None, body),
            WebhookCredentials::Signature(claimed) => {
                (scheme.verify(&claimed, content, &signer.keys, now_ms / 1_000)?, claimed.id.map(str::to_owned), body)
            }
            WebhookCredentials::InBody => {
                let claimed = scheme.parse_body_signature(&body)?;
                let (verified_by, id) = (claimed.verify(scheme, &signer.keys, now_ms / 1_000)?, claimed.event_id());
                (verified_by, Some(id), attach_permit(claimed.cleared().into(), body))
            }
        };
        local.record_verified(now_ms);
        if let Some(challenge) = is_of_slack.then(|| handshake::slack_challenge(&body)).flatten() {
            return Ok(AcceptedWebhook::Challenge(handshake::echo(challenge)));
        }
        if scheme.special == Some(SpecialProvider::Zoom)
            && let Some(response) = handshake::respond_to_zoom(&body, &signer.keys[verified_by[0]])
        {
            return Ok(AcceptedWebhook::Challenge(response));
        }
        // Slack's events are JSON. Its slash commands, interactions and menus are forms, which need the upstream's own
        // response.
        if is_of_slack && !body.trim_ascii_start().starts_with(b"{") {
            return Ok(AcceptedWebhook::ForUpstream(body));
        }
        let request = self.request_to_store(signer, &verified_by, target, headers, body);
        let event = self.build_event(inbox, signer, signed_id.as_deref(), request);
        drop(permit);
        Ok(self.store(event).await?)
    }

    /// Stores the event. It retries through a leader election, because some providers never retry. The event's id makes
    /// that safe.
    async fn store(&self, event: ReceiveEvent) -> Result<AcceptedWebhook, Problem> {
        let (services, action) = (&self.context.gateway.services, WebhookAction::Receive(event));
        if faults::active(Fault::AnswerUnstored) {
            let call = WebhookWrite { action, request: None };
            return Ok(match services.node.webhook_write(call, Instant::now() + STORE_RETRY_BACKOFF).await {
                Ok(WebhookReply::Published { message, repeated }) => {
                    AcceptedWebhook::Event { message: message.id, is_duplicate: repeated }
                }
                _ => AcceptedWebhook::Event { message: MessageId(AppId::OPERATIONAL.0), is_duplicate: false },
            });
        }
        let (deadline, mut unknown) = (Instant::now() + STORE_WAIT, None);
        loop {
            let problem = match services
                .node
                .webhook_write(WebhookWrite { action: action.clone(), request: None }, deadline)
                .await
            {
                Ok(WebhookReply::Published { message, repeated }) => {
                    return Ok(AcceptedWebhook::Event { message: message.id, is_duplicate: repeated });
                }
                Ok(_) => Problem::unavailable("not applied: the upgrade has not reached this shard yet"),
                Err(error) => Problem::from(error),
            };
            if problem.code == Code::OutcomeUnknown {
                unknown = Some(problem.clone());
            }
            if Instant::now() + STORE_RETRY_BACKOFF >= deadline {
                return Err(unknown.unwrap_or(problem));
            }
            sleep(STORE_RETRY_BACKOFF).await;
        }
    }
}
