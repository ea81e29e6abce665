//! `POST /v1/limits/check`: decides whether a request may pass. Responds with 200 or 429, and the rate-limit headers.

use std::array;

use axum::{
    extract::State,
    http::{HeaderMap, HeaderValue, StatusCode},
    response::Response,
};
use onceward_core::limits::{CheckItem, CheckMode, ItemOptions, PlanChoice, bounds::CHECKS_MAX};
use onceward_http::{
    auth::Caller,
    call::{Deadline, JsonBody},
    json::{BoundedList, Field, FromJson, Object, Validator, object, read_object, truncate_for_error},
    problem::{Code, Problem, ProblemMembers, json_response},
};
use onceward_services::{
    Services,
    limits::{FallbackHints, denial::denial_problem, headers, parse_key},
};
use onceward_settings::ResetFormat;
use onceward_shard::{CheckDecision, CheckError, CheckRequest, CheckResult};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{
    is_tenant, parse_check_list, parse_cost, parse_lease_us, parse_plan_name, parse_policy_or_rate, parse_request_id,
    result::CheckResultBody,
};

/// The validated body of a rate-limit check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedCheck {
    pub mode: CheckMode,
    pub items: Vec<CheckItem>,
    pub request_id: Option<String>,
    /// An id that becomes the `request_id` if the check has a quota.
    pub retry_id: Option<String>,
}

#[derive(ToSchema)]
#[schema(as = CheckRequest)]
pub struct CheckBody {
    /// The limits to check. All or nothing: if one denies, nothing is taken from any of them.
    #[schema(value_type = Vec<CheckItemBody>, min_items = 1, max_items = 16)]
    checks: Field<ChecksIn>,
    /// `enforce` (default), `peek` (takes nothing, and says whether `enforce` would allow the request) or `shadow`
    /// (takes like `enforce`, but never returns 429).
    #[schema(value_type = String, required = false)]
    mode: Field<String>,
    /// Your id for this request, so that a retry is safe: for 60 s, an admitted id gets the same response again and
    /// takes nothing more. It is remembered per policy and key. Generate it yourself. If a client could choose it, the
    /// client could reuse an admitted id and pass for free.
    #[schema(value_type = String, min_length = 1, max_length = 64, required = false)]
    request_id: Field<String>,
    /// Instead of `request_id`, for a client that gives every check an id. If the check has a quota, it is the
    /// `request_id`. Otherwise it is ignored, so that rates are still answered from memory.
    #[schema(value_type = String, min_length = 1, max_length = 64, required = false)]
    retry_id: Field<String>,
    /// Reserves the costs and holds slots for this long. It needs a `request_id`, under which you extend and settle
    /// them.
    #[schema(value_type = u64, minimum = 100, maximum = 86_400_000, required = false)]
    lease_ms: Field<u64>,
}

#[derive(ToSchema)]
#[schema(as = CheckItem)]
pub struct CheckItemBody {
    /// The name of a stored policy. Give either this or `rate`.
    #[schema(value_type = String, required = false)]
    policy: Field<String>,
    /// A rate like `100/min` or `1000 per day`, instead of `policy`: a sliding window without a stored policy. The
    /// response names it as the policy `=100/min`. API tokens bound to an account can't use it.
    #[schema(value_type = String, required = false)]
    rate: Field<String>,
    /// 1–512 bytes.
    #[schema(value_type = String)]
    key: Field<String>,
    /// Default: 1. 0 is allowed only with mode `peek`.
    #[schema(value_type = u64, maximum = 1_000_000_000_000_u64, required = false)]
    cost: Field<u64>,
    /// Counts under this plan of the policy, instead of the assigned one. API tokens bound to an account can't use it.
    #[schema(value_type = String, required = false)]
    plan: Field<String>,
    /// `false` in a check with `lease_ms`: this cost is final, and is not settled.
    #[schema(value_type = bool, required = false)]
    reserve: Field<bool>,
    /// For a reservation on a quota: what it costs if it expires, up to `cost`. Default: `cost`.
    #[schema(value_type = u64, maximum = 1_000_000_000_000_u64, required = false)]
    cost_if_expired: Field<u64>,
    /// `true` if the key stands for a client's address, like `shop:192.0.2.1`. A quota then keeps no periods for it, as for a
    /// bare address. API tokens bound to an account can't use it.
    #[schema(value_type = bool, required = false)]
    anonymous: Field<bool>,
}

