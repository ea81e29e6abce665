//! `onceward limit assign`, and the choice of the policies that an assignment goes to. A plan usually exists in several
//! policies, such as a rate and a quota.

use std::{collections::BTreeSet, process::ExitCode};

use clap::{ArgGroup, Args, ValueEnum};
use hyper::Method;
use jiff::{Timestamp, civil::DateTime};
use serde_json::{Map, Value};

use super::{
    key_warnings,
    spreadsheet::{self, DateOrder},
};
use crate::{
    client::{ApiRequest, Client},
    error::CliError,
    escape,
    output::{join_non_empty, print, print_notice},
    policy::{self, Policy},
    target::ClusterOptions,
};

const KEY_BYTES_MAX: usize = 512;

#[derive(Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct AssignArgs {
    key: String,
    /// The name of a plan.
    #[arg(long, value_name = "NAME", group = "change")]
    plan: Option<String>,
    /// Removes the key's plan, so that it gets the default.
    #[arg(long, group = "change", conflicts_with = "plan")]
    no_plan: bool,
    /// For calendars: the key's periods begin on this day and at this time. 2026-01-31 means midnight in the policy's
    /// time zone, and 2026-01-31T09:30:00Z an instant.
    #[arg(long, value_name = "DATE", group = "change")]
    anchor: Option<String>,
    /// Removes the key's anchor.
    #[arg(long, group = "change", conflicts_with = "anchor")]
    no_anchor: bool,
    #[command(flatten)]
    only: PolicyFilter,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
pub struct PolicyFilter {
    /// Changes only this policy. Can be repeated. Default: all policies that have the plan. In those that
    /// share another plan with them, the key loses its plan.
    #[arg(long = "policy", value_name = "NAME")]
    policies: Vec<String>,
}

/// The changes to make to one key's plan and anchor.
#[derive(Debug, PartialEq, Eq)]
pub struct Assignment {
    pub key: String,
    pub plan: FieldUpdate,
    pub anchor: FieldUpdate,
}

#[derive(Debug, PartialEq, Eq)]
pub enum FieldUpdate {
    Keep,
    Remove,
    Set(String),
}

/// The policies that assignments may be written to.
pub struct AssignablePolicies {
    all: Vec<Policy>,
    /// Whether the user has named these policies explicitly, in which case each must have the plan.
    are_named: bool,
    /// The plans that have been checked for warnings already, each with whether it came with an anchor.
    seen: BTreeSet<(String, bool)>,
}

/// The fields of an assignment that are sent to one policy.
pub type AssignmentFields = Map<String, Value>;

pub async fn run(args: AssignArgs) -> Result<ExitCode, CliError> {
    let AssignArgs { key, plan, no_plan, anchor, no_anchor, only, target } = args;
    let change = |given: Option<String>, remove| {
        given.map_or(if remove { FieldUpdate::Remove } else { FieldUpdate::Keep }, FieldUpdate::Set)
    };
    let mut assignment = Assignment { key, plan: change(plan, no_plan), anchor: change(anchor, no_anchor) };
    let client = target.client()?;
    let parts =
        AssignablePolicies::read(&client, only).await?.split_by_policy(&mut assignment, None).map_err(CliError::new)?;
    let mut warnings = BTreeSet::new();
    for (policy, fields) in parts {
        let changes = fields.iter().map(|(field, value)| match value.as_str() {
            Some(value) => format!("the {field} {value}"),
            None => format!("no {field}"),
        });
        let done = format!("{policy}: {} has {}", assignment.key, join_non_empty(changes, " and ").unwrap_or_default());
        let request = ApiRequest::new(Method::PUT, &["v1", "limits", &policy, &assignment.key], Some(fields.into()));
        let response = async { client.send_with_retries(&request).await?.error_for_status() }
            .await
            .map_err(|failure| failure.with_location(&policy))?;
        print(&escape::escape_single_line(&done))?;
        warnings.extend(key_warnings::from_response(&response));
    }
    key_warnings::show(&Vec::from_iter(warnings));
    Ok(ExitCode::SUCCESS)
}

impl FieldUpdate {
    fn value(&self) -> Option<Value> {
        match self {
            FieldUpdate::Keep => None,
            FieldUpdate::Remove => Some(Value::Null),
            FieldUpdate::Set(text) => Some(text.as_str().into()),
        }
    }
}

impl Assignment {
    /// Validates the key up front, so that an assignment isn't stored in one policy and then rejected by the next.
    fn validate_key(&self) -> Result<(), String> {
        if !(1..=KEY_BYTES_MAX).contains(&self.key.len()) {
            return Err(format!("a key has 1 to {KEY_BYTES_MAX} bytes, and this one has {}", self.key.len()));
        }
        Ok(())
    }
}

/// Converts an anchor to the ISO format that a node accepts.
fn normalize_anchor(text: &str, order: Option<DateOrder>) -> Result<String, String> {
    let read = |order| {
        let iso = spreadsheet::to_iso_date(text, order);
        (iso.parse::<Timestamp>().is_ok() || iso.parse::<DateTime>().is_ok()).then_some(iso)
    };
    read(order).ok_or_else(|| {
        let has_other_reading = DateOrder::value_variants().iter().any(|other| read(Some(*other)).is_some());
        let advice = match order {
            _ if !has_other_reading => "",
            None => "; an import can read that with --date-order",
            Some(_) => "; that doesn't fit the given --date-order",
        };
        format!("the anchor must be like 2026-01-31 or 2026-01-31T09:30:00Z, not {text:?}{advice}")
    })
}

