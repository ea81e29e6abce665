//! Loads the settings from the file, the environment and the command line. Each overrides the one before.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use onceward_tasks::text_file;
use toml::{Table, Value};

use crate::{
    Settings, SettingsError,
    check::check,
    schema::{InvalidSetting, Notation, Setting, closest_name},
};

/// Environment variables with this prefix are settings: `ONCEWARD_HTTP__LISTEN` is `http.listen`.
const ENV_PREFIX: &str = "ONCEWARD_";
/// The separator between section and name in an environment variable. Names themselves contain single underscores.
const ENV_SEPARATOR: &str = "__";

/// One `key=value` from the command line. Never print it: it may be a secret.
#[derive(Clone)]
pub struct SettingOverride {
    pub name: String,
    pub value: String,
}

/// All sources of the settings. They are kept, so that SIGHUP can read them again. Never print them: they contain
/// secrets.
#[derive(Clone, Default)]
pub struct SettingsSources {
    pub file: Option<PathBuf>,
    pub environment: Vec<(String, OsString)>,
    pub overrides: Vec<SettingOverride>,
}

impl SettingsSources {
    /// Includes the environment of this process. Variables whose names are not UTF-8 are ignored.
    pub fn from_process(file: Option<PathBuf>, overrides: Vec<SettingOverride>) -> SettingsSources {
        let environment =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect();
        SettingsSources { file, environment, overrides }
    }
}

/// Reads and checks the settings.
pub fn load(sources: &SettingsSources) -> Result<Settings, SettingsError> {
    let mut errors = Vec::new();
    let mut tree = match &sources.file {
        Some(path) => read_file(path)?,
        None => Table::new(),
    };
    let declared = Settings::setting_declarations();
    for (name, value) in &sources.environment {
        let Some(path) = setting_for_env_var(name, &mut errors) else { continue };
        match value.to_str() {
            Some(value) => insert_setting(&mut tree, &path, value, &declared, &mut errors),
            None => errors.push(InvalidSetting(format!("{name} is not UTF-8"))),
        }
    }
    for SettingOverride { name, value } in &sources.overrides {
        insert_setting(&mut tree, name, value, &declared, &mut errors);
    }
    let has_heartbeat = tree.get("raft").is_some_and(|raft| raft.get("heartbeat_ms").is_some());
    let settings = Settings::read(Value::Table(tree), "", &mut errors);
    match settings {
        Some(mut settings) => {
            if !has_heartbeat {
                settings.raft.heartbeat_ms = settings.raft.heartbeat_ms.min(settings.raft.election_min_ms / 2);
            }
            // Check the rules between settings only if every single setting was valid.
            if errors.is_empty() {
                check(&mut settings, &mut errors);
            }
            if errors.is_empty() { Ok(settings) } else { Err(SettingsError::Invalid(errors)) }
        }
        None => Err(SettingsError::Invalid(errors)),
    }
}

/// Renders the settings as TOML, with secrets hidden.
pub fn effective_toml(settings: &Settings) -> String {
    match settings.show() {
        Some(Value::Table(table)) => toml::to_string(&table).expect("a table of tables and values is TOML"),
        _ => unreachable!("the settings are a table"),
    }
}

fn read_file(path: &Path) -> Result<Table, SettingsError> {
    let file = |detail: String| SettingsError::File { path: path.to_owned(), detail };
    let text = text_file::read(path).map_err(|error| file(error.to_string()))?;
    // Keep only the parser's message and the line number: the line that it quotes may contain a secret.
    text.parse::<Table>().map_err(|error| {
        let line = error.span().map_or(1, |span| 1 + text[..span.start.min(text.len())].matches('\n').count());
        file(format!("line {line}: {}", error.message()))
    })
}

/// Returns the setting that an environment variable names, such as `http.listen` for `ONCEWARD_HTTP__LISTEN`. A
/// variable without the separator is ignored, because container platforms set such variables themselves. But it is an
/// error if it looks like a setting with a mistyped separator.
fn setting_for_env_var(name: &str, errors: &mut Vec<InvalidSetting>) -> Option<String> {
    let rest = name.strip_prefix(ENV_PREFIX)?;
    if rest.contains(ENV_SEPARATOR) {
        return Some(rest.to_lowercase().replace(ENV_SEPARATOR, "."));
    }
    let flat = rest.to_lowercase();
    let meant =
        Settings::setting_declarations().into_iter().find(|declared| declared.name.replace('.', "_") == flat)?;
    let variable = meant.name.to_uppercase().replace('.', ENV_SEPARATOR);
    errors.push(InvalidSetting(format!("{name} is not a setting; did you mean {ENV_PREFIX}{variable}?")));
    None
}

/// Parses `text` as the setting `path`, and inserts it into the TOML tree.
fn insert_setting(
    tree: &mut Table,
    path: &str,
    text: &str,
    declared: &[super::SettingDeclaration],
    errors: &mut Vec<InvalidSetting>,
) {
    let Some(setting) = declared.iter().find(|declared| declared.name == path) else {
        let names: Vec<&str> = declared.iter().map(|declared| declared.name.as_str()).collect();
        let hint = closest_name(path, &names).map(|near| format!("; did you mean {near}?")).unwrap_or_default();
        errors.push(InvalidSetting(format!("{path} is not a setting{hint}")));
        return;
    };
    let value = match setting.notation {
        Notation::Text => Value::String(text.to_owned()),
        // A value that isn't TOML stays text. The type of the setting then refuses it with its own message.
        Notation::Toml => parse_value(text).unwrap_or_else(|| Value::String(text.to_owned())),
    };
    let (sections, name) = path.rsplit_once('.').unwrap_or(("", path));
    let mut table = tree;
    for section in sections.split('.') {
        let entry = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
        match entry {
            Value::Table(inner) => table = inner,
            // The file has something else in place of this section, which will be refused by name when it is read. Or
            // the setting is inside an array of tables and cannot be named alone.
            _ => {
                errors.push(InvalidSetting(format!("{path} cannot be set alone; set {section} as a whole")));
                return;
            }
        }
    }
    table.insert(name.to_owned(), value);
}

fn parse_value(text: &str) -> Option<Value> {
    let mut table = format!("value = {text}").parse::<Table>().ok()?;
    // More than one key means that the text had a line break followed by further TOML.
    if table.len() == 1 { table.remove("value") } else { None }
}
