//! The answer of a comparison, and how the sections add to it.

use std::collections::BTreeMap;

use onceward_core::{
    gates::bounds::{DOMAINS_MAX, GATES_MAX},
    system::POLICIES_MAX,
    webhooks::bounds::{EVENT_TYPES_MAX, OPERATIONAL_ENDPOINTS_MAX},
};
use onceward_http::{
    json::{RawObject, Validator, shown},
    problem::{Code, Problem},
};
use onceward_settings::Right;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use utoipa::ToSchema;

use crate::{fields::FieldChange, owners::Owners};

/// The entries of a section by name. One that has the wrong type is `None`, and its error is reported already.
pub type Listed<T> = BTreeMap<String, Option<T>>;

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

    /// The calls that change the section need this permission.
    pub fn right(self) -> Right {
        match self {
            Section::Policies | Section::EnvoyDomains => Right::Policies,
            Section::EventTypes => Right::Webhooks,
            Section::Gates => Right::Gates,
            Section::OperationalEndpoints => Right::Cluster,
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

    /// Returns the path of an entry in the request.
    pub fn path(self, name: &str) -> String {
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
    /// `fields` is `None` if the cluster has no such entry. Returns `None` if nothing differs.
    pub fn write(section: Section, name: &str, fields: Option<Vec<FieldChange>>) -> Option<Change> {
        let action = if fields.is_some() { Action::Update } else { Action::Create };
        let change = Change { action, fields: fields.unwrap_or_default(), ..Change::delete(section, name) };
        (action == Action::Create || !change.fields.is_empty()).then_some(change)
    }

    pub fn delete(section: Section, name: &str) -> Change {
        let (action, name) = (Action::Delete, name.to_owned());
        Change { action, section, name, id: None, fields: Vec::new(), loses: None, owner: None }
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

pub struct Report {
    pub prunes: bool,
    pub owners: Owners,
    /// The changes that come before the last deletions. Those of one section are in their order.
    pub writes: Vec<Change>,
    deletions: Vec<Change>,
    warnings: Vec<Warning>,
    validator: Validator,
}

impl Report {
    pub fn new(validator: Validator, prunes: bool, owners: Owners) -> Report {
        Report { prunes, owners, writes: Vec::new(), deletions: Vec::new(), warnings: Vec::new(), validator }
    }

    /// Notes an entry that only the cluster has, unless it is another owner's.
    pub fn unlisted(&mut self, deletion: Change) {
        self.deletions.extend(Some(deletion).filter(|it| self.owners.may_prune(it.section, &it.name)));
    }

    /// `at` is the path of the entry. `field` is empty if the error is about all of it.
    pub fn refuse(&mut self, at: &str, field: &str, message: impl Into<String>) {
        self.validator.refuse(if field.is_empty() { at.to_owned() } else { format!("{at}.{field}") }, message);
    }

    pub fn warn(&mut self, at: &str, messages: impl IntoIterator<Item = String>) {
        self.warnings.extend(messages.into_iter().map(|message| Warning { field: at.to_owned(), message }));
    }

    /// Notes what is wrong with an entry, and returns `None` for it. Only a failure of the cluster ends the comparison.
    pub fn checked<T>(&mut self, at: &str, outcome: Result<T, Problem>) -> Result<Option<T>, Problem> {
        match outcome {
            Ok(value) => return Ok(Some(value)),
            Err(problem) if problem.status.is_server_error() => return Err(problem),
            Err(problem) if problem.errors.is_empty() => self.refuse(at, "", problem.detail),
            Err(problem) => problem.errors.into_iter().for_each(|error| self.refuse(at, &error.field, error.message)),
        }
        Ok(None)
    }

    /// The Svix API ignores unknown fields. In a file they are mistakes.
    pub fn refuse_unknown(&mut self, at: &str, entry: &RawObject, known: &[&str]) {
        let names: BTreeMap<String, IgnoredAny> = serde_json::from_str(entry.text()).unwrap_or_default();
        for name in names.keys().filter(|name| !known.contains(&name.as_str())) {
            self.refuse(at, &shown(name), format!("is unknown; expected one of: {}", known.join(", ")));
        }
    }

    /// Refuses more new entries than fit beside the `stored` ones. Deletions make no room, because they come last.
    pub fn check_room(&mut self, section: Section, stored: usize, new: usize) {
        let max = section.entries_max();
        if new > 0 && (stored + new) as u64 > max {
            let message = format!("adds {new} entries to the cluster's {stored}, and at most {max} are allowed");
            self.refuse(section.name(), "", message + "; prune in a run of its own first");
        }
    }

    /// An entry in a file without an owner keeps the one that it has, unless it is new.
    fn change_owners(&mut self) {
        let owners = std::mem::take(&mut self.owners);
        let claims = owners.claims();
        for change in self.writes.iter_mut().chain(&mut self.deletions).filter(|it| it.action != Action::Update) {
            let wanted = claims.get(&(change.section, change.name.as_str())).copied().unwrap_or_default();
            change.owner = (wanted != owners.stored(change.section, &change.name)).then(|| wanted.to_owned());
        }
        for Change { section, name, .. } in self.writes.iter().filter(|it| it.action == Action::Update) {
            let owner = owners.stored(*section, name);
            if !owner.is_empty() && !claims.contains_key(&(*section, name.as_str())) {
                let remedy = format!("rename it, or add `owner: {owner}` if this is their file");
                let message = format!("overwrites an entry of the owner {owner:?}; {remedy}");
                self.warnings.push(Warning { field: section.path(name), message });
            }
        }
        let places = BTreeMap::from_iter(self.writes.iter().map(|it| (it.section, it.name.clone())).zip(0..));
        for (&(section, name), &wanted) in claims.iter().filter(|(at, it)| **it != owners.stored(at.0, at.1)) {
            let before = Some(owners.stored(section, name)).filter(|owner| !owner.is_empty());
            let at = places.get(&(section, name.to_owned())).copied().unwrap_or_else(|| {
                self.writes.push(Change { action: Action::Update, ..Change::delete(section, name) });
                self.writes.len() - 1
            });
            if let Change { action: Action::Update, fields, owner, .. } = &mut self.writes[at] {
                let field = "owner".to_owned();
                fields.push(FieldChange { field, before: before.map(Into::into), after: Some(wanted.into()) });
                *owner = Some(wanted.to_owned());
                self.warn(
                    &section.path(name),
                    before.map(|other| format!("takes this entry from the owner {other:?}")),
                );
            }
        }
    }

    pub fn finish(mut self) -> Result<DiffOut, Problem> {
        self.change_owners();
        self.writes.sort_by_key(|change| change.section);
        self.deletions.sort_by_key(|change| std::cmp::Reverse(change.section));
        let mut out = DiffOut { changes: self.writes, unlisted: self.deletions, warnings: self.warnings };
        if self.prunes {
            out.changes.append(&mut out.unlisted);
        }
        self.validator.finish(Some(out))
    }
}

/// Refuses an entry that its own call would find too large.
pub fn within(text: &str, bytes_max: usize) -> Result<&[u8], Problem> {
    match text.len() {
        bytes if bytes <= bytes_max => Ok(text.as_bytes()),
        bytes => Err(Problem::new(Code::TooLarge, format!("has {bytes} bytes; at most {bytes_max} are allowed"))),
    }
}

/// Turns the error about a name in a path into one about the name of an entry.
pub fn about_name(problem: Problem) -> Problem {
    let messages: Vec<String> = problem.errors.into_iter().map(|error| error.message).collect();
    Problem::invalid(format!("the name {}", messages.join("; ")))
}
