//! Renders policies as text.

use std::{collections::BTreeMap, process::ExitCode};

use onceward_duration::format_exact_duration;
use serde::Deserialize;
use serde_json::Value;

use super::{LimitSettings, Policy, PolicyList};
use crate::{
    client::ApiResponse,
    error::CliError,
    output::{format_key_value_pairs, format_table, format_warnings, join_non_empty, pluralize},
};

impl LimitSettings {
    fn format_rate(&self) -> Option<String> {
        self.rate.clone().filter(|rate| rate != "none")
    }

    fn format_overage(&self) -> Option<String> {
        self.overage.as_ref().map(|units| units.as_str().map_or_else(|| units.to_string(), str::to_owned))
    }

    /// Formats the limit without its burst.
    fn text(&self) -> String {
        let slots = self.limit.map(|limit| format!("{limit} at once"));
        self.format_rate().or(slots).unwrap_or_else(|| "denied".to_owned())
    }
}

pub fn render_list(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !response.is_success() {
        return Err(response.to_error());
    }
    let PolicyList { policies } = response.parse()?;
    if policies.is_empty() {
        let text = "there are no policies yet. Create one: onceward policy set api 10/min --burst 20";
        return Ok((text.to_owned(), ExitCode::SUCCESS));
    }
    let rows = policies.into_iter().map(|policy| {
        let burst = policy.own.burst.map_or("–".to_owned(), |burst| burst.to_string());
        let [exempt, overrides] = [policy.exempt.len(), policy.overrides.len()].map(|count| count.to_string());
        let plans = join_non_empty(policy.plans.into_keys(), ", ").unwrap_or_else(|| "–".to_owned());
        let algorithm = policy.algorithm + if policy.shadow { " (shadow)" } else { "" };
        [policy.name, algorithm, policy.own.text(), burst, policy.on_unavailable, exempt, overrides, plans]
    });
    let header = ["NAME", "ALGORITHM", "RATE", "BURST", "IF UNAVAILABLE", "EXEMPT", "OVERRIDES", "PLANS"];
    Ok((format_table(header, rows), ExitCode::SUCCESS))
}

pub fn render_policy(response: &ApiResponse) -> Result<String, CliError> {
    let policy: Policy = response.parse()?;
    let (rate, LimitSettings { burst, limit, .. }) = (policy.own.format_rate(), &policy.own);
    let default = (rate.is_none() && limit.is_none()).then(|| "keys without a plan are denied".to_owned());
    let pending =
        (!policy.pending_shards.is_empty()).then(|| "some shards have no quorum, and get it later".to_owned());
    let described = format_key_value_pairs([
        ("policy", Some(policy.name)),
        ("algorithm", Some(policy.algorithm)),
        ("rate", rate),
        ("burst", burst.map(|burst| burst.to_string())),
        ("limit", limit.map(|limit| format!("{limit} at once"))),
        ("overage", policy.own.format_overage()),
        ("default", default),
        ("plans", format_named_limits(&policy.plans)),
        ("time zone", policy.time_zone),
        ("notify at", join_non_empty(policy.notify_at.iter().map(|percent| format!("{percent} %")), ", ")),
        ("notify below", policy.notify_below.map(|credits| pluralize(credits, "credit"))),
        ("keeps", policy.keep_periods.filter(|periods| *periods > 0).map(|periods| pluralize(periods, "period"))),
        ("shadow", policy.shadow.then(|| "it counts, but refuses nothing".to_owned())),
        ("bans for", policy.ban_ms.map(format_exact_duration)),
        ("if unavailable", Some(policy.on_unavailable)),
        ("timeout", Some(format_exact_duration(policy.timeout_ms))),
        ("escrow", Some(policy.escrow)),
        ("exempt", join_non_empty(policy.exempt, "; ")),
        ("overrides", format_named_limits(&policy.overrides)),
        ("pending", pending),
    ]);
    Ok(described + &format_warnings(&policy.warnings))
}

/// Formats the plans or the overrides of a policy.
fn format_named_limits(by_name: &BTreeMap<String, Value>) -> Option<String> {
    let limits = by_name.iter().map(|(name, value)| {
        let limit = LimitSettings::deserialize(value).unwrap_or_default();
        let burst = limit.burst.map(|burst| format!(", burst {burst}")).unwrap_or_default();
        let overage = limit.format_overage().map(|units| format!(", overage {units}")).unwrap_or_default();
        format!("{name}: {}{burst}{overage}", limit.text())
    });
    join_non_empty(limits, "; ")
}
