//! `POST /v1/gates/{gate}/account`: looks up the account to which a gate attributes requests with a given credential.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use axum::{
    Json,
    extract::State,
    http::{Request, header, request::Parts as Head},
};
use onceward_core::gates::KeyPart;
use onceward_http::{
    call::{JsonBody, PathSegments},
    json::{Field, Validator, object, read_object},
    problem::{Code, Problem},
};
use serde::Serialize;
use url::form_urlencoded;
use utoipa::ToSchema;

use super::{not_found, parse_gate_name};
use crate::{
    Gateway,
    bounds::CREDENTIAL_BYTES_MAX,
    proxy::{request_context::RequestContext, request_parts::RequestAddresses},
};

const _: () = assert!(CREDENTIAL_BYTES_MAX == 8_192);
const CREDENTIAL: &str = "a string of 1 to 8192 bytes that a client can send";

#[derive(ToSchema)]
#[schema(as = GateAccountRequest)]
pub struct AccountBody {
    /// The API key, exactly as clients send it in the gate's header, parameter or cookie: for `Authorization`, with
    /// its scheme, like `Bearer sk-ann` or `Basic c2stYW5uOg==`. Or a JWT.
    #[schema(value_type = String)]
    credential: Field<String>,
}

object!(AccountBody { credential });

#[derive(Serialize, ToSchema)]
#[schema(as = GateAccount)]
pub struct AccountAnswerBody {
    /// The key of limits by `{account}`, the account of idempotency keys, and the `uid` of the application.
    pub account: String,
}

/// Names the account of a credential.
///
/// Call it when you issue an API key, and store the account with your customer. It charges no limit, and calls only
/// the gate's `identify`. A hash is the same at all gates of a cluster, and survives a backup, but differs between
/// clusters.
#[utoipa::path(
    post, path = "/v1/gates/{gate}/account", tag = "gates", request_body = AccountBody,
    params(("gate" = String, Path)),
    responses(
        (status = 200, description = "the account", body = AccountAnswerBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such gate, or it doesn't accept this credential"),
        (status = 409, description = "conflict: the gate has no accounts"),
        (status = 429, description = "rate_limited: `identify` has refused too many credentials of these calls"),
        (status = 503, description = "unavailable: `identify` or the keys of JWTs can't be reached"),
    )
)]
pub async fn name_account(
    State(gateway): State<Arc<Gateway>>,
    PathSegments(gate): PathSegments<String>,
    JsonBody(body): JsonBody,
) -> Result<Json<AccountAnswerBody>, Problem> {
    parse_gate_name(&gate)?;
    let mut validator = Validator::default();
    let body: AccountBody = read_object(&body, &mut validator)?;
    let credential = validator.text(body.credential, || "credential".to_owned(), CREDENTIAL_BYTES_MAX, CREDENTIAL);
    Ok(Json(AccountAnswerBody { account: account_of(&gateway, &gate, &validator.finish(credential)?).await? }))
}

/// Returns the account to which `gate` attributes `credential`. It implements [`name_account`].
pub async fn account_of(gateway: &Arc<Gateway>, gate: &str, credential: &str) -> Result<String, Problem> {
    let is_wrong = || Problem::invalid(format!("credential must be {CREDENTIAL}"));
    if !(1..=CREDENTIAL_BYTES_MAX).contains(&credential.len()) {
        return Err(is_wrong());
    }
    let gates = gateway.api.service.local_gates().ok_or_else(|| Problem::unavailable("this node has no gates yet"))?;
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
