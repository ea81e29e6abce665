//! Lists and revokes a key's purchases of credits.

use axum::{
    Json,
    extract::{Query, State},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use onceward_core::{
    limits::{
        CreditsRefusal, CreditsReply, ListedPurchase, PurchasesPage, PurchasesQuery, ResetCommand, RevokeCredits,
    },
    query,
};
use onceward_http::{
    audit,
    auth::Caller,
    call::{Deadline, PathSegments},
    json::Validator,
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::Problem,
};
use onceward_services::{
    Services,
    instant::Instant,
    limits::{paging::PaginationParams, reset, shard_of},
    policies,
};
use onceward_shard::ServiceError;
use serde::Serialize;
use utoipa::ToSchema;

use super::credits::credits_problem;

#[derive(Serialize, ToSchema)]
#[schema(as = Purchase)]
pub struct PurchaseBody {
    id: String,
    amount: u64,
    /// What is neither spent, reserved, expired nor revoked.
    left: u64,
    /// Null if a version before 0.4.0 stored the purchase.
    #[schema(value_type = Option<String>, format = DateTime)]
    added_at: Option<Instant>,
    #[schema(value_type = Option<String>, format = DateTime)]
    expires_at: Option<Instant>,
    /// The revoked amount, or null if it is not revoked. It grows when calls that reserved from it are settled.
    revoked: Option<u64>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Purchases)]
pub struct PurchasesBody {
    data: Vec<PurchaseBody>,
    /// Pass it as `iterator` to get the next page. Null at the end of the list.
    iterator: Option<String>,
    done: bool,
    /// All prepaid units that the key has now.
    credits: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Revocation)]
pub struct RevocationBody {
    /// What was left of the purchase.
    revoked: u64,
    /// All prepaid units that the key has now.
    credits: u64,
    /// Present and true if `revoked` is a guess. Purchases from before version 0.4.0 have no date, so they count in the
    /// order of their ids.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    guessed: bool,
}

impl From<ListedPurchase> for PurchaseBody {
    fn from(ListedPurchase { id, purchase, left }: ListedPurchase) -> PurchaseBody {
        let dates_ms = [purchase.history.added.map(|(_, date_ms)| date_ms), purchase.expires_ms];
        let [added_at, expires_at] = dates_ms.map(|ms| ms.map(Instant::from_wall_ms));
        PurchaseBody { id, amount: purchase.units, left, added_at, expires_at, revoked: purchase.history.revoked }
    }
}

/// Lists a key's purchases of credits, the latest first.
#[utoipa::path(
    get, path = "/v1/limits/{policy}/{key}/credits", tag = "limits",
    params(
        ("policy" = String, Path),
        ("key" = String, Path, description = "percent-encoded"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "default: 100"),
        ("iterator" = Option<String>, Query, description = "from the page before"),
    ),
    responses(
        (status = 200, description = "a page", body = PurchasesBody),
        (status = 400, description = "invalid_request, or limit_reached: the key has more than 100000 purchases"),
        (status = 404, description = "not_found: no such policy"),
        (status = 409, description = "conflict: the policy isn't a calendar"),
        NoQuorumResponse,
    )
)]
pub async fn list_purchases(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    PathSegments((policy, key)): PathSegments<(String, String)>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Result<Json<PurchasesBody>, Problem> {
    let ResetCommand { policy, key, .. } = reset::build_reset_command(policy, key)?;
    let mut validator = Validator::default();
    let PaginationParams { limit, after } =
        PaginationParams::parse(&mut validator, parameters, |id| String::from_utf8(id).ok(), None);
    validator.finish(Some(()))?;
    caller.check_bucket(&policy, &key)?;
    let shard = shard_of(&services, &policies::stored_policy(&services, &policy, deadline).await?, &key);
    let query = query::Query::Purchases(PurchasesQuery { policy, key, after, limit: limit as u32 });
    let answer = services.node.query(shard, query, deadline).await?;
    let page: Result<PurchasesPage, CreditsRefusal> = answer.try_into().map_err(|_| ServiceError::Unknown)?;
    let PurchasesPage { purchases, has_more, credits } = page.map_err(credits_problem)?;
    let iterator = purchases.last().filter(|_| has_more).map(|last| URL_SAFE_NO_PAD.encode(&last.id));
    Ok(Json(PurchasesBody {
        data: purchases.into_iter().map(Into::into).collect(),
        iterator,
        done: !has_more,
        credits,
    }))
}

/// Revokes the rest of a purchase, for example after a chargeback.
///
/// Spent credits stay spent. Credits that running calls reserved but don't use are revoked at settlement. The id never
/// adds credits again.
#[utoipa::path(
    delete, path = "/v1/limits/{policy}/{key}/credits/{id}", tag = "limits",
    params(
        ("policy" = String, Path),
        ("key" = String, Path, description = "percent-encoded"),
        ("id" = String, Path, description = "percent-encoded"),
    ),
    responses(
        (status = 200, description = "revoked, now or before", body = RevocationBody),
        (status = 400, description = "invalid_request, or limit_reached: the key has more than 100000 purchases"),
        (status = 404, description = "not_found: no such policy or purchase"),
        (status = 409, description = "conflict: the policy isn't a calendar"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn revoke_credits(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments((policy, key, id)): PathSegments<(String, String, String)>,
) -> Result<Json<RevocationBody>, Problem> {
    let ResetCommand { policy, key, .. } = reset::build_reset_command(policy, key)?;
    let shard = shard_of(&services, &policies::stored_policy(&services, &policy, deadline).await?, &key);
    match services.node.revoke_credits(shard, RevokeCredits { policy, key, id }, deadline).await? {
        CreditsReply::Revoked { credits, revoked, is_guessed } => {
            audit::add_event_detail("amount", revoked.to_string());
            Ok(Json(RevocationBody { revoked, credits, guessed: is_guessed }))
        }
        CreditsReply::NotAdded(refusal) => Err(credits_problem(refusal)),
        CreditsReply::Refused(refusal) => Err(refusal.into()),
        CreditsReply::Added { .. } => Err(ServiceError::Unknown.into()),
    }
}
