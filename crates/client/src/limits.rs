//! Rate limits: one check of one or more buckets, and the calls that extend and settle its lease.

use std::time::Duration;

use reqwest::header::HeaderMap;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Answer, Error, Onceward, calls::ApiCall, charges::Charges, transport::CHECK};

const EXTEND: &str = "/v1/limits/extend";
pub(crate) const SETTLE: &str = "/v1/limits/settle";
pub(crate) const REFUND: &str = "/v1/limits/refund";

/// A bucket, and the tokens to take from it.
#[derive(Debug, Clone, Copy)]
pub struct Limit<'a> {
    pub(crate) policy: &'a str,
    pub(crate) key: &'a str,
    pub(crate) cost: Option<u64>,
    pub(crate) plan: Option<&'a str>,
    pub(crate) reserve: bool,
    /// Whether the key is an address behind a scope, which a node can't tell from a customer.
    pub(crate) anonymous: bool,
}

/// The result of a check. With several limits, the numbers describe the one that denies for the longest time, or else
/// the one with the smallest share left. They describe a shadow policy only if there is no other limit.
#[derive(Debug, Clone)]
pub struct Decision {
    pub allowed: bool,
    /// Tokens that are left.
    pub remaining: u64,
    /// The time until the request would pass. `None` if it never does.
    pub retry_after: Option<Duration>,
    /// The rate-limit headers to pass on to your caller: `Retry-After` and those that begin with `RateLimit`.
    pub headers: HeaderMap,
    /// The capacity of the bucket, in tokens.
    pub limit: u64,
    /// The time until the bucket is full again.
    pub reset_after: Duration,
    /// The result of each limit, in the order of the check.
    pub results: Vec<LimitResult>,
}

impl Decision {
    /// Sums up the results of a check. Returns `None` if there are none.
    pub(crate) fn new(results: Vec<LimitResult>, headers: HeaderMap) -> Option<Decision> {
        let share = |result: &&LimitResult| result.remaining as f64 / result.limit.max(1) as f64;
        let denied = results.iter().filter(|result| !result.allowed);
        let reported = denied.max_by_key(|result| result.retry_after.unwrap_or(Duration::MAX));
        let nearer = |one: &_, other: &_| share(one).total_cmp(&share(other));
        let reported = reported.or_else(|| results.iter().filter(|result| !result.shadow).min_by(nearer));
        let reported = reported.or_else(|| results.iter().min_by(nearer))?;
        let &LimitResult { allowed, limit, remaining, retry_after, reset_after, .. } = reported;
        Some(Decision { allowed, remaining, retry_after, headers, limit, reset_after, results })
    }

    /// Returns whether a shadow policy would have denied the request. It is `None` if the check has no shadow policy,
    /// or if its result came too late.
    pub fn would_refuse(&self) -> Option<bool> {
        self.results.iter().filter_map(|result| result.would_refuse).max()
    }
}

/// The result for one limit of a check.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "ResultBody")]
#[non_exhaustive]
pub struct LimitResult {
    pub allowed: bool,
    pub limit: u64,
    pub remaining: u64,
    pub retry_after: Option<Duration>,
    pub reset_after: Duration,
    /// How `on_unavailable` decided, if the shard was unavailable: `local`, `allowed` or `denied`. It is also
    /// `local` if no node has responded, and a layer has counted by itself.
    pub degraded: Option<String>,
    /// The plan that the key was counted under. It is `None` for the default.
    pub plan: Option<String>,
    /// The units that are spent and still count, or the slots in use. For a plain rate, this, `reserved` and `debt` are
    /// `None`.
    pub used: Option<u64>,
    /// The units reserved by checks that are not settled yet.
    pub reserved: Option<u64>,
    /// The units used beyond the limit, which must be paid off before the next admission.
    pub debt: Option<u64>,
    /// The current period, if the policy is a quota.
    pub period: Option<Period>,
    /// The cause of a denial: `reservations` if the cost would fit once they are released, and otherwise `usage`.
    pub denied_by: Option<String>,
    /// The reason if the limit denies: `rate`, `quota`, `slots`, `no_plan` or `banned`.
    pub reason: Option<String>,
    /// Whether the policy is in shadow mode, in which it counts but allows everything.
    pub shadow: bool,
    /// Whether a shadow policy would have denied the request. It is `None` for other policies, or if the result came
    /// too late.
    pub would_refuse: Option<bool>,
    /// In a check, `deny` if the policy fails closed, and `allow` if it fails open without counting.
    pub on_unavailable: Option<String>,
    /// In a check, whether the key has an override, so that its limit is not that of other keys.
    pub overridden: bool,
}

#[cfg(feature = "axum")]
impl LimitResult {
    /// Creates the result of a limit that this process has checked by itself, and that allows the request.
    pub(crate) fn local(limit: u64, remaining: u64) -> LimitResult {
        let (retry_after_ms, degraded) = (Some(0), Some("local".to_owned()));
        ResultBody { allowed: true, limit, remaining, retry_after_ms, degraded, ..ResultBody::default() }.into()
    }

