//! Has a node validate a configuration and compare it with the cluster. Errors and warnings are reported with their
//! file and line.

use std::{collections::BTreeMap, time::Duration};

use hyper::Method;
use onceward_yaml::YamlNode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    RunFlags,
    files::{Configuration, ConfigurationEntry, invalid_configuration_error},
    references::has_reference,
    section::Section,
};
use crate::{
    client::{ApiRequest, Client},
    error::CliError,
    escape::escape_single_line,
    output::{join_non_empty, print_notice, truncate_chars},
};

/// The extra timeout for a comparison. A node may have to read a thousand event types and compile their schemas.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(120);
/// How many characters of each old and new value are shown for an update.
const VALUE_CHARS_MAX: usize = 200;
/// The most errors that a node reports.
const ERRORS_MAX: usize = 16;

#[derive(Serialize)]
struct DiffRequest<'c> {
    #[serde(flatten)]
    sections: BTreeMap<Section, BTreeMap<&'c str, &'c YamlNode>>,
    prune: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    force: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    owners: Option<&'c BTreeMap<String, BTreeMap<Section, Vec<String>>>>,
}

#[derive(Deserialize)]
pub struct ConfigurationDiff {
    pub changes: Vec<EntryChange>,
    unlisted: Vec<EntryChange>,
    warnings: Vec<ValidationFinding>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeAction {
    Create,
    Update,
    Delete,
}

#[derive(Deserialize)]
pub struct EntryChange {
    pub action: ChangeAction,
    pub section: Section,
    pub name: String,
    /// The id of the endpoint, if the entry is an endpoint that already exists.
    pub id: Option<String>,
    /// The id of a deleted policy that comes back, instead of a new one.
    pub restores: Option<u64>,
    pub fields: Vec<FieldChange>,
    loses: Option<String>,
    /// The entry's new owner. An empty string means no owner.
    pub owner: Option<String>,
}

#[derive(Deserialize)]
pub struct FieldChange {
    pub field: String,
    before: Option<Value>,
    after: Option<Value>,
}

/// An error or a warning about one field of the configuration.
#[derive(Deserialize)]
struct ValidationFinding {
    /// A path like `policies["api"].rate`.
    field: String,
    message: String,
}

#[derive(Deserialize)]
struct ValidationErrors {
    errors: Vec<ValidationFinding>,
}

impl ConfigurationDiff {
    pub async fn fetch(
        client: &Client,
        configuration: &Configuration,
        flags: RunFlags,
        only_reads: bool,
    ) -> Result<ConfigurationDiff, CliError> {
        ConfigurationDiff::try_fetch(client, configuration, flags, only_reads).await?.map_err(|errors| {
            let more =
                (errors.len() >= ERRORS_MAX).then(|| "There may be more. They appear when these are fixed.".to_owned());
            invalid_configuration_error(
                &errors.iter().map(|error| error.text(configuration, " ")).chain(more).collect::<Vec<_>>(),
            )
        })
    }

    /// Returns whether the cluster has this configuration.
    pub async fn cluster_matches(
        client: &Client,
        configuration: &Configuration,
        flags: RunFlags,
    ) -> Result<bool, CliError> {
        let comparison = ConfigurationDiff::try_fetch(client, configuration, flags, false).await?;
        Ok(comparison.is_ok_and(|comparison| comparison.changes.is_empty()))
    }

    /// Returns the differences, or else the errors for which the node refuses the configuration.
    async fn try_fetch(
        client: &Client,
        configuration: &Configuration,
        RunFlags { prune, force }: RunFlags,
        only_reads: bool,
    ) -> Result<Result<ConfigurationDiff, Vec<ValidationFinding>>, CliError> {
        let sections = configuration.sections.iter().map(|(section, entries)| {
            (*section, entries.iter().map(|(name, entry)| (name.as_str(), &entry.body)).collect())
        });
        let diff_call =
            ApiRequest::new(Method::POST, &["v1", "configuration", "diff"], None).extra_timeout(COMPARISON_TIMEOUT);
        let owners = Some(&configuration.owners).filter(|owners| owners.keys().any(|owner| !owner.is_empty()));
        let request = DiffRequest { sections: sections.collect(), prune, force, owners };
        let response = client.send_with_retries(&diff_call.query("read_only", only_reads).with_body(&request)?).await?;
        if response.is_success() {
            return response.parse().map(Ok);
        }
        response.parse().map(|ValidationErrors { errors }| Err(errors)).map_err(|_| response.to_error())
    }

