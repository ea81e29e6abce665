//! The response of a configuration diff, and the builder to which each section adds its changes, warnings and errors.

use std::collections::BTreeMap;

use onceward_core::{
    gates::bounds::{DOMAINS_MAX, GATES_MAX},
    system::POLICIES_MAX,
    webhooks::bounds::{EVENT_TYPES_MAX, OPERATIONAL_ENDPOINTS_MAX},
};
use onceward_http::{
    json::{RawObject, Validator, truncate_for_error},
    problem::{Code, Problem},
};
use onceward_settings::Permission;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::{fields::FieldChange, owners::EntryOwners};

/// The entries of one configuration section, by name. An entry of the wrong JSON type is `None`, and its error has
/// already been reported.
pub type SectionEntries<T> = BTreeMap<String, Option<T>>;

/// The sections are in the order in which they are written. Deletions come last, in the opposite order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[schema(as = ConfigurationSection)]
#[serde(rename_all = "snake_case")]
pub enum Section {
    Policies,
    EventTypes,
    Gates,
    EnvoyDomains,
    OperationalEndpoints,
}

impl Section {
    pub const ALL: [Section; 5] =
        [Section::Policies, Section::EventTypes, Section::Gates, Section::EnvoyDomains, Section::OperationalEndpoints];

    pub fn name(self) -> &'static str {
        match self {
            Section::Policies => "policies",
            Section::EventTypes => "event_types",
            Section::Gates => "gates",
            Section::EnvoyDomains => "envoy_domains",
            Section::OperationalEndpoints => "operational_endpoints",
        }
    }

    /// Returns the permission that is needed to change this section.
    pub fn permission(self) -> Permission {
        match self {
            Section::Policies | Section::EnvoyDomains => Permission::Policies,
            Section::EventTypes => Permission::Webhooks,
            Section::Gates => Permission::Gates,
            Section::OperationalEndpoints => Permission::Cluster,
        }
    }

    pub fn entries_max(self) -> u64 {
        match self {
            Section::Policies => POLICIES_MAX,
            Section::EventTypes => EVENT_TYPES_MAX,
            Section::Gates => GATES_MAX,
            Section::EnvoyDomains => DOMAINS_MAX,
            Section::OperationalEndpoints => OPERATIONAL_ENDPOINTS_MAX.into(),
        }
    }

    /// Returns the path of an entry in the request body, such as `gates["shop"]`, for errors and warnings.
    pub fn entry_path(self, name: &str) -> String {
        format!("{}[{:?}]", self.name(), name.chars().take(256).collect::<String>())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = ConfigurationAction)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Create,
    Update,
    Delete,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ConfigurationChange)]
pub struct Change {
    pub action: Action,
    pub section: Section,
    pub name: String,
    /// The id of an endpoint that exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The id of a deleted policy with the same settings. Restore that one, instead of creating the policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// What an update changes.
    pub fields: Vec<FieldChange>,
    /// What the change deletes besides the settings, in words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loses: Option<String>,
    /// The entry's new owner. The empty string removes the current one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
}

impl Change {
    /// Builds an update from the differing `fields`, or a creation if `fields` is `None` because the cluster has no
    /// such entry. Returns `None` if nothing differs.
    pub fn create_or_update(section: Section, name: &str, fields: Option<Vec<FieldChange>>) -> Option<Change> {
        let action = if fields.is_some() { Action::Update } else { Action::Create };
        let change = Change { action, fields: fields.unwrap_or_default(), ..Change::delete(section, name) };
        (action == Action::Create || !change.fields.is_empty()).then_some(change)
    }

    pub fn delete(section: Section, name: &str) -> Change {
        let (action, name) = (Action::Delete, name.to_owned());
        Change { action, section, name, id: None, restores: None, fields: Vec::new(), loses: None, owner: None }
    }
}

