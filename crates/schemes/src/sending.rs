//! Signs an outgoing delivery in another sender's scheme, for an endpoint's second signature.

use hyper::http::{HeaderMap, HeaderName, HeaderValue};
use onceward_core::gates::{KeyTemplate, SignedBy};

use crate::{
    scheme::{SignedPart, SigningScheme},
    signature::SignedContent,
};

/// The parts of an outgoing delivery that a scheme can sign or put into headers.
pub struct DeliveryToSign<'s> {
    pub url: &'s str,
    pub message_id: &'s str,
    pub event_type: &'s str,
    pub body: &'s [u8],
    pub now_s: u64,
}

impl SigningScheme {
    /// Checks that the scheme can be used for outgoing deliveries. The error completes "the provider …" or "the scheme
    /// …".
    pub fn check_for_sending(&self, signed_by: &SignedBy) -> Result<(), &'static str> {
        let only_receives = self.tolerance_s.is_some()
            || self.handshake.is_some()
            || self.attempt_member.is_some()
            || !self.subscriber.is_empty();
        if self.token.is_some() {
            Err("sends its secret instead of a signature; put that into the endpoint's headers")
        } else if self.special.is_some() {
            Err("is only for receiving; describe its signature as a scheme")
        } else if self.signs(&SignedPart::Form) {
            Err("signs a form, but deliveries are JSON")
        } else if only_receives && matches!(signed_by, SignedBy::Scheme(_)) {
            Err("can't have tolerance_s, handshake, attempt_member or subscriber, which only a receiver uses")
        } else {
            Ok(())
        }
    }

    /// Returns the names of the headers that [`SigningScheme::delivery_headers`] creates.
    pub fn delivery_header_names(&self) -> impl Iterator<Item = HeaderName> {
        let signing = [&self.signature_header, &self.timestamp_header].into_iter().flat_map(|names| names.first());
        signing.cloned().chain(self.id_header_name()).chain(first_template_header(&self.event_type))
    }

    /// Returns the signature headers, and those for the message's id and type if the scheme has them. The error
    /// completes "the secret …".
    pub fn delivery_headers(&self, sent: &DeliveryToSign<'_>, secret: &[u8]) -> Result<HeaderMap, &'static str> {
        let named =
            [(self.id_header_name(), sent.message_id), (first_template_header(&self.event_type), sent.event_type)];
        let named = named.into_iter().filter_map(|(name, text)| Some((name?, HeaderValue::try_from(text).ok()?)));
        let (mut headers, content) =
            (named.collect(), SignedContent { public_url: sent.url, target: "", body: sent.body });
        self.sign(&mut headers, content, &[self.decode_key(secret)?], sent.now_s)
            .map_err(|_| "can't sign this message")?;
        Ok(headers)
    }

    fn id_header_name(&self) -> Option<HeaderName> {
        self.id_header.first().cloned().or_else(|| first_template_header(&self.event_id))
    }
}

/// Returns the header name from the first template that consists of a single header.
fn first_template_header(templates: &[KeyTemplate]) -> Option<HeaderName> {
    templates.iter().find_map(|template| template.only_header()?.parse().ok())
}

/// Returns a header name in the case that a user-defined scheme gives it, or else in Title-Case. Some receivers look it
/// up case-sensitively, as the previous sender wrote it.
pub fn cased_header_name(name: &HeaderName, signed_by: &SignedBy) -> String {
    let as_written = |json: &str| {
        let lower = json.to_ascii_lowercase();
        let at = lower.find(&format!("\"{name}\"")).or_else(|| lower.find(&format!(".{name}}}")))? + 1;
        Some(json[at..at + name.as_str().len()].to_owned())
    };
    let capital = |word: &str| word.get(..1).map(|first| first.to_ascii_uppercase() + &word[1..]).unwrap_or_default();
    let own = if let SignedBy::Scheme(json) = signed_by { as_written(json) } else { None };
    own.unwrap_or_else(|| Vec::from_iter(name.as_str().split('-').map(capital)).join("-"))
}
