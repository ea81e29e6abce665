//! Looks up the account to which a gate attributes requests with a given credential.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use axum::http::{Request, header, request::Parts as Head};
use onceward_core::gates::KeyPart;
use onceward_http::problem::{Code, Problem};
use url::form_urlencoded;

use crate::{
    Gateway,
    bounds::CREDENTIAL_BYTES_MAX,
    definition::not_found,
    request::{context::RequestContext, parts::RequestAddresses},
};

pub const CREDENTIAL: &str = "a string of 1 to 8192 bytes that a client can send";

/// Returns the account to which `gate` attributes `credential`.
pub async fn account_of(gateway: &Arc<Gateway>, gate: &str, credential: &str) -> Result<String, Problem> {
    let is_wrong = || Problem::invalid(format!("credential must be {CREDENTIAL}"));
    if !(1..=CREDENTIAL_BYTES_MAX).contains(&credential.len()) {
        return Err(is_wrong());
    }
    let gates =
        gateway.services.node.local_gates().ok_or_else(|| Problem::unavailable("this node has no gates yet"))?;
    let gate = gates.get_by_name(gate).ok_or_else(|| not_found(gate))?;
    let no_accounts = || Problem::new(Code::Conflict, "this gate has neither account nor identify");
    let part = gate.spec.credential_part().ok_or_else(no_accounts)?;
    let head = request_head_with_credential(part, credential).ok_or_else(is_wrong)?;
    // Unknown credentials are rate-limited by client address, so use one that no real client has.
    let client = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let sender = RequestAddresses { peer: client, client, is_trusted_proxy: true, doubt: None };
    let account = RequestContext { gateway, gates: &gates, gate, head: &head, sender }.account().await?;
    let account = account.ok_or_else(|| Problem::not_found("the gate doesn't accept this credential"))?;
    Ok(account.as_str().to_owned())
}

/// Builds a request head with the credential in `part`, so that the gate can read it as it would a client's.
fn request_head_with_credential(part: &KeyPart, credential: &str) -> Option<Head> {
    // HTTP drops the blanks around the value of a header.
    let value = credential.trim_matches([' ', '\t']);
    let request = match part {
        KeyPart::Header(name) => Request::builder().header(name, value.as_bytes()),
        KeyPart::Cookie(name) => Request::builder().header(header::COOKIE, format!("{name}={value}").into_bytes()),
        KeyPart::Query(name) => {
            let query = form_urlencoded::Serializer::new(String::new()).append_pair(name, credential).finish();
            Request::builder().uri(format!("/?{query}"))
        }
        _ => Request::builder().header(header::AUTHORIZATION, format!("Bearer {}", value.rsplit(' ').next()?)),
    };
    Some(request.body(()).ok()?.into_parts().0)
}
