//! Converts between a policy's JSON in the API and the fields of its form.
//!
//! Anything that the form doesn't contain stays as it is stored, so that saving never drops an override or a plan.

pub mod labels;
pub mod risks;

use onceward_core::limits::Rate;
use onceward_duration::format_exact_duration;
use onceward_http::problem::Problem;
use onceward_services::policies::NO_RATE;
use serde_json::{Map, Value};

use crate::{
    console::bans::parse_ban_duration,
    page::{Form, text::without_digit_groups},
};

/// The fields that have the same name and value in the form as in the API, except that a duration has a unit.
pub const PLAIN_FIELDS: [&str; 11] = [
    "algorithm",
    "rate",
    "limit",
    "default",
    "time_zone",
    "on_unavailable",
    "keep_periods",
    "notify_below",
    "overage",
    "shadow",
    "ban_ms",
];

fn json_to_field_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(true) => "true".to_owned(),
        Value::Number(number) => number.to_string(),
        _ => String::new(),
    }
}

/// Parses a number. Anything else stays a string, so that the API's validation reports the field.
fn parse_number_or_string(text: &str) -> Value {
    without_digit_groups(text).parse::<u64>().map_or_else(|_| text.into(), Value::from)
}

/// Returns the text of the burst field. It is empty for the default burst, so that the burst follows an edit of the
/// rate.
fn burst_field_text(limit: &Value) -> String {
    let amount = limit["rate"].as_str().and_then(|rate| rate.parse::<Rate>().ok()).map(|rate| rate.amount);
    if limit["burst"].as_u64() == amount { String::new() } else { json_to_field_text(&limit["burst"]) }
}

/// Writes one key on each line. A key that wouldn't survive that unchanged is written as a JSON string.
pub fn format_key_lines<'k>(keys: impl Iterator<Item = &'k str>) -> String {
    let is_plain = |key: &str| key.trim() == key && !key.starts_with('"') && !key.contains(char::is_control);
    let line = |key: &str| if is_plain(key) { key.to_owned() } else { Value::from(key).to_string() };
    keys.map(line).collect::<Vec<_>>().join("\n")
}

pub fn parse_key_lines(lines: &str) -> Vec<String> {
    let lines = lines.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(|line| serde_json::from_str(line).unwrap_or_else(|_| line.to_owned())).collect()
}

