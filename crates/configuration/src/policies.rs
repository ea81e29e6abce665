//! Compares the `policies` section of a configuration, and works out which usage counts the changes would lose.

use onceward_core::{
    limits::{Override, Policy, PolicyName, PolicySpec},
    webhooks::EndpointSpec,
};
use onceward_http::{
    json::{RawObject, truncate_for_error},
    problem::Problem,
};
use onceward_services::{
    Services, bounds::POLICY_BODY_BYTES_MAX, deleted_policies, hazards, lost_counts, policies, policy_warnings,
};
use tokio::time::Instant;

use crate::{
    fields::{FieldChange, changed_fields, comparable_json},
    report::{Change, DiffReport, Section, SectionEntries, check_size, entry_name_error},
};

const SECTION: Section = Section::Policies;

/// The policies before and after the changes, against which gates are validated.
pub struct PolicyChangeSet {
    pub before: Vec<Policy>,
    pub after: Vec<Policy>,
    /// The names of the configuration's valid policy entries.
    pub listed: Vec<PolicyName>,
    /// The names of the configuration's invalid policy entries.
    pub refused: Vec<String>,
}

pub async fn compare(
    report: &mut DiffReport,
    services: &Services,
    before: Vec<Policy>,
    listed: Option<SectionEntries<RawObject>>,
    deadline: impl Fn() -> Instant,
) -> Result<PolicyChangeSet, Problem> {
    let (mut after, mut refused, mut new) = (Vec::new(), Vec::new(), 0);
    for policy in &before {
        let name = policy.name.as_str();
        let is_unlisted = listed.as_ref().is_some_and(|listed| !listed.contains_key(name));
        if is_unlisted {
            let mut loses =
                format!("{}, and the plans that keys are assigned to", lost_counts::describe_all_counts(&policy.spec));
            let may_have_data = policy.spec.kind.calendar().is_some() || !policy.spec.plans.is_empty();
            if may_have_data {
                loses += &format!(", unless you run `onceward policy restore {name}` within 30 days");
            }
            report.record_unlisted_deletion(Change { loses: Some(loses), ..Change::delete(SECTION, name) });
        }
        if listed.is_none() || is_unlisted && !(report.prunes && report.owners.may_prune(SECTION, name)) {
            after.push(policy.clone());
        }
    }
    let kept = after.len();
    for (name, entry) in listed.unwrap_or_default() {
        let at = SECTION.entry_path(&name);
        let stored = before.iter().find(|stored| stored.name.as_str() == name);
        let restored = match &entry {
            Some(entry) if stored.is_none() => find_deleted(services, &name, entry, deadline()).await?,
            _ => None,
        };
        let policy = entry
            .as_ref()
            .map(|entry| report.ok_or_record_errors(&at, parse_entry(&name, stored.or(restored.as_ref()), entry)))
            .transpose()?
            .flatten();
        let Some(policy) = policy else {
            refused.push(name);
            continue;
        };
        let settings = |policy: &Policy| comparable_json(policies::policy_body(policy.clone(), &[]));
        let fields = stored.map(|stored| {
            let mut fields = changed_fields(&settings(stored), &settings(&policy));
            if fields.is_empty() && stored.spec.exempt != policy.spec.exempt {
                fields.push(FieldChange { field: "the ranges in exempt".to_owned(), before: None, after: None });
            }
            fields
        });
        let loses = stored.and_then(|stored| check_lost_counts(report, &at, &stored.spec, &policy.spec));
        let (change, restores) =
            (Change::create_or_update(SECTION, &name, fields), restored.map(|it| it.created_revision));
        report.writes.extend(change.map(|change| Change { loses, restores, ..change }));
        report.warn(&at, policy_warnings::spec_warnings(&policy.spec));
        report.warn(&at, policy_warnings::denied_exemption_warning(services, &policy).await);
        report.record_hazards(&at, stored.map(|stored| lifted_blocks(&stored.spec, &policy.spec)).unwrap_or_default());
        report.warn(&at, kept_blocks(&name, entry.as_ref(), &policy.spec));
        if restores.is_none() {
            report.record_hazards(&at, hazards::of_keys(services, stored, &policy, deadline()).await?);
        }
        new += usize::from(stored.is_none());
        after.push(policy);
    }
    report.check_capacity(SECTION, before.len(), new);
    let listed = after[kept..].iter().map(|policy| policy.name.clone()).collect();
    Ok(PolicyChangeSet { before, after, listed, refused })
}

