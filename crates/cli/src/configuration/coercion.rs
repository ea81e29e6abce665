//! Converts configuration values between strings and numbers to match their field's type, where that is unambiguous.

use onceward_yaml::{NodeContent, Scalar, YamlNode};

use super::section::Section;

/// The fields that take numbers or booleans, or lists of them. So do all fields that end in `_ms`. In any other field,
/// a reference resolves to a string, whatever it contains.
const NON_STRING_FIELDS: &str = "archived background burst concurrency cost counts deprecated disabled frees guesses \
    include_usage keep_periods limit max min notify_at notify_below overage rate_limit requests_per_unit required \
    resets retryScheduleSeconds shadow shadow_mode throttleRate tolerance_s unlimited validatePayloads";
/// The fields whose members have user-chosen names.
const FREE_FORM_FIELDS: [&str; 3] = [".headers.", ".metadata.", ".schemas."];

/// The fields that take strings which often look like numbers.
const STRING_FIELDS: [&str; 8] =
    ["audience", "channels", "description", "exempt", "featureFlag", "groupName", "plan", "policy"];

/// Converts a quoted number or boolean where the field takes no string, and a number to its text where the field takes
/// a string. `at` is the field's path.
pub fn coerce_to_field_type(node: &mut YamlNode, at: &str) {
    // A filter, a template and a gate's refusal are the user's own JSON.
    let is_users = |field: &str| at.contains(&format!(".{field}.")) || at.contains(&format!(".{field}["));
    let is_refusal = at.strip_prefix("gates.").is_some_and(|at| at.contains(".refusal.") || at.contains(".refusal["));
    if is_refusal || at.starts_with("operational_endpoints.") && (is_users("filter") || is_users("template")) {
        return;
    }
    let takes_string = || {
        let is_own = STRING_FIELDS.contains(&last_field_name(at)) || last_field_name(at) == "key";
        let is_free = at.starts_with("operational_endpoints.") && FREE_FORM_FIELDS.iter().any(|free| at.contains(free));
        is_free
            || (is_own && !is_non_string_field(at) && !at.contains(".schemas.") && !at.starts_with("envoy_domains."))
    };
    match &node.content {
        NodeContent::Text(text) if is_non_string_field(at) => {
            if let Ok(YamlNode { content: content @ NodeContent::Scalar(..), .. }) = YamlNode::read(text) {
                node.content = content;
            }
        }
        NodeContent::Scalar(Scalar::Integer(_) | Scalar::Float(_), written) if takes_string() => {
            node.content = NodeContent::Text(written.clone());
        }
        _ => {}
    }
}

/// Adds an empty description to an event type that has none, so that a name alone is a valid entry.
pub fn fill_defaults(section: Section, entry: &mut YamlNode) {
    if section == Section::EventTypes && entry.get("description").is_none_or(YamlNode::is_null) {
        if entry.is_null() {
            entry.content = NodeContent::Map(Vec::new());
        }
        entry.set("description", YamlNode::text(""));
    }
}

fn last_field_name(at: &str) -> &str {
    at.rsplit('.').next().and_then(|last| last.split('[').next()).unwrap_or(at)
}

fn is_non_string_field(at: &str) -> bool {
    let field = last_field_name(at);
    // A route's `exempt` is a boolean, but a policy's is a list of keys.
    (at.ends_with(".exempt") || field.ends_with("_ms") || NON_STRING_FIELDS.split(' ').any(|name| name == field))
        && !FREE_FORM_FIELDS.iter().any(|free| at.contains(free))
}

#[test]
fn non_string_fields_match_the_json_schema() {
    let schema: serde_json::Value =
        serde_json::from_str(&std::fs::read_to_string("../../docs/onceward.schema.json").unwrap()).unwrap();
    let bodies = schema["definitions"].as_object().unwrap().values();
    for (name, field) in bodies.flat_map(|body| body["properties"].as_object().unwrap()) {
        let (at, value) = field.get("items").map_or((name.clone(), field), |item| (format!("{name}[0]"), item));
        let has = |kind: &str| value["type"].to_string().contains(kind);
        if has("string") || has("integer") || has("boolean") {
            assert_eq!(is_non_string_field(&format!("gates.shop.{at}")), !has("string"), "{at}");
        }
    }
    assert!(!is_non_string_field("operational_endpoints.ops.headers.limit"));
}
