//! Reads files and folders into one configuration.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use onceward_yaml::{NodeContent, SyntaxError, YamlNode, find_no_break_space};

use super::{
    RunFlags, coercion,
    envoy_domain::DomainText,
    folders::{EXTENSIONS, files_in},
    references::{SecretResolver, find_misspelt_references},
    section::Section,
};
use crate::{
    error::CliError,
    input::{DOCUMENT_BYTES_MAX, LineReader},
    output::print_notice,
};

/// The most values in all files together, after YAML aliases are expanded. Each takes about 200 bytes of memory.
const VALUES_MAX: usize = 1_000_000;

#[derive(Default)]
pub struct Configuration {
    /// The entries of each section that appears in the files, including sections without entries.
    pub(super) sections: BTreeMap<Section, BTreeMap<String, ConfigurationEntry>>,
    /// For each owner, the sections and entry names in its files. The empty name means no owner.
    pub(super) owners: BTreeMap<String, BTreeMap<Section, Vec<String>>>,
    pub(super) secrets: SecretResolver,
    /// The total bytes and the total number of values of the files read so far.
    size: (usize, usize),
    has_bare_section: bool,
    is_forced: bool,
}

pub(super) struct ConfigurationEntry {
    pub file: String,
    /// The entry as it is written in the file, with its references unresolved.
    pub written: YamlNode,
    /// The entry as it is sent to the API.
    pub body: YamlNode,
    /// For an Envoy domain that is written as a mapping, the source line of each line of its generated text.
    pub domain_lines: Vec<u64>,
}

impl Configuration {
    /// Reads the files and folders. The error lists the mistakes in all of them.
    pub fn read(paths: &[PathBuf], flags: RunFlags) -> Result<Configuration, CliError> {
        let (mut configuration, mut errors, mut seen) =
            (Configuration { is_forced: flags.force, ..Configuration::default() }, Vec::new(), BTreeSet::new());
        for path in paths {
            let mut files =
                if path.is_dir() { files_in(path, flags.prune, &mut BTreeSet::new())? } else { vec![path.clone()] };
            if files.is_empty() {
                errors.push(format!("{} has no file that ends in {}", path.display(), EXTENSIONS.join(", ")));
            }
            files.retain(|file| seen.insert(file.canonicalize().unwrap_or_else(|_| file.clone())));
            let bytes: u64 = files.iter().flat_map(fs::metadata).map(|metadata| metadata.len()).sum();
            // A UTF-16 file is twice as large as its text in UTF-8.
            if files.len() > 1 && bytes > 2 * DOCUMENT_BYTES_MAX as u64 {
                return Err(too_large_error(path));
            }
            for file in files {
                if let Err(failure) = configuration.add_file(&file, &mut errors) {
                    errors.push(failure.to_string());
                }
                if configuration.is_too_large() {
                    return Err(too_large_error(&file));
                }
            }
        }
        if errors.is_empty() && configuration.sections.is_empty() && !configuration.has_bare_section {
            errors.push(format!("the files have no section; expected one of: {}", section_names()));
        }
        if errors.is_empty() { Ok(configuration) } else { Err(invalid_configuration_error(&errors)) }
    }

    fn is_too_large(&self) -> bool {
        self.size.0 + self.secrets.bytes > DOCUMENT_BYTES_MAX || self.size.1 > VALUES_MAX
    }