pub async fn warn_of_unsubscribed_events(
    report: &mut DiffReport,
    services: &Services,
    policies: &PolicyChangeSet,
    planned: Option<&[EndpointSpec]>,
) {
    for policy in policies.after.iter().filter(|policy| policies.listed.contains(&policy.name)) {
        report.warn(
            &SECTION.entry_path(policy.name.as_str()),
            policy_warnings::unsubscribed_event_warnings(services, &policy.spec, planned).await,
        );
    }
}

/// Returns the policy that was deleted last under this name, if the entry has its settings, as when a prune is reverted.
async fn find_deleted(
    services: &Services,
    name: &str,
    entry: &RawObject,
    deadline: Instant,
) -> Result<Option<Policy>, Problem> {
    let Ok(parsed) = PolicyName::parse(name) else { return Ok(None) };
    let deleted = deleted_policies::last_deleted(services, &parsed, deadline).await?;
    Ok(deleted.filter(|deleted| parse_entry(name, Some(deleted), entry).is_ok_and(|it| it.spec == deleted.spec)))
}

fn parse_entry(name: &str, stored: Option<&Policy>, entry: &RawObject) -> Result<Policy, Problem> {
    let name = policies::parse_policy_name(name).map_err(entry_name_error)?;
    let json = check_size(entry.text(), POLICY_BODY_BYTES_MAX)?;
    let spec = policies::parse(&name, json, stored.map(|stored| &stored.spec))?;
    Ok(policies::unstored_policy(name, spec))
}

/// Returns a warning if a policy blocks keys that its entry doesn't list, as after the file's last block was removed.
fn kept_blocks(name: &str, entry: Option<&RawObject>, after: &PolicySpec) -> Option<String> {
    let (first, count) = (after.overrides.keys().next()?, after.overrides.len());
    let is_unlisted = parse_entry(name, None, entry?).is_ok_and(|alone| alone.spec.overrides.is_empty());
    is_unlisted.then(|| {
        let first = truncate_for_error(first);
        format!("keeps the blocks that the file doesn't list ({count}, such as {first:?}); `overrides: {{}}` and --force lift them")
    })
}

/// Returns a hazard for each key that a policy edit stops denying. An operator may have blocked it.
fn lifted_blocks(before: &PolicySpec, after: &PolicySpec) -> Vec<String> {
    let denied = before.overrides.iter().filter(|(_, given)| **given == Override::Deny);
    let lifted = denied.filter(|(key, _)| after.overrides.get(*key) != Some(&Override::Deny));
    lifted
        .map(|(key, _)| {
            format!("lifts the deny of the key {:?}; list it in overrides to keep it", truncate_for_error(key))
        })
        .collect()
}

/// Returns a description of the usage counts that a policy edit would lose. Such an edit is reported as an error unless
/// the run prunes.
fn check_lost_counts(report: &mut DiffReport, at: &str, before: &PolicySpec, after: &PolicySpec) -> Option<String> {
    if before.keep_periods() > 0 && after.kind.calendar().is_none() {
        let message = "must stay calendar while the policy keeps periods; first apply keep_periods: 0";
        report.record_error(at, "algorithm", message);
        return None;
    }
    let (field, loses) = lost_counts::describe_counts_lost_by_edit(before, after)?;
    if !report.prunes {
        report.record_error(at, field, format!("would lose {loses}; only a run with --prune does that"));
    }
    Some(loses)
}
