//! Tells the audit log what a write has changed in a policy.

use std::collections::{BTreeMap, BTreeSet};

use onceward_core::limits::Policy;
use onceward_http::audit;
use serde_json::{Value, json};

use crate::policies::policy_body;

/// Adds `changed_FIELD` to the current call's audit event for each field that differs.
pub(crate) fn record(before: Option<&Policy>, after: &Policy) {
    let Some(before) = before else { return audit::add_event_detail("changed", "the policy is new") };
    let [old, new] = [before, after].map(|policy| json!(policy_body(policy.clone(), &[])));
    let changes = describe(&old, &new);
    if before.spec == after.spec {
        audit::add_event_detail("changed", "nothing");
    } else if changes.is_empty() {
        audit::add_event_detail("changed_exempt", "the order of its keys, or how ranges are read");
    }
    for (field, change) in changes {
        audit::add_event_detail(&format!("changed_{field}"), change);
    }
}

/// Adds the whole policy to the current call's audit event, for a write that doesn't know what it has replaced.
pub(crate) fn record_result(after: &Policy) {
    let mut new = json!(policy_body(after.clone(), &[]));
    new.as_object_mut().into_iter().for_each(|fields| drop(fields.remove("revision")));
    audit::add_event_detail("changed", format_args!("amid other writes, to {new}"));
}

/// Describes each field in which two policies, as the API writes them, differ.
fn describe<'p>(old: &'p Value, new: &'p Value) -> BTreeMap<&'p str, String> {
    let fields = [old, new].into_iter().filter_map(Value::as_object).flat_map(|all| all.keys().map(String::as_str));
    let change = |field| match field {
        "revision" => None,
        "exempt" | "overrides" | "plans" => describe_entries(&old[field], &new[field]),
        _ => (old[field] != new[field]).then(|| format!("from {} to {}", text(&old[field]), text(&new[field]))),
    };
    fields.filter_map(|field| Some((field, change(field)?))).collect()
}

/// Describes the changed entries of a list of keys, or of limits by name. Their number comes first if there are several,
/// because an event keeps only the start of a long text.
fn describe_entries(old: &Value, new: &Value) -> Option<String> {
    let [old, new] = [old, new].map(|all| {
        let limits =
            all.as_object().into_iter().flatten().map(|(name, it)| (name.as_str(), format!(" ({})", text(it))));
        let keys = all.as_array().into_iter().flatten().filter_map(|key| Some((key.as_str()?, String::new())));
        BTreeMap::from_iter(limits.chain(keys))
    });
    let change = |name: &&str| match (old.get(name), new.get(name)) {
        (None, Some(limit)) => Some(format!("added {name:?}{limit}")),
        (Some(limit), None) => Some(format!("removed {name:?}{limit}")),
        (Some(from), Some(to)) if from != to => Some(format!("{name:?} from{from} to{to}")),
        _ => None,
    };
    let changes = Vec::from_iter(BTreeSet::from_iter(old.keys().chain(new.keys())).into_iter().filter_map(change));
    match changes.len() {
        0 | 1 => changes.into_iter().next(),
        count => Some(format!("{count} entries: {}", changes.join("; "))),
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) => text.clone(),
        Value::Object(limit) => {
            let member = |name: &str| Some(format!("{name} {}", text(limit.get(name)?)));
            Vec::from_iter(["rate", "burst", "limit", "overage"].into_iter().filter_map(member)).join(", ")
        }
        other => other.to_string(),
    }
}
