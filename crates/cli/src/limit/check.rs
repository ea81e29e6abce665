//! `onceward limit check` and `peek`, and `extend` and `settle` for the leases of a check.

use std::process::ExitCode;

use clap::Args;
use onceward_duration::format_duration;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{BucketArgs, is_inline_rate, key_warnings};
use crate::{
    EXIT_NO,
    client::{ApiRequest, ApiResponse},
    error::CliError,
    escape,
    output::{OutputFormat, ReadOptions},
    policy,
    target::ClusterOptions,
    times::bounded_duration_parser,
};

/// The limits of one key that a call is about.
#[derive(Args)]
struct LimitSelection {
    #[command(flatten)]
    bucket: BucketArgs,
    /// Another policy for the same key, optionally with a cost: slots, or tokens=4000. Can be repeated.
    #[arg(long, value_name = "POLICY[=COST]", value_parser = parse_policy_and_cost)]
    and: Vec<(String, Option<u64>)>,
}

#[derive(Args)]
pub struct CheckArgs {
    #[command(flatten)]
    limits: LimitSelection,
    /// How many tokens to take from the bucket.
    #[arg(long, value_name = "N", default_value_t = 1)]
    cost: u64,
    /// Counts under this plan, instead of the assigned one.
    #[arg(long, value_name = "NAME")]
    plan: Option<String>,
    /// Reserves the costs and holds slots for this long: 60s, 15min, 2h.
    #[arg(long, value_name = "DURATION", value_parser = bounded_duration_parser("100ms", "24h"), requires = "request_id")]
    lease: Option<u64>,
    /// Your id for this check. A retry takes nothing more, and `extend` and `settle` find the lease by it.
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
pub struct PeekArgs {
    #[command(flatten)]
    limits: LimitSelection,
    /// Uses this plan, instead of the assigned one.
    #[arg(long, value_name = "NAME")]
    plan: Option<String>,
    #[command(flatten)]
    reading: ReadOptions,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
pub struct ExtendArgs {
    #[command(flatten)]
    limits: LimitSelection,
    /// The id of the check.
    #[arg(long, value_name = "ID")]
    request_id: String,
    /// How long the lease lasts from now: 60s, 15min, 2h.
    #[arg(long, value_name = "DURATION", value_parser = bounded_duration_parser("100ms", "24h"))]
    lease: u64,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
pub struct SettleArgs {
    #[command(flatten)]
    limits: LimitSelection,
    /// The id of the check.
    #[arg(long, value_name = "ID")]
    request_id: String,
    /// The actual cost. Default: the estimate.
    #[arg(long, value_name = "N")]
    cost: Option<u64>,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct CheckResponse {
    results: Vec<CheckResult>,
}

#[derive(Deserialize)]
struct CheckResult {
    allowed: bool,
    limit: u64,
    remaining: u64,
    retry_after_ms: Option<u64>,
    reset_after_ms: u64,
    /// The fallback that decided the check, if the shard was unavailable.
    degraded: Option<String>,
    plan: Option<String>,
    billing: Option<serde::de::IgnoredAny>,
    #[serde(default)]
    reserved: u64,
    #[serde(default)]
    debt: u64,
    /// The current period, which only a quota has.
    period: Option<Value>,
    denied_by: Option<String>,
    reason: Option<String>,
    would_refuse: Option<bool>,
}

fn parse_policy_and_cost(text: &str) -> Result<(String, Option<u64>), String> {
    let Some((policy, cost)) = text.split_once('=') else { return Ok((text.to_owned(), None)) };
    let cost = cost.parse().map_err(|_| format!("the cost {cost:?} must be a whole number"))?;
    Ok((policy.to_owned(), Some(cost)))
}

/// Removes the null fields from a JSON object. The API wants optional fields to be omitted, and not null.
fn without_nulls(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

pub async fn check(args: CheckArgs) -> Result<ExitCode, CliError> {
    let CheckArgs { limits, cost, plan, lease, request_id, format, target } = args;
    let checks = limits.to_request_items(Some(cost), plan.as_deref());
    let check = without_nulls(json!({ "checks": checks, "lease_ms": lease, "request_id": request_id }));
    let client = target.client()?;
    key_warnings::show_if_ipv6_key(&client, &limits.bucket.policy, &limits.bucket.key).await;
    let response = client.send(&ApiRequest::post(&["v1", "limits", "check"], check)).await?;
    let (text, code) = limits.render_check(&response, plan.is_some())?;
    format.print(&response, &text)?;
    Ok(code)
}

pub async fn peek(PeekArgs { limits, plan, reading, target }: PeekArgs) -> Result<ExitCode, CliError> {
    let check = json!({ "mode": "peek", "checks": limits.to_request_items(Some(1), plan.as_deref()) });
    let request = ApiRequest::post(&["v1", "limits", "check"], check);
    let client = target.client()?;
    key_warnings::show_if_ipv6_key(&client, &limits.bucket.policy, &limits.bucket.key).await;
    reading.fetch_and_print(&client, request, |response| limits.render_check(response, plan.is_some())).await
}

pub async fn extend(
    ExtendArgs { limits, request_id, lease, format, target }: ExtendArgs,
) -> Result<ExitCode, CliError> {
    let body = json!({ "request_id": request_id, "lease_ms": lease, "checks": limits.to_request_items(None, None) });
    let response =
        target.client()?.send(&ApiRequest::post(&["v1", "limits", "extend"], body)).await?.error_for_status()?;
    let CheckResponse { results } = response.parse()?;
    format.print(
        &response,
        &limits.format_results(&results, |result| format!("extended: {}", result.format_remaining())),
    )?;
    Ok(ExitCode::SUCCESS)
}

pub async fn settle(SettleArgs { limits, request_id, cost, format, target }: SettleArgs) -> Result<ExitCode, CliError> {
    let body = json!({ "request_id": request_id, "checks": limits.to_request_items(cost, None) });
    let response =
        target.client()?.send(&ApiRequest::post(&["v1", "limits", "settle"], body)).await?.error_for_status()?;
    let CheckResponse { results } = response.parse()?;
    format.print(
        &response,
        &limits.format_results(&results, |result| format!("settled: {}", result.format_remaining())),
    )?;
    Ok(ExitCode::SUCCESS)
}

impl LimitSelection {
    /// Returns each policy with its cost. `cost` applies to the first one.
    fn policies_with_costs(&self, cost: Option<u64>) -> impl Iterator<Item = (&String, Option<u64>)> {
        [(&self.bucket.policy, cost)].into_iter().chain(self.and.iter().map(|(policy, cost)| (policy, *cost)))
    }

    fn to_request_items(&self, cost: Option<u64>, plan: Option<&str>) -> Vec<Value> {
        let item = |(policy, cost): (&String, Option<u64>)| {
            let field = if is_inline_rate(policy) { "rate" } else { "policy" };
            without_nulls(json!({ field: policy, "key": self.bucket.key, "cost": cost, "plan": plan }))
        };
        self.policies_with_costs(cost).map(item).collect()
    }

    /// Formats one line for each result. If there are several, each line begins with its policy.
    fn format_results(&self, results: &[CheckResult], text: impl Fn(&CheckResult) -> String) -> String {
        let line = |((policy, _), result)| match self.and.is_empty() {
            true => text(result),
            false => format!("{policy}: {}", text(result)),
        };
        self.policies_with_costs(None)
            .zip(results)
            .map(line)
            .map(|line| escape::escape_single_line(&line))
            .collect::<Vec<_>>()
            .join("\n")
    }

    fn render_check(&self, response: &ApiResponse, has_plan: bool) -> Result<(String, ExitCode), CliError> {
        // A denied check (429) has a normal response body.
        if !response.is_success() && response.status != 429 {
            // With a plan or several policies, a 404 may not be about this policy, so the advice could mislead.
            let is_plain = self.and.is_empty() && !has_plan;
            let failure = response.to_error();
            return Err(if is_plain {
                failure.with_advice_for_code("not_found", policy::not_found_advice(&self.bucket.policy))
            } else {
                failure
            });
        }
        let CheckResponse { results } = response.parse()?;
        let policy = if self.and.is_empty() { format!("the policy {}", self.bucket.policy) } else { "it".to_owned() };
        let mut text = self.format_results(&results, |result| result.format_decision(&policy, &self.bucket.key));
        if results.iter().all(|result| result.allowed) {
            return Ok((text, ExitCode::SUCCESS));
        }
        if !self.and.is_empty() {
            text.push_str("\nThe check is refused, and takes nothing from any of them.");
        }
        Ok((text, ExitCode::from(EXIT_NO)))
    }
}

impl CheckResult {
    fn format_remaining(&self) -> String {
        let mut text = format!("{} of {} left", self.remaining, self.limit);
        if let Some(plan) = &self.plan {
            text.push_str(&format!(" on the plan {plan}"));
        }
        for (amount, what) in [(self.reserved, "reserved"), (self.debt, "in debt")] {
            if amount > 0 {
                text.push_str(&format!(", {amount} {what}"));
            }
        }
        text
    }

    fn format_decision(&self, policy: &str, key: &str) -> String {
        let (left, reset) = (self.format_remaining(), format_duration(self.reset_after_ms));
        let mut text = match (self.allowed, self.retry_after_ms) {
            (true, _) if self.would_refuse == Some(true) => format!("allowed, but this shadow would refuse: {left}"),
            (false, Some(ms)) if self.reason.as_deref() == Some("banned") => {
                format!("refused: {key} is banned, and allowed again in {}", format_duration(ms))
            }
            (true, _) if self.reset_after_ms == 0 => format!("allowed: {left}"),
            (true, _) if self.period.is_some() => format!("allowed: {left}, renewed in {reset}"),
            (true, _) => format!("allowed: {left}, full again in {reset}"),
            (false, Some(ms)) if self.denied_by.as_deref() == Some("reservations") => {
                format!("refused: {left}, and leases are in the way; try again in {}", format_duration(ms))
            }
            (false, Some(ms)) => format!("refused: {left}, allowed again in {}", format_duration(ms)),
            (false, None) if self.billing.is_some() => format!("refused: {left}, and the cost needs more credits"),
            (false, None) if self.limit > 0 => format!("refused: {left}, and the cost is above the limit"),
            (false, None) => format!("refused: {policy} blocks {key}"),
        };
        if let Some(how) = &self.degraded {
            text.push_str(&format!(" (the shard is unavailable, so on_unavailable decided: {how})"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(status: u16, result: serde_json::Value) -> (String, ExitCode) {
        let bucket = BucketArgs { policy: "api".to_owned(), key: "alice".to_owned() };
        LimitSelection { bucket, and: Vec::new() }
            .render_check(&ApiResponse { status, etag: None, text: json!({ "results": [result] }).to_string() }, false)
            .unwrap()
    }

    #[test]
    fn denied_check_shows_the_retry_time_and_exits_with_status_1() {
        let result = json!({ "allowed": true, "limit": 2, "remaining": 1, "retry_after_ms": 0, "reset_after_ms": 6_000,
            "degraded": null });
        assert_eq!(shown(200, result), ("allowed: 1 of 2 left, full again in 6 seconds".to_owned(), ExitCode::SUCCESS));
        let result = json!({ "allowed": false, "limit": 2, "remaining": 0, "retry_after_ms": 5_001,
            "reset_after_ms": 9_000, "degraded": null });
        let refused = ExitCode::from(EXIT_NO);
        assert_eq!(shown(429, result), ("refused: 0 of 2 left, allowed again in 6 seconds".to_owned(), refused));
        let result = json!({ "allowed": false, "limit": 0, "remaining": 0, "retry_after_ms": null,
            "reset_after_ms": 0, "degraded": null });
        assert_eq!(shown(429, result), ("refused: the policy api blocks alice".to_owned(), refused));
    }
}
