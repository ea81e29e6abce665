//! Request fingerprints, which distinguish a retry from a different request with the same idempotency key.

use std::borrow::Cow;

use onceward_core::{
    format::{Capability, Format},
    sha256::Sha256,
    system::Gate,
};

use super::{BufferedRequest, hex};
use crate::proxy::multipart;

/// A request's fingerprint in both versions. Format 2 hashes only the method, target and body, and later formats add
/// the gate. A record keeps its fingerprint across a format upgrade, so the other version is tried after a mismatch.
pub struct RequestFingerprints {
    /// The version for the cluster's current format, which a new record gets.
    pub current: String,
    pub other: String,
}

impl RequestFingerprints {
    /// Computes both fingerprints. `overrides` are the methods named in the request's method override headers.
    pub fn compute(
        gate: &Gate,
        host: &str,
        request: &BufferedRequest,
        overrides: &[String],
        format: Format,
    ) -> RequestFingerprints {
        let BufferedRequest { method, uri, headers, body } = request;
        let methods = overrides.iter().fold(Cow::Borrowed(method.as_str()), |all, it| format!("{all} {it}").into());
        let (method, target) = (methods.as_bytes(), uri.path_and_query().map_or("/", |target| target.as_str()));
        let of_format_2 = hash([method, target.as_bytes(), body]);
        // Include the host only if it matches a wildcard, whose subdomains may be different tenants. Other hosts may be
        // node names, which differ between retries.
        let is_below = |name: &String| name.strip_prefix('*').is_some_and(|end| !end.is_empty() && host.ends_with(end));
        let host = if gate.spec.hosts.iter().any(is_below) { host } else { "" };
        let head = [gate.name.as_str().as_bytes(), host.as_bytes(), method, target.as_bytes()].into_iter();
        // Leave out multipart boundaries, because clients generate a new one for each attempt.
        let with_gate = match multipart::split(headers, body) {
            Some(parts) => hash(head.chain(parts)),
            None => hash(head.chain([body.as_ref()])),
        };
        match format.supports(Capability::GateOptions) {
            true => RequestFingerprints { current: with_gate, other: of_format_2 },
            false => RequestFingerprints { current: of_format_2, other: with_gate },
        }
    }
}

fn hash<'p>(parts: impl IntoIterator<Item = &'p [u8]>) -> String {
    let mut hash = Sha256::default();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hex(&hash.finalize())
}