type ChecksIn = BoundedList<Object<CheckItemBody>, CHECKS_MAX>;

object!(CheckBody { checks, mode, request_id, retry_id, lease_ms });
object!(CheckItemBody { policy, key, cost, rate, plan, reserve, cost_if_expired, anonymous });

/// Parses and validates the request body.
pub fn parse(body: &[u8]) -> Result<ParsedCheck, Problem> {
    let mut validator = Validator::default();
    ParsedCheck::from_body(read_object(body, &mut validator)?, validator)
}

impl ParsedCheck {
    pub(super) fn from_body(body: CheckBody, mut validator: Validator) -> Result<ParsedCheck, Problem> {
        let mode = parse_mode(&mut validator, body.mode);
        let lease = match body.lease_ms {
            Field::Absent | Field::Null => None,
            // If `lease_ms` is invalid, go on with a dummy value, so that the items can still be validated.
            given => parse_lease_us(&mut validator, given).or(Some(0)),
        };
        let request_id = match body.request_id {
            Field::Absent | Field::Null if lease.is_some() => {
                validator
                    .reject("request_id", "is missing; a check with lease_ms needs one, to be extended and settled");
                None
            }
            Field::Absent | Field::Null => None,
            given => parse_request_id(&mut validator, given, "request_id"),
        };
        let retry_id = match body.retry_id {
            Field::Absent | Field::Null => None,
            given => parse_request_id(&mut validator, given, "retry_id"),
        };
        if request_id.is_some() && retry_id.is_some() {
            validator.reject("retry_id", "stands instead of request_id; send only one of them");
        }
        let items = parse_items(&mut validator, body.checks, mode, lease);
        validator.finish(items.map(|items| ParsedCheck { mode, items, request_id, retry_id }))
    }

    /// Rejects the check if the caller lacks permission for it. If the caller is a service, marks the costs as guarded,
    /// so that its tenants can't refund or settle them.
    pub(super) fn authorize(mut self, services: &Services, caller: &Caller) -> Result<ParsedCheck, Problem> {
        self.items.iter().try_for_each(|item| caller.check_bucket(&item.policy, &item.key))?;
        if is_tenant(caller) && self.items.iter().any(|item| item.options.plan != PlanChoice::Assigned) {
            return Err(Problem::new(Code::Forbidden, "this token is bound to one account, so it can't name a plan"));
        }
        if is_tenant(caller) && self.items.iter().any(|item| item.options.is_address) {
            return Err(Problem::new(Code::Forbidden, "this token is bound to one account, so it isn't anonymous"));
        }
        services.unmark_other_addresses(&mut self.items);
        for CheckItem { policy, .. } in self.items.iter().filter(|item| item.options.expiry_cost.is_some()) {
            if services.node.cached_policy(policy).is_some_and(|policy| policy.spec.kind.calendar().is_none()) {
                return Err(Problem::invalid(format!("cost_if_expired is only for quotas, and {policy:?} is none")));
            }
        }
        if self.retry_id.is_some() && self.items.iter().any(|item| services.may_be_quota(&item.policy)) {
            self.request_id = self.retry_id.take();
        }
        if self.request_id.is_some() && !is_tenant(caller) {
            self.items.iter_mut().for_each(|item| item.options.is_guarded = true);
        }
        Ok(self)
    }

    pub(super) fn to_request(&self, deadline: Instant) -> CheckRequest<'_> {
        CheckRequest { mode: self.mode, items: &self.items, request_id: self.request_id.as_deref(), deadline }
    }
}

