//! Compatibility with formats up to 5: how they identify an event and its subscriber, and how route edits that they
//! didn't record are interpreted.

use onceward_core::{
    format::{Capability, Format},
    gates::{KeyTemplate, RouteSpec, SignedBy},
    webhooks::{Name, ReceivedRequest},
};
use onceward_schemes::scheme::SigningScheme;

use super::inboxes::default_inbox_name;
use super::{IncomingWebhook, signer::SecretFingerprints, subscriber::hash};

impl IncomingWebhook<'_> {
    /// Returns the digest by which format 5 detects duplicates. It must stay identical to what format 5 nodes compute
    /// and have stored.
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

/// The routes that are relevant to a stored event whose secret has no recorded successor, because formats up to 5
/// record none.
pub(super) struct UnrecordedEdit<'g> {
    /// The route that has inherited the event.
    pub heir: &'g RouteSpec,
    /// The route that now matches the event's original path.
    pub at_path: Option<&'g RouteSpec>,
    /// The route that matches the event's path as rewritten for `heir`, if it can be rewritten.
    pub at_target: Option<&'g RouteSpec>,
    /// The cluster's format.
    pub format: Format,
}

impl UnrecordedEdit<'_> {
    /// Returns the indexes of the secrets to sign with. There are none unless the edit looks like a rotation.
    pub(super) fn guess_signing_secrets(
        &self,
        request: &ReceivedRequest,
        inbox: &str,
        secrets: &SecretFingerprints,
    ) -> Vec<usize> {
        let path = &self.heir.path;
        let is_rotation = match &request.route {
            Some(then) => {
                let has_moved = self.at_target.is_some() && then.path.is_literal_or_has_same_wildcards(path);
                !self.format.supports(Capability::SubscriberSecrets)
                    && (then.secrets.len(), secrets.present.len()) == (1, 1)
                    && (then.path == *path || has_moved)
                    && self.at_path.iter().chain(&self.at_target).all(|it| it.path == *path)
            }
            // Format 4 stored neither the route nor the secret. If the inbox is named after the event's path, the
            // route had no wildcard.
            None => self.at_path.is_some() || default_inbox_name(request.path_and_query().0) == inbox,
        };
        secrets.signing_indexes_for(if is_rotation { &secrets.present } else { &[] })
    }
}
