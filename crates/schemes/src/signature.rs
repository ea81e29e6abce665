//! Verifies the signature of a provider's request, and signs the request again for its upstream.

use std::{borrow::Cow, collections::BTreeSet};

use hyper::http::{HeaderMap, HeaderName, HeaderValue};
use ring::{
    digest, hmac,
    signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey},
};
use subtle::ConstantTimeEq;
use url::{Position, Url, form_urlencoded};

use super::scheme::{SchemeKey, SignedPart, SigningScheme, SpecialProvider};

/// The most fields in a signed form. It is bounded because they have to be sorted before the signature can be checked.
const FORM_FIELDS_MAX: usize = 1_000;
/// The query parameter that holds the hash of a body that isn't a form.
pub const BODY_HASH: &str = "bodySHA256";

/// The reason why a webhook failed verification. Each text is a sentence for the gate's owner.
#[derive(Debug, PartialEq, Eq)]
pub enum VerifyError {
    Header(String),
    Secret(String),
    Time(String),
}

/// The signatures, timestamp and id in a request's headers, before they are verified.
#[derive(Debug)]
pub struct SignatureHeaders<'h> {
    signatures: Vec<Vec<u8>>,
    timestamp: Option<(&'h str, u64)>,
    pub id: Option<&'h str>,
}

impl SignatureHeaders<'_> {
    pub fn timestamp_s(&self) -> Option<u64> {
        self.timestamp.map(|(_, at_s)| at_s)
    }
}

/// The parts of a request that a signature covers, besides headers.
#[derive(Clone, Copy)]
pub struct SignedContent<'c> {
    /// The URL prefix that the provider calls. Empty if the scheme doesn't sign the URL.
    pub public_url: &'c str,
    /// The path with its query.
    pub target: &'c str,
    pub body: &'c [u8],
}

