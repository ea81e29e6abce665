//! Tests of an endpoint's filter, template and preset.

use bytes::Bytes;
use onceward_core::format::{Format, RaiseFormat};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn filtered(filter: &str) -> EndpointSpec {
    EndpointSpec {
        options: EndpointOptions { filter: Some(filter.to_owned()), ..Default::default() },
        ..catch_all_endpoint()
    }
}

fn shard_with_endpoint_options() -> Shard {
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: Format::SEVEN }.into());
    shard
}

fn body(options: EndpointOptions, event_type: &str, payload: &str) -> Result<String, String> {
    let id = MessageId::parse("msg_000000000000000000000000001").unwrap();
    let event = MessageMetadata { id, event_type: name(event_type), wall_ms: 1_800_000_000_000, is_test: false };
    Ok(String::from_utf8(options.render_body(&event, &Bytes::from(payload.to_owned()))?.into()).unwrap())
}

fn rendered(template: &str, payload: &str) -> Result<String, String> {
    body(EndpointOptions { template: Some(template.to_owned()), ..Default::default() }, "order.paid", payload)
}

#[test]
fn filter_compares_json_values_not_their_spelling_and_never_coerces_types() {
    for (filter, payload, is_matched) in [
        (r#"{"id": 9007199254740993}"#, r#"{"id": 9007199254740992}"#, false),
        (r#"{"n": 100}"#, r#" { "n" : 1e2 } "#, true),
        (r#"{"n": 3}"#, r#"{"n": "3"}"#, false),
        (r#"{"é": "é"}"#, r#"{"\ud800": "\udc00", "\u00e9": "\u00e9"}"#, true),
        (r#"{"n": {"$gt": 1}}"#, r#"{"n": 1e999}"#, true),
        (r#"{"n": null}"#, r#"{"n": 1, "n": null}"#, true),
        (r#"{"a": {"0": 1}}"#, r#"{"a": [1]}"#, false),
        (r#"{"a": {"$nin": ["x"]}}"#, r#"{"a": ["x"]}"#, false),
        (r#"{"a": {"$neq": null}}"#, r#"{"a": {}}"#, true),
        ("{}", r#"{"a": 1}"#, true),
    ] {
        assert_eq!(
            Filter::parse(filter).unwrap().matches_payload(payload.as_bytes()),
            is_matched,
            "{filter} {payload}"
        );
    }
}

#[test]
fn invalid_filter_is_rejected_with_a_hint_at_what_is_allowed() {
    let (deep, long) = (format!("{}1{}", r#"{"a":"#.repeat(9), "}".repeat(9)), json!({ "a": { "$in": vec![1; 99] } }));
    for (filter, advice) in [
        (r#"{"a": {"$regex": "b"}}"#, "$eq, $neq"),
        (r#"{"a": [1, 2]}"#, "$in"),
        (r#"{"a": {}}"#, "$exist"),
        (r#"{"a": {"$in": "b"}}"#, "a list"),
        (r#"{"a": {"$gt": true}}"#, "numbers and strings"),
        (r#"{"a": {"$not": {"$eq": 1}}}"#, "name a member"),
        (r#"{"$gt": 1}"#, "name a member"),
        (&deep, "8 levels"),
        (&long.to_string(), "at most 100"),
    ] {
        assert!(Filter::parse(filter).unwrap_err().contains(advice), "{filter}");
    }
}

#[test]
fn filter_applies_to_publishing_and_to_jobs_without_sequence_gaps() {
    let mut shard = shard_with_endpoint_options();
    let large = |n: u32| json!({ "text": "x".repeat(400_000), "n": n }).to_string();
    let earlier = [1, 2, 3, 4, 5, 6].map(|n| shard.publish(message(&large(n))));
    let endpoint = shard.endpoint(filtered(r#"{"n": {"$in": [2, 6]}}"#));
    let mut compressed = publishing(message(&large(6)));
    compressed.compress();
    shard.act(compressed);
    let later = [1, 2].map(|n| shard.publish(message(&large(n))));
    shard.job(endpoint, JobSelection::Missing);
    expire_all(&mut shard);
    let numbers = Vec::from_iter(later.iter().chain(&earlier).map(|id| Some(shard.delivery(endpoint, *id)?.sequence)));
    assert_eq!(numbers, [None, Some(2), None, Some(3), None, None, None, Some(4)]);
}

#[test]
fn total_filter_terms_per_application_are_limited() {
    let (mut shard, full) =
        (shard_with_endpoint_options(), filtered(&json!({ "a": { "$in": vec![1; 98] } }).to_string()));
    let endpoints = [(); 20].map(|()| shard.endpoint(full.clone()));
    let one_more = creating(acme(), None, filtered(r#"{"a": 1}"#));
    assert_eq!(shard.refused(one_more.clone()), WebhookRefusal::Options(OptionsRefusal::TooManyTerms));
    shard.set_disabled(endpoints[0], true);
    shard.delete_endpoint(endpoints[1]);
    assert!(matches!(shard.act(one_more), WebhookReply::Endpoint { .. }));
}

#[test]
fn placeholder_keeps_its_json_type_alone_and_becomes_text_inside_a_string() {
    let payload = r#"{"id": 12345678901234567890.50, "who": "a \"b\"", "items": [{"ok": true}], "none": null}"#;
    for (template, expected) in [
        (
            r#"["{payload.id}", "{ payload.items }", "{payload.x.y}"]"#,
            r#"[12345678901234567890.50,[{"ok": true}],null]"#,
        ),
        (r#"{"{payload}" : "{payload.who}: {payload.id}"}"#, r#"{"{payload}":"a \"b\": 12345678901234567890.50"}"#),
        (r#"["<{payload.x}{payload.none}{payload.items.0}>"]"#, r#"["<{\"ok\": true}>"]"#),
        (r#"["{event.type} {event.time}", "{{a}}", 1.10]"#, r#"["order.paid 2027-01-15T08:00:00.000Z","{a}",1.10]"#),
    ] {
        assert_eq!(rendered(template, payload).as_deref(), Ok(expected));
    }
    for (template, advice) in
        [(r#"["{order}"]"#, "{payload}"), (r#"["{payload.a"]"#, "{{"), (r#"["{payload.a[0]}"]"#, "unknown")]
    {
        assert!(rendered(template, payload).unwrap_err().contains(advice), "{template}");
    }
}

fn any_payload() -> impl Strategy<Value = Value> {
    let hostile = prop::sample::select(&["<!channel> @everyone", "```", "{{{DATE(x)}}", "\"}\n", "😀", "&"][..]);
    let text = (hostile, 0_usize..400).prop_map(|(text, count)| text.repeat(count)).boxed();
    let leaf = prop_oneof![text.clone().prop_map(Value::from), any::<i64>().prop_map(Value::from), Just(Value::Null)];
    let names = text.clone();
    let value = leaf.prop_recursive(6, 60, 8, move |inner| {
        let object = prop::collection::vec((names.clone(), inner.clone()), 0..8).prop_map(Value::from_iter);
        prop_oneof![prop::collection::vec(inner, 0..8).prop_map(Value::from), object]
    });
    prop::collection::vec((text, value), 0..12).prop_map(Value::from_iter)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_payload_changes_the_structure_of_a_template(value in any_payload()) {
        let payload = json!({ "a": value }).to_string();
        let sent: Value = serde_json::from_str(&rendered(r#"["{payload.a}"]"#, &payload).unwrap()).unwrap();
        let text: Value = serde_json::from_str(&rendered(r#"["={payload.a}"]"#, &payload).unwrap()).unwrap();
        prop_assert_eq!((sent, text), (json!([value]), json!([format!("={value}")])));
    }

    /// The limits are from each service's documentation.
    #[test]
    fn chat_presets_stay_within_each_services_size_limits_and_contain_no_markup(payload in any_payload(), length in 1_usize..=256) {
        let [slack, discord, teams] = Preset::ALL.map(|preset| {
            let options = EndpointOptions { preset: Some(preset), ..Default::default() };
            body(options, &"_".repeat(length), &payload.to_string()).unwrap()
        });
        let text = |json: &str, path: &str| serde_json::from_str::<Value>(json).unwrap().pointer(path).unwrap().as_str().unwrap().to_owned();
        let units = |json: &str, path: &str| text(json, path).encode_utf16().count();
        prop_assert!((1..=150).contains(&units(&slack, "/blocks/0/text/text")) && !slack.contains(['<', '>']));
        prop_assert!((1..=3_000).contains(&units(&slack, "/blocks/1/text/text")));
        prop_assert!(units(&discord, "/embeds/0/title") <= 256 && units(&discord, "/embeds/0/description") <= 4_096);
        prop_assert_eq!(text(&discord, "/embeds/0/description").matches('`').count(), 6);
        prop_assert!(discord.contains(r#""allowed_mentions":{"parse":[]}"#), "{}", discord);
        prop_assert!(teams.len() <= 28_000 && !teams.contains("{{") && !teams.contains("\"TextBlock\""), "{}", teams);
    }
}
