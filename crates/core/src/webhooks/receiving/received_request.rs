//! The HTTP request in which a provider sent an event. It is stored as the payload of a message in an inbox.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    codec,
    gates::PathPattern,
    id::{AppId, MessageId},
    rows::{ReadRows, RowsError},
    webhooks::messages::payload,
};

/// The API masks the value of any header whose name contains one of these words.
const CONFIDENTIAL_WORDS: [&str; 6] = ["auth", "cookie", "key", "password", "secret", "token"];

/// A provider's POST request, as it is forwarded to the upstream. Its signature or token is blanked out, and each
/// attempt fills it in again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedRequest {
    /// The request's path and query string.
    pub target: String,
    /// The headers, with their names in lower case.
    pub headers: Vec<(String, Bytes)>,
    pub body: Bytes,
    /// The route's configuration when the request arrived. Old rows lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<RouteAtArrival>,
}

/// A snapshot of a route at the time when it received an event. Secrets are given by their fingerprints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteAtArrival {
    pub path: PathPattern,
    pub secrets: Vec<u32>,
    /// The secrets that verified the event, in the order of the provider's signatures.
    pub verified_by: Vec<u32>,
}

#[derive(Serialize)]
struct RequestJson<'r> {
    path: &'r str,
    headers: BTreeMap<&'r str, String>,
    #[serde(flatten)]
    body: BodyJson<'r>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum BodyJson<'r> {
    Json(&'r RawValue),
    Text(&'r str),
    Base64(String),
}

impl ReceivedRequest {
    /// Returns the path, and the query with its question mark.
    pub fn path_and_query(&self) -> (&str, &str) {
        self.target.split_at(self.target.find('?').unwrap_or(self.target.len()))
    }

    /// Reads the request of a stored event. Returns `None` if its payload has been removed.
    pub(crate) fn load(rows: &dyn ReadRows, app: AppId, event: MessageId) -> Result<Option<Self>, RowsError> {
        Ok(payload::read(rows, app, event)?.and_then(|payload| codec::decode(&payload).ok()))
    }

    /// Returns the request as a JSON object for the API, because the payloads of all other messages are JSON objects
    /// too.
    pub(crate) fn to_json(&self) -> Bytes {
        let mut headers = BTreeMap::<_, String>::new();
        for (name, value) in &self.headers {
            // A signature is stored empty.
            let is_confidential = value.is_empty() || CONFIDENTIAL_WORDS.iter().any(|word| name.contains(word));
            let value = if is_confidential { "****".into() } else { String::from_utf8_lossy(value) };
            headers.entry(name.as_str()).and_modify(|all| all.push_str(", ")).or_default().push_str(&value);
        }
        // Use base64 for control characters. JSON needs six bytes for each, which could make an answer too large to
        // send between nodes.
        let is_plain = |text: &&str| !text.contains(|it: char| it.is_ascii_control() && !"\t\r\n".contains(it));
        let body = match str::from_utf8(&self.body).ok().filter(is_plain) {
            Some(text) => serde_json::from_str(text).map_or(BodyJson::Text(text), BodyJson::Json),
            None => BodyJson::Base64(BASE64_STANDARD.encode(&self.body)),
        };
        serde_json::to_vec(&RequestJson { path: &self.target, headers, body }).expect("it has only texts").into()
    }
}

#[test]
fn any_body_is_shown_as_json_without_credentials() {
    let headers = [("authorization", "Basic YQ=="), ("via", "a"), ("via", "b"), ("x-signature", "")];
    let headers = headers.map(|(name, value)| (name.to_owned(), Bytes::from(value))).to_vec();
    for (body, shown) in [
        (&b"{\"n\": 123456789012345678901}"[..], r#""json":{"n": 123456789012345678901}"#),
        (b"To=%2B1&Body=\"\n", r#""text":"To=%2B1&Body=\"\n""#),
        (b"\xff", r#""base64":"/w==""#),
        (b"\0", r#""base64":"AA==""#),
    ] {
        let request =
            ReceivedRequest { target: "/a?b".to_owned(), headers: headers.clone(), body: body.into(), route: None };
        let head = r#""path":"/a?b","headers":{"authorization":"****","via":"a, b","x-signature":"****"}"#;
        assert_eq!(request.to_json(), format!("{{{head},{shown}}}"));
    }
}