impl SigningScheme {
    /// Parses the signature headers, which needs neither the body nor a secret.
    pub fn parse_signature_headers<'h>(&self, headers: &'h HeaderMap) -> Result<SignatureHeaders<'h>, VerifyError> {
        let (name, value) = first_header(headers, &self.signature_header)?;
        let entries = || value.split(|it| Some(it) == self.separator).map(str::trim);
        let signatures =
            entries().filter_map(|entry| self.encoding.decode(entry.strip_prefix(&self.signature_prefix)?));
        let signatures: Vec<_> = signatures.collect();
        if signatures.is_empty() {
            return Err(VerifyError::Header(format!("the header {name} has no signature in the provider's form")));
        }
        let timestamp = match &self.timestamp_prefix {
            Some(prefix) => Some(entries().find_map(|entry| entry.strip_prefix(prefix)).unwrap_or_default()),
            None => consistent_header(headers, &self.timestamp_header)?,
        };
        let unreadable = |what| VerifyError::Header(format!("the timestamp is missing, or is no {what}"));
        let read = |text| Ok((text, self.timestamp_format().parse(text).map_err(unreadable)?));
        let timestamp = timestamp.map(read).transpose()?;
        Ok(SignatureHeaders { signatures, timestamp, id: consistent_header(headers, &self.id_header)? })
    }

    /// Verifies the request, and returns the indexes of the matching keys in the order of the signatures. The timestamp
    /// is checked last, so a timestamp error means that the secret is correct.
    pub fn verify(
        &self,
        claimed: &SignatureHeaders<'_>,
        content: SignedContent<'_>,
        keys: &[SchemeKey],
        now_s: u64,
    ) -> Result<Vec<usize>, VerifyError> {
        let form = self.canonical_form(content)?;
        let (timestamp, id) = (claimed.timestamp.unwrap_or_default().0, claimed.id.unwrap_or_default());
        let other_url = toggle_url_port(content.public_url);
        let mut matching = Vec::new();
        for public_url in [content.public_url].into_iter().chain(other_url.as_deref()) {
            let parts = self.signed_parts(SignedContent { public_url, ..content }, (timestamp, id, &form));
            for (number, key) in keys.iter().enumerate() {
                matching.extend(find_signature(key, &parts, &claimed.signatures).map(|position| (position, number)));
            }
        }
        matching.sort_unstable();
        if matching.is_empty() {
            let other_cause =
                if self.signs(&SignedPart::Url) { "public_url is wrong" } else { "a proxy has changed the body" };
            return Err(VerifyError::Secret(format!(
                "the signature fits none of the route's secrets, or {other_cause}"
            )));
        }
        claimed.timestamp.map_or(Ok(()), |(_, at_s)| self.check_time(at_s, now_s))?;
        Ok(matching.into_iter().map(|(_, number)| number).collect())
    }

    pub(crate) fn check_time(&self, at_s: u64, now_s: u64) -> Result<(), VerifyError> {
        if at_s.abs_diff(now_s) <= self.tolerance_s() {
            return Ok(());
        }
        Err(VerifyError::Time(format!(
            "the signature is right, but its time is {} s {} this node's clock; {} s are allowed",
            at_s.abs_diff(now_s),
            if at_s < now_s { "behind" } else { "ahead of" },
            self.tolerance_s()
        )))
    }

    /// Returns whether the upstream gets the provider's own signature, because only the provider can make one.
    fn keeps_signature(&self) -> bool {
        self.special == Some(SpecialProvider::Sendgrid)
    }

    /// Empties the headers that [`Self::sign`] fills, so that no signature is stored.
    pub fn clear_signature(&self, headers: &mut HeaderMap) {
        for name in self.signature_header.iter().chain(&self.timestamp_header) {
            if headers.contains_key(name) && !self.keeps_signature() {
                headers.insert(name, HeaderValue::from_static(""));
            }
        }
    }

    /// Signs the request, writing to each of the header's names that the provider used. A list-valued header gets a
    /// signature for each key, and any other header only for the first key.
    pub fn sign(
        &self,
        headers: &mut HeaderMap,
        content: SignedContent<'_>,
        keys: &[SchemeKey],
        now_s: u64,
    ) -> Result<(), VerifyError> {
        if self.keeps_signature() {
            return Ok(());
        }
        let (timestamp, form) = (self.timestamp_format().format(now_s), self.canonical_form(content)?);
        let id = consistent_header(headers, &self.id_header)?.unwrap_or_default();
        let parts = self.signed_parts(content, (&timestamp, id, &form));
        let signatures = keys.iter().take(if self.separator.is_some() { keys.len() } else { 1 }).filter_map(|key| {
            let SchemeKey::Hmac(key) = key else { return None };
            Some(format!("{}{}", self.signature_prefix, self.encoding.encode(compute_hmac(key, &parts).as_ref())))
        });
        let entries = self.timestamp_prefix.iter().map(|prefix| format!("{prefix}{timestamp}")).chain(signatures);
        let entries = entries.collect::<Vec<_>>().join(&String::from_iter(self.separator));
        for (names, text) in [(&self.signature_header, entries), (&self.timestamp_header, timestamp)] {
            let value = HeaderValue::try_from(text).expect("a scheme has only visible characters");
            let used: Vec<_> = names.iter().filter(|name| headers.contains_key(*name)).collect();
            // Fall back to the first name, because the route may have had another scheme when the event arrived.
            for name in if used.is_empty() { Vec::from_iter(names.first()) } else { used } {
                headers.insert(name, value.clone());
            }
        }
        Ok(())
    }

    /// Returns the parts of the text that is signed.
    fn signed_parts<'p>(
        &'p self,
        content: SignedContent<'p>,
        (timestamp, id, form): (&'p str, &'p str, &'p str),
    ) -> Vec<Cow<'p, [u8]>> {
        let bytes = |part: &'p SignedPart| match part {
            SignedPart::Text(text) => text.as_bytes().into(),
            SignedPart::Body => content.body.into(),
            SignedPart::Timestamp => timestamp.as_bytes().into(),
            SignedPart::Id => id.as_bytes().into(),
            SignedPart::Url => self.signed_url(content).into_bytes().into(),
            SignedPart::Form => form.as_bytes().into(),
        };
        self.signed.iter().map(bytes).collect()
    }

    fn signed_url(&self, content: SignedContent<'_>) -> String {
        self.canonical_url([content.public_url, content.target].concat())
    }

    /// Returns a URL, or a part of one, in the form in which it is signed.
    pub fn canonical_url(&self, url: String) -> String {
        let decode = |url: String, char: char| url.replace(&format!("%{:02X}", u32::from(char)), &char.to_string());
        self.url_decoded.chars().fold(url, decode)
    }

    /// Returns the names and values of a form's fields, sorted and concatenated. For any other body, it checks the hash
    /// in the signed URL instead and returns an empty string.
    fn canonical_form(&self, SignedContent { target, body, .. }: SignedContent<'_>) -> Result<String, VerifyError> {
        if !self.signs(&SignedPart::Form) {
            return Ok(String::new());
        }
        let query = target.split_once('?').unwrap_or_default().1;
        if let Some((_, hash)) = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == BODY_HASH) {
            return match hash == hex::encode(digest::digest(&digest::SHA256, body)) {
                true => Ok(String::new()),
                false => Err(VerifyError::Secret("the body doesn't have the hash in bodySHA256".to_owned())),
            };
        }
        if form_urlencoded::parse(body).nth(FORM_FIELDS_MAX).is_some() {
            return Err(VerifyError::Secret(format!("a signed form may have at most {FORM_FIELDS_MAX} fields")));
        }
        let fields: BTreeSet<(Cow<'_, str>, Cow<'_, str>)> = form_urlencoded::parse(body).collect();
        Ok(fields.into_iter().flat_map(|(name, value)| [name, value]).collect())
    }
}

