//! `onceward limit usage`: shows how much of its limits a key has used.

use std::{collections::BTreeSet, process::ExitCode};

use clap::Args;
use onceward_duration::format_duration;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{key_warnings, policy_path_segment};
use crate::{
    client::{ApiRequest, Client},
    error::CliError,
    output::{ReadOptions, format_table, format_warnings},
    policy,
    target::ClusterOptions,
};

/// The `remaining` value that a node reports for a quota with unlimited overage.
const UNLIMITED: u64 = 1_000_000_000_000;

#[derive(Args)]
pub struct UsageArgs {
    key: String,
    /// Shows only this policy. Can be repeated. Default: all policies.
    #[arg(long = "policy", value_name = "NAME")]
    policies: Vec<String>,
    /// Shows the usage under this plan, instead of the assigned one.
    #[arg(long, value_name = "NAME")]
    plan: Option<String>,
    #[command(flatten)]
    reading: ReadOptions,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct PolicyUsage {
    policy: String,
    plan: Option<String>,
    exempt: bool,
    limit: u64,
    used: u64,
    remaining: u64,
    reserved: u64,
    debt: u64,
    reset_after_ms: u64,
    banned_for_ms: Option<u64>,
    period: Option<Period>,
    billing: Option<Billing>,
    #[serde(default)]
    assignment: Value,
}

impl PolicyUsage {
    fn assigned_plan(&self) -> Option<&str> {
        self.assignment["plan"].as_str()
    }

    fn lacks_plan(&self) -> bool {
        self.plan.is_none() && self.limit == 0 && self.billing.as_ref().is_none_or(|it| it.allowance.is_none())
    }
}

#[derive(Deserialize)]
struct Billing {
    allowance: Option<u64>,
    credits: u64,
    prepaid: u64,
    overage: u64,
}

#[derive(Deserialize)]
struct Period {
    end: String,
}

pub async fn run(UsageArgs { key, policies, plan, reading, target }: UsageArgs) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let read = async |as_json: bool| {
        let policies =
            if policies.is_empty() { policies_with_plan(&client, plan.as_deref()).await? } else { policies.clone() };
        let (mut responses, mut rows, mut parts) = (Vec::<Value>::new(), Vec::new(), String::new());
        let ask = async |policy: &str, plan: Option<&str>| {
            let request = ApiRequest::get(&["v1", "limits", &policy_path_segment(policy), &key]);
            client
                .send(&plan.iter().fold(request, |request, plan| request.query("plan", plan)))
                .await?
                .error_for_status()
        };
        let (mut first, mut named, mut is_unsure) = (Vec::new(), None, false);
        for policy in policies {
            let response = ask(&policy, plan.as_deref()).await?;
            let usage: PolicyUsage = response.parse()?;
            named = named.or(usage.plan.clone().filter(|_| usage.assigned_plan().is_none()));
            first.push((policy, response, usage.lacks_plan()));
        }
        let (mut is_used, mut unused_key_warnings) = (false, BTreeSet::new());
        for (policy, mut response, lacks_plan) in first {
            // Rate and concurrency policies forget the plan that checks name as soon as the key is idle. So retry with
            // the plan that another policy reports.
            if lacks_plan && named.is_some() {
                response = ask(&policy, named.as_deref()).await.unwrap_or(response);
            }
            responses.push(response.parse()?);
            let usage: PolicyUsage = response.parse()?;
            let of_key = key_warnings::from_response(&response);
            is_used |= usage.used > 0 && of_key.is_empty();
            unused_key_warnings.extend(of_key);
            if let Some(Billing { credits, prepaid, overage, .. }) = usage.billing {
                parts +=
                    &format!("\n{policy}: {credits} credits left, {prepaid} spent in this period, {overage} overage");
            }
            if let Some(ms) = usage.banned_for_ms {
                parts += &format!("\n{policy}: banned for another {}", format_duration(ms));
            }
            is_unsure |= usage.lacks_plan() && !usage.exempt;
            rows.push(table_row(usage));
        }
        if is_unsure {
            parts +=
                "\nThe key has no plan where it is denied. If its checks or identify name one, give that with --plan.";
        }
        if !is_used {
            parts += &format!("\n{}", format_warnings(&Vec::from_iter(unused_key_warnings)));
        }
        let text = match as_json {
            true => json!({ "usage": responses }).to_string(),
            false => {
                format_table(["POLICY", "PLAN", "LIMIT", "USED", "RESERVED", "DEBT", "REMAINING", "RESETS"], rows)
                    + &parts
            }
        };
        Ok((text, ExitCode::SUCCESS))
    };
    reading.print_or_watch(read).await
}

/// Returns the names of all policies, or of those that have the plan.
async fn policies_with_plan(client: &Client, plan: Option<&str>) -> Result<Vec<String>, CliError> {
    let mut policies = policy::fetch_all(client).await?;
    policies.retain(|policy| plan.is_none_or(|plan| policy.plans.contains_key(plan)));
    match plan {
        Some(plan) if policies.is_empty() => Err(CliError::new(format!("no policy has the plan {plan:?}"))),
        _ => Ok(policies.into_iter().map(|policy| policy.name).collect()),
    }
}

fn table_row(usage: PolicyUsage) -> [String; 8] {
    let has_billing = usage.billing.is_some();
    let limit = match (usage.billing.and_then(|billing| billing.allowance), usage.limit) {
        _ if usage.exempt => "exempt".to_owned(),
        (None, 0) => "denied".to_owned(),
        (Some(limit), _) | (None, limit) => limit.to_string(),
    };
    let resets = match (usage.period, usage.reset_after_ms) {
        (Some(Period { end }), ms) => format!("in {} ({})", format_duration(ms), end.replace(".000Z", "Z")),
        (None, 0) => "–".to_owned(),
        (None, ms) => format!("in {}", format_duration(ms)),
    };
    let [used, reserved, debt, remaining] =
        [usage.used, usage.reserved, usage.debt, usage.remaining].map(|amount| amount.to_string());
    let remaining = if has_billing && usage.remaining >= UNLIMITED { "unlimited".to_owned() } else { remaining };
    [usage.policy, usage.plan.unwrap_or_else(|| "–".to_owned()), limit, used, reserved, debt, remaining, resets]
}
