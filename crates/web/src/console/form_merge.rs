//! A three-way merge of a policy's form with the changes that somebody else has saved since the form was shown.

use std::{array, collections::BTreeSet};

use super::policy_form::{PLAIN_FIELDS, format_key_lines, labels::label, parse_key_lines, plan_cells};
use crate::page::{Form, usage::algorithm_display_name};

const PLAN: [&str; 4] = ["plan_name", "plan_limit", "plan_burst", "plan_overage"];
const LISTS: [&str; 2] = ["exempt", "deny"];

/// The unit of merging: a field, a key in one of the [`LISTS`], or a plan.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum PolicySetting {
    Field(&'static str, String),
    Key(&'static str, String),
    Plan([String; 4]),
}

impl PolicySetting {
    fn is_same_setting(&self, other: &PolicySetting) -> bool {
        match (self, other) {
            (PolicySetting::Field(own, _), PolicySetting::Field(other, _)) => own == other,
            (PolicySetting::Plan([own, ..]), PolicySetting::Plan([other, ..])) => own == other,
            _ => self == other,
        }
    }

    /// Merges a plan cell by cell, taking `theirs` wherever this one is unchanged from `original`. Any other setting is
    /// returned as it is.
    fn merge_plan_cells(&self, original: &[PolicySetting], theirs: &[PolicySetting]) -> PolicySetting {
        match (self, [original, theirs].map(|all| all.iter().find(|it| it.is_same_setting(self)))) {
            (PolicySetting::Plan(mine), [Some(PolicySetting::Plan(original)), Some(PolicySetting::Plan(theirs))]) => {
                PolicySetting::Plan(array::from_fn(|at| {
                    if mine[at] == original[at] { theirs[at].clone() } else { mine[at].clone() }
                }))
            }
            _ => self.clone(),
        }
    }

    /// Describes this setting as newly set if `is_new`, and otherwise as removed.
    fn describe(&self, is_new: bool) -> String {
        match (self, if is_new { "now" } else { "no longer" }) {
            (PolicySetting::Field("shadow", _), when) => format!("the policy is {when} a shadow"),
            (PolicySetting::Field("default", _), when) => format!("keys without a plan are {when} denied"),
            (PolicySetting::Field("algorithm", value), _) => {
                format!("the algorithm is now {}", algorithm_display_name(value))
            }
            (PolicySetting::Field(name, value), _) if is_new => format!("{} is now {value}", label(name)),
            (PolicySetting::Field(name, _), _) => format!("{} is now empty", label(name)),
            (PolicySetting::Key("deny", key), when) => format!("the key {key:?} is {when} denied"),
            (PolicySetting::Key(_, key), when) => format!("the key {key:?} is {when} exempt"),
            (PolicySetting::Plan([name, limit, burst, overage]), _) if is_new => {
                let more = [("burst", burst), ("overage", overage)].into_iter().filter(|(_, value)| !value.is_empty());
                more.fold(format!("the plan {name} is now {limit}"), |text, (name, value)| {
                    format!("{text} with the {name} {value}")
                })
            }
            (PolicySetting::Plan([name, ..]), _) => format!("the plan {name} is gone"),
        }
    }
}

/// Returns the form's non-empty settings.
fn settings_from_form(form: &Form) -> Vec<PolicySetting> {
    let names =
        PLAIN_FIELDS.into_iter().chain(["burst", "notify_at"]).filter(|name| !form.first_value(name).trim().is_empty());
    let fields = names.map(|name| PolicySetting::Field(name, form.first_value(name).trim().to_owned()));
    let listed = LISTS.into_iter().flat_map(|list| {
        parse_key_lines(form.first_value(list)).into_iter().map(move |key| PolicySetting::Key(list, key))
    });
    fields.chain(listed).chain(plan_cells(form).map(|row| PolicySetting::Plan(row.map(str::to_owned)))).collect()
}

/// Returns the settings in `all` that are not in `others`.
fn difference<'s>(all: &'s [PolicySetting], others: &[PolicySetting]) -> Vec<&'s PolicySetting> {
    let others = BTreeSet::from_iter(others);
    all.iter().filter(|setting| !others.contains(setting)).collect()
}

/// Applies the user's edits in `typed` on top of the `stored` form. Also returns a description of each concurrent
/// change. Returns `None` if there are no concurrent changes.
pub fn merge(typed: &Form, stored: &Form) -> Option<(Form, Vec<String>)> {
    let original = typed.original()?;
    let [original, mine, theirs] = [&original, typed, stored].map(settings_from_form);
    let (added, removed) = (difference(&theirs, &original), difference(&original, &theirs));
    if added.is_empty() && removed.is_empty() {
        return None;
    }
    let gone = removed.into_iter().filter(|setting| !added.iter().any(|it| it.is_same_setting(setting)));
    let changes = added.iter().map(|it| it.describe(true)).chain(gone.map(|it| it.describe(false))).collect();

    let (added, removed) = (difference(&mine, &original), difference(&original, &mine));
    let kept = theirs.iter().filter(|setting| !added.iter().chain(&removed).any(|it| it.is_same_setting(setting)));
    let merged = Vec::from_iter(kept.cloned().chain(added.iter().map(|it| it.merge_plan_cells(&original, &theirs))));
    let mut fields = Vec::new();
    for setting in &merged {
        match setting {
            PolicySetting::Field(name, value) => fields.push(((*name).to_owned(), value.clone())),
            PolicySetting::Plan(row) => fields.extend(PLAN.map(str::to_owned).into_iter().zip(row.clone())),
            PolicySetting::Key(..) => {}
        }
    }
    for list in LISTS {
        let listed = merged.iter().filter_map(|setting| match setting {
            PolicySetting::Key(own, key) if *own == list => Some(key.as_str()),
            _ => None,
        });
        fields.push((list.to_owned(), format_key_lines(listed)));
    }
    Some((Form(fields), changes))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::console::policy_form::{apply_form, from_policy};

    fn policy(rate: &str, denied: &[&str], plans: &[(&str, &str)]) -> Value {
        let overrides = Value::from_iter(denied.iter().map(|key| (*key, "deny")));
        let plans = Value::from_iter(plans.iter().map(|(name, rate)| (*name, json!({ "rate": rate }))));
        json!({ "algorithm": "sliding_window", "rate": rate, "exempt": [], "overrides": overrides, "plans": plans })
    }

    #[test]
    fn merge_keeps_both_edits_and_the_users_edit_wins_a_conflict() {
        let original = policy("5/s", &["a", "b"], &[("free", "1/s"), ("pro", "9/s")]);
        let stored = policy("6/s", &["b", "c"], &[("free", "2/s"), ("new", "3/s")]);
        let mut typed = from_policy(&policy("7/s", &["a", "d"], &[("free", "1/s"), ("pro", "9/s")]));
        typed.0.push(("original".to_owned(), json!(from_policy(&original).0).to_string()));
        assert!(merge(&typed, &from_policy(&original)).is_none());

        let (merged, changes) = merge(&typed, &from_policy(&stored)).unwrap();
        assert_eq!(
            apply_form(&stored, &merged).unwrap(),
            policy("7/s", &["c", "d"], &[("free", "2/s"), ("new", "3/s")])
        );
        let expected = "Rate is now 6/s; the key \"c\" is now denied; the plan free is now 2/s; the plan new is now 3/s; \
                        the key \"a\" is no longer denied; the plan pro is gone";
        assert_eq!(changes.join("; "), expected);
    }
}
