//! Compares the `gates` section of a configuration. Gates refer to policies and can't have a host in common, so each is
//! validated against all policies and gates as they will be after the changes.

use std::collections::BTreeMap;

use onceward_core::system::Gate;
use onceward_gates::{
    Gateway,
    definition::{
        self, WrittenGate, policies,
        receive::SecretMasker,
        response::{self, GateAnswerBody},
    },
    hazards::{self, abandoned_ids, stranded_events},
    receiving::signer::decrypt_secret,
};
use onceward_http::{json::RawObject, problem::Problem};
use onceward_services::{Services, bounds::POLICY_BODY_BYTES_MAX, policy_warnings};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    fields::{changed_fields, comparable_json, secret_placeholder},
    policies::PolicyChangeSet,
    report::{Action, Change, DiffReport, Section, SectionEntries, check_size, entry_name_error},
};

const SECTION: Section = Section::Gates;

/// A change to a gate, and the hosts that the gate has after it.
type GateChange = (Change, Vec<String>);

pub async fn compare(
    report: &mut DiffReport,
    (services, gateway): (&Services, &Gateway),
    stored: &[Gate],
    listed: Option<SectionEntries<RawObject>>,
    policies: &PolicyChangeSet,
    deadline: impl Fn() -> Instant,
) -> Result<(), Problem> {
    let (mut steps, mut after, mut deleted) = (Vec::<GateChange>::new(), Vec::new(), Vec::new());
    for gate in
        stored.iter().filter(|gate| listed.as_ref().is_none_or(|listed| !listed.contains_key(gate.name.as_str())))
    {
        let deletion = Change::delete(SECTION, gate.name.as_str());
        match listed {
            Some(_) if report.prunes && report.owners.may_prune(SECTION, gate.name.as_str()) => {
                let hazards = stranded_events::of_deletion(gateway, &gate.name, &gate.spec, deadline()).await?;
                let loses = hazards.first().map(|_| "the received events that still wait for the upstream".to_owned());
                report.record_hazards(&SECTION.entry_path(gate.name.as_str()), hazards);
                deleted.push(gate);
                steps.push((Change { loses, ..deletion }, Vec::new()));
                continue;
            }
            Some(_) => report.record_unlisted_deletion(deletion),
            None => {}
        }
        check_unlisted_gate(report, gate, policies);
        after.push(gate.clone());
    }
    let kept = after.len();
    for (name, entry) in listed.unwrap_or_default() {
        let (at, before) = (SECTION.entry_path(&name), stored.iter().find(|gate| gate.name.as_str() == name));
        let Some(entry) = entry else { continue };
        let Some(written) = report.ok_or_record_errors(&at, parse_entry(gateway, &name, before, &entry))? else {
            continue;
        };
        let hazards = abandoned_ids::of_write(gateway, before.map(|it| &it.spec), &written, deadline()).await?;
        report.record_hazards(&at, hazards);
        let gate = written.gate;
        for old in deleted.iter().filter(|_| before.is_none()) {
            report.record_hazards(&at, abandoned_ids::of_renaming(gateway, (old, &gate), deadline()).await?);
        }
        // Skip this check if the gate uses an invalid policy. That error is already reported, and each of the gate's
        // limits would repeat it.
        if !policies.refused.iter().any(|name| gate.spec.uses_policy(name)) {
            let warnings = report.ok_or_record_errors(&at, policies::validate_limits(&gate.spec, &policies.after))?;
            report.warn(&at, warnings.unwrap_or_default());
        }
        report.warn(&at, response::warnings(&gate.spec));
        report.warn(&at, hazards::of_spec(gateway, &gate.spec));
        report.record_hazards(&at, hazards::of_gate_write(gateway, before.map(|it| &it.spec), &gate));
        if let Some(Gate { spec: before, .. }) = before {
            let hazards = stranded_events::of_edit(gateway, &gate.name, (before, &gate.spec), deadline()).await?;
            report.record_hazards(&at, hazards);
        }
        report.warn(&at, definition::missing_listener_warning(gateway, &gate.spec).await);
        report.warn(
            &at,
            before.into_iter().flat_map(|before| definition::edit_warnings(gateway, &before.spec, &gate.spec)),
        );
        let fields = before.map(|before| {
            changed_fields(&comparable_settings(services, before), &comparable_settings(services, &gate))
        });
        steps.extend(Change::create_or_update(SECTION, &name, fields).map(|change| (change, gate.spec.hosts.clone())));
        after.push(gate);
    }
    for policy in &policies.after {
        let name = policy.name.as_str();
        if policies.listed.contains(&policy.name) || after[kept..].iter().any(|gate| gate.spec.uses_policy(name)) {
            let (at, gates) = (Section::Policies.entry_path(name), Vec::from_iter(&after));
            report.warn(&at, policy_warnings::unmatchable_key_warnings(&gates, policy));
            let before = (&Vec::from_iter(stored)[..], policies.before.iter().find(|it| it.name == policy.name));
            report.record_hazards(&at, policy_warnings::newly_idle_overrides(before, (&gates, policy)));
        }
    }
    report.check_capacity(
        SECTION,
        stored.len(),
        steps.iter().filter(|(change, _)| change.action == Action::Create).count(),
    );
    order_changes(report, stored, steps);
    Ok(())
}

