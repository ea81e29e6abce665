//! The options of `onceward policy set`, and how they are applied to a stored policy.

use clap::{Args, ValueEnum};
use serde_json::{Map, Value, json};

use crate::times::bounded_duration_parser;

/// What to change in a policy.
#[derive(Args, Clone, Default)]
pub struct PolicyChange {
    /// The rate, such as 2/s, 100/min, "1000 per day" or 5000/15min. A calendar counts per day, week or month. A new
    /// policy needs this, --limit or --default.
    rate: Option<String>,
    /// The bucket's capacity. Default: the number in the rate.
    #[arg(long, value_name = "N")]
    burst: Option<u64>,
    /// For concurrency: how many slots a key may have at once.
    #[arg(long, value_name = "N", conflicts_with_all = ["rate", "burst"])]
    limit: Option<u64>,
    /// Refuses the keys that have no plan. A rate or --limit undoes this.
    #[arg(long, value_parser = ["deny"], conflicts_with_all = ["rate", "burst", "limit"])]
    default: Option<String>,
    /// Default: token-bucket.
    #[arg(long, value_enum)]
    algorithm: Option<Algorithm>,
    /// Adds or replaces a plan: pro=50/s, pro=50/s:500 with a burst, pro=5 for concurrency, or unpaid=deny. For a
    /// calendar, pro=1000/month+500 or pro=1000/month+unlimited has an overage, and prepaid=0/month only credits. Can
    /// be repeated.
    #[arg(long = "plan", value_name = "NAME=LIMIT", value_parser = parse_named_limit)]
    plans: Vec<(String, Value)>,
    /// Removes a plan. Its keys get the default.
    #[arg(long, value_name = "NAME")]
    remove_plan: Vec<String>,
    /// For a calendar: the zone in which its days begin, such as Europe/Berlin. Default: UTC.
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// For a calendar: sends an operational event when a key has used these percentages of its quota, such as 80,100.
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', value_parser = parse_percent)]
    notify_at: Vec<u8>,
    /// Undoes --notify-at.
    #[arg(long, conflicts_with = "notify_at")]
    no_notify: bool,
    /// For a calendar: keeps what each key was charged for this many periods, and sends an operational event when one
    /// is final. Default: thirteen months.
    #[arg(long, value_name = "N")]
    keep_periods: Option<u64>,
    /// For a calendar: sends an operational event when a key has fewer credits than this. 0 turns it off.
    #[arg(long, value_name = "CREDITS")]
    notify_below: Option<u64>,
    /// For a calendar: what a key without a plan may use beyond its quota in each period. A number, or unlimited.
    #[arg(long, value_name = "UNITS", value_parser = overage, conflicts_with = "default")]
    overage: Option<Value>,
    /// For a rate: counts, but refuses nothing. `onceward limit refused` shows what it would have refused.
    #[arg(long)]
    shadow: bool,
    /// Undoes --shadow, and keeps the counts.
    #[arg(long, conflicts_with = "shadow")]
    no_shadow: bool,
    /// For a rate: a key that it refuses stays refused for this long, from 1s to 365d.
    #[arg(long, value_name = "DURATION", value_parser = bounded_duration_parser("1s", "365d"))]
    ban: Option<u64>,
    /// Undoes --ban. Bans that have begun go on.
    #[arg(long, conflicts_with = "ban")]
    no_ban: bool,
    /// The fallback while the policy's shard is unavailable: allow fails open, and deny fails closed. Default: local
    /// (each node admits its share), but deny for a calendar and for concurrency.
    #[arg(long, value_enum)]
    on_unavailable: Option<OnUnavailable>,
    /// How long a check waits for the shard before --on-unavailable decides, from 10ms to 2s. Default: 2s.
    #[arg(long, value_name = "DURATION", value_parser = bounded_duration_parser("10ms", "2s"))]
    timeout: Option<u64>,
    /// Always allows this key, or all keys with this prefix if it ends in *. Can be repeated.
    #[arg(long, value_name = "KEY")]
    exempt: Vec<String>,
    /// Undoes --exempt for this key.
    #[arg(long, value_name = "KEY")]
    remove_exempt: Vec<String>,
    /// Blocks this key. Can be repeated.
    #[arg(long, value_name = "KEY")]
    deny: Vec<String>,
    /// Gives one key a limit of its own: alice=50/s, alice=50/s:500 with a burst, or alice=5 for concurrency. Can be
    /// repeated.
    #[arg(long = "override", value_name = "KEY=RATE[:BURST]", value_parser = parse_named_limit)]
    overrides: Vec<(String, Value)>,
    /// Undoes --deny or --override for this key.
    #[arg(long, value_name = "KEY")]
    remove_override: Vec<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Algorithm {
    #[value(alias = "token_bucket")]
    TokenBucket,
    #[value(alias = "sliding_window")]
    SlidingWindow,
    Calendar,
    Concurrency,
}

#[derive(Clone, Copy, ValueEnum)]
enum OnUnavailable {
    Local,
    Allow,
    Deny,
}

fn parse_percent(text: &str) -> Result<u8, &'static str> {
    text.trim_matches([' ', '%']).parse().map_err(|_| "it must be a whole number from 1 to 100")
}

