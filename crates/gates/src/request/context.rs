//! Matches a request to a route of its gate, identifies the caller, and plans and evaluates its limits. Nothing here
//! forwards a request.

use std::{slice, sync::Arc, time::Duration};

use axum::http::{HeaderMap, Method, StatusCode, request::Parts as Head};
use onceward_core::{
    gates::{CostEstimate, HashSecret, KeyPart, LimitSpec, PlanError, RequestPlan, RouteMatch, bounds::LIMITS_MAX},
    limits::{CheckItem, CheckMode, Decision, DenialReason, ItemResult, LimitRefusal, Override, Policy},
    system::Gate,
};
use onceward_http::{
    arriving_bodies::BodyReservation,
    bounds::DEADLINE_MS_MAX,
    client::client_network,
    problem::{Code, Problem},
};
use onceward_services::limits::{denial::denial_problem, headers};
use onceward_shard::{CheckError, CheckRequest, CheckResult, GateTable};
use tokio::time::Instant;
use tracing::warn;

use super::{
    cors,
    fields::{FieldValues, METHOD_FIELD},
    headers::method_overrides,
    parts::{RequestAddresses, RequestParts},
    quotas,
};
use crate::{Gateway, bounds::PREFLIGHTS_RATE};

const GUESS_HINT: &str = "the gate guessed that the API may read another path, method or value in this request, which \
                       \"guesses\": false in the gate turns off";

/// If `is_guessed`, appends a hint to the error that it comes from the gate's guess at how the upstream might parse the
/// request.
pub fn with_parser_guess_hint(is_guessed: bool, problem: Problem) -> Problem {
    if is_guessed { Problem { detail: format!("{}; {GUESS_HINT}", problem.detail), ..problem } } else { problem }
}

pub struct RequestContext<'v> {
    pub gateway: &'v Arc<Gateway>,
    pub gates: &'v GateTable,
    pub gate: &'v Gate,
    pub head: &'v Head,
    pub sender: RequestAddresses,
}

impl onceward_core::gates::ShadowLookup for Gateway {
    fn is_shadow(&self, policy: &str) -> bool {
        self.services.node.is_shadow(policy)
    }
}

