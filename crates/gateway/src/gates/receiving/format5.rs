//! How format 5 knows an event and its subscriber. Its nodes compute the same, and the ids that it has stored have it.

use onceward_core::{
    gates::{KeyTemplate, SignedBy},
    webhooks::{Name, ReceivedRequest},
};

use super::{Reception, scheme::Scheme, subscriber::hash};

impl Reception<'_> {
    pub(super) fn digest_of_format5(
        &self,
        scheme: &Scheme,
        (id, event_type): (&Name, &Option<String>),
        request: &ReceivedRequest,
        fill: impl Fn(&KeyTemplate) -> Option<String>,
    ) -> [u8; 32] {
        let url = (self.host(), Vec::from_iter(self.found.open_segments()), request.path_and_query().1);
        let is_of_paddle = matches!(&self.spec.signed_by, SignedBy::Provider(name) if name == "paddle");
        let of_paddle = is_of_paddle.then(|| KeyTemplate::parse("{body.notification_id}").expect("it is a template"));
        hash(&(id, event_type, url, Vec::from_iter(scheme.subscriber.iter().chain(&of_paddle).map(fill))))
    }
}
