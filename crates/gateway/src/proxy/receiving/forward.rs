//! Forwards a stored event to its gate's upstream, with a fresh signature. The dispatchers decide when.

use std::sync::{Arc, Weak};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Uri, header},
};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use onceward_core::{
    gates::{HostHeader, RouteSpec},
    system::Gate,
    webhooks::{QualifiedInboxName, bounds::RESPONSE_BYTES_MAX},
};
use onceward_dispatch::{ForwardError, InboxEvent, InboxForwarder, InboxLimits};
use onceward_gates::{
    Gateway,
    receiving::destination::EventDestination,
    upstreams::{UpstreamError, build_request},
};
use onceward_schemes::{
    signature::{SignedContent, VerifyError},
    token::mask_token,
};
use tokio::time::timeout;

use super::MESSAGE_ID;
use crate::proxy::headers;

/// The gateway's implementation of event forwarding for the dispatchers. It holds a weak reference, because the gateway
/// in turn owns the dispatchers.
#[derive(Debug)]
pub struct GateForwarder(Weak<Gateway>);

impl GateForwarder {
    pub fn new(gateway: &Arc<Gateway>) -> GateForwarder {
        GateForwarder(Arc::downgrade(gateway))
    }
}

impl InboxForwarder for GateForwarder {
    fn limits(&self, inbox: &QualifiedInboxName) -> Option<InboxLimits> {
        let (gates, (gate, name)) = (self.0.upgrade()?.services.node.local_gates()?, inbox.gate_and_inbox_names());
        let gate = gates.get_by_name(gate)?;
        // The events of an inbox without a route may go to any route, so the strictest limits of all routes apply.
        let own = gate.spec.route_of_inbox(name).is_some();
        let specs =
            || gate.spec.receiving_routes().map(|(_, spec)| spec).filter(|spec| !own || spec.inbox.as_str() == name);
        let rate = specs().filter_map(|spec| spec.rate_limit).min();
        Some(InboxLimits {
            rate,
            concurrency: specs().map(|spec| spec.concurrency).min()?,
            gate_revision: gate.revision,
        })
    }

    fn forward<'a>(
        &'a self,
        inbox: &'a QualifiedInboxName,
        event: InboxEvent,
    ) -> BoxFuture<'a, Result<Response<Bytes>, ForwardError>> {
        Box::pin(async move {
            let gateway = self.0.upgrade().ok_or_else(|| ForwardError::unsent("the node is stopping"))?;
            forward(&gateway, inbox, event).await
        })
    }
}

async fn forward(
    gateway: &Gateway,
    inbox: &QualifiedInboxName,
    event: InboxEvent,
) -> Result<Response<Bytes>, ForwardError> {
    let (gates, (gate, name)) = (gateway.services.node.local_gates(), inbox.gate_and_inbox_names());
    let gates = gates.ok_or_else(|| ForwardError::unsent("this node doesn't know its gates yet"))?;
    let gate = gates.get_by_name(gate).ok_or_else(|| ForwardError::unsent(format!("there is no gate {gate}")))?;
    let EventDestination { route, spec, signer, secrets, target, fallback_target: other_target } =
        EventDestination::resolve(
            (&event.request, event.predates_successors),
            (&gate.spec, name),
            &gateway.services,
            &gates,
        )
        .map_err(ForwardError::unsent)?;
    let token = signer.scheme.token.as_ref().zip(secrets.first().map(|number| &signer.secrets[*number]));
    let keys: Vec<_> = secrets.iter().map(|number| signer.keys[*number].clone()).collect();
    let signed = |mut target: String| {
        let (mut headers, mut body) = (upstream_headers(&event, gate), event.request.body.clone());
        let cannot_sign = |(VerifyError::Header(why) | VerifyError::Secret(why) | VerifyError::Time(why))| {
            format!("the route's scheme can't sign it: {why}")
        };
        match token {
            Some((location, secret)) => location.write(&mut headers, &mut target, secret),
            None if signer.scheme.signs_in_body(&headers) => {
                let stored = signer.scheme.parse_body_signature(&body).map_err(cannot_sign)?;
                body = stored.signed_anew(&keys[0], event.timestamp_s).into();
            }
            None => {
                let content = SignedContent {
                    public_url: spec.public_url.as_deref().unwrap_or_default(),
                    target: &target,
                    body: &body,
                };
                signer.scheme.sign(&mut headers, content, &keys, event.timestamp_s).map_err(cannot_sign)?;
            }
        }
        let (uri, body) = (target.parse::<Uri>().map_err(|_| "its path can't be requested")?, Body::from(body));
        headers::set_body_framing(&mut headers, &Method::POST, &body);
        Ok::<_, String>(build_request(&Method::POST, &uri, headers, body))
    };
    let mut response = call_upstream(gateway, gate, route, signed(target).map_err(ForwardError::unsent)?).await?;
    if let Some(other) = other_target.filter(|_| matches!(response.status().as_u16(), 300..400 | 404 | 405)) {
        response = call_upstream(gateway, gate, route, signed(other).map_err(ForwardError::unsent)?).await?;
    }
    if let Some((_, secret)) = token {
        mask_token(response.body_mut(), secret);
    }
    Ok(response.map(BytesMut::freeze))
}

fn upstream_headers(event: &InboxEvent, gate: &Gate) -> HeaderMap {
    let header = |(name, value): &(String, Bytes)| {
        Some((HeaderName::try_from(name).ok()?, HeaderValue::from_maybe_shared(value.clone()).ok()?))
    };
    let mut headers: HeaderMap = event.request.headers.iter().filter_map(header).collect();
    if gate.spec.options.host_header == HostHeader::Upstream {
        headers.remove(header::HOST);
    }
    headers.insert(MESSAGE_ID, HeaderValue::try_from(event.message.to_string()).expect("an id is ASCII"));
    headers
}

/// Sends the request, and returns the upstream's response with the start of its body.
async fn call_upstream(
    gateway: &Gateway,
    gate: &Gate,
    route: &RouteSpec,
    request: Request<Body>,
) -> Result<Response<BytesMut>, ForwardError> {
    let target = gateway
        .upstream_target(gate, route)
        .map_err(|_| ForwardError::unsent("gates.upstreams of this node doesn't allow the upstream"))?;
    let response = gateway.upstreams.send_pooled(&target, request).await.map_err(|error| match error {
        UpstreamError::NotSent => ForwardError::unsent("the upstream can't be reached; the node's log says why"),
        UpstreamError::OutcomeUnknown | UpstreamError::BrokenRequest | UpstreamError::Unmetered => {
            ForwardError { why: "the upstream didn't answer; the node's log says why".to_owned(), was_sent: true }
        }
    })?;
    let ((head, mut body), mut kept) = (response.into_parts(), BytesMut::new());
    // Only the status decides about success, so a truncated body is not a failure.
    let reading = async {
        while kept.len() <= RESPONSE_BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            kept.extend(frame.into_data());
        }
    };
    let _ = timeout(target.timeout.duration, reading).await;
    Ok(Response::from_parts(head, kept))
}
