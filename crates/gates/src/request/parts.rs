//! Extracts the parts of a request that key templates use: headers, query, cookies, body fields, JWT claims and the
//! client's address.

use std::{borrow::Cow, net::IpAddr};

use axum::http::{HeaderName, header, request::Parts as Head};
use onceward_core::gates::{DuplicatePart, Identity, KeyPart, RequestPartLookup, cookie_value, form_value, json_value};
use onceward_http::{
    client::{client_address, client_network, doubt_about_client_address, is_trusted_proxy},
    problem::Problem,
};
use onceward_settings::HttpSettings;
use serde_json::Value;

use super::{fields::FieldValues, multipart};

/// The IP addresses from which a request came.
#[derive(Debug, Clone, Copy)]
pub struct RequestAddresses {
    /// The address of the TCP peer.
    pub peer: IpAddr,
    /// The client's address: the peer's, or the one that a trusted proxy has forwarded.
    pub client: IpAddr,
    pub is_trusted_proxy: bool,
    /// Why `client` is probably the address of a proxy, if so.
    pub doubt: Option<&'static str>,
}

impl RequestAddresses {
    pub fn new(settings: &HttpSettings, peer: IpAddr, head: &Head) -> RequestAddresses {
        RequestAddresses {
            peer: peer.to_canonical(),
            client: client_address(settings, peer, &head.headers),
            is_trusted_proxy: is_trusted_proxy(settings.trusted_proxies(), peer),
            doubt: doubt_about_client_address(settings, peer, &head.headers),
        }
    }

    /// Fails if `client` is probably the address of a proxy.
    pub fn require_known_client(&self) -> Result<(), Problem> {
        let error = |why| Problem::unavailable(format!("not applied: the gate can't tell the client's address; {why}"));
        self.doubt.map(error).map_or(Ok(()), Err)
    }
}

/// The values of one request, from which key templates are filled in.
pub struct RequestParts<'r> {
    head: &'r Head,
    body: &'r [u8],
    /// The verified claims of the caller's JWT, or those from `identify`.
    pub claims: Option<Value>,
    client: String,
    is_from_trusted_proxy: bool,
    pub identity: Option<Identity>,
    pub is_anonymous: bool,
}

impl<'r> RequestParts<'r> {
    /// Wraps a request. `body` may be empty if no key template reads it.
    pub fn new(head: &'r Head, sender: RequestAddresses, body: &'r [u8]) -> Self {
        RequestParts {
            head,
            body,
            claims: None,
            client: client_network(sender.client).to_string(),
            is_from_trusted_proxy: sender.is_trusted_proxy,
            identity: None,
            is_anonymous: false,
        }
    }

    fn header(&self, name: &str) -> Result<Option<Cow<'_, str>>, DuplicatePart> {
        let Ok(name) = HeaderName::from_bytes(name.as_bytes()) else { return Ok(None) };
        let mut values = self.head.headers.get_all(name).iter();
        let value = values.next().map(|value| String::from_utf8_lossy(value.as_bytes()));
        if values.next().is_some() { Err(DuplicatePart) } else { Ok(value) }
    }

    fn cookie(&self, name: &str) -> Result<Option<Cow<'_, str>>, DuplicatePart> {
        let mut found = None;
        for header in self.head.headers.get_all(header::COOKIE) {
            // Browsers send cookies in any encoding.
            if let Some(value) = cookie_value(&String::from_utf8_lossy(header.as_bytes()), name)?
                && found.replace(value.to_owned()).is_some()
            {
                return Err(DuplicatePart);
            }
        }
        Ok(found.map(Cow::Owned))
    }

    /// Returns a field of the body. The format is detected from the content, because frameworks differ in whether they
    /// trust `Content-Type`.
    fn body_field(&self, name: &str) -> Result<Option<Cow<'_, str>>, DuplicatePart> {
        if let Some(value) = json_value(self.body, name)? {
            return Ok(Some(Cow::Owned(value)));
        }
        if let Some(parts) = multipart::split(&self.head.headers, self.body) {
            return Ok(multipart::find_field(parts, name)?.map(String::from_utf8_lossy));
        }
        match str::from_utf8(self.body) {
            Ok(form) if !form.trim_start().starts_with('{') => form_value(form, name),
            _ => Ok(None),
        }
    }

    fn claim(&self, name: &str) -> Option<Cow<'_, str>> {
        match nested_claim(self.claims.as_ref()?, name)? {
            Value::String(text) => Some(Cow::Borrowed(text)),
            Value::Number(number) => Some(Cow::Owned(number.to_string())),
            Value::Bool(truth) => Some(Cow::Owned(truth.to_string())),
            _ => None,
        }
    }
}