/// Builds the form with a policy's editable fields. Each plan has one value in `plan_name`, `plan_limit`, `plan_burst`
/// and `plan_overage`.
pub fn from_policy(stored: &Value) -> Form {
    let list = |name: &str| stored[name].as_array().into_iter().flatten().map(json_to_field_text).collect::<Vec<_>>();
    let denied = stored["overrides"].as_object().into_iter().flatten().filter(|(_, value)| value.is_string());
    let shown = |name: &str| match stored[name].as_u64() {
        Some(ms @ 1..) if name == "ban_ms" => format_exact_duration(ms),
        _ => json_to_field_text(&stored[name]),
    };
    let mut fields = PLAIN_FIELDS.map(|name| (name, shown(name))).to_vec();
    fields.retain(|(name, value)| *name != "rate" || value != NO_RATE);
    fields.extend([
        ("burst", burst_field_text(stored)),
        ("notify_at", list("notify_at").join(", ")),
        ("exempt", format_key_lines(list("exempt").iter().map(String::as_str))),
        ("deny", format_key_lines(denied.map(|(key, _)| key.as_str()))),
    ]);
    for (name, plan) in stored["plans"].as_object().into_iter().flatten() {
        let limit = json_to_field_text(plan.get("rate").or(plan.get("limit")).unwrap_or(plan));
        fields.extend([("plan_name", name.clone()), ("plan_limit", limit), ("plan_burst", burst_field_text(plan))]);
        fields.push(("plan_overage", json_to_field_text(&plan["overage"])));
    }
    Form(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Returns the name, limit, burst and overage of each plan row that has a name or a limit.
pub fn plan_cells(form: &Form) -> impl Iterator<Item = [&str; 4]> {
    let [bursts, overages] = ["plan_burst", "plan_overage"].map(|name| form.values(name).chain(std::iter::repeat("")));
    let rows = form.values("plan_name").zip(form.values("plan_limit")).zip(bursts.zip(overages));
    let rows = rows.map(|((name, limit), (burst, overage))| [name, limit, burst, overage].map(str::trim));
    rows.filter(|row| row[..2] != ["", ""])
}

/// Builds a limit's JSON, with only the members that this algorithm supports.
fn limit_json(algorithm: &str, [rate, burst, slots, overage]: [&str; 4]) -> Map<String, Value> {
    let rate = without_digit_groups(rate);
    let members = match algorithm {
        "concurrency" => vec![("limit", parse_number_or_string(slots))],
        "token_bucket" => vec![("rate", rate.into()), ("burst", parse_number_or_string(burst))],
        "calendar" => vec![("rate", rate.into()), ("overage", parse_number_or_string(overage))],
        _ => vec![("rate", rate.into())],
    };
    members.into_iter().filter(|(_, value)| value != "").map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Applies the form to the stored policy, and returns the result as a body for the API.
pub fn apply_form(stored: &Value, form: &Form) -> Result<Value, Problem> {
    let mut policy = stored.as_object().cloned().unwrap_or_default();
    let (algorithm, one) = (form.first_value("algorithm"), |name: &str| form.first_value(name).trim());
    policy.insert("algorithm".to_owned(), algorithm.into());
    for name in ["default", "time_zone", "on_unavailable"].into_iter().filter(|name| form.has(name)) {
        policy.insert(name.to_owned(), one(name).into());
    }
    for name in ["keep_periods", "notify_below"].into_iter().filter(|name| form.has(name)) {
        policy.insert(name.to_owned(), parse_number_or_string(one(name)));
    }
    // The default of monthly and weekly quotas follows a new unit, unless the field was edited.
    let has_default =
        matches!((stored["keep_periods"].as_u64(), stored_unit(stored)), (Some(13), "month") | (Some(57), "week"));
    if has_default && policy["keep_periods"] == stored["keep_periods"] {
        policy.remove("keep_periods");
    }
    if form.has("ban_ms") && !matches!(algorithm, "calendar" | "concurrency") {
        let ban =
            if ["", "0"].contains(&one("ban_ms")) { "".into() } else { parse_ban_duration(one("ban_ms"))?.into() };
        policy.insert("ban_ms".to_owned(), ban);
    }
    if form.has("shadow") {
        policy.insert("shadow".to_owned(), if one("shadow") == "true" { true.into() } else { one("shadow").into() });
    }
    if form.has("notify_at") {
        let percentages = one("notify_at")
            .split(|it: char| it.is_whitespace() || [',', '%'].contains(&it))
            .filter(|part| !part.is_empty());
        policy.insert("notify_at".to_owned(), percentages.map(parse_number_or_string).collect());
    }
    policy.retain(|name, value| match name.as_str() {
        "rate" | "burst" | "limit" | "overage" => false,
        "time_zone" | "notify_at" | "notify_below" | "keep_periods" if algorithm != "calendar" => false,
        "shadow" | "ban_ms" if matches!(algorithm, "calendar" | "concurrency") => false,
        _ => value != "",
    });
    if !policy.contains_key("default") {
        policy.extend(limit_json(algorithm, ["rate", "burst", "limit", "overage"].map(one)));
    }
    if form.has("plan_name") {
        let mut all = Map::new();
        for [name, amount, burst, overage] in plan_cells(form) {
            let plan = if amount == "deny" {
                amount.into()
            } else {
                limit_json(algorithm, [amount, burst, amount, overage]).into()
            };
            if all.insert(name.to_owned(), plan).is_some() {
                return Err(Problem::invalid(format!("two plans have the name {name:?}")));
            }
        }
        policy.insert("plans".to_owned(), all.into());
    }
    let mut overrides = stored["overrides"].as_object().cloned().unwrap_or_default();
    overrides.retain(|_, value| value.is_object());
    if algorithm == "sliding_window" {
        for limit in overrides.values_mut().filter_map(Value::as_object_mut) {
            limit.remove("burst");
        }
    }
    overrides.extend(parse_key_lines(form.first_value("deny")).into_iter().map(|key| (key, "deny".into())));
    policy.insert("overrides".to_owned(), overrides.into());
    policy.insert("exempt".to_owned(), parse_key_lines(form.first_value("exempt")).into());
    Ok(policy.into())
}

/// Returns the unit of a stored quota, whose own rate may be `none`.
fn stored_unit(stored: &Value) -> &str {
    let plans = stored["plans"].as_object().into_iter().flat_map(|plans| plans.values());
    let mut units =
        [stored].into_iter().chain(plans).filter_map(|limit| Some(limit["rate"].as_str()?.split_once('/')?.1));
    units.next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn form(fields: &[(&str, &str)]) -> Form {
        Form(fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn policy_form_changes_only_the_fields_that_it_shows() {
        let stored = json!({
            "name": "api", "algorithm": "token_bucket", "rate": "5/s", "burst": 9, "timeout_ms": 70, "exempt": ["a*"],
            "overrides": { "vip": { "rate": "9/s" }, "bad": "deny" }, "plans": { "pro": { "rate": "50/s" } },
        });
        let shown = from_policy(&stored);
        assert_eq!(
            (shown.first_value("burst"), shown.first_value("exempt"), shown.first_value("deny")),
            ("9", "a*", "bad")
        );
        assert_eq!(apply_form(&stored, &shown).unwrap(), stored);
        let edited = form(&[
            ("algorithm", "sliding_window"),
            ("rate", " 7/s "),
            ("burst", "9"),
            ("exempt", "x\r\n\r\ny"),
            ("deny", ""),
        ]);
        let expected = json!({
            "name": "api", "algorithm": "sliding_window", "rate": "7/s", "timeout_ms": 70, "exempt": ["x", "y"],
            "overrides": { "vip": { "rate": "9/s" } }, "plans": { "pro": { "rate": "50/s" } },
        });
        assert_eq!(apply_form(&stored, &edited).unwrap(), expected);
    }

    #[test]
    fn ban_duration_is_shown_and_entered_with_a_unit() {
        let stored = json!({ "algorithm": "token_bucket", "rate": "5/s", "ban_ms": 900_000 });
        assert_eq!(from_policy(&stored).first_value("ban_ms"), "15 minutes");
        let saved = |ban| apply_form(&stored, &form(&[("algorithm", "token_bucket"), ("ban_ms", ban)]));
        let bans = ["2h", ""].map(|ban| saved(ban).unwrap()["ban_ms"].as_u64());
        assert_eq!(
            (bans, ["3600", "500ms", "366d"].map(|ban| saved(ban).is_err())),
            ([Some(7_200_000), None], [true; 3])
        );
    }

    #[test]
    fn saving_a_form_preserves_keep_periods_and_overages() {
        let plans = json!({ "pro": { "rate": "9/day", "overage": "unlimited" }, "prepaid": { "rate": "0/day" } });
        let stored = json!({ "algorithm": "calendar", "rate": "5/day", "overage": 3, "keep_periods": 12, "plans": plans,
            "notify_at": [], "exempt": [], "overrides": {} });
        assert_eq!(apply_form(&stored, &from_policy(&stored)).unwrap(), stored);
    }

    #[test]
    fn default_of_keep_periods_follows_a_new_unit_unless_it_is_edited() {
        let stored = json!({ "algorithm": "calendar", "rate": "3000/month", "keep_periods": 13 });
        let saved = |kept: u64| {
            let form = from_policy(&json!({ "algorithm": "calendar", "rate": "100/day", "keep_periods": kept }));
            apply_form(&stored, &form).unwrap()["keep_periods"].as_u64()
        };
        assert_eq!([13, 30].map(saved), [None, Some(30)]);
        let daily = json!({ "algorithm": "calendar", "rate": "100/day", "keep_periods": 13 });
        assert_eq!(apply_form(&daily, &from_policy(&daily)).unwrap()["keep_periods"], 13);
    }

    #[test]
    fn default_burst_is_shown_as_an_empty_field() {
        let limit = json!({ "rate": "2/s", "burst": 2 });
        let shown =
            from_policy(&json!({ "algorithm": "token_bucket", "rate": "2/s", "burst": 2, "plans": { "pro": limit } }));
        assert_eq!([shown.first_value("burst"), shown.first_value("plan_burst")], ["", ""]);
    }

    #[test]
    fn keys_with_special_characters_survive_a_form_round_trip() {
        let keys = ["eve ", "mallory\nann", "\"quoted\"", "a\rb", "\u{a0}", "17"];
        let denied: Map<_, _> = keys.iter().map(|key| ((*key).to_owned(), "deny".into())).collect();
        let stored = json!({ "algorithm": "token_bucket", "rate": "5/s", "exempt": keys, "overrides": denied });
        let mut sent = from_policy(&stored);
        // Browsers send every line ending as CRLF.
        sent.0.iter_mut().for_each(|(_, value)| *value = value.replace('\r', "\n").replace('\n', "\r\n"));
        assert_eq!(apply_form(&stored, &sent).unwrap(), stored);
    }

    #[test]
    fn two_plans_cannot_have_one_name() {
        let plan = [("plan_name", "pro"), ("plan_limit", "5")];
        assert!(apply_form(&Value::Null, &form(&[plan, plan].concat())).is_err());
    }
}