fn parse_mode(validator: &mut Validator, field: Field<String>) -> CheckMode {
    const ALLOWED: &str = "\"enforce\", \"peek\" or \"shadow\"";
    match validator.optional(field, || "mode".to_owned(), ALLOWED).as_deref() {
        None | Some("enforce") => CheckMode::Enforce,
        Some("peek") => CheckMode::Peek,
        Some("shadow") => CheckMode::Shadow,
        Some(other) => {
            validator.reject("mode", format!("must be {ALLOWED}, not {:?}", truncate_for_error(other)));
            CheckMode::Enforce
        }
    }
}

fn parse_items(
    validator: &mut Validator,
    field: Field<ChecksIn>,
    mode: CheckMode,
    lease: Option<u64>,
) -> Option<Vec<CheckItem>> {
    let checks = parse_check_list(validator, field)?;
    let mut items: Vec<CheckItem> = Vec::with_capacity(checks.len());
    for (at, check) in checks.into_iter().enumerate() {
        let Some(item) = parse_item(validator, at, check, mode, lease) else { continue };
        if items.iter().any(|other| other.options != item.options && other.shares_counter_with(&item)) {
            validator.reject(
                format!("checks[{at}]"),
                "repeats a policy and key with another plan or reserve, or another cost_if_expired or anonymous",
            );
        }
        items.push(item);
    }
    Some(items)
}

fn parse_item(
    validator: &mut Validator,
    at: usize,
    check: Field<Object<CheckItemBody>>,
    mode: CheckMode,
    lease: Option<u64>,
) -> Option<CheckItem> {
    let check = validator.required(check, || format!("checks[{at}]"), Object::<CheckItemBody>::WHAT)?;
    let check = validator.object(check, format_args!("checks[{at}]."));
    let path = |name: &'static str| move || format!("checks[{at}].{name}");
    let policy = parse_policy_or_rate(validator, check.policy, check.rate, |name| format!("checks[{at}].{name}"));
    let key = parse_key(validator, check.key, path("key"));
    let (cost_min, cost_allowed) = match mode {
        CheckMode::Peek => (0, "a whole number from 0 to 1000000000000"),
        _ => (1, "a whole number from 1 to 1000000000000 (0 only with mode \"peek\")"),
    };
    let cost = match check.cost {
        Field::Absent | Field::Null => Some(1),
        given => parse_cost(validator, given, path("cost"), cost_min, cost_allowed),
    };
    let plan = parse_plan_name(validator, check.plan, path("plan")).map_or(PlanChoice::Assigned, PlanChoice::Named);
    let reserve = validator.optional(check.reserve, path("reserve"), "true or false");
    if reserve == Some(true) && lease.is_none() {
        validator.reject(path("reserve")(), "needs lease_ms");
    }
    let lease_us = lease.filter(|_| reserve != Some(false));
    let expiry_cost = validator.optional(check.cost_if_expired, path("cost_if_expired"), "a whole number");
    if expiry_cost.is_some() && (lease_us.is_none() || cost.is_some() && expiry_cost > cost) {
        validator.reject(path("cost_if_expired")(), "needs a reservation with lease_ms, and must be at most its cost");
    }
    let is_address = validator.optional(check.anonymous, path("anonymous"), "true or false") == Some(true);
    let options = ItemOptions { plan, lease_us, is_guarded: false, expiry_cost, is_address };
    Some(CheckItem { policy: policy?, key: key?, cost: cost?, options })
}

/// The result of a check.
#[derive(Serialize, ToSchema)]
#[schema(as = CheckAnswer)]
pub struct CheckAnswerBody<'a> {
    pub(super) allowed: bool,
    /// One result for each check, in the same order.
    pub(super) results: Vec<CheckResultBody<'a>>,
}

/// A refused check: a problem, and the results if there was a decision.
#[derive(Serialize, ToSchema)]
#[schema(as = CheckRefusal)]
pub struct CheckRefusedBody<'a> {
    #[serde(flatten)]
    problem: ProblemMembers<'a>,
    #[schema(required = false)]
    allowed: bool,
    #[schema(required = false)]
    results: Vec<CheckResultBody<'a>>,
}

