//! Finds the mistakes in a request that a real node would reject. The fake cluster only warns about them.

use serde_json::{Value, json};

use super::{FakeState, array_or_empty, policies::parse_rate, str_or_empty, u64_or_zero};

const FIELDS: &str = "algorithm ban_ms burst default escrow exempt keep_periods limit name notify_at notify_below \
                      on_unavailable overage overrides pending_shards plans rate revision shadow time_zone timeout_ms \
                      warnings";

/// Returns the first rule that a call breaks.
pub(super) fn find_broken_rule(state: &FakeState, method: &str, path: &[&str], body: &Value) -> Option<&'static str> {
    let of_item = |policy: &str, item: &Value| {
        let spec = state.policies.specs.get(policy);
        let has_plan = |plan| spec.is_some_and(|spec| spec["plans"].get(plan).is_some());
        first_broken_rule([
            (
                item["rate"].as_str().map_or(spec.is_some(), |it| parse_rate(it).is_some_and(|rate| rate.0 > 0)),
                "the policy or the rate must exist",
            ),
            (item["plan"].as_str().is_none_or(has_plan), "the policy must have the plan"),
            ((1..=512).contains(&str_or_empty(&item["key"]).len()), "a key has 1 to 512 bytes"),
        ])
    };
    let algorithm = |item| state.policies.resolve_bucket(item).algorithm;
    match (method, path) {
        ("POST", ["v1", "limits", "check"]) => {
            let (items, has_lease, is_peek) =
                (array_or_empty(&body["checks"]), !body["lease_ms"].is_null(), body["mode"] == "peek");
            items.iter().find_map(|item| of_item(str_or_empty(&item["policy"]), item)).or(first_broken_rule([
                ((1..=16).contains(&items.len()), "a check has 1 to 16 limits"),
                (
                    items.iter().all(|it| is_null_or_in_range(&it["cost"], u64::from(!is_peek), 1_000_000_000_000)),
                    "a cost is 1 to 10^12",
                ),
                (is_valid_text(&body["request_id"], 64), "a request_id has 1 to 64 bytes"),
                (is_valid_text(&body["retry_id"], 64), "a retry_id has 1 to 64 bytes"),
                (body["request_id"].is_null() || body["retry_id"].is_null(), "a check has a request_id or a retry_id"),
                (is_null_or_in_range(&body["lease_ms"], 100, 86_400_000), "a lease is 100 ms to a day"),
                (!has_lease || body["request_id"].is_string(), "a lease needs a request_id"),
                (has_lease || is_peek || items.iter().all(|it| algorithm(it) != "concurrency"), "slots need a lease"),
            ]))
        }
        ("POST", ["v1", "limits", "settle"]) => first_broken_rule([(
            array_or_empty(&body["checks"]).iter().all(|it| is_null_or_in_range(&it["cost"], 0, 1_000_000_000_000)),
            "a cost is 0 to 10^12",
        )]),
        ("GET", ["v1", "limits", policy, key]) => of_item(policy, &json!({ "key": key, "plan": body["plan"] })),
        ("POST", ["v1", "limits", "reset"]) => {
            let is_rate = !["calendar", "concurrency"].contains(&algorithm(body).as_str());
            of_item(str_or_empty(&body["policy"]), body)
                .or(first_broken_rule([(is_rate, "this call resets only rates")]))
        }
        ("POST", ["v1", "policies", policy, "assignments"]) => {
            array_or_empty(&body["assignments"]).iter().find_map(|it| of_item(policy, it))
        }
        ("PUT", ["v1", "policies", name]) => first_broken_rule([
            (
                is_valid_identifier(name, 63) && name.to_lowercase() == *name,
                "a name has 1 to 63 of a-z, 0-9, _, . and -",
            ),
            (
                body.as_object()?.keys().all(|field| FIELDS.split(' ').any(|it| it == field)),
                "a policy has no such field",
            ),
            (
                ["", "token_bucket", "sliding_window", "calendar", "concurrency"]
                    .contains(&str_or_empty(&body["algorithm"])),
                "the algorithm is one of token_bucket, sliding_window, calendar, concurrency",
            ),
            (has_limits(body), "a policy, a plan and an override need a rate, or for slots a limit"),
            (
                !["calendar", "concurrency"].contains(&str_or_empty(&body["algorithm"]))
                    || (body["shadow"] != true && u64_or_zero(&body["ban_ms"]) == 0),
                "shadow and ban_ms are only for rates",
            ),
            (
                body["ban_ms"] == 0 || is_null_or_in_range(&body["ban_ms"], 1_000, 31_536_000_000),
                "a ban is a second to a year",
            ),
        ]),
        ("POST", ["v1", "idempotency", _]) => {
            let is_name = |name: &str| (1..=255).contains(&name.len()) && !name.contains(char::is_control);
            let response = &body["response"];
            let bytes =
                str_or_empty(&response["body"]).len() * if response["body_encoding"] == "base64" { 3 } else { 4 } / 4;
            array_or_empty(&body["messages"]).iter().find_map(broken_message_rule).or(first_broken_rule([
                (
                    is_name(str_or_empty(&body["account"])) && is_name(str_or_empty(&body["key"])),
                    "an account and a key have 1 to 255 bytes of text",
                ),
                (is_valid_text(&body["fingerprint"], 128), "a fingerprint has 1 to 128 bytes"),
                (is_null_or_in_range(&body["lease_ms"], 100, 3_600_000), "a lease is 100 ms to an hour"),
                (is_null_or_in_range(&body["ttl_ms"], 1_000, 31_536_000_000), "a ttl is a second to a year"),
                (bytes <= 256 << 10, "a response has at most 256 KiB"),
            ]))
        }
        ("POST", ["api", "v1", "app", app, "msg"]) => broken_message_rule(body).or(first_broken_rule([(
            state.apps.contains(*app) || body["application"]["uid"] == *app,
            "the application must be created first",
        )])),
        _ => None,
    }
}

fn has_limits(policy: &Value) -> bool {
    let named =
        ["plans", "overrides"].into_iter().filter_map(|field| policy[field].as_object()).flat_map(|it| it.values());
    named.chain([policy.get("default").unwrap_or(policy)]).all(|limit| match str_or_empty(&policy["algorithm"]) {
        _ if limit == "deny" => true,
        "concurrency" => limit["limit"].is_u64(),
        _ => parse_rate(str_or_empty(&limit["rate"])).is_some(),
    })
}

fn is_valid_text(value: &Value, bytes_max: usize) -> bool {
    value.is_null() || (1..=bytes_max).contains(&str_or_empty(value).len())
}

fn broken_message_rule(message: &Value) -> Option<&'static str> {
    let are_words = is_valid_identifier(str_or_empty(&message["eventType"]), 256)
        && message["eventId"].as_str().is_none_or(|id| is_valid_identifier(id, 256));
    let payload = &message["payload"];
    first_broken_rule([
        (payload.is_object() && payload.to_string().len() <= 1 << 20, "a payload is an object of at most 1 MiB"),
        (are_words, "an event's type and id have 1 to 256 letters, digits, _, . and -"),
    ])
}

fn first_broken_rule<const N: usize>(rules: [(bool, &'static str); N]) -> Option<&'static str> {
    rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
}

fn is_valid_identifier(text: &str, length_max: usize) -> bool {
    (1..=length_max).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

fn is_null_or_in_range(value: &Value, least: u64, most: u64) -> bool {
    value.is_null() || value.as_u64().is_some_and(|value| (least..=most).contains(&value))
}