    /// Turns the result into a denial. Like a node, it rounds the wait up to whole milliseconds.
    pub(crate) fn denied(self, reason: &str, wait: Option<Duration>) -> LimitResult {
        let retry_after = wait.map(|wait| Duration::from_millis(wait.as_nanos().div_ceil(1_000_000) as u64));
        LimitResult { allowed: false, reason: Some(reason.to_owned()), retry_after, ..self }
    }
}

/// The current period of a quota, as RFC 3339 instants.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Period {
    pub start: String,
    pub end: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ResultBody {
    allowed: bool,
    limit: u64,
    remaining: u64,
    retry_after_ms: Option<u64>,
    reset_after_ms: u64,
    degraded: Option<String>,
    plan: Option<String>,
    used: Option<u64>,
    reserved: Option<u64>,
    debt: Option<u64>,
    period: Option<Period>,
    denied_by: Option<String>,
    reason: Option<String>,
    shadow: bool,
    would_refuse: Option<bool>,
    on_unavailable: Option<String>,
    overridden: bool,
}

impl From<ResultBody> for LimitResult {
    fn from(body: ResultBody) -> LimitResult {
        LimitResult {
            allowed: body.allowed,
            limit: body.limit,
            remaining: body.remaining,
            retry_after: body.retry_after_ms.map(Duration::from_millis),
            reset_after: Duration::from_millis(body.reset_after_ms),
            degraded: body.degraded,
            plan: body.plan,
            used: body.used,
            reserved: body.reserved,
            debt: body.debt,
            period: body.period,
            denied_by: body.denied_by,
            reason: body.reason,
            shadow: body.shadow,
            would_refuse: body.would_refuse,
            on_unavailable: body.on_unavailable,
            overridden: body.overridden,
        }
    }
}

impl<'a> Limit<'a> {
    /// Creates a limit that costs one token in a check, or its estimate in a settlement. `policy` is the name of a
    /// stored policy, or a rate like `100/min`.
    pub fn new(policy: &'a str, key: &'a str) -> Limit<'a> {
        Limit { policy, key, cost: None, plan: None, reserve: true, anonymous: false }
    }

    pub fn cost(self, cost: u64) -> Limit<'a> {
        Limit { cost: Some(cost), ..self }
    }

    /// Counts the key under this plan of the policy, instead of the assigned one.
    pub fn plan(self, plan: impl Into<Option<&'a str>>) -> Limit<'a> {
        Limit { plan: plan.into(), ..self }
    }

    /// Sets whether the cost is a reservation. With `false`, it is charged for good even though the check has a lease.
    pub fn reserve(self, reserve: bool) -> Limit<'a> {
        Limit { reserve, ..self }
    }

    fn routing_key(&self) -> String {
        format!("{}\n{}", self.policy, self.key)
    }

    pub(crate) fn bucket_json(&self) -> Value {
        let field = if is_inline_rate(self.policy) { "rate" } else { "policy" };
        json!({ field: self.policy, "key": self.key })
    }
}

/// Returns whether `name` is an inline rate like `100/min`. A policy name never has a slash or a space.
pub(crate) fn is_inline_rate(name: &str) -> bool {
    name.contains(|letter: char| letter == '/' || letter.is_whitespace())
}

/// Returns the routing key and the body of a check.
pub(crate) fn check_body(limits: &[Limit<'_>], request_id: Option<&str>, lease: Option<Duration>) -> (String, Value) {
    let item = |limit: &Limit<'_>| {
        let item = with_optional_field(limit.bucket_json(), "cost", limit.cost.or(Some(1)));
        let item = with_optional_field(item, "anonymous", limit.anonymous.then_some(true));
        with_optional_field(
            with_optional_field(item, "plan", limit.plan),
            "reserve",
            (lease.is_some() && !limit.reserve).then_some(false),
        )
    };
    routing_key_and_body(limits, limits.iter().map(item).collect(), request_id, lease)
}

/// Returns the routing key and the body of a call that extends a lease by `extension`, or settles it if that is `None`.
pub(crate) fn lease_body(limits: &[Limit<'_>], request_id: &str, extension: Option<Duration>) -> (String, Value) {
    let item = |limit: &Limit<'_>| {
        with_optional_field(limit.bucket_json(), "cost", limit.cost.filter(|_| extension.is_none()))
    };
    routing_key_and_body(
        limits,
        limits.iter().filter(|limit| limit.reserve).map(item).collect(),
        Some(request_id),
        extension,
    )
}

/// Returns the routing key and the body of a call that refunds a limit's cost.
pub(crate) fn refund_body(limit: Limit<'_>, request_id: &str) -> (String, Value) {
    let body = with_optional_field(limit.bucket_json(), "cost", limit.cost);
    (limit.routing_key(), with_optional_field(body, "request_id", Some(request_id)))
}