/// Checks one or more rate limits.
///
/// The request takes tokens from all of them, or from none.
#[utoipa::path(
    post, path = "/v1/limits/check", tag = "limits", request_body = CheckBody,
    responses(
        (status = 200, description = "allowed; with mode shadow, any decision", body = CheckAnswerBody),
        (status = 400, description = "invalid_request, cost_exceeds_burst"),
        (status = 404, description = "not_found: no such policy or plan"),
        (status = 409, description = "conflict: the lease of this request_id has ended"),
        (status = 422, description = "fingerprint_mismatch: the request_id was admitted with another cost"),
        (
            status = 429,
            description = "rate_limited: denied, and nothing was taken. If a result is degraded, its shard may have \
                taken the cost and responded too late",
            body = CheckRefusedBody
        ),
        (
            status = 503,
            description = "unavailable: the node or the shard is overloaded, or a policy denies while its shard has no \
                quorum. Nothing was taken",
            body = CheckRefusedBody
        ),
        (status = 504, description = "outcome_unknown: the cost may or may not have been taken"),
    )
)]
pub async fn check(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Response, Problem> {
    let check = parse(&body)?.authorize(&services, &caller)?;
    let verdict = DecidedCheck::new(&services, &check, services.check(check.to_request(deadline)).await)?;
    let (allowed, results) = (verdict.is_allowed(), verdict.results());
    let mut response = match &verdict.refusal {
        None => {
            let json = HeaderValue::from_static("application/json");
            json_response(StatusCode::OK, json, &CheckAnswerBody { allowed, results })
        }
        Some(problem) => {
            problem.response_with_body(&CheckRefusedBody { problem: problem.common_members(), allowed, results })
        }
    };
    verdict.write_headers(response.headers_mut());
    Ok(response)
}

/// A decided check, with everything that is needed to build its response.
pub(super) struct DecidedCheck<'c> {
    items: &'c [CheckItem],
    answer: CheckDecision,
    hints: [FallbackHints; CHECKS_MAX],
    /// The error response if the check is denied, or `None` for a 200.
    pub refusal: Option<Problem>,
    reset_format: ResetFormat,
}

impl<'c> DecidedCheck<'c> {
    /// Records the decision in the statistics. Returns an error if the check produced no decision.
    pub fn new(services: &Services, check: &'c ParsedCheck, checked: CheckResult) -> Result<DecidedCheck<'c>, Problem> {
        let (answer, unavailable) = match checked {
            Ok(answer) => (answer, false),
            Err(CheckError::DeniedUnavailable(answer)) => (answer, true),
            Err(CheckError::Refused(refusal)) => return Err(refusal.into()),
            Err(CheckError::Service(error)) => return Err(error.into()),
        };
        services.record_check(check.mode, &check.items, &answer);
        let refuses = check.mode != CheckMode::Shadow && (!answer.decision.allowed || unavailable);
        let refusal = refuses.then(|| denial_problem(&check.items, &answer, unavailable));
        let hints = array::from_fn(|at| {
            check.items.get(at).map_or_default(|item| services.fallback_hints(&item.policy, &item.key))
        });
        let reset_format = services.frontend.settings.reset_format;
        Ok(DecidedCheck { items: &check.items, answer, hints, refusal, reset_format })
    }

    pub fn is_allowed(&self) -> bool {
        self.answer.decision.allowed
    }

    pub fn results(&self) -> Vec<CheckResultBody<'_>> {
        let results = self.items.iter().zip(&self.answer.decision.results).zip(&self.answer.degraded);
        results
            .zip(self.hints)
            .map(|(((item, result), degraded), hints)| {
                CheckResultBody::new(&item.policy, &item.key, result, *degraded).with_hints(hints)
            })
            .collect()
    }

    pub fn write_headers(&self, headers: &mut HeaderMap) {
        headers::write_rate_limit_headers(
            headers,
            self.items,
            &self.answer.decision.results,
            self.refusal.is_some(),
            self.reset_format,
        );
    }
}
