//! Finds the mistakes in a request that a real node would reject. The fake cluster only warns about them.

use serde_json::{Value, json};

use super::{FakeState, list, number, policies::rate, text};

const FIELDS: &str = "algorithm ban_ms burst default escrow exempt keep_periods limit name notify_at notify_below \
                      on_unavailable overage overrides pending_shards plans rate revision shadow time_zone timeout_ms \
                      warnings";

/// Returns the first rule that a call breaks.
pub(super) fn find(state: &FakeState, method: &str, path: &[&str], body: &Value) -> Option<&'static str> {
    let of_item = |policy: &str, item: &Value| {
        let spec = state.policies.specs.get(policy);
        let has_plan = |plan| spec.is_some_and(|spec| spec["plans"].get(plan).is_some());
        first_broken_rule([
            (
                item["rate"].as_str().map_or(spec.is_some(), |it| rate(it).is_some_and(|rate| rate.0 > 0)),
                "the policy or the rate must exist",
            ),
            (item["plan"].as_str().is_none_or(has_plan), "the policy must have the plan"),
            ((1..=512).contains(&text(&item["key"]).len()), "a key has 1 to 512 bytes"),
        ])
    };
    let algorithm = |item| state.policies.bucket(item).algorithm;
    match (method, path) {
        ("POST", ["v1", "limits", "check"]) => {
            let (items, has_lease, is_peek) =
                (list(&body["checks"]), !body["lease_ms"].is_null(), body["mode"] == "peek");
            items.iter().find_map(|item| of_item(text(&item["policy"]), item)).or(first_broken_rule([
                ((1..=16).contains(&items.len()), "a check has 1 to 16 limits"),
                (
                    items.iter().all(|it| is_within(&it["cost"], u64::from(!is_peek), 1_000_000_000_000)),
                    "a cost is 1 to 10^12",
                ),
                (items.iter().all(|it| !state.policies.bucket(it).is_refused), "a cost is at most the limit"),
                (is_text(&body["request_id"], 64), "a request_id has 1 to 64 bytes"),
                (is_within(&body["lease_ms"], 100, 86_400_000), "a lease is 100 ms to a day"),
                (!has_lease || body["request_id"].is_string(), "a lease needs a request_id"),
                (has_lease || is_peek || items.iter().all(|it| algorithm(it) != "concurrency"), "slots need a lease"),
            ]))
        }
        ("POST", ["v1", "limits", "settle"]) => first_broken_rule([(
            list(&body["checks"]).iter().all(|it| is_within(&it["cost"], 0, 1_000_000_000_000)),
            "a cost is 0 to 10^12",
        )]),
        ("GET", ["v1", "limits", policy, key]) => of_item(policy, &json!({ "key": key, "plan": body["plan"] })),
        ("POST", ["v1", "limits", "reset"]) => {
            let is_rate = !["calendar", "concurrency"].contains(&algorithm(body).as_str());
            of_item(text(&body["policy"]), body).or(first_broken_rule([(is_rate, "this call resets only rates")]))
        }
        ("POST", ["v1", "policies", policy, "assignments"]) => {
            list(&body["assignments"]).iter().find_map(|it| of_item(policy, it))
        }
        ("PUT", ["v1", "policies", name]) => first_broken_rule([
            (is_word(name, 63) && name.to_lowercase() == *name, "a name has 1 to 63 of a-z, 0-9, _, . and -"),
            (
                body.as_object()?.keys().all(|field| FIELDS.split(' ').any(|it| it == field)),
                "a policy has no such field",
            ),
            (
                ["", "token_bucket", "sliding_window", "calendar", "concurrency"].contains(&text(&body["algorithm"])),
                "the algorithm is one of token_bucket, sliding_window, calendar, concurrency",
            ),
            (has_limits(body), "a policy, a plan and an override need a rate, or for slots a limit"),
            (
                !["calendar", "concurrency"].contains(&text(&body["algorithm"]))
                    || (body["shadow"] != true && number(&body["ban_ms"]) == 0),
                "shadow and ban_ms are only for rates",
            ),
            (body["ban_ms"] == 0 || is_within(&body["ban_ms"], 1_000, 31_536_000_000), "a ban is a second to a year"),
        ]),
        ("POST", ["v1", "idempotency", _]) => {
            let is_name = |name: &str| (1..=255).contains(&name.len()) && !name.contains(char::is_control);
            let response = &body["response"];
            let bytes = text(&response["body"]).len() * if response["body_encoding"] == "base64" { 3 } else { 4 } / 4;
            list(&body["messages"]).iter().find_map(broken_message_rule).or(first_broken_rule([
                (
                    is_name(text(&body["account"])) && is_name(text(&body["key"])),
                    "an account and a key have 1 to 255 bytes of text",
                ),
                (is_text(&body["fingerprint"], 128), "a fingerprint has 1 to 128 bytes"),
                (is_within(&body["lease_ms"], 100, 3_600_000), "a lease is 100 ms to an hour"),
                (is_within(&body["ttl_ms"], 1_000, 31_536_000_000), "a ttl is a second to a year"),
                (bytes <= 256 << 10, "a response has at most 256 KiB"),
            ]))
        }
        ("POST", ["api", "v1", "app", app, "msg"]) => broken_message_rule(body)
            .or(first_broken_rule([(state.apps.contains(*app), "the application must be created first")])),
        _ => None,
    }
}

fn has_limits(policy: &Value) -> bool {
    let named =
        ["plans", "overrides"].into_iter().filter_map(|field| policy[field].as_object()).flat_map(|it| it.values());
    named.chain([policy.get("default").unwrap_or(policy)]).all(|limit| match text(&policy["algorithm"]) {
        _ if limit == "deny" => true,
        "concurrency" => limit["limit"].is_u64(),
        _ => rate(text(&limit["rate"])).is_some(),
    })
}

fn is_text(value: &Value, bytes_max: usize) -> bool {
    value.is_null() || (1..=bytes_max).contains(&text(value).len())
}

fn broken_message_rule(message: &Value) -> Option<&'static str> {
    let are_words =
        is_word(text(&message["eventType"]), 256) && message["eventId"].as_str().is_none_or(|id| is_word(id, 256));
    let payload = &message["payload"];
    first_broken_rule([
        (payload.is_object() && payload.to_string().len() <= 1 << 20, "a payload is an object of at most 1 MiB"),
        (are_words, "an event's type and id have 1 to 256 letters, digits, _, . and -"),
    ])
}

fn first_broken_rule<const N: usize>(rules: [(bool, &'static str); N]) -> Option<&'static str> {
    rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
}

fn is_word(text: &str, length_max: usize) -> bool {
    (1..=length_max).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

fn is_within(value: &Value, least: u64, most: u64) -> bool {
    value.is_null() || value.as_u64().is_some_and(|value| (least..=most).contains(&value))
}
