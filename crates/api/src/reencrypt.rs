//! `/v1/cluster/reencrypt`: re-encrypts the confidential values of endpoints with the newest key, so that older keys
//! can be retired.

use std::sync::atomic::{AtomicU32, Ordering};

use axum::{
    Json,
    extract::{RawQuery, State},
};
use onceward_core::{
    cluster::ShardId,
    webhooks::{AppId, EndpointId, EndpointKey, SealedSecret, SecretPurpose},
};
use onceward_http::{
    call::Deadline,
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_services::Services;
use onceward_shard::{ReencryptCursor, ReencryptProgress};
use serde::Serialize;
use utoipa::ToSchema;

/// The result for one page of endpoints.
#[derive(Serialize, ToSchema)]
#[schema(as = Reencrypted)]
pub struct ReencryptedBody {
    /// The id of the key that now encrypts the values.
    key: u32,
    /// How many values were re-encrypted.
    encrypted: u32,
    /// How many values stay as they are, because no key of this node decrypts them.
    unreadable: u32,
    /// The `cursor` of the next call. Null after the last page.
    next: Option<String>,
}

/// Encrypts the secrets, headers and passwords of the next endpoints with the first of `webhooks.keys`.
///
/// This includes values that were stored without a key. Repeat the call until `next` is null.
#[utoipa::path(
    post, path = "/v1/cluster/reencrypt", tag = "cluster",
    params(("cursor" = Option<String>, Query, description = "`next` of the last response")),
    responses(
        (status = 200, description = "one page is done", body = ReencryptedBody),
        (status = 400, description = "invalid_request"),
        (status = 409, description = "conflict: this node has no key"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn reencrypt(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    RawQuery(query): RawQuery,
) -> Result<Json<ReencryptedBody>, Problem> {
    let parameters: Vec<_> = url::form_urlencoded::parse(query.as_deref().unwrap_or_default().as_bytes()).collect();
    let from = match &parameters[..] {
        [] => Some(ReencryptCursor { shard: ShardId::SYSTEM, after: None }),
        [(name, cursor)] if name == "cursor" => parse_cursor(cursor),
        _ => None,
    };
    let from =
        from.ok_or_else(|| Problem::invalid("the query must be empty, or cursor= and `next` of the last answer"))?;
    let no_key =
        || Problem::new(Code::Conflict, "this node has no key to encrypt with: set webhooks.keys on all nodes");
    let key = services.vault.current_key_id().ok_or_else(no_key)?;
    let unreadable = AtomicU32::new(0);
    let encrypt = |purpose: SecretPurpose, value: &SealedSecret| {
        if services.vault.is_current(value) {
            return None;
        }
        let clear = services.vault.open(purpose, value).map_err(|_| unreadable.fetch_add(1, Ordering::Relaxed));
        Some(services.vault.seal(purpose, &clear.ok()?))
    };
    let ReencryptProgress { replaced, next } = services.node.reencrypt(from, &encrypt, deadline).await?;
    let unreadable = unreadable.load(Ordering::Relaxed);
    Ok(Json(ReencryptedBody { key, encrypted: replaced, unreadable, next: next.map(format_cursor) }))
}

fn format_cursor(ReencryptCursor { shard, after }: ReencryptCursor) -> String {
    after.map_or_else(|| shard.to_string(), |after| format!("{shard}.{}.{}", after.app, after.endpoint))
}

fn parse_cursor(text: &str) -> Option<ReencryptCursor> {
    let (shard, after) = match text.split('.').collect::<Vec<_>>()[..] {
        [shard] => (shard, None),
        [shard, app, endpoint] => {
            (shard, Some(EndpointKey { app: AppId::parse(app)?, endpoint: EndpointId::parse(endpoint)? }))
        }
        _ => return None,
    };
    Some(ReencryptCursor { shard: ShardId(shard.parse().ok()?), after })
}
