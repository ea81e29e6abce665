//! Finds the fields in which two JSON values differ. A secret is compared by its hash, and never shown.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

/// The single key of the placeholder object that replaces a secret during a comparison.
const SECRET: &str = "\0secret";
const MASK: &str = "****";

#[derive(Debug, PartialEq, Serialize, ToSchema)]
#[schema(as = ConfigurationField)]
pub struct FieldChange {
    /// A path like `routes[0].limits[0].cost`.
    pub field: String,
    /// It is absent if the field is new. A secret is `****`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// It is absent if the field is removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
}

/// Returns a placeholder for a secret. It holds the secret's hash, so it can be compared, and it is masked in the
/// output.
pub fn secret_placeholder(bytes: &[u8]) -> Value {
    json!({ SECRET: hex::encode(Sha256::digest(bytes)) })
}

/// Serializes an API response body, without `revision` and `warnings`, which are not settings.
pub fn comparable_json(answer: impl Serialize) -> Value {
    let mut value = json!(answer);
    if let Some(members) = value.as_object_mut() {
        members.retain(|name, _| !["revision", "warnings"].contains(&name.as_str()));
    }
    value
}

pub fn changed_fields(before: &Value, after: &Value) -> Vec<FieldChange> {
    let mut found = Vec::new();
    collect_changes("", Some(before), Some(after), &mut found);
    found
}

fn collect_changes(path: &str, before: Option<&Value>, after: Option<&Value>, found: &mut Vec<FieldChange>) {
    match (before, after) {
        _ if before == after => {}
        (Some(Value::Object(old)), Some(Value::Object(new)))
            if !old.contains_key(SECRET) && !new.contains_key(SECRET) =>
        {
            for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                collect_changes(&member_path(path, name), old.get(name), new.get(name), found);
            }
        }
        (Some(Value::Array(old)), Some(Value::Array(new))) => {
            // Skip the common suffix, so that adding or removing an element doesn't make all later ones differ.
            let same_end = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
            let (old, new) = (&old[..old.len() - same_end], &new[..new.len() - same_end]);
            for at in 0..old.len().max(new.len()) {
                collect_changes(&format!("{path}[{at}]"), old.get(at), new.get(at), found);
            }
        }
        _ => found.push(FieldChange {
            field: path.to_owned(),
            before: before.map(mask_secrets),
            after: after.map(mask_secrets),
        }),
    }
}

fn member_path(path: &str, name: &str) -> String {
    match name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_') {
        true if path.is_empty() => name.to_owned(),
        true => format!("{path}.{name}"),
        false => format!("{path}[{name:?}]"),
    }
}

fn mask_secrets(value: &Value) -> Value {
    match value {
        Value::Object(members) if members.contains_key(SECRET) => MASK.into(),
        Value::Object(members) => members.iter().map(|(name, value)| (name.clone(), mask_secrets(value))).collect(),
        Value::Array(elements) => elements.iter().map(mask_secrets).collect(),
        _ => value.clone(),
    }
}

#[test]
fn diff_lists_only_changed_fields_and_masks_secrets() {
    let before =
        json!({"routes": [{"path": "/a"}, {"path": "/**"}], "key": secret_placeholder(b"one"), "by name": {"a": 1}});
    let added = json!({"path": "/b", "secrets": [secret_placeholder(b"new")]});
    let after =
        json!({"routes": [{"path": "/a"}, added, {"path": "/**"}], "key": secret_placeholder(b"two"), "by name": {}});
    let expected = json!([
        {"field": "[\"by name\"].a", "before": 1},
        {"field": "key", "before": "****", "after": "****"},
        {"field": "routes[1]", "after": {"path": "/b", "secrets": ["****"]}},
    ]);
    assert_eq!(json!(changed_fields(&before, &after)), expected);
    assert_eq!(changed_fields(&after, &after), []);
}
