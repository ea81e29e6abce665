//! Identifies the subscription that an incoming webhook belongs to, and its event within that subscription, for
//! deduplication and ordering.
//!
//! Anyone who has captured a request can replay it with its unsigned parts changed. So an unsigned part counts only
//! where two real deliveries of a provider may differ in nothing else.

use std::net::IpAddr;

use onceward_core::{
    codec,
    gates::{KeyPart, KeyTemplate, SignedBy},
    sha256::Sha256,
    webhooks::{InboxSubscriber, Name, ReceivedRequest},
};
use onceward_gates::{receiving::signer::RouteSigner, request::context::host_of};
use onceward_schemes::{
    scheme::{SignedPart, SpecialProvider},
    signature::BODY_HASH,
};
use percent_encoding::percent_decode_str;
use serde::Serialize;

use super::IncomingWebhook;

impl IncomingWebhook<'_> {
    pub(super) fn identify_subscriber(
        &self,
        RouteSigner { scheme, fingerprints, .. }: &RouteSigner,
        (id, event_type): (&Name, &Option<String>),
        request: &ReceivedRequest,
        verified_by: &[u32],
        fill: impl Fn(&KeyTemplate) -> Option<String>,
    ) -> InboxSubscriber {
        // The providers of these presets give each subscription its own secret, or name it in each request.
        let is_known = matches!(self.spec.signed_by, SignedBy::Provider(_)) && scheme.token.is_none();
        let (path, query) = request.path_and_query();
        let host = self.host().filter(|_| !is_known);
        let query =
            scheme.canonical_url(if is_known && !scheme.signs(&SignedPart::Url) { "" } else { query }.to_owned());
        // A signed id identifies the event by itself, and the type may be unsigned.
        let has_signed_id = !scheme.id_header.is_empty() || scheme.special == Some(SpecialProvider::Mailgun);
        let event_type = event_type.as_ref().filter(|_| !is_known || !has_signed_id);

        // Leave out query parameters that differ per event, or each event would get its own queue.
        let is_of_event = |pair: &&str| {
            let name = pair.split('=').next().unwrap_or_default();
            let mut templates = scheme.event_id.iter().chain(&scheme.event_type);
            name == BODY_HASH || templates.any(|template| template.uses_part(&KeyPart::Query(name.to_owned())))
        };
        let parameters = Vec::from_iter(query.trim_start_matches('?').split('&').filter(|pair| !is_of_event(pair)));
        let parts = (host, parameters, Vec::from_iter(scheme.subscriber.iter().map(fill)));
        // Two names: the wildcard segments stay the same if the route moves, and the whole path stays the same if the
        // route is split or widened.
        let open = ("open", percent_decode_segments(self.found.wildcard_segments()));
        let whole = ("whole", percent_decode_segments(path.split('/').filter(|segment| !segment.is_empty())));

        let related = fingerprints.secrets_of_same_subscriber(verified_by);
        let is_other = |secret: &u32| !verified_by.contains(secret) && !related.contains(secret);
        InboxSubscriber {
            event: hash(&(id, event_type, &query)).into(),
            names: [open, whole].map(|segments| hash(&(&parts, segments)).into()),
            verified_by: verified_by.to_vec(),
            others: fingerprints.present.iter().copied().filter(is_other).collect(),
            related,
        }
    }

    /// Returns the request's host name, or `None` for an IP address, because a load balancer may call each node by its
    /// own address.
    pub(super) fn host(&self) -> Option<String> {
        Some(host_of(self.context.head)).filter(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().is_err())
    }
}

fn percent_decode_segments<'s>(segments: impl Iterator<Item = &'s str>) -> Vec<Vec<u8>> {
    segments.map(|segment| percent_decode_str(segment).collect()).collect()
}

pub(super) fn hash(value: &impl Serialize) -> [u8; 32] {
    Sha256::hash_parts([&codec::encode(value)[..]])
}