fn routing_key_and_body(
    limits: &[Limit<'_>],
    checks: Value,
    request_id: Option<&str>,
    lease: Option<Duration>,
) -> (String, Value) {
    let lease_ms = lease.map(|lease| u64::try_from(lease.as_millis()).unwrap_or(u64::MAX));
    let body = with_optional_field(
        with_optional_field(json!({ "checks": checks }), "request_id", request_id),
        "lease_ms",
        lease_ms,
    );
    (limits.first().map(Limit::routing_key).unwrap_or_default(), body)
}

fn with_optional_field(mut object: Value, name: &str, value: Option<impl Into<Value>>) -> Value {
    if let Some(value) = value {
        object[name] = value.into();
    }
    object
}

impl Onceward {
    /// Checks whether a request may pass, and takes one token if it may. `policy` is the name of a stored policy, or a
    /// rate like `100/min`. If a response is lost, a quota is still charged once, while a rate may count twice. If the
    /// check fails or is dropped, its quotas are refunded in the background.
    pub async fn check(&self, policy: &str, key: &str) -> Result<Decision, Error> {
        self.check_all(&[Limit::new(policy, key)], None).await
    }

    /// Like [`Onceward::check`], for a request that has its own id. Checks with the same id are counted once. Such a
    /// check always waits for the log, and is never answered from the leader's memory.
    pub async fn check_request(&self, policy: &str, key: &str, request_id: &str) -> Result<Decision, Error> {
        self.check_all(&[Limit::new(policy, key)], Some(request_id)).await
    }

    /// Takes tokens from up to 16 limits atomically: from all of them, or from none.
    pub async fn check_all(&self, limits: &[Limit<'_>], request_id: Option<&str>) -> Result<Decision, Error> {
        let (routing_key, mut body) = check_body(limits, request_id, None);
        if request_id.is_some() {
            return self.check_with_own_id(limits, (routing_key, body)).await;
        }
        let mut charges = Charges::new(self, limits, None, &mut body);
        let decision =
            self.check_with_charges(limits, &ApiCall::post(&routing_key, CHECK, &body), &mut charges).await?;
        if decision.allowed {
            charges.keep();
        }
        Ok(decision)
    }

    /// Like [`Onceward::check_all`], but takes reservations and slots under a lease, which you extend and settle
    /// yourself. [`Onceward::reserve`] does that for you.
    pub async fn check_with_lease(
        &self,
        limits: &[Limit<'_>],
        request_id: &str,
        lease: Duration,
    ) -> Result<Decision, Error> {
        self.check_with_own_id(limits, check_body(limits, Some(request_id), Some(lease))).await
    }

    /// Extends the reservations and slots of a check, so that they last for `lease` from now.
    pub async fn extend_lease(
        &self,
        limits: &[Limit<'_>],
        request_id: &str,
        lease: Duration,
    ) -> Result<Decision, Error> {
        self.request_decision(EXTEND, lease_body(limits, request_id, Some(lease))).await
    }

    /// Frees the slots of a check, and replaces its estimates with the costs in `limits`.
    pub async fn settle_lease(&self, limits: &[Limit<'_>], request_id: &str) -> Result<Decision, Error> {
        self.request_decision(SETTLE, lease_body(limits, request_id, None)).await
    }

    /// Sends a check whose id the caller knows. Nothing is given back after a failure, because the caller may retry it.
    async fn check_with_own_id(&self, limits: &[Limit<'_>], check: (String, Value)) -> Result<Decision, Error> {
        self.request_decision(CHECK, check).await.inspect(|decision| self.known_policies.record(limits, decision))
    }

    pub(crate) async fn check_with_charges(
        &self,
        limits: &[Limit<'_>],
        check: &ApiCall<'_>,
        charges: &mut Charges,
    ) -> Result<Decision, Error> {
        let answer = self.call(check).await;
        let decision = charges.record(limits, check, answer.as_ref().ok());
        let answer = answer?;
        decision.ok_or_else(|| answer.to_error())
    }

    async fn request_decision(&self, path: &str, (routing_key, body): (String, Value)) -> Result<Decision, Error> {
        let answer = self.call(&ApiCall::post(&routing_key, path, &body)).await?;
        answer.parse_decision().ok_or_else(|| answer.to_error())
    }
}

impl Answer {
    /// Parses the response to a check. Returns `None` if it contains no decision.
    pub(crate) fn parse_decision(&self) -> Option<Decision> {
        #[derive(Deserialize)]
        struct CheckResponse {
            results: Vec<LimitResult>,
        }
        let CheckResponse { results } = self.parse().ok()?;
        let about_limits = |name: &str| name == "retry-after" || name.starts_with("ratelimit");
        let headers = self.headers.iter().filter(|(name, _)| about_limits(name.as_str()));
        Decision::new(results, headers.map(|(name, value)| (name.clone(), value.clone())).collect())
    }
}
