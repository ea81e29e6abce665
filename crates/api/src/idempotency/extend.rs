//! `POST /v1/idempotency/extend`: renews the lease of an attempt whose work takes longer.

use axum::{Json, extract::State};
use onceward_core::idempotency::{ExtendCommand, ExtendReply};
use onceward_http::{
    auth::Caller,
    call::{Deadline, JsonBody},
    json::{Field, Validator, object, read_object},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::Problem,
};
use onceward_services::{Services, idempotency::already_completed_problem};
use utoipa::ToSchema;

use super::{LeaseBody, OwnershipProof, fenced_problem, parse_lease_ms, parse_ownership_proof};

#[derive(ToSchema)]
#[schema(as = ExtendRequest)]
pub struct ExtendBody {
    #[schema(value_type = String)]
    account: Field<String>,
    #[schema(value_type = String)]
    key: Field<String>,
    /// The fencing token from `begin`.
    #[schema(value_type = u64, minimum = 1, maximum = 9_007_199_254_740_991_u64)]
    token: Field<u64>,
    /// The length of the new lease, from now on.
    #[schema(value_type = u64, minimum = 100, maximum = 3_600_000)]
    lease_ms: Field<u64>,
}

object!(ExtendBody { account, key, token, lease_ms });

/// Parses and validates the request body.
pub fn parse(body: &[u8], caller: &Caller) -> Result<ExtendCommand, Problem> {
    let mut validator = Validator::default();
    let body: ExtendBody = read_object(body, &mut validator)?;
    let claim = parse_ownership_proof(&mut validator, caller, body.account, body.key, body.token)?;
    let lease_ms = parse_lease_ms(&mut validator, body.lease_ms);
    let command = claim.zip(lease_ms).map(|(OwnershipProof { account, key, token }, lease_ms)| ExtendCommand {
        account,
        key,
        token,
        lease_us: lease_ms * 1_000,
        wall_ms: 0,
    });
    validator.finish(command)
}

/// Renews the lease of an attempt.
///
/// The newest fencing token can renew even an expired lease, unless another attempt took over.
#[utoipa::path(
    post, path = "/v1/idempotency/extend", tag = "idempotency", request_body = ExtendBody,
    responses(
        (status = 200, description = "extended", body = LeaseBody),
        (status = 400, description = "invalid_request"),
        (
            status = 409,
            description = "fenced: the fencing token is stale, or there is no such key; already_completed"
        ),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn extend(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Json<LeaseBody>, Problem> {
    match services.node.extend(parse(&body, &caller)?, deadline).await? {
        ExtendReply::Extended(lease) => Ok(Json(lease.into())),
        ExtendReply::Fenced => Err(fenced_problem()),
        ExtendReply::AlreadyCompleted => {
            Err(already_completed_problem("this key was completed, so it has no lease any more"))
        }
    }
}
