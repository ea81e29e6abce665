//! The HTTP call to a gate's `identify` URL, which returns the account of a credential.

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header},
};
use http_body_util::{BodyExt, Limited};
use onceward_core::{gates::Identity, idempotency::Account, limits::PolicyName};
use serde_json::{Value, json};
use url::Url;

use crate::{
    bounds::{CLAIMS_BYTES_MAX, IDENTIFY_TIMEOUT, IDENTITY_BYTES_MAX},
    upstreams::{UpstreamClient, UpstreamTarget, build_request},
};

pub enum IdentifyResponse {
    Known(Identity),
    Unknown,
    /// The upstream can't parse the credential. That may be the upstream's own bug, so the key is not treated as
    /// invalid.
    Unreadable(StatusCode),
}

/// Calls the `identify` URL with a credential. The error says why there is no valid response.
pub async fn call_identify(
    upstreams: &UpstreamClient,
    url: &str,
    credential: &str,
) -> Result<IdentifyResponse, String> {
    let origin = Url::parse(url).map_err(|error| error.to_string())?.origin().ascii_serialization();
    let server = upstreams.server(&origin).map_err(|why| format!("{origin} must be {why}"))?;
    let target =
        UpstreamTarget { servers: vec![server], connect_timeout: IDENTIFY_TIMEOUT, timeout: IDENTIFY_TIMEOUT.into() };
    let (uri, body) =
        (url.parse::<Uri>().map_err(|error| error.to_string())?, json!({ "credential": credential }).to_string());
    let json = HeaderValue::from_static("application/json");
    let headers =
        [(header::CONTENT_TYPE, json.clone()), (header::ACCEPT, json), (header::CONTENT_LENGTH, body.len().into())];
    let request =
        || build_request(&Method::POST, &uri, HeaderMap::from_iter(headers.clone()), Body::from(body.clone()));
    // Retry once on a new connection. The server may have closed an idle one, and the lookup is idempotent.
    let answer = match upstreams.send_pooled(&target, request()).await {
        Ok(answer) => answer,
        Err(_) => upstreams.call(&target, request()).await.map_err(|_| "it can't be reached, or didn't answer")?,
    };
    let status = answer.status();
    let body = Limited::new(answer.into_body(), IDENTITY_BYTES_MAX).collect().await;
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND | StatusCode::GONE => {
            Ok(IdentifyResponse::Unknown)
        }
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY => {
            Ok(IdentifyResponse::Unreadable(status))
        }
        _ if status.is_success() => {
            parse_identity(&body.map_err(|error| format!("its answer can't be read: {error}"))?.to_bytes())
                .map(IdentifyResponse::Known)
        }
        _ => Err(format!("it answers {status}, and must answer 200 or 401")),
    }
}

/// Parses an `identify` response. Errors don't quote it, because it may contain the credential.
fn parse_identity(body: &[u8]) -> Result<Identity, String> {
    // Some servers send a byte order mark, which a parser may ignore (RFC 8259, 8.1).
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let answer: Value = serde_json::from_slice(body).map_err(|_| "its answer is not JSON")?;
    let account = match &answer["account"] {
        Value::String(text) => Account::parse(text),
        Value::Number(id) if !id.is_f64() => Account::parse(&id.to_string()),
        _ => return Err("its answer must have \"account\", as a string or a whole number".to_owned()),
    };
    let plan = match &answer["plan"] {
        Value::Null => None,
        Value::String(name) if name.is_empty() => None,
        Value::String(name) => {
            Some(PolicyName::parse(&name.to_lowercase()).map_err(|error| format!("its plan {error}"))?)
        }
        _ => return Err("its plan must be a string or null".to_owned()),
    };
    const _: () = assert!(CLAIMS_BYTES_MAX == 1024);
    let claims = Some(&answer["claims"]).filter(|claims| claims.is_object() || claims.is_null());
    let claims = claims.map(Value::to_string).filter(|json| json.len() <= CLAIMS_BYTES_MAX);
    let claims = claims.map(Into::into).ok_or("its claims must be an object of at most 1024 bytes");
    Ok(Identity { account: account.map_err(|error| format!("its account {error}"))?, plan, claims })
}

#[test]
fn identify_response_needs_an_account_and_may_have_a_plan() {
    let parse = |body: &str| {
        parse_identity(body.as_bytes())
            .ok()
            .map(|it| (it.account.as_str().to_owned(), it.plan.map(|it| it.to_string())))
    };
    assert_eq!(parse(r#"{"account": 17, "plan": "Pro", "name": "Ann"}"#), Some(("17".into(), Some("pro".into()))));
    for body in [
        r#"{"account": "ann"}"#,
        r#"{"account": "ann", "plan": null}"#,
        "\u{feff}{\"account\": \"ann\", \"plan\": \"\"}",
    ] {
        assert_eq!(parse(body), Some(("ann".into(), None)), "{body}");
    }
    for body in [
        "",
        "[]",
        "{}",
        r#"{"account": ""}"#,
        r#"{"account": 1.5}"#,
        r#"{"account": "a", "plan": "a b"}"#,
        r#"{"account": "a", "plan": 1}"#,
    ] {
        assert_eq!(parse(body), None, "{body}");
    }
}
