//! Hands a stored event to the upstream of its gate, with a new signature. The dispatchers say when.

use std::sync::{Arc, Weak};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Response, Uri, header},
};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use onceward_core::{
    gates::HostHeader,
    webhooks::{Inbox, ReceivedRequest, bounds::ANSWER_BYTES_MAX},
};
use onceward_dispatch::{InboxEvent, InboxLimits, Upstreams};
use tokio::time::timeout;

use super::{
    MESSAGE_ID,
    signature::{Content, Wrong},
};
use crate::{
    Gateway,
    gates::{
        headers,
        upstreams::{CallError, request_to},
    },
};

/// The dispatchers keep this, and the gateway keeps the dispatchers. So it must not keep the gateway.
#[derive(Debug)]
pub struct GateUpstreams(Weak<Gateway>);

impl GateUpstreams {
    pub fn new(gateway: &Arc<Gateway>) -> GateUpstreams {
        GateUpstreams(Arc::downgrade(gateway))
    }
}

impl Upstreams for GateUpstreams {
    fn limits(&self, inbox: &Inbox) -> Option<InboxLimits> {
        let (gates, (gate, name)) = (self.0.upgrade()?.api.service.gates_here()?, inbox.names());
        let (_, spec) = gates.named(gate)?.spec.route_of_inbox(name)?;
        Some(InboxLimits { rate: spec.rate_limit, concurrency: spec.concurrency })
    }

    fn hand_on<'a>(&'a self, inbox: &'a Inbox, event: InboxEvent) -> BoxFuture<'a, Result<Response<Bytes>, String>> {
        Box::pin(async move { hand_on(&*self.0.upgrade().ok_or("the node is stopping")?, inbox, event).await })
    }
}

async fn hand_on(gateway: &Gateway, inbox: &Inbox, event: InboxEvent) -> Result<Response<Bytes>, String> {
    let InboxEvent { message, tries, request: ReceivedRequest { target: path, headers: stored, body }, timestamp_s } =
        event;
    let (gates, (gate, name)) =
        (gateway.api.service.gates_here().ok_or("this node doesn't know its gates yet")?, inbox.names());
    let gate = gates.named(gate).ok_or_else(|| format!("there is no gate {gate}"))?;
    let (route, spec) =
        gate.spec.route_of_inbox(name).ok_or_else(|| format!("no route of the gate has the inbox {name}"))?;
    let (scheme, mut keys) = gateway.signer(spec)?;
    // The upstream has one of the secrets, and some SDKs read only one signature. So the secrets take turns.
    let turn = usize::from(tries) % keys.len().max(1);
    keys.rotate_left(turn);

    let header = |(name, value): (String, Bytes)| {
        Some((HeaderName::try_from(name).ok()?, HeaderValue::from_maybe_shared(value).ok()?))
    };
    let mut headers: HeaderMap = stored.into_iter().filter_map(header).collect();
    if gate.spec.options.host_header == HostHeader::Upstream {
        headers.remove(header::HOST);
    }
    headers.insert(MESSAGE_ID, HeaderValue::try_from(message.to_string()).expect("an id is ASCII"));
    let content = Content { public_url: spec.public_url.as_deref().unwrap_or_default(), target: &path, body: &body };
    scheme.sign(&mut headers, content, &keys, timestamp_s).map_err(
        |(Wrong::Header(why) | Wrong::Secret(why) | Wrong::Time(why))| {
            format!("the route's scheme can't sign it: {why}")
        },
    )?;
    let (uri, body) = (path.parse::<Uri>().map_err(|_| "its path can't be requested")?, Body::from(body));
    headers::frame(&mut headers, &Method::POST, &body);

    let target = gateway.target(gate, route).map_err(|_| "gates.upstreams of this node doesn't allow the upstream")?;
    let answer =
        gateway.upstreams.pass(&target, request_to(&Method::POST, &uri, headers, body)).await.map_err(|error| {
            match error {
                CallError::NotSent => "the upstream can't be reached; the node's log says why",
                CallError::Lost | CallError::BrokenRequest | CallError::Unmetered => {
                    "the upstream didn't answer; the node's log says why"
                }
            }
        })?;
    let ((head, mut body), mut kept) = (answer.into_parts(), BytesMut::new());
    // The status decides, so a body that breaks off is no failure.
    let reading = async {
        while kept.len() <= ANSWER_BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            kept.extend(frame.into_data());
        }
    };
    let _ = timeout(target.timeout, reading).await;
    Ok(Response::from_parts(head, kept.freeze()))
}