fn overage(text: &str) -> Result<Value, String> {
    let units = text.parse::<u64>().map(Value::from).ok().or((text == "unlimited").then(|| text.into()));
    units.ok_or_else(|| format!("the overage {text:?} must be a whole number, or unlimited"))
}

fn parse_named_limit(text: &str) -> Result<(String, Value), String> {
    let (key, limit) = text.rsplit_once('=').ok_or("it must be like NAME=50/s, NAME=50/s:500, NAME=5 or NAME=deny")?;
    if let Some((rate, units)) = limit.split_once('+').filter(|_| !limit.contains(':') && !limit.starts_with('+')) {
        return Ok((key.to_owned(), json!({ "rate": rate.trim(), "overage": overage(units.trim())? })));
    }
    let limit = match limit.split_once(':') {
        Some((rate, burst)) => {
            let burst: u64 = burst.parse().map_err(|_| format!("the burst {burst:?} must be a whole number"))?;
            json!({ "rate": rate, "burst": burst })
        }
        None if limit == "deny" => json!("deny"),
        None => limit.parse::<u64>().map_or_else(|_| json!({ "rate": limit }), |slots| json!({ "limit": slots })),
    };
    Ok((key.to_owned(), limit))
}

impl PolicyChange {
    /// Returns whether the options set the limit for keys without a plan.
    pub fn has_limit(&self) -> bool {
        self.rate.is_some() || self.limit.is_some() || self.default.is_some()
    }

    pub fn apply(self, policy: &mut Map<String, Value>) {
        let algorithm = self.algorithm.map(|algorithm| match algorithm {
            Algorithm::TokenBucket => "token_bucket",
            Algorithm::SlidingWindow => "sliding_window",
            Algorithm::Calendar => "calendar",
            Algorithm::Concurrency => "concurrency",
        });
        if let Some(algorithm) = algorithm {
            prepare_for_algorithm(algorithm, policy);
        }
        // If the burst equals the old rate's amount, it is the default. Remove it, so that it follows the new rate.
        let amount = policy.get("rate").and_then(|rate| rate.as_str()?.split('/').next()?.parse::<u64>().ok());
        if self.rate.is_some() && policy.get("burst").and_then(Value::as_u64) == amount {
            policy.remove("burst");
        }
        // The default of monthly and weekly quotas follows a new unit in the same way.
        if matches!(policy.get("keep_periods").and_then(Value::as_u64), Some(13 | 57))
            && (self.rate.is_some() || !self.plans.is_empty())
        {
            policy.remove("keep_periods");
        }
        // An overage or credits can't be invoiced without periods, so they bring their default.
        let is_prepaid = |rate: Option<&str>| rate.is_some_and(|rate| rate.starts_with("0/"));
        let mut limits = self.plans.iter().chain(&self.overrides).map(|(_, limit)| limit);
        let is_billed = self.overage.is_some()
            || self.notify_below.is_some()
            || is_prepaid(self.rate.as_deref())
            || limits.any(|limit| limit.get("overage").is_some() || is_prepaid(limit["rate"].as_str()));
        if is_billed && policy.get("keep_periods").is_some_and(|periods| periods == 0) {
            policy.remove("keep_periods");
        }
        if self.has_limit() {
            remove_fields(policy, &["rate", "limit", "default"]);
        }
        if self.default.is_some() {
            remove_fields(policy, &["burst", "overage"]);
        }
        for (is_undone, field) in [(self.no_notify, "notify_at"), (self.no_shadow, "shadow"), (self.no_ban, "ban_ms")] {
            if is_undone {
                policy.remove(field);
            }
        }
        let on_unavailable = self.on_unavailable.map(|choice| match choice {
            OnUnavailable::Local => "local",
            OnUnavailable::Allow => "allow",
            OnUnavailable::Deny => "deny",
        });
        let given = [
            ("rate", self.rate.map(Value::from)),
            ("burst", self.burst.map(Value::from)),
            ("limit", self.limit.map(Value::from)),
            ("default", self.default.map(Value::from)),
            ("time_zone", self.time_zone.map(Value::from)),
            ("notify_at", (!self.notify_at.is_empty()).then(|| Value::from(self.notify_at))),
            ("keep_periods", self.keep_periods.map(Value::from)),
            ("notify_below", self.notify_below.map(Value::from)),
            ("overage", self.overage),
            ("shadow", self.shadow.then_some(Value::Bool(true))),
            ("ban_ms", self.ban.map(Value::from)),
            ("algorithm", algorithm.map(Value::from)),
            ("on_unavailable", on_unavailable.map(Value::from)),
            ("timeout_ms", self.timeout.map(Value::from)),
        ];
        policy.extend(given.into_iter().filter_map(|(field, value)| Some((field.to_owned(), value?))));
        if let Value::Array(exempt) = policy.entry("exempt").or_insert_with(|| json!([])) {
            exempt.retain(|key| !self.remove_exempt.iter().chain(&self.exempt).any(|named| key == named));
            exempt.extend(self.exempt.into_iter().map(Value::from));
        }
        if let Value::Object(overrides) = policy.entry("overrides").or_insert_with(|| json!({})) {
            overrides.retain(|key, _| !self.remove_override.contains(key));
            overrides.extend(self.deny.into_iter().map(|key| (key, json!("deny"))));
            overrides.extend(self.overrides);
        }
        if let Value::Object(plans) = policy.entry("plans").or_insert_with(|| json!({})) {
            plans.retain(|name, _| !self.remove_plan.contains(name));
            plans.extend(self.plans);
        }
    }
}

