//! The digest under which format 5 has stored the ids of received events.

use onceward_core::{
    gates::{KeyTemplate, SignedBy},
    webhooks::{Name, ReceivedRequest},
};
use onceward_schemes::scheme::SigningScheme;

use super::{IncomingWebhook, subscriber::hash};

impl IncomingWebhook<'_> {
    /// Returns the digest that detects a duplicate of an event which format 5 has stored. It must never change.
    pub(super) fn digest_of_format5(
        &self,
        scheme: &SigningScheme,
        (id, event_type): (&Name, &Option<String>),
        request: &ReceivedRequest,
        fill: impl Fn(&KeyTemplate) -> Option<String>,
    ) -> [u8; 32] {
        let url = (self.host(), Vec::from_iter(self.found.wildcard_segments()), request.path_and_query().1);
        let is_of_paddle = matches!(&self.spec.signed_by, SignedBy::Provider(name) if name == "paddle");
        let of_paddle = is_of_paddle.then(|| KeyTemplate::parse("{body.notification_id}").expect("it is a template"));
        hash(&(id, event_type, url, Vec::from_iter(scheme.subscriber.iter().chain(&of_paddle).map(fill))))
    }
}