/// Looks up a claim by a dotted path. Claim names may contain dots themselves, like `https://example.com/org`, so every
/// split is tried.
fn nested_claim<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    let member = |name: &str| match value {
        Value::Array(list) => list.get(name.parse::<usize>().ok()?),
        object => object.get(name),
    };
    member(name)
        .or_else(|| name.match_indices('.').find_map(|(at, _)| nested_claim(member(&name[..at])?, &name[at + 1..])))
}

impl RequestPartLookup for RequestParts<'_> {
    fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    fn has_claims(&self) -> bool {
        self.claims.is_some()
    }

    fn is_anonymous(&self) -> bool {
        self.is_anonymous
    }

    fn value(&self, part: &KeyPart) -> Result<Option<Cow<'_, str>>, DuplicatePart> {
        let value = match part {
            KeyPart::Method => Some(Cow::Borrowed(self.head.method.as_str())),
            KeyPart::Header(name) => self.header(name)?,
            KeyPart::Query(name) => form_value(self.head.uri.query().unwrap_or_default(), name)?,
            KeyPart::Cookie(name) => self.cookie(name)?,
            KeyPart::Body(name) => self.body_field(name)?,
            KeyPart::Claim(name) => self.claim(name),
            KeyPart::Account | KeyPart::Client | KeyPart::Route | KeyPart::Path(_) => None,
        };
        // Treat an empty value as missing. Otherwise all clients that leave it empty would share a bucket.
        Ok(value.filter(|value| !value.is_empty()))
    }

    fn possible_values(&self, part: &KeyPart) -> Result<Vec<String>, &'static str> {
        let found = match part {
            KeyPart::Query(name) => FieldValues::find_parameter(self.head, self.body, name),
            KeyPart::Body(name) => FieldValues::find(self.head, self.body, name),
            _ => return Ok(Vec::new()),
        };
        found.ambiguity.map_or(Ok(found.values), Err)
    }

    fn client(&self) -> &str {
        &self.client
    }

    fn is_from_trusted_proxy(&self) -> bool {
        self.is_from_trusted_proxy
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use axum::http::Request;

    use super::*;

    fn value(part: &KeyPart, body: &str) -> Result<Option<String>, DuplicatePart> {
        let request = Request::builder()
            .uri("/login?a=1&b=2&b=3")
            .header("x-key", "k")
            .header("x-two", "1")
            .header("x-two", "2")
            .header("x-empty", "")
            .header("cookie", "s=1; t=2")
            .header("cookie", "t=3; u=4");
        let (head, ()) = request.body(()).expect("valid").into_parts();
        let client = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let sender = RequestAddresses { peer: client, client, is_trusted_proxy: false, doubt: None };
        let claims = serde_json::json!({"sub": "ann", "n": 17, "list": [], "a.example/org": {"ids": [7]}});
        let parts = RequestParts { claims: Some(claims), ..RequestParts::new(&head, sender, body.as_bytes()) };
        parts.value(part).map(|value| value.map(Cow::into_owned))
    }

    #[test]
    fn request_part_is_extracted_and_duplicates_are_rejected() {
        let text = |text: &str| text.to_owned();
        for (part, expected) in [
            (KeyPart::Method, Ok(Some("GET"))),
            (KeyPart::Header(text("x-key")), Ok(Some("k"))),
            (KeyPart::Header(text("x-two")), Err(DuplicatePart)),
            (KeyPart::Header(text("x-empty")), Ok(None)),
            (KeyPart::Header(text("no header")), Ok(None)),
            (KeyPart::Query(text("a")), Ok(Some("1"))),
            (KeyPart::Query(text("b")), Err(DuplicatePart)),
            (KeyPart::Cookie(text("s")), Ok(Some("1"))),
            (KeyPart::Cookie(text("t")), Err(DuplicatePart)),
            (KeyPart::Cookie(text("u")), Ok(Some("4"))),
            (KeyPart::Claim(text("sub")), Ok(Some("ann"))),
            (KeyPart::Claim(text("n")), Ok(Some("17"))),
            (KeyPart::Claim(text("a.example/org.ids.0")), Ok(Some("7"))),
            (KeyPart::Claim(text("list")), Ok(None)),
        ] {
            assert_eq!(value(&part, ""), expected.map(|value| value.map(str::to_owned)), "{part}");
        }
    }

    #[test]
    fn body_format_is_detected_from_its_content() {
        let email = KeyPart::Body("email".to_owned());
        for (body, expected) in [
            (r#"{"email": "ann@example.com"}"#, Ok(Some("ann@example.com"))),
            ("email=ann%40example.com&password=x", Ok(Some("ann@example.com"))),
            (r#" {"email": "a", "Email": "b"}"#, Err(DuplicatePart)),
            ("email=a&email=b", Err(DuplicatePart)),
            (r#"{"other": "email=a"}"#, Ok(None)),
            ("\u{1}", Ok(None)),
        ] {
            assert_eq!(value(&email, body), expected.map(|value| value.map(str::to_owned)), "{body}");
        }
    }
}
