//! `POST /v1/gates/{gate}/account`: looks up the account to which a gate attributes requests with a given credential.

use std::sync::Arc;

use axum::{Json, extract::State};
use onceward_gates::{
    Gateway,
    account::{CREDENTIAL, account_of},
    bounds::CREDENTIAL_BYTES_MAX,
    definition::parse_gate_name,
};
use onceward_http::{
    call::{JsonBody, PathSegments},
    json::{Field, Validator, object, read_object},
    problem::Problem,
};
use serde::Serialize;
use utoipa::ToSchema;

const _: () = assert!(CREDENTIAL_BYTES_MAX == 8_192);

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