fn compute_hmac(key: &hmac::Key, parts: &[Cow<'_, [u8]>]) -> hmac::Tag {
    let mut context = hmac::Context::with_key(key);
    parts.iter().for_each(|part| context.update(part));
    context.sign()
}

/// Returns the index of the first signature that this key has made of the text.
fn find_signature(key: &SchemeKey, parts: &[Cow<'_, [u8]>], signatures: &[Vec<u8>]) -> Option<usize> {
    match key {
        SchemeKey::Hmac(key) => {
            let expected = compute_hmac(key, parts);
            signatures.iter().position(|signature| signature.ct_eq(expected.as_ref()).into())
        }
        SchemeKey::Ecdsa(point) => {
            let (key, text) = (UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point), parts.concat());
            signatures.iter().position(|signature| key.verify(&text, signature).is_ok())
        }
    }
}

/// Returns the URL with its port added or removed, because Twilio signs it in either form.
fn toggle_url_port(public_url: &str) -> Option<String> {
    let url = Url::parse(public_url).ok()?;
    let (before, path) = (&url[..Position::AfterHost], url.path().trim_end_matches('/'));
    let with_port = format!("{before}:{}{path}", url.port_or_known_default()?);
    Some(if with_port == public_url { format!("{before}{path}") } else { with_port })
}

/// Returns the first of these headers that the request has.
fn first_header<'n, 'h>(
    headers: &'h HeaderMap,
    names: &'n [HeaderName],
) -> Result<(&'n HeaderName, &'h str), VerifyError> {
    let Some((name, value)) = names.iter().find_map(|name| Some((name, headers.get(name)?))) else {
        let names: Vec<&str> = names.iter().map(HeaderName::as_str).collect();
        return Err(VerifyError::Header(format!("the header {} is missing", names.join(" or "))));
    };
    let text = value.to_str().ok().filter(|text| !text.is_empty());
    Ok((name, text.ok_or_else(|| VerifyError::Header(format!("the header {name} is empty, or is not ASCII")))?))
}

/// Returns the single value of these headers, or `None` if `names` is empty. They must all agree, because the upstream
/// may read any of them.
fn consistent_header<'h>(headers: &'h HeaderMap, names: &[HeaderName]) -> Result<Option<&'h str>, VerifyError> {
    if names.is_empty() {
        return Ok(None);
    }
    let (name, value) = first_header(headers, names)?;
    match names.iter().flat_map(|name| headers.get_all(name)).all(|other| other == value) {
        true => Ok(Some(value)),
        false => Err(VerifyError::Header(format!(
            "the header {name} comes twice, or under two names, with different values"
        ))),
    }
}

#[cfg(test)]
mod tests;