#[derive(Serialize, ToSchema)]
#[schema(as = ConfigurationWarning)]
pub struct Warning {
    /// The entry, like `gates["shop"]`.
    field: String,
    message: String,
}

#[derive(Default, Serialize, ToSchema)]
#[schema(as = ConfigurationDiff)]
pub struct DiffOut {
    changes: Vec<Change>,
    /// The deletions that `prune` would add.
    unlisted: Vec<Change>,
    /// Settings that are valid but probably mistakes.
    warnings: Vec<Warning>,
}

pub struct DiffReport {
    pub prunes: bool,
    forces: bool,
    pub owners: EntryOwners,
    /// All changes except the deletions that run last. Within a section, they are in the order in which to apply them.
    pub writes: Vec<Change>,
    deletions: Vec<Change>,
    warnings: Vec<Warning>,
    validator: Validator,
}

impl DiffReport {
    pub fn new(validator: Validator, prunes: bool, forces: bool, owners: EntryOwners) -> DiffReport {
        DiffReport {
            prunes,
            forces,
            owners,
            writes: Vec::new(),
            deletions: Vec::new(),
            warnings: Vec::new(),
            validator,
        }
    }

    /// Records the deletion of an entry that is in the cluster but not in the configuration, unless it belongs to
    /// another owner.
    pub fn record_unlisted_deletion(&mut self, deletion: Change) {
        self.deletions.extend(Some(deletion).filter(|it| self.owners.may_prune(it.section, &it.name)));
    }

    /// Records a validation error. `at` is the path of the entry, and `field` is empty if the error concerns the whole
    /// entry.
    pub fn record_error(&mut self, at: &str, field: &str, message: impl Into<String>) {
        self.validator.reject(if field.is_empty() { at.to_owned() } else { format!("{at}.{field}") }, message);
    }

    /// Records the warnings that the entry at `at` doesn't have yet.
    pub fn warn(&mut self, at: &str, messages: impl IntoIterator<Item = String>) {
        for message in messages {
            if !self.warnings.iter().any(|known| known.field == at && known.message == message) {
                self.warnings.push(Warning { field: at.to_owned(), message });
            }
        }
    }

    /// Records hazards as errors, or in a forced run as warnings.
    pub fn record_hazards(&mut self, at: &str, hazards: Vec<String>) {
        match self.forces {
            true => self.warn(at, hazards),
            false => {
                hazards.iter().for_each(|why| self.record_error(at, "", format!("needs a run with --force: {why}")))
            }
        }
    }

    /// Returns the value of `outcome`, or records its validation errors for the entry at `at` and returns `None`. Only
    /// a server error aborts the comparison.
    pub fn ok_or_record_errors<T>(&mut self, at: &str, outcome: Result<T, Problem>) -> Result<Option<T>, Problem> {
        match outcome {
            Ok(value) => return Ok(Some(value)),
            Err(problem) if problem.status.is_server_error() => return Err(problem),
            Err(problem) if problem.errors.is_empty() => self.record_error(at, "", problem.detail),
            Err(problem) => {
                problem.errors.into_iter().for_each(|error| self.record_error(at, &error.field, error.message))
            }
        }
        Ok(None)
    }

    /// Records an error for each field of `entry` that is not in `known`, which is less than the API allows. Returns
    /// the entry's text without them, so that the API's parser doesn't report them again.
    pub fn reject_unknown_fields(&mut self, at: &str, entry: &RawObject, known: &[&str]) -> String {
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(entry.text()).unwrap_or_default();
        let (kept, unknown): (BTreeMap<_, _>, BTreeMap<_, _>) =
            members.into_iter().partition(|(name, _)| known.contains(&name.as_str()));
        for name in unknown.keys() {
            self.record_error(
                at,
                &truncate_for_error(name),
                format!("is unknown; expected one of: {}", known.join(", ")),
            );
        }
        if unknown.is_empty() { entry.text().to_owned() } else { serde_json::to_string(&kept).expect("it is JSON") }
    }

