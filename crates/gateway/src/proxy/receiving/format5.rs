//! Compatibility with formats up to 5: how they identify an event and its subscriber, and how route edits that they
//! didn't record are interpreted.

use onceward_core::{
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

/// The routes that are relevant to a stored event, for guessing its signing secrets when no edit has recorded what
/// replaced its own. Formats up to 5 keep no such record, and later ones lose it when a route is deleted or after many
/// rotations.
pub(super) struct UnrecordedEdit<'g> {
    /// The route that has inherited the event.
    pub heir: &'g RouteSpec,
    /// The route that now matches the event's original path.
    pub at_path: Option<&'g RouteSpec>,
    /// The route that matches the event's path as rewritten for `heir`, if it can be rewritten.
    pub at_target: Option<&'g RouteSpec>,
    pub is_secret_elsewhere: bool,
}

impl UnrecordedEdit<'_> {
    /// Returns the indexes of the secrets to sign with. There are none if the edit looks like a split of the route
    /// rather than a rotation.
    pub(super) fn guess_signing_secrets(
        &self,
        request: &ReceivedRequest,
        inbox: &str,
        secrets: &SecretFingerprints,
    ) -> Vec<usize> {
        let (path, then) = (&self.heir.path, request.route.as_ref());
        let is_rotation = match then {
            Some(then) => {
                let keeps_all =
                    path.eq_ignoring_spelling(&then.path) || then.secrets.len() <= secrets.subscriber_count();
                let has_moved = self.at_target.is_some()
                    && then.path.is_literal_or_has_same_wildcards(path)
                    && (then.secrets.len() == 1 || keeps_all && !self.is_secret_elsewhere);
                (then.path == *path || has_moved)
                    && self.at_path.iter().chain(&self.at_target).all(|it| it.path == *path)
            }
            // Format 4 didn't store the route. If the inbox is named after the event's path, the route had no wildcard.
            None => {
                self.at_path.is_some()
                    || self.at_target.is_none()
                    || default_inbox_name(request.path_and_query().0) == inbox
            }
        };
        let candidates = if is_rotation { &secrets.present[..] } else { &[] };
        secrets.signing_indexes_for(&secrets.likeliest_successors(candidates, then.map_or(&[], |then| &then.secrets)))
    }
}