    fn add_file(&mut self, path: &Path, errors: &mut Vec<String>) -> Result<(), CliError> {
        let mut lines = LineReader::open(path)?;
        let (text, file) = (lines.read_to_end()?, lines.name);
        self.size.0 += text.len();
        if self.is_too_large() {
            return Ok(());
        }
        let failure = |SyntaxError { line, message }| {
            CliError::new(message).with_location(line.map_or(file.clone(), |line| format!("{file}:{line}")))
        };
        match find_no_break_space(&text).map(failure) {
            Some(space) if self.is_forced => print_notice(&format!("warning: {space}")),
            Some(space) => errors.push(format!("{space}, or pass --force")),
            None => {}
        }
        let documents = YamlNode::read_all(&text).map_err(failure)?;
        let mut refuse = |line: u64, what: String| errors.push(format!("{file}:{line}: {what}"));
        self.size.1 += documents.iter().map(count_yaml_nodes).sum::<usize>();
        if self.is_too_large() {
            return Ok(());
        }
        let mut owner_in = |document: &YamlNode| {
            let node = document.get("owner")?;
            let text = node.as_text().filter(|text| !text.is_empty()).ok_or("must be a name, like billing".into());
            let owner = text.and_then(|text| self.secrets.resolve_text(text, folder_of(path)));
            owner.map_err(|why| refuse(node.line, format!("owner: {why}"))).ok()
        };
        let named: Vec<_> = documents.iter().map(&mut owner_in).collect();
        // A document without an `owner` inherits that of the previous document, or else the first one in the file.
        let mut owner = named.iter().flatten().next().cloned().unwrap_or_default();
        for (mut document, named) in documents.into_iter().zip(named) {
            owner = named.unwrap_or(owner);
            document.retain(|name, _| name != "owner");
            let NodeContent::Map(members) = document.content else {
                refuse(document.line, format!("a file must be a mapping with some of: {}", section_names()));
                continue;
            };
            for (name, node) in members.into_iter().filter(|(name, _)| name != "$schema" && !name.starts_with("x-")) {
                let Some(section) = Section::ALL.into_iter().find(|section| section.name() == name) else {
                    refuse(node.line, format!("{name} is unknown; expected one of: {}", section_names()));
                    continue;
                };
                if node.is_null() {
                    let advice = format!("so it is left alone; write `{name}: {{}}` if there are to be none");
                    print_notice(&format!("warning: {file}:{}: {name} has no value, {advice}", node.line));
                    self.has_bare_section = true;
                    continue;
                }
                let NodeContent::Map(entries) = node.content else {
                    refuse(node.line, format!("{name} must be a mapping with an entry for each name"));
                    continue;
                };
                self.sections.entry(section).or_default();
                let mut names = Vec::new();
                for (name, written) in entries {
                    match self.secrets.resolve_text(&name, folder_of(path)) {
                        Ok(name) => {
                            self.add_entry((section, &name), written, (&file, path), &mut refuse);
                            names.push(name);
                        }
                        Err(why) => refuse(written.line, format!("{}.{name}: {why}", section.name())),
                    }
                }
                self.owners.entry(owner.clone()).or_default().entry(section).or_default().extend(names);
            }
        }
        Ok(())
    }

    fn add_entry(
        &mut self,
        (section, name): (Section, &str),
        written: YamlNode,
        (file, path): (&str, &Path),
        refuse: &mut impl FnMut(u64, String),
    ) {
        let (at, mut body, mut domain_lines) = (format!("{}.{name}", section.name()), written.clone(), Vec::new());
        if section == Section::Gates {
            body.restore_unquoted_templates();
        }
        coercion::fill_defaults(section, &mut body);
        find_misspelt_references(&written, false, &mut |line, name, is_secret| {
            let why = format!("${name} is taken as it stands; write ${{{name}}} for the variable");
            match is_secret && !self.is_forced {
                true => refuse(line, why + ", or pass --force"),
                false => print_notice(&format!("warning: {file}:{line}: {why}")),
            }
        });
        self.secrets.resolve(&mut body, &at, folder_of(path), refuse);
        if section == Section::EnvoyDomains && matches!(body.content, NodeContent::Map(_)) {
            let DomainText { text, lines } = DomainText::from_node(name, &body);
            (body, domain_lines) = (YamlNode::text(text), lines);
        }
        let (line, entry) = (written.line, ConfigurationEntry { file: file.to_owned(), written, body, domain_lines });
        if let Some(other) = self.sections.entry(section).or_default().insert(name.to_owned(), entry) {
            refuse(line, format!("{at} is also at {}:{}", other.file, other.written.line));
        }
    }

    pub(super) fn entry(&self, section: Section, name: &str) -> Option<&ConfigurationEntry> {
        self.sections.get(&section)?.get(name)
    }
}

pub(super) fn invalid_configuration_error(errors: &[String]) -> CliError {
    CliError::new(format!("the configuration is refused, and nothing was changed:\n{}", errors.join("\n")))
}

fn too_large_error(path: &Path) -> CliError {
    let mib = DOCUMENT_BYTES_MAX >> 20;
    invalid_configuration_error(&[format!(
        "{}: all files together may have {mib} MiB and {VALUES_MAX} values",
        path.display()
    )])
}

fn folder_of(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new(""))
}

fn count_yaml_nodes(node: &YamlNode) -> usize {
    let children = node.elements().iter().chain(node.members().iter().map(|(_, member)| member));
    1 + children.map(count_yaml_nodes).sum::<usize>()
}

fn section_names() -> String {
    Section::ALL.map(Section::name).join(", ")
}
