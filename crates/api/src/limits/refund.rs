//! `POST /v1/limits/refund`: refunds the cost that was admitted under a `request_id`, once.

use axum::{
    Json,
    extract::State,
    response::{IntoResponse, Response},
};
use onceward_core::limits::{RefundCommand, RefundReply};
use onceward_http::{
    auth::Caller,
    call::{Deadline, JsonBody},
    json::{Field, Validator, object, read_object},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem, policy_not_found, policy_replaced_problem},
};
use onceward_services::{Services, limits::parse_key};
use serde::Serialize;
use utoipa::ToSchema;

use super::{is_tenant, parse_cost, parse_policy_or_rate, parse_request_id};

#[derive(ToSchema)]
#[schema(as = RefundRequest)]
pub struct RefundBody {
    /// The policy of the check. Give either this or `rate`.
    #[schema(value_type = String, required = false)]
    policy: Field<String>,
    /// The rate of the check, if it had one instead of a policy.
    #[schema(value_type = String, required = false)]
    rate: Field<String>,
    #[schema(value_type = String)]
    key: Field<String>,
    /// Bucket tokens to refund, at most as many as were admitted.
    #[schema(value_type = u64, minimum = 1, maximum = 1_000_000_000_000_u64)]
    cost: Field<u64>,
    #[schema(value_type = String, min_length = 1, max_length = 64)]
    request_id: Field<String>,
}

object!(RefundBody { policy, key, cost, request_id, rate });

/// Parses and validates the request body.
pub fn parse(body: &[u8]) -> Result<RefundCommand, Problem> {
    let mut validator = Validator::default();
    let body: RefundBody = read_object(body, &mut validator)?;
    let policy = parse_policy_or_rate(&mut validator, body.policy, body.rate, str::to_owned);
    let key = parse_key(&mut validator, body.key, || "key".to_owned());
    let cost = parse_cost(&mut validator, body.cost, || "cost".to_owned(), 1, "a whole number from 1 to 1000000000000");
    let request_id = parse_request_id(&mut validator, body.request_id, "request_id");
    let command = policy.zip(key).zip(cost.zip(request_id));
    validator.finish(command.map(|((policy, key), (cost, request_id))| RefundCommand {
        policy,
        key,
        cost,
        request_id,
        by_tenant: false,
    }))
}

#[derive(Serialize, ToSchema)]
#[schema(as = RefundAnswer)]
pub struct RefundAnswerBody {
    /// Tokens that the bucket got back, rounded up. Fewer than requested if the bucket is full, and 0 after a reset.
    credited: u64,
    limit: u64,
    remaining: u64,
}

/// Refunds all or part of what was admitted under a request_id, once.
///
/// A retry returns the same response and refunds nothing more. The next check with this request_id takes tokens again,
/// and can be refunded again.
#[utoipa::path(
    post, path = "/v1/limits/refund", tag = "limits", request_body = RefundBody,
    responses(
        (status = 200, description = "the tokens were refunded", body = RefundAnswerBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: nothing is remembered for this request_id"),
        (
            status = 422,
            description = "fingerprint_mismatch: the cost is more than was admitted, or not the same as in the first \
                refund"
        ),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn refund(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Response, Problem> {
    let command = RefundCommand { by_tenant: is_tenant(&caller), ..parse(&body)? };
    caller.check_bucket(&command.policy, &command.key)?;
    let (policy, request_id) = (command.policy.clone(), command.request_id.clone());
    match services.node.refund(command, deadline).await? {
        RefundReply::Refunded { credited, limit, remaining } => {
            Ok(Json(RefundAnswerBody { credited, limit, remaining }).into_response())
        }
        RefundReply::PolicyNotFound { .. } => Err(policy_not_found(&policy)),
        RefundReply::Misplaced => Err(policy_replaced_problem(&policy)),
        RefundReply::AwaitsHold => {
            Err(Problem::unavailable("not applied: this key's shard has yet to learn how the check has ended"))
        }
        // A shadow policy takes nothing when it would deny. The caller can't always know that, so the refund is no
        // error.
        RefundReply::Forgotten if services.node.is_shadow(&policy) => {
            let limit = services.node.cached_policy(&policy).map_or(0, |policy| policy.spec.burst);
            Ok(Json(RefundAnswerBody { credited: 0, limit, remaining: 0 }).into_response())
        }
        RefundReply::Forgotten => Err(Problem::not_found(format!(
            "nothing is remembered for request_id {request_id:?} on this policy and key: \
             it was not admitted there in the last 60 s, or in the last 15 minutes under a quota whose period is still open"
        ))),
        RefundReply::CostMismatch { admitted_cost } => Err(Problem::new(
            Code::FingerprintMismatch,
            format!(
                "cost must be at most what was admitted under this request_id ({admitted_cost}), and the same each time"
            ),
        )),
    }
}
