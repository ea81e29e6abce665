//! Webhook authentication for providers that send the secret itself as a token. The token is removed before a request
//! is stored, and put back for each attempt.

use hyper::http::{HeaderMap, HeaderName, HeaderValue, header::AUTHORIZATION};
use memchr::memmem;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Deserializer, de::Error as _};

use super::{scheme::Encoding, signature::VerifyError};

/// The location of the secret token in a request.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenLocation {
    Header(#[serde(deserialize_with = "header")] HeaderName),
    Query(#[serde(deserialize_with = "parameter")] String),
    /// HTTP Basic authentication. The secret is `user:password`.
    Basic,
}

impl TokenLocation {
    /// Checks that the secret can be sent in this location. The error completes "the secret …".
    pub fn validate_secret(&self, secret: &[u8]) -> Result<(), &'static str> {
        match self {
            // Such a secret has only one URL encoding, so the URL can be rebuilt exactly as the provider may have
            // signed it.
            TokenLocation::Query(_) if !is_unreserved(secret) => {
                Err("is part of a URL, so it may only have letters, digits and -._~")
            }
            TokenLocation::Basic if !secret.contains(&b':') => {
                Err("must be a user and a password, like postmark:8Jq2x")
            }
            _ => Ok(()),
        }
    }

    /// Returns the token of a request.
    pub fn read(&self, headers: &HeaderMap, target: &str) -> Result<Vec<u8>, VerifyError> {
        let (found, place) = match self {
            TokenLocation::Header(name) => {
                (headers.get(name).map(|it| it.as_bytes().to_vec()), format!("the header {name}"))
            }
            TokenLocation::Query(name) => {
                let value = query_pairs(target).find_map(|pair| query_pair_value(pair, name));
                (value.map(|it| percent_decode_str(it).collect()), format!("{name} in the query"))
            }
            TokenLocation::Basic => {
                let parts = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
                let basic = parts.filter(|(kind, _)| kind.eq_ignore_ascii_case("basic"));
                (basic.and_then(|(_, text)| Encoding::Base64.decode(text.trim())), "Authorization: Basic".to_owned())
            }
        };
        found.ok_or_else(|| VerifyError::Header(format!("{place} is missing")))
    }

    /// Blanks the token in the request's headers or query.
    pub fn remove(&self, headers: &mut HeaderMap, target: &mut String) {
        if let TokenLocation::Query(name) = self {
            // Proxies repeat the URL in headers such as X-Original-Uri.
            for pair in query_pairs(target).filter(|pair| query_pair_value(pair, name).is_some()) {
                let copies =
                    headers.values_mut().filter(|value| memmem::find(value.as_bytes(), pair.as_bytes()).is_some());
                copies.for_each(|value| *value = HeaderValue::from_static(""));
            }
        }
        self.write(headers, target, b"");
    }

    pub fn write(&self, headers: &mut HeaderMap, target: &mut String, secret: &[u8]) {
        let value = |bytes: &[u8]| HeaderValue::from_bytes(bytes).expect("a secret has no control characters");
        match self {
            TokenLocation::Header(name) => drop(headers.insert(name, value(secret))),
            TokenLocation::Basic => {
                headers.insert(AUTHORIZATION, value(format!("Basic {}", Encoding::Base64.encode(secret)).as_bytes()));
            }
            TokenLocation::Query(name) => {
                let own = format!("{name}={}", String::from_utf8_lossy(secret));
                let mut all: Vec<&str> = query_pairs(target)
                    .map(|pair| if query_pair_value(pair, name).is_some() { &own } else { pair })
                    .collect();
                // Append the parameter if it is missing, because the route may have had another scheme when the event
                // arrived.
                if !all.contains(&own.as_str()) {
                    all.push(&own);
                }
                *target = format!("{}?{}", target.split('?').next().unwrap_or_default(), all.join("&"));
            }
        }
    }
}

/// Masks a token in an upstream's response body, because error pages echo URLs and headers, and responses are stored.
pub fn mask_token(response: &mut [u8], secret: &[u8]) {
    for spelling in [secret, Encoding::Base64.encode(secret).as_bytes()] {
        for at in memmem::find_iter(response, spelling).collect::<Vec<_>>() {
            response[at..at + spelling.len()].fill(b'*');
        }
    }
}

fn query_pairs(target: &str) -> impl Iterator<Item = &str> {
    target.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'))
}

fn query_pair_value<'p>(pair: &'p str, name: &str) -> Option<&'p str> {
    pair.strip_prefix(name)?.strip_prefix('=')
}

fn is_unreserved(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(byte))
}

fn header<'de, D: Deserializer<'de>>(deserializer: D) -> Result<HeaderName, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(|_| D::Error::custom("token.header must name a header"))
}

fn parameter<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = Some(String::deserialize(deserializer)?).filter(|name| is_unreserved(name.as_bytes()));
    name.ok_or_else(|| D::Error::custom("token.query must be a name of letters, digits and -._~"))
}