    /// Prints the changes with `print`, and the warnings and notices to standard error.
    pub fn print(
        &self,
        configuration: &Configuration,
        print: fn(&str) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.warnings
            .iter()
            .for_each(|warning| print_notice(&format!("warning: {}", warning.text(configuration, ": "))));
        if let Some(titles) = join_non_empty(self.unlisted.iter().map(EntryChange::title), ", ") {
            print_notice(&format!("Only the cluster has these, and --prune would delete them: {titles}"));
        }
        self.changes.iter().try_for_each(|change| print(&change.text(configuration)))
    }
}

impl EntryChange {
    pub fn title(&self) -> String {
        format!("{} {}", self.section.entry_noun(), escape_single_line(&self.name))
    }

    pub fn is_deletion(&self) -> bool {
        self.action == ChangeAction::Delete || self.loses.is_some()
    }

    fn text(&self, configuration: &Configuration) -> String {
        let verb = match (self.action, self.section) {
            (ChangeAction::Create, _) if self.restores.is_some() => "restore",
            (ChangeAction::Create, _) => "create",
            (ChangeAction::Update, _) => "update",
            (ChangeAction::Delete, Section::EventTypes) => "archive",
            (ChangeAction::Delete, _) => "delete",
        };
        let mut lines = vec![format!("{verb} {}", self.title())];
        let written = configuration.entry(self.section, &self.name).map(|entry| &entry.written);
        for change in &self.fields {
            let field = &change.field;
            let is_secret = field != "owner"
                && written.is_some_and(|it| has_reference(it.deepest_node_on_path(&format!(".{field}"))));
            let shown = |value: &Option<Value>| match value {
                Some(value) => truncate_chars(
                    &configuration.secrets.redact(&truncate_chars(&value.to_string(), 2 * VALUE_CHARS_MAX)),
                    VALUE_CHARS_MAX,
                ),
                None => "nothing".to_owned(),
            };
            lines.push(escape_single_line(&match is_secret || change.before == change.after {
                true => format!("{field} changes"),
                false => format!("{field}: {} -> {}", shown(&change.before), shown(&change.after)),
            }));
        }
        lines.extend(self.loses.iter().map(|loses| format!("This loses {loses}.")));
        lines.join("\n  ")
    }
}

impl ValidationFinding {
    /// Formats the finding with its file and line. `separator` goes between the field and the message.
    fn text(&self, configuration: &Configuration, separator: &str) -> String {
        let mut entries = configuration
            .sections
            .iter()
            .flat_map(|(section, entries)| entries.iter().map(move |(name, entry)| (section.name(), name, entry)));
        let found = entries.find_map(|(section, name, entry)| {
            Some((format!("{section}.{name}"), self.field.strip_prefix(&format!("{section}[{name:?}]"))?, entry))
        });
        let Some((title, path, entry)) = found else {
            return escape_single_line(&format!("{} {}", self.field, self.message));
        };
        let node = entry.written.deepest_node_on_path(path);
        let (number, message) =
            source_line_of_domain_message(entry, &self.message).unwrap_or((node.line, &self.message));
        let (separator, message) =
            (if path.is_empty() { ": " } else { separator }, configuration.secrets.redact(message));
        escape_single_line(&format!("{}:{number}: {title}{path}{separator}{message}", entry.file))
    }
}

/// Maps the position at the end of a message about an Envoy domain back to the source file. Returns that line number,
/// and the message without the position.
fn source_line_of_domain_message<'m>(entry: &ConfigurationEntry, message: &'m str) -> Option<(u64, &'m str)> {
    let (message, position) = message.rsplit_once(" at line ")?;
    let number: usize = position.split(',').next()?.parse().ok()?;
    Some((*entry.domain_lines.get(number.checked_sub(1)?)?, message))
}
