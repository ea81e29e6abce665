//! Builds the stored event from a verified webhook request.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use bytes::Bytes;
use memchr::memmem;
use onceward_core::{
    codec,
    gates::KeyTemplate,
    sha256::Sha256,
    webhooks::{
        Name, NewMessage, QualifiedInboxName, ReceiveEvent, ReceivedRequest, RouteAtArrival,
        bounds::{NAME_BYTES_MAX, ORDERING_KEY_BYTES_MAX},
    },
};
use onceward_gates::{
    receiving::{
        arrival_tags,
        signer::{RouteSigner, hash_secret},
    },
    request::{context::RequestContext, parts::RequestParts},
};

use super::IncomingWebhook;

/// The event type that is used if the provider sends none.
const UNTYPED: &str = "event";

impl IncomingWebhook<'_> {
    /// Returns the request that the upstream will get, without its signature or its token.
    pub(super) fn request_to_store(
        &self,
        RouteSigner { scheme, fingerprints, .. }: &RouteSigner,
        verified_by: &[usize],
        target: &str,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> ReceivedRequest {
        let mut target = target.to_owned();
        match &scheme.token {
            Some(token) => token.remove(&mut headers, &mut target),
            None => scheme.clear_signature(&mut headers),
        }
        let is_kept = |name: &HeaderName| {
            ![header::CONNECTION, header::CONTENT_LENGTH, header::TE, header::UPGRADE].contains(name)
        };
        let owned =
            |(name, value): (&HeaderName, &HeaderValue)| (name.to_string(), Bytes::copy_from_slice(value.as_bytes()));
        let headers = headers.iter().filter(|(name, _)| is_kept(name)).map(owned).collect();
        let route = Some(RouteAtArrival {
            path: self.found.route.path.clone(),
            secrets: fingerprints.present.clone(),
            verified_by: verified_by.iter().map(|number| fingerprints.present[*number]).collect(),
        });
        ReceivedRequest { target, headers, body, route }
    }

    pub(super) fn build_event(
        &self,
        inbox: &QualifiedInboxName,
        signer @ RouteSigner { scheme, .. }: &RouteSigner,
        signed_id: Option<&str>,
        request: ReceivedRequest,
    ) -> ReceiveEvent {
        let RequestContext { gates, head, sender, gateway, .. } = self.context;
        let (parts, secret) = (RequestParts::new(head, *sender, &request.body), hash_secret(gates));
        let fill = |template: &KeyTemplate| self.found.render_template(template, &parts, secret);
        let named_id = signed_id.map(str::to_owned).or_else(|| scheme.event_id.iter().find_map(fill));
        let body = || split_around_numeric_field(scheme.attempt_member.as_deref(), &request.body);
        let event_id = match &named_id {
            Some(id) => Name::parse(id).unwrap_or_else(|_| hash_as_id([id.as_bytes()])),
            None => {
                hash_as_id(self.spec.public_url.iter().flat_map(|_| [request.target.as_bytes(), b" "]).chain(body()))
            }
        };
        let named_type = scheme.event_type.iter().find_map(fill);
        let digest = request
            .route
            .is_some()
            .then(|| self.digest_of_format5(scheme, (&event_id, &named_type), &request, fill).into());
        let subscriber = request.route.as_ref().map(|route| {
            // The displayed id hashes the URL as it was spelled, but one signature may be valid for several spellings.
            // So duplicates are detected by the body alone.
            let id = if named_id.is_none() && self.spec.public_url.is_some() {
                hash_as_id(body())
            } else {
                event_id.clone()
            };
            Box::new(self.identify_subscriber(signer, (&id, &named_type), &request, &route.verified_by, fill))
        });
        let ordering_key = self.spec.ordering_key.as_ref().and_then(fill);
        let retention_us = gateway.services.webhooks.retention_us();
        let message = NewMessage {
            event_type: sanitize_event_type(named_type.as_deref().unwrap_or(UNTYPED)),
            event_id: Some(event_id),
            channels: Vec::new(),
            tags: request.route.as_ref().map(arrival_tags::of_route).unwrap_or_default(),
            payload: codec::encode(&request),
            payload_retention_us: Some(retention_us),
            plain_digest: None,
            ordering_key: ordering_key
                .map(|key| if key.len() > ORDERING_KEY_BYTES_MAX { secret.hash(key) } else { key }),
        };
        ReceiveEvent { inbox: inbox.clone(), message, retention_us, digest, subscriber }
    }
}

/// Splits a JSON text around the numeric values of all fields named `member`, so that a hash of the parts ignores those
/// values.
fn split_around_numeric_field<'b>(member: Option<&str>, mut body: &'b [u8]) -> Vec<&'b [u8]> {
    let (name, mut parts) = (member.map(|member| format!("\"{member}\":")), Vec::new());
    while let Some(end) = name.as_ref().and_then(|name| Some(memmem::find(body, name.as_bytes())? + name.len())) {
        parts.push(&body[..end]);
        let value = body[end..].trim_ascii_start();
        body = &value[value.iter().take_while(|byte| byte.is_ascii_digit()).count()..];
    }
    parts.push(body);
    parts
}

fn hash_as_id<'p>(parts: impl IntoIterator<Item = &'p [u8]>) -> Name {
    Name::parse(&format!("sha256-{}", hex::encode(Sha256::hash_parts(parts))))
        .expect("it has only letters, digits and a hyphen")
}

/// Converts a provider's type, such as `orders/create` or `Push Hook`, to the characters that event types allow.
fn sanitize_event_type(text: &str) -> Name {
    let allowed = |it: char| match it {
        '/' | ':' | '.' => '.',
        '-' => '-',
        _ if it.is_ascii_alphanumeric() => it,
        _ => '_',
    };
    let text: String = text.chars().take(NAME_BYTES_MAX).map(allowed).collect();
    Name::parse(&text).expect("a template that is filled is not empty")
}