fn parse_entry(
    gateway: &Gateway,
    name: &str,
    stored: Option<&Gate>,
    entry: &RawObject,
) -> Result<WrittenGate, Problem> {
    let (name, json) = (
        definition::parse_gate_name(name).map_err(entry_name_error)?,
        check_size(entry.text(), POLICY_BODY_BYTES_MAX)?,
    );
    definition::parse_gate(gateway, &name, stored.map(|gate| &gate.spec), json)
}

/// Checks the policy changes against a gate that the configuration doesn't list. Reports the errors and warnings that
/// they would newly cause for the gate.
fn check_unlisted_gate(report: &mut DiffReport, gate: &Gate, policies: &PolicyChangeSet) {
    if !policies.refused.is_empty() {
        return;
    }
    let [known, found] = [&policies.before, &policies.after].map(|all| gate.spec.policy_mismatches(all, |_| true));
    let warnings = found.warnings.into_iter().filter(|warning| !known.warnings.contains(warning));
    report.warn(&SECTION.entry_path(gate.name.as_str()), warnings);
    for error in found.errors.into_iter().filter(|error| !known.errors.contains(error)) {
        let message = format!("would break the gate {:?}, whose {} {}", gate.name.as_str(), error.field, error.message);
        report.record_error(Section::Policies.name(), "", message);
    }
}

/// Returns a gate's settings as JSON for comparison. It uses hashes of the decrypted secrets, because the masks in an
/// API response differ with each encryption.
fn comparable_settings(services: &Services, gate: &Gate) -> Value {
    let mut value = comparable_json(GateAnswerBody::new(gate, SecretMasker(None), Vec::new()));
    // A secret that this node can't decrypt compares as different from every real secret.
    let compared = |sealed| secret_placeholder(decrypt_secret(&services.vault, sealed).as_deref().unwrap_or_default());
    for (at, route) in gate.spec.routes.iter().enumerate() {
        let Some(receive) = &route.receive else { continue };
        let shown = &mut value["routes"][at]["receive"];
        shown["secrets"] = receive.secrets.iter().map(compared).collect();
        for (at, (secret, successor)) in receive.succession.named.iter().enumerate() {
            shown["successors"][at] =
                json!({ "secret": shown["secrets"][secret], "successor": shown["secrets"][successor] });
        }
        if let Some(token) = &receive.verify_token {
            shown["verify_token"] = compared(token);
        }
    }
    value
}

/// Orders the steps so that each host is free when a gate takes it. A gate is deleted early only to free a host.
fn order_changes(report: &mut DiffReport, stored: &[Gate], mut steps: Vec<GateChange>) {
    let mut hosts: BTreeMap<String, Vec<String>> =
        stored.iter().map(|gate| (gate.name.to_string(), gate.spec.hosts.clone())).collect();
    loop {
        let blocker = |(change, wanted): &GateChange| {
            let mut others = hosts.iter().filter(|(name, _)| **name != change.name);
            others.find_map(|(name, held)| Some((name, wanted.iter().find(|host| held.contains(host))?.clone())))
        };
        let is_deletion = |step: &GateChange| step.0.action == Action::Delete;
        let blocks = |step: &GateChange| steps.iter().filter_map(blocker).any(|(name, _)| *name == step.0.name);
        let free = steps.iter().position(|step| !is_deletion(step) && blocker(step).is_none());
        let Some(next) = free.or_else(|| steps.iter().position(|step| is_deletion(step) && blocks(step))) else {
            for step in steps {
                let Some((other, host)) = blocker(&step) else {
                    report.record_unlisted_deletion(step.0);
                    continue;
                };
                let message = format!("must not have {host:?} while the gate {other:?} has it");
                report.record_error(&SECTION.entry_path(&step.0.name), "hosts", message);
            }
            return;
        };
        let (change, wanted) = steps.remove(next);
        hosts.insert(change.name.clone(), wanted);
        report.writes.push(change);
    }
}
