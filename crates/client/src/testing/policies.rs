//! The fake cluster's policies, and how they determine a key's effective limit.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::{FakeResponse, array_or_empty, str_or_empty, u64_or_zero};

/// Identifies a bucket: a policy name or a rate, and a key.
pub(super) type BucketId = (String, String);

#[derive(Default)]
pub(super) struct FakePolicies {
    pub specs: HashMap<String, Value>,
    pub assignments: HashMap<BucketId, Value>,
}

pub(super) struct ResolvedBucket {
    pub name: BucketId,
    pub algorithm: String,
    /// The key's limit, or `None` if the key is denied.
    pub limit: Option<u64>,
    pub plan: Option<String>,
    pub is_exempt: bool,
    pub assignment: Option<Value>,
    pub is_shadow: bool,
    /// The `on_unavailable` that the result of a check states: `deny` or `allow`.
    pub on_unavailable: Option<&'static str>,
    pub ban_ms: u64,
}

impl FakePolicies {
    pub(super) fn resolve_bucket(&self, item: &Value) -> ResolvedBucket {
        let (key, given) = (str_or_empty(&item["key"]), item["rate"].as_str());
        let policy = given
            .map_or(str_or_empty(&item["policy"]).to_owned(), |it| parse_rate(it).map_or(it.to_owned(), |rate| rate.1));
        let spec = if given.is_some() { item } else { self.specs.get(&policy).unwrap_or(&Value::Null) };
        let name = (policy, key.to_owned());
        let assignment = self.assignments.get(&name).cloned();
        let plan = item["plan"].as_str().or(assignment.as_ref().and_then(|it| it["plan"].as_str()));
        let own = spec["overrides"].get(key);
        let plan = plan.filter(|plan| own.is_none() && spec["plans"].get(plan).is_some()).map(str::to_owned);
        let effective_limit = own.or(plan.as_ref().map(|plan| &spec["plans"][plan])).unwrap_or(spec);
        let limit = effective_limit["burst"]
            .as_u64()
            .or(effective_limit["limit"].as_u64())
            .or(parse_rate(str_or_empty(&effective_limit["rate"])).map(|it| it.0));
        let limit = limit.or((effective_limit != "deny" && effective_limit["default"] != "deny").then_some(u64::MAX));
        let fits = |it: &Value| str_or_empty(it).strip_suffix('*').map_or(it == key, |start| key.starts_with(start));
        let is_exempt = own.is_none_or(|own| own != "deny") && array_or_empty(&spec["exempt"]).iter().any(fits);
        let algorithm = spec["algorithm"].as_str().unwrap_or("token_bucket").to_owned();
        let (is_shadow, ban_ms) = (spec["shadow"] == true, u64_or_zero(&spec["ban_ms"]));
        let denies_by_default = matches!(algorithm.as_str(), "calendar" | "concurrency");
        let on_unavailable = match spec["on_unavailable"].as_str() {
            _ if is_shadow => None,
            Some("allow") => Some("allow"),
            given => given.map_or(denies_by_default, |it| it == "deny").then_some("deny"),
        };
        ResolvedBucket { name, algorithm, limit, plan, is_exempt, assignment, is_shadow, on_unavailable, ban_ms }
    }

    pub(super) fn assign(&mut self, policy: &str, changes: &[Value]) -> FakeResponse {
        for change in changes {
            let name = (policy.to_owned(), str_or_empty(&change["key"]).to_owned());
            let old = self.assignments.remove(&name).unwrap_or_default();
            let [plan, anchor] = ["plan", "anchor"].map(|field| change.get(field).unwrap_or(&old[field]));
            if !(plan.is_null() && anchor.is_null()) {
                self.assignments.insert(name, json!({ "key": change["key"], "plan": plan, "anchor": anchor }));
            }
        }
        (200, json!({ "assigned": changes.len() }))
    }
}

/// Parses a rate into its number of tokens, and a canonical name that is the same for its usual spellings.
pub(super) fn parse_rate(text: &str) -> Option<(u64, String)> {
    let text = text.to_lowercase().replace(' ', "").replace("per", "/");
    let (amount, window) = text.split_once('/')?;
    let amount: f64 = amount.split('r').next()?.parse().ok()?;
    // Scale a fractional amount to a whole number: 2.5 an hour are 5 in two hours.
    let tokens =
        (1..=1_000_000).map(|windows| amount * f64::from(windows)).find(|it| (it - it.round()).abs() < 1e-9)?;
    let (every, word) = window.split_at(window.find(char::is_alphabetic)?);
    let units = ["second", "minute", "hour", "day", "week", "month", "year", "millisecond"];
    let word = word.replace("hr", "h").replace("msec", "ms").replace("ms", "milli");
    let unit = units.into_iter().find(|unit| unit.starts_with(word.trim_end_matches('s')))?;
    Some((tokens.round() as u64, format!("={amount}/{}{unit}", every.parse().unwrap_or(1))))
}
