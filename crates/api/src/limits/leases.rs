//! `POST /v1/limits/extend` and `POST /v1/limits/settle`: extend or settle the reservations and slots that a check with
//! `lease_ms` has taken.

use axum::{
    Json,
    extract::State,
    response::{IntoResponse, Response},
};
use onceward_core::limits::{LeaseAction, LeaseCommand, LeaseItem, LeaseOutcome, bounds::CHECKS_MAX};
use onceward_http::{
    auth::Caller,
    call::{Deadline, JsonBody},
    json::{BoundedList, Field, FromJson, Object, Validator, object, read_object},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_services::{Services, limits::parse_key};
use onceward_shard::ServiceError;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{
    check::CheckAnswerBody, is_tenant, parse_check_list, parse_cost, parse_lease_us, parse_policy_or_rate,
    parse_request_id, result::CheckResultBody,
};

#[derive(ToSchema)]
#[schema(as = LeaseExtension)]
pub struct ExtendBody {
    #[schema(value_type = String, min_length = 1, max_length = 64)]
    request_id: Field<String>,
    /// The leases last for at least this long from now.
    #[schema(value_type = u64, minimum = 100, maximum = 86_400_000)]
    lease_ms: Field<u64>,
    #[schema(value_type = Vec<LeaseBody>, min_items = 1, max_items = 16)]
    checks: Field<LeasesIn>,
}

#[derive(ToSchema)]
#[schema(as = LeaseSettlement)]
pub struct SettleBody {
    #[schema(value_type = String, min_length = 1, max_length = 64)]
    request_id: Field<String>,
    #[schema(value_type = Vec<LeaseBody>, min_items = 1, max_items = 16)]
    checks: Field<LeasesIn>,
}

#[derive(ToSchema)]
#[schema(as = LimitLease)]
pub struct LeaseBody {
    /// The policy of the check. Give either this or `rate`.
    #[schema(value_type = String, required = false)]
    policy: Field<String>,
    #[schema(value_type = String, required = false)]
    rate: Field<String>,
    #[schema(value_type = String)]
    key: Field<String>,
    /// Only for a settlement: the call's actual cost. Default: the estimate. A slot is freed regardless.
    #[schema(value_type = u64, maximum = 1_000_000_000_000_u64, required = false)]
    cost: Field<u64>,
}

type LeasesIn = BoundedList<Object<LeaseBody>, CHECKS_MAX>;

object!(ExtendBody { request_id, lease_ms, checks });
object!(SettleBody { request_id, checks });
object!(LeaseBody { policy, rate, key, cost });

/// Parses the items of a `settle` call, or of an `extend` call if `extension` is set.
fn parse_lease_items(
    validator: &mut Validator,
    field: Field<LeasesIn>,
    extension: Option<LeaseAction>,
) -> Option<Vec<LeaseItem>> {
    let mut items: Vec<LeaseItem> = Vec::new();
    for (at, lease) in parse_check_list(validator, field)?.into_iter().enumerate() {
        let path = |name: &str| format!("checks[{at}].{name}");
        let Some(lease) = validator.required(lease, || format!("checks[{at}]"), Object::<LeaseBody>::WHAT) else {
            continue;
        };
        let lease = validator.object(lease, format_args!("checks[{at}]."));
        let policy = parse_policy_or_rate(validator, lease.policy, lease.rate, path);
        let key = parse_key(validator, lease.key, || path("key"));
        let cost = match lease.cost {
            Field::Absent | Field::Null => None,
            given => parse_cost(validator, given, || path("cost"), 0, "a whole number from 0 to 1000000000000"),
        };
        if cost.is_some() && extension.is_some() {
            validator.reject(path("cost"), "is only for a settlement: an extension keeps the estimate");
        }
        let Some((policy, key)) = policy.zip(key) else { continue };
        if items.iter().any(|other| other.policy == policy && other.key == key) {
            validator
                .reject(format!("checks[{at}]"), "repeats a policy and key, which have one lease for all their costs");
        }
        items.push(LeaseItem { policy, key, action: extension.unwrap_or(LeaseAction::Settle { cost }) });
    }
    Some(items)
}

/// Renews reservations and slots.
///
/// Each item takes effect independently, even if another one makes the call fail. A lease that has expired is never
/// revived.
#[utoipa::path(
    post, path = "/v1/limits/extend", tag = "limits", request_body = ExtendBody,
    responses(
        (status = 200, description = "all leases are extended", body = CheckAnswerBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy, or no lease under this request_id"),
        (status = 409, description = "conflict: a lease has expired, or was settled"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn extend_leases(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Response, Problem> {
    let mut validator = Validator::default();
    let body: ExtendBody = read_object(&body, &mut validator)?;
    let request_id = parse_request_id(&mut validator, body.request_id, "request_id");
    let action = LeaseAction::Extend { lease_us: parse_lease_us(&mut validator, body.lease_ms).unwrap_or_default() };
    let items = parse_lease_items(&mut validator, body.checks, Some(action));
    let (request_id, items) = validator.finish(request_id.zip(items))?;
    submit_lease_command(&services, &caller, LeaseCommand { request_id, items, by_tenant: false }, deadline).await
}

/// Replaces estimates with actual costs, and frees slots.
///
/// Cost beyond the estimate is charged even if it exceeds the limit, and then becomes debt. Each item takes effect
/// independently, even if another one makes the call fail. For 60 s, a retried settlement gets the same response. A
/// lease that has expired can be settled for an hour.
#[utoipa::path(
    post, path = "/v1/limits/settle", tag = "limits", request_body = SettleBody,
    responses(
        (status = 200, description = "all leases are settled", body = CheckAnswerBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy, or no lease under this request_id"),
        (status = 422, description = "fingerprint_mismatch: a lease was settled at another cost"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn settle_leases(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Response, Problem> {
    let mut validator = Validator::default();
    let body: SettleBody = read_object(&body, &mut validator)?;
    let request_id = parse_request_id(&mut validator, body.request_id, "request_id");
    let items = parse_lease_items(&mut validator, body.checks, None);
    let (request_id, items) = validator.finish(request_id.zip(items))?;
    submit_lease_command(&services, &caller, LeaseCommand { request_id, items, by_tenant: false }, deadline).await
}

async fn submit_lease_command(
    services: &Services,
    caller: &Caller,
    command: LeaseCommand,
    deadline: Instant,
) -> Result<Response, Problem> {
    command.items.iter().try_for_each(|item| caller.check_bucket(&item.policy, &item.key))?;
    let command = LeaseCommand { by_tenant: is_tenant(caller), ..command };
    let outcomes = services.extend_or_settle_leases(command.clone(), deadline).await?;
    let mut results = Vec::with_capacity(outcomes.len());
    for (LeaseItem { policy, key, .. }, outcome) in command.items.iter().zip(&outcomes) {
        let on = || format!("policy {policy:?} and key {key:?}");
        results.push(match outcome {
            LeaseOutcome::Done(result) => Ok(CheckResultBody::new(policy, key, result, None)),
            LeaseOutcome::NoLease => Err(Problem::not_found(format!(
                "this request_id has no lease on {}: no check with lease_ms was admitted under it, or it is forgotten",
                on()
            ))),
            LeaseOutcome::Ended => Err(Problem::new(
                Code::Conflict,
                format!("the lease on {} has ended, and can't be extended: settle it, and make a new check", on()),
            )),
            LeaseOutcome::SettledAt(cost) => Err(Problem::new(
                Code::FingerprintMismatch,
                format!("the lease on {} was settled at a cost of {cost}, and a repetition must have that cost", on()),
            )),
            // Other items may have taken effect, so a 503, which means that nothing was applied, would be wrong.
            LeaseOutcome::Refused(refusal) => Err(match Problem::from(refusal.clone()) {
                problem if problem.code == Code::Unavailable && outcomes.len() > 1 => ServiceError::Unknown.into(),
                problem => problem,
            }),
        }?);
    }
    Ok(Json(CheckAnswerBody { allowed: true, results }).into_response())
}