    /// Records an error if `new` entries on top of the `stored` ones would exceed the section's limit. Deletions don't
    /// free capacity, because they are applied last.
    pub fn check_capacity(&mut self, section: Section, stored: usize, new: usize) {
        let max = section.entries_max();
        if new > 0 && (stored + new) as u64 > max {
            let message = format!("adds {new} entries to the cluster's {stored}, and at most {max} are allowed");
            self.record_error(section.name(), "", message + "; prune in a run of its own first");
        }
    }

    /// Adds the changes of ownership to the report. An existing entry that is listed in a file without an owner keeps
    /// its stored owner.
    fn record_owner_changes(&mut self) {
        let owners = std::mem::take(&mut self.owners);
        let claims = owners.declared_owners();
        for change in self.writes.iter_mut().chain(&mut self.deletions).filter(|it| it.action != Action::Update) {
            let wanted = claims.get(&(change.section, change.name.as_str())).copied().unwrap_or_default();
            change.owner = (wanted != owners.stored(change.section, &change.name)).then(|| wanted.to_owned());
        }
        let mut hazards = Vec::new();
        for Change { section, name, .. } in self.writes.iter().filter(|it| it.action == Action::Update) {
            let owner = owners.stored(*section, name);
            if !owner.is_empty() && !claims.contains_key(&(*section, name.as_str())) {
                let remedy = format!("rename it, or add `owner: {owner}` if this is their file");
                let message = format!("overwrites an entry of the owner {owner:?}; {remedy}");
                hazards.push((section.entry_path(name), message));
            }
        }
        let positions = BTreeMap::from_iter(self.writes.iter().map(|it| (it.section, it.name.clone())).zip(0..));
        for (&(section, name), &wanted) in claims.iter().filter(|(at, it)| **it != owners.stored(at.0, at.1)) {
            let before = Some(owners.stored(section, name)).filter(|owner| !owner.is_empty());
            let at = positions.get(&(section, name.to_owned())).copied().unwrap_or_else(|| {
                self.writes.push(Change { action: Action::Update, ..Change::delete(section, name) });
                self.writes.len() - 1
            });
            if let Change { action: Action::Update, fields, owner, .. } = &mut self.writes[at] {
                let field = "owner".to_owned();
                fields.push(FieldChange { field, before: before.map(Into::into), after: Some(wanted.into()) });
                *owner = Some(wanted.to_owned());
                let taking = before.map(|other| format!("takes this entry from the owner {other:?}"));
                hazards.extend(taking.map(|hazard| (section.entry_path(name), hazard)));
            }
        }
        hazards.into_iter().for_each(|(at, hazard)| self.record_hazards(&at, vec![hazard]));
    }

    pub fn finish(mut self) -> Result<DiffOut, Problem> {
        self.record_owner_changes();
        self.writes.sort_by_key(|change| change.section);
        self.deletions.sort_by_key(|change| std::cmp::Reverse(change.section));
        let mut out = DiffOut { changes: self.writes, unlisted: self.deletions, warnings: self.warnings };
        if self.prunes {
            out.changes.append(&mut out.unlisted);
        }
        self.validator.finish(Some(out))
    }
}

/// Returns an entry's bytes, or an error if they exceed `bytes_max`, the body limit of the API call that would write
/// the entry.
pub fn check_size(text: &str, bytes_max: usize) -> Result<&[u8], Problem> {
    match text.len() {
        bytes if bytes <= bytes_max => Ok(text.as_bytes()),
        bytes => Err(Problem::new(Code::TooLarge, format!("has {bytes} bytes; at most {bytes_max} are allowed"))),
    }
}

/// Rewords an error about a name in a URL path as an error about the name of a configuration entry.
pub fn entry_name_error(problem: Problem) -> Problem {
    let messages: Vec<String> = problem.errors.into_iter().map(|error| error.message).collect();
    Problem::invalid(format!("the name {}", messages.join("; ")))
}