impl AssignablePolicies {
    pub async fn read(
        client: &Client,
        PolicyFilter { policies: names }: PolicyFilter,
    ) -> Result<AssignablePolicies, CliError> {
        let mut all = policy::fetch_all(client).await?;
        if let Some(name) = names.iter().find(|name| all.iter().all(|policy| policy.name != **name)) {
            return Err(
                CliError::new(format!("there is no policy {name:?}")).with_advice(policy::not_found_advice(name))
            );
        }
        all.retain(|policy| names.is_empty() || names.contains(&policy.name));
        Ok(AssignablePolicies { all, are_named: !names.is_empty(), seen: BTreeSet::new() })
    }

    /// Returns the policies that the assignment changes, each with the fields that it gets. Only calendar policies get
    /// the anchor.
    pub fn split_by_policy(
        &mut self,
        assignment: &mut Assignment,
        order: Option<DateOrder>,
    ) -> Result<Vec<(String, AssignmentFields)>, String> {
        if let FieldUpdate::Set(anchor) = &mut assignment.anchor {
            *anchor = normalize_anchor(anchor, order)?;
        }
        // Plan names are always lower case, so accept any capitalization.
        if let FieldUpdate::Set(plan) = &mut assignment.plan
            && self.require_plan(&plan.to_ascii_lowercase()).is_ok()
        {
            plan.make_ascii_lowercase();
        }
        assignment.validate_key()?;
        let plan = if let FieldUpdate::Set(plan) = &assignment.plan { Some(plan) } else { None };
        if let Some(plan) = plan {
            self.require_plan(plan)?;
            self.warn_of_plan(plan, matches!(assignment.anchor, FieldUpdate::Set(_)));
        }
        let chosen = self.all.iter().filter(|policy| plan.is_none_or(|plan| policy.plans.contains_key(plan)));
        let parts = chosen.filter_map(|policy| {
            let plan = assignment.plan.value().filter(|_| self.are_named || !policy.plans.is_empty());
            let anchor = assignment.anchor.value().filter(|_| policy.is_calendar());
            let given = [("plan", plan), ("anchor", anchor)].into_iter();
            let fields: AssignmentFields =
                given.filter_map(|(field, value)| Some((field.to_owned(), value?))).collect();
            (!fields.is_empty()).then(|| (policy.name.clone(), fields))
        });
        let ended = plan.into_iter().flat_map(|plan| self.related_without(plan));
        let ended = ended.map(|policy| (policy.name.clone(), Map::from_iter([("plan".to_owned(), Value::Null)])));
        let parts: Vec<_> = parts.chain(ended).collect();
        match assignment.plan {
            _ if !parts.is_empty() => Ok(parts),
            FieldUpdate::Keep => Err("an anchor is only for a policy with the algorithm calendar".to_owned()),
            _ => Err("no policy has plans".to_owned()),
        }
    }

    fn require_plan(&self, plan: &str) -> Result<(), String> {
        let has_it = |policy: &&Policy| policy.plans.contains_key(plan);
        let list = |plans: BTreeSet<&String>| join_non_empty(plans, ", ").unwrap_or_else(|| "none".to_owned());
        if let Some(policy) = self.all.iter().find(|policy| self.are_named && !has_it(policy)) {
            let plans = list(policy.plans.keys().collect());
            return Err(format!("the policy {} has no plan {plan:?}; it has {plans}", policy.name));
        }
        if !self.all.iter().any(|policy| has_it(&policy)) {
            let plans = list(self.all.iter().flat_map(|policy| policy.plans.keys()).collect());
            return Err(format!("no policy has the plan {plan:?}; they have {plans}"));
        }
        Ok(())
    }

    /// Returns the policies that lack a plan, but share another with a policy that has it. A key that moves to the plan
    /// must not keep its former one there.
    fn related_without(&self, plan: &str) -> Vec<&Policy> {
        let (with, mut without): (Vec<_>, Vec<_>) = self.all.iter().partition(|policy| policy.plans.contains_key(plan));
        let is_shared = |other: &String| with.iter().any(|policy| policy.plans.contains_key(other));
        without.retain(|policy| policy.plans.keys().any(is_shared));
        without
    }

    /// Warns once for each plan about the policies that lack it, and about anchors without a calendar.
    fn warn_of_plan(&mut self, plan: &str, has_anchor: bool) {
        let is_new = !self.seen.iter().any(|(seen, _)| seen == plan);
        if !self.seen.insert((plan.to_owned(), has_anchor)) {
            return;
        }
        let related = self.related_without(plan).into_iter().map(|policy| &policy.name);
        if let Some(names) = join_non_empty(related, ", ").filter(|_| is_new) {
            print_notice(&format!(
                "warning: there is no plan {plan} in {names}, so keys get the default there, even a deny"
            ));
        }
        if has_anchor && !self.all.iter().any(|policy| policy.plans.contains_key(plan) && policy.is_calendar()) {
            print_notice(&format!("warning: no calendar gets the plan {plan}, so its anchors are left out"));
        }
    }
}