/// Removes the fields that the new algorithm doesn't support, and the defaults of the old one.
fn prepare_for_algorithm(algorithm: &str, policy: &mut Map<String, Value>) {
    let is_rate = |algorithm: &str| matches!(algorithm, "token_bucket" | "sliding_window");
    let was_rate = policy.get("algorithm").and_then(Value::as_str).is_none_or(is_rate);
    if was_rate != is_rate(algorithm) {
        policy.remove("escrow");
        if policy.get("on_unavailable").is_some_and(|choice| choice == if was_rate { "local" } else { "deny" }) {
            policy.remove("on_unavailable");
        }
    }
    if algorithm != "calendar" {
        remove_fields(policy, &["time_zone", "notify_at", "notify_below", "keep_periods"]);
        remove_from_limits(policy, "overage");
    }
    if algorithm != "token_bucket" {
        remove_from_limits(policy, "burst");
    }
}

/// Removes a field from the policy, its plans and its overrides.
fn remove_from_limits(policy: &mut Map<String, Value>, field: &str) {
    policy.remove(field);
    for list in ["plans", "overrides"] {
        let limits = policy.get_mut(list).and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut);
        limits.filter_map(Value::as_object_mut).for_each(|limit| remove_fields(limit, &[field]));
    }
}

fn remove_fields(object: &mut Map<String, Value>, fields: &[&str]) {
    object.retain(|field, _| !fields.contains(&field.as_str()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_limit_parses_a_name_a_rate_and_an_optional_burst() {
        assert_eq!(parse_named_limit("a=b=50/s:500"), Ok(("a=b".to_owned(), json!({ "rate": "50/s", "burst": 500 }))));
        assert_eq!(parse_named_limit("alice=50/s"), Ok(("alice".to_owned(), json!({ "rate": "50/s" }))));
        assert!(parse_named_limit("alice").is_err() && parse_named_limit("alice=50/s:many").is_err());
    }

    #[test]
    fn default_burst_is_reset_when_the_rate_changes() {
        let Value::Object(mut policy) = json!({ "rate": "2/s", "burst": 2 }) else { unreachable!() };
        PolicyChange { rate: Some("200/s".to_owned()), ..PolicyChange::default() }.apply(&mut policy);
        assert_eq!(policy.get("burst"), None);
    }

    #[test]
    fn policy_change_keeps_the_fields_that_it_does_not_set() {
        let policy = json!({ "algorithm": "token_bucket", "rate": "10/min", "burst": 20, "exempt": ["health", "probe"],
            "overrides": { "bad": "deny", "big": { "rate": "50/s" } } });
        let Value::Object(mut policy) = policy else { unreachable!() };
        let change = PolicyChange {
            rate: Some("5/min".to_owned()),
            exempt: vec!["health".to_owned()],
            remove_exempt: vec!["probe".to_owned()],
            deny: vec!["big".to_owned()],
            remove_override: vec!["bad".to_owned()],
            ..PolicyChange::default()
        };
        change.apply(&mut policy);
        let expected = json!({ "algorithm": "token_bucket", "rate": "5/min", "burst": 20, "exempt": ["health"],
            "overrides": { "big": "deny" }, "plans": {} });
        assert_eq!(Value::Object(policy.clone()), expected);
        PolicyChange { algorithm: Some(Algorithm::SlidingWindow), ..PolicyChange::default() }.apply(&mut policy);
        assert_eq!((policy.get("burst"), &policy["algorithm"]), (None, &json!("sliding_window")));
    }
}
