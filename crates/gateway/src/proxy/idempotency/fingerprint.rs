//! Request fingerprints, which distinguish a retry from a different request with the same idempotency key.

use onceward_core::{sha256::Sha256, system::Gate};
use onceward_gates::request::multipart;

use super::{BufferedRequest, hex};

/// A request's fingerprint.
pub struct RequestFingerprint {
    pub hash: String,
    /// The request's method, followed by those in its method override headers.
    methods: String,
}

impl RequestFingerprint {
    /// `overrides` are the methods named in the request's method override headers.
    pub fn compute(gate: &Gate, host: &str, request: &BufferedRequest, overrides: &[String]) -> RequestFingerprint {
        let BufferedRequest { method, headers, body, .. } = request;
        let methods = overrides.iter().fold(method.to_string(), |all, it| format!("{all} {it}"));
        // Include the host only if it matches a wildcard, whose subdomains may be different tenants. Other hosts may be
        // node names, which differ between retries.
        let is_below = |name: &String| name.strip_prefix('*').is_some_and(|end| !end.is_empty() && host.ends_with(end));
        let host = if gate.spec.hosts.iter().any(is_below) { host } else { "" };
        let head = [gate.name.as_str(), host, &methods, target(request)].map(str::as_bytes).into_iter();
        // Leave out multipart boundaries, because clients generate a new one for each attempt.
        let hash = match multipart::split(headers, body) {
            Some(parts) => hash(head.chain(parts)),
            None => hash(head.chain([body.as_ref()])),
        };
        RequestFingerprint { hash, methods }
    }

    /// Switches to the hash that records of format 2 have, which covers neither the gate nor the host.
    pub fn switch_to_format2(&mut self, request: &BufferedRequest) {
        self.hash = hash([self.methods.as_bytes(), target(request).as_bytes(), &request.body]);
    }
}

fn target(request: &BufferedRequest) -> &str {
    request.uri.path_and_query().map_or("/", |target| target.as_str())
}

fn hash<'p>(parts: impl IntoIterator<Item = &'p [u8]>) -> String {
    let mut hash = Sha256::default();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hex(&hash.finalize())
}