impl<'v> RequestContext<'v> {
    pub fn reserve_body(&self) -> BodyReservation<'v> {
        BodyReservation::new(&self.gateway.services.frontend, self.sender.client)
    }

    pub fn match_route(&self) -> Result<RouteMatch<'v, 'v>, Problem> {
        let (method, path) = (self.head.method.as_str(), self.head.uri.path());
        let find = |method| {
            self.gate.spec.match_route(method, path).map_err(|error| Problem::invalid(format!("the path {error}")))
        };
        let matched = match (find(method)?, cors::preflight_method(self.head)) {
            (None, Some(asked)) => find(asked)?,
            (matched, _) => matched,
        };
        let mut matched = matched.ok_or_else(|| {
            Problem::not_found(format!(
                "the gate {:?} has no route for this method and path; a last route with the path /** is for all others",
                self.gate.name.as_str()
            ))
        })?;
        if self.would_call_identify(&matched) {
            return Err(Problem::not_found("this path is only for the gate's own lookups of API keys"));
        }
        matched.shadows = Some(&**self.gateway);
        // Some upstreams obey a method override header and others don't, so both methods are checked. Servers also
        // differ in whether they read `_` as `-`.
        for (name, value) in method_overrides(self.head) {
            let method = Method::from_bytes(&value.as_bytes().to_ascii_uppercase()).ok();
            let method = method.filter(|_| !name.as_str().contains('_'));
            if !method.is_some_and(|method| matched.try_add_method_override(method.as_str())) {
                return Err(Problem::invalid(format!(
                    "{name} names a method that may have another route; send the request with that method"
                )));
            }
        }
        Ok(matched)
    }

    pub fn reads_method_field(&self, matched: &RouteMatch<'_, '_>) -> bool {
        self.head.method == Method::POST && matched.depends_on_method()
    }

    /// Adds the routes of the methods that the request names in its `_method` field.
    pub fn apply_method_field(&self, matched: &mut RouteMatch<'_, '_>, body: &[u8]) -> Result<(), Problem> {
        let body = match self.reads_method_field(matched) {
            true => body,
            false if self.head.method == Method::POST && matched.has_method_in_limit_key() => &[],
            false => return Ok(()),
        };
        let named = FieldValues::find_parameter(self.head, body, METHOD_FIELD);
        if let Some(why) = named.form_ambiguity() {
            return Err(with_parser_guess_hint(true, Problem::invalid(format!("{METHOD_FIELD} can't be read: {why}"))));
        }
        for method in named.values.iter().map(|method| method.trim().to_uppercase()).filter(|method| method != "POST") {
            matched.add_guessed_method(&method);
        }
        Ok(())
    }

    pub fn hash_secret(&self) -> &'v HashSecret {
        &self.gates.head.as_ref().expect("there is a gate").secret
    }

    /// Identifies the caller, and builds the limit checks for the matched route. `body` is empty if the route doesn't
    /// read it.
    pub async fn plan_checks(&self, matched: &RouteMatch<'v, '_>, body: &[u8]) -> Result<RequestPlan<'v>, Problem> {
        let planned = self.plan_checks_with_refresh(matched, body, false).await;
        if planned.as_ref().is_err_and(|problem| problem.code == Code::Unauthorized) {
            self.count_caller("unknown");
        }
        planned
    }

    fn count_caller(&self, outcome: &'static str) {
        self.gateway.services.frontend.metrics.record_gate_caller(self.gate.name.as_str(), outcome);
    }

    /// Records the shadow limits that the plan left out because their keys couldn't be read.
    pub fn record_skipped_shadow_limits(&self, plan: &RequestPlan<'_>) {
        for limit in &plan.unread_shadows {
            self.gateway.services.frontend.metrics.record_shadow_check(limit.policy.as_str(), "failed");
            self.record_unreadable_shadow_key(limit);
        }
    }

    /// Lists this request among those that a shadow limit would have denied. Its key couldn't be read, so the key
    /// template and the client's address are shown instead.
    pub fn record_unreadable_shadow_key(&self, shadow: &LimitSpec) {
        let key = format!("{} from {}", shadow.key, client_network(self.sender.client));
        self.gateway.services.record_shadow_error_as_denial(
            &CheckItem::new(shadow.policy.as_str(), key, shadow.cost),
            DenialReason::Unreadable,
        );
    }

    /// Plans again with a fresh `identify` call after a denial by a quota or for lack of a plan, because the customer
    /// may have just upgraded. Returns the new plan if its checks differ.
    pub async fn replan_after_denial(
        &self,
        refusal: &Problem,
        (matched, body): (&RouteMatch<'v, '_>, &[u8]),
        refused: &RequestPlan<'_>,
    ) -> Result<Option<RequestPlan<'v>>, Problem> {
        let lasts =
            [DenialReason::Quota, DenialReason::NoPlan].iter().any(|reason| refusal.reason == Some(reason.as_str()));
        if !lasts || self.gate.spec.options.identify.is_none() {
            return Ok(None);
        }
        Ok(Some(self.plan_checks_with_refresh(matched, body, true).await?).filter(|plan| plan.checks != refused.checks))
    }

    async fn plan_checks_with_refresh(
        &self,
        matched: &RouteMatch<'v, '_>,
        body: &[u8],
        is_refused: bool,
    ) -> Result<RequestPlan<'v>, Problem> {
        let is_preflight = cors::preflight_method(self.head).is_some();
        if is_preflight && !matched.route.accepts_method(self.head.method.as_str()) {
            return Ok(self.plan_preflight());
        }
        let mut parts = RequestParts::new(self.head, self.sender, body);
        self.authenticate(matched, &mut parts, is_refused).await?;
        let plan = |matched: &RouteMatch<'v, '_>| {
            matched.plan_checks(&parts, self.hash_secret(), |check| self.gateway.services.may_be_quota(&check.policy))
        };
        let problem = match plan(matched) {
            Ok(mut plan) => {
                if !is_refused && (plan.account.is_some() || parts.claims.is_some()) {
                    self.count_caller("known");
                }
                self.require_client_address(matched, &plan)?;
                self.gateway.services.unmark_other_addresses(&mut plan.checks);
                if let Some(early_fields) = &matched.early_fields {
                    Box::pin(self.fit_late_estimates(early_fields, &mut plan)).await;
                }
                return if plan.unbilled.is_empty() { Ok(plan) } else { Box::pin(self.reject_if_blocked(plan)).await };
            }
            Err(PlanError::NoAccount) if is_preflight => return Ok(self.plan_preflight()),
            Err(PlanError::NoAccount) => Problem::new(
                Code::Unauthorized,
                "the request doesn't say who calls, or its credentials are wrong or expired",
            ),
            Err(PlanError::Account(error)) => Problem::invalid(format!("the account {error}")),
            Err(PlanError::Twice(part)) => Problem::invalid(format!("the request has {part} more than once")),
            Err(PlanError::Unreadable(part, why)) => Problem::invalid(format!("{part} can't be read: {why}")),
            Err(PlanError::Missing(part @ KeyPart::Claim(_))) => {
                Problem::new(Code::Forbidden, format!("the credentials lack {part}, by which this route is billed"))
            }
            Err(PlanError::Missing(part)) => {
                Problem::invalid(format!("the request lacks {part}, by which this route is billed"))
            }
            Err(PlanError::TooManyReadings) => Problem::invalid(format!(
                "the request may mean more than {LIMITS_MAX} limits; write its path plainly, and each field once"
            )),
        };
        Err(with_parser_guess_hint(plan(&matched.without_guesses()).is_ok(), problem))
    }

    /// Fails if an enforced limit counts by the client's address, and that is probably a proxy's. One client could
    /// otherwise use up the limit of all.
    fn require_client_address(&self, matched: &RouteMatch<'_, '_>, plan: &RequestPlan<'_>) -> Result<(), Problem> {
        let doubted = plan.limits.iter().enumerate().filter(|_| self.sender.doubt.is_some());
        for (at, limit) in doubted.filter(|(_, limit)| !matched.is_shadow(limit)) {
            if limit.key.uses_part(&KeyPart::Client) || plan.missing.iter().any(|(index, _)| *index == at) {
                self.sender.require_known_client()?;
            }
        }
        Ok(())
    }

    /// Replaces each maximum that stands for a late estimate by the limit's `cost`, if it would take more than half of
    /// what the key has left. The guess would otherwise refuse this request, or the key's others while it runs.
    async fn fit_late_estimates(&self, early_fields: &[(String, String)], plan: &mut RequestPlan<'_>) {
        for (check, limit) in plan.checks.iter_mut().zip(&plan.limits) {
            let is_late =
                |estimate: &&CostEstimate| check.cost == estimate.max && estimate.in_fields(early_fields).is_none();
            let Some(estimate) = limit.options.estimate_from_body().filter(is_late) else { continue };
            let peeked =
                check_limits(self.gateway, CheckMode::Peek, &[CheckItem { cost: 0, ..check.clone() }], None).await;
            if peeked.iter().flat_map(|answer| &answer.decision.results).any(|it| it.remaining / 2 < estimate.max) {
                check.cost = check.cost.min(limit.cost);
            }
        }
    }

    /// Rejects the request if the key of any check that the plan doesn't charge is blocked.
    async fn reject_if_blocked(&self, plan: RequestPlan<'v>) -> Result<RequestPlan<'v>, Problem> {
        for check in &plan.unbilled {
            if self.is_blocked(check).await {
                // A default result, which has no limit, represents a blocked key.
                let answer = Decision { allowed: false, results: vec![ItemResult::default()] }.into();
                return Err(with_parser_guess_hint(true, denial_problem(slice::from_ref(check), &answer, false)));
            }
        }
        Ok(plan)
    }

    /// Returns whether the key is denied by an override or by its assigned plan, which only its shard knows. A key
    /// without a plan doesn't count as blocked.
    async fn is_blocked(&self, check: &CheckItem) -> bool {
        let Some(policy) = self.gateway.services.node.cached_policy(&check.policy) else { return false };
        let denies = |given: &Override| *given == Override::Deny;
        match policy.spec.overrides.get(&check.key) {
            Some(own) => denies(own),
            None if policy.spec.plans.values().any(denies) => {
                let peeked =
                    check_limits(self.gateway, CheckMode::Peek, &[CheckItem { cost: 0, ..check.clone() }], None).await;
                let mut results = peeked.iter().flat_map(|answer| &answer.decision.results);
                results.any(|it| it.reason() == Some(DenialReason::NoPlan) && it.usage_or_derived().plan.is_some())
            }
            None => false,
        }
    }

    /// Returns the plan for a CORS preflight. Browsers send no credentials with one, so it has its own limit per client
    /// address.
    pub fn plan_preflight(&self) -> RequestPlan<'v> {
        let policy = Policy::implicit_name_for_rate(PREFLIGHTS_RATE.parse().expect("a rate"));
        let key = format!("preflight:{}:{}", self.gate.name, client_network(self.sender.client));
        RequestPlan { checks: vec![CheckItem::new(policy, key, 1)], ..RequestPlan::default() }
    }

    /// Checks limits without leases, for callers like a forward-auth proxy that never report the end of a request. The
    /// rate limit headers are written to `limit_headers`, whether or not the request is allowed.
    pub async fn check_without_leases(
        &self,
        plan: &RequestPlan<'_>,
        limit_headers: &mut HeaderMap,
    ) -> Result<(), Problem> {
        if plan.checks.is_empty() {
            return Ok(());
        }
        match quotas::check_at_final_cost(self.gateway, &plan.checks).await {
            Err(CheckError::Refused(LimitRefusal::NeedsLease { policy })) => Err(Problem::invalid(format!(
                "the policy {policy:?} counts slots, which a proxy can't free: its requests must pass through the gate"
            ))),
            checked => self.apply_decision(CheckMode::Enforce, plan, checked, limit_headers),
        }
    }

    /// Converts the result of a check to `Ok` or to the error for the client. The rate limit headers are written to
    /// `limit_headers` in both cases.
    pub fn apply_decision(
        &self,
        mode: CheckMode,
        plan: &RequestPlan<'_>,
        checked: CheckResult,
        limit_headers: &mut HeaderMap,
    ) -> Result<(), Problem> {
        let items = &plan.checks;
        let (answer, unavailable) = match checked {
            Ok(answer) => (answer, false),
            Err(CheckError::DeniedUnavailable(answer)) => (answer, true),
            Err(CheckError::Refused(refusal)) => {
                let problem = Problem::from(refusal);
                warn!(gate = %self.gate.name, detail = problem.detail, "a limit of a gate can't be checked");
                let detail =
                    "not applied: this gate has a limit that can't be checked; its owner finds the reason in the log";
                return Err(Problem::new(Code::Unavailable, detail));
            }
            Err(CheckError::Service(error)) => return Err(error.into()),
        };
        self.gateway.services.record_check(mode, items, &answer);
        limit_headers.reserve(5);
        let refuses = !answer.decision.allowed || unavailable;
        headers::write_rate_limit_headers(
            limit_headers,
            items,
            &answer.decision.results,
            refuses,
            self.gateway.services.frontend.settings.reset_format,
        );
        if !refuses {
            return Ok(());
        }
        let is_guessed = |(at, result): (usize, &ItemResult)| result.allowed || plan.guessed.contains(&at);
        let is_guessed = !unavailable && answer.decision.results.iter().enumerate().all(is_guessed);
        Err(with_parser_guess_hint(is_guessed, denial_problem(items, &answer, unavailable)))
    }
}

pub async fn check_limits(
    gateway: &Gateway,
    mode: CheckMode,
    items: &[CheckItem],
    request_id: Option<&str>,
) -> CheckResult {
    let deadline = Instant::now() + Duration::from_millis(DEADLINE_MS_MAX);
    gateway.services.check(CheckRequest { mode, items, request_id, deadline }).await
}

/// Returns the request's host name in lower case, without a port or a trailing dot.
pub fn host_of(head: &Head) -> String {
    let host = head.headers.get(axum::http::header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

pub fn gate_of<'g>(gates: &'g GateTable, head: &Head) -> Result<&'g Gate, Problem> {
    let name = host_of(head);
    let gate = gates.for_host(&name).map(AsRef::as_ref);
    gate.ok_or_else(|| {
        Problem::not_found(format!("no gate has the host {name:?}")).with_status(StatusCode::MISDIRECTED_REQUEST)
    })
}
