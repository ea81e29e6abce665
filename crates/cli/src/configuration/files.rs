//! Reads files and folders into one configuration.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use onceward_yaml::{Content, Node, SyntaxError};

use super::{domain::DomainText, references::Secrets, section::Section};
use crate::{failure::Failure, input::Lines};

const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".json"];
/// An editor's copy of the schema may lie among the files.
const SCHEMA_ENDING: &str = ".schema.json";

#[derive(Default)]
pub struct Configuration {
    /// The sections that the files have, even without an entry.
    pub(super) sections: BTreeMap<Section, BTreeMap<String, Entry>>,
    pub(super) secrets: Secrets,
}

pub(super) struct Entry {
    pub file: String,
    /// The entry as the file has it, with its references.
    pub written: Node,
    /// The entry as the API gets it.
    pub body: Node,
    /// If the entry is a domain that was written as a mapping, these are the file's lines for the lines of its text.
    pub domain_lines: Vec<u64>,
}

impl Configuration {
    /// The failure lists the mistakes of all files.
    pub fn read(paths: &[PathBuf]) -> Result<Configuration, Failure> {
        let (mut configuration, mut errors) = (Configuration::default(), Vec::new());
        for path in paths {
            let files = if path.is_dir() { files_in(path)? } else { vec![path.clone()] };
            if files.is_empty() {
                errors.push(format!("{} has no file that ends in {}", path.display(), EXTENSIONS.join(", ")));
            }
            for file in files {
                if let Err(failure) = configuration.add_file(&file, &mut errors) {
                    errors.push(failure.to_string());
                }
            }
        }
        if errors.is_empty() && configuration.sections.is_empty() {
            errors.push(format!("the files have no section; expected one of: {}", section_names()));
        }
        if errors.is_empty() { Ok(configuration) } else { Err(refused(&errors)) }
    }

    fn add_file(&mut self, path: &Path, errors: &mut Vec<String>) -> Result<(), Failure> {
        let mut lines = Lines::open(path)?;
        let (text, file) = (lines.whole()?, lines.name);
        let documents = Node::read_all(&text).map_err(|SyntaxError { line, message }| {
            Failure::new(message).at(line.map_or(file.clone(), |line| format!("{file}:{line}")))
        })?;
        let mut refuse = |line: u64, what: String| errors.push(format!("{file}:{line}: {what}"));
        for document in documents {
            let Content::Map(members) = document.content else {
                refuse(document.line, format!("a file must be a mapping with some of: {}", section_names()));
                continue;
            };
            for (name, node) in members.into_iter().filter(|(name, _)| name != "$schema" && !name.starts_with("x-")) {
                let Some(section) = Section::ALL.into_iter().find(|section| section.name() == name) else {
                    refuse(node.line, format!("{name} is unknown; expected one of: {}", section_names()));
                    continue;
                };
                if !node.is_null() && !matches!(node.content, Content::Map(_)) {
                    refuse(node.line, format!("{name} must be a mapping with an entry for each name"));
                }
                self.sections.entry(section).or_default();
                for (name, written) in node.members() {
                    self.add_entry((section, name), written, (&file, path), &mut refuse);
                }
            }
        }
        Ok(())
    }

    fn add_entry(
        &mut self,
        (section, name): (Section, &str),
        written: &Node,
        (file, path): (&str, &Path),
        refuse: &mut impl FnMut(u64, String),
    ) {
        let (at, mut body, mut domain_lines) = (format!("{}.{name}", section.name()), written.clone(), Vec::new());
        if section == Section::Gates {
            body.restore_templates();
        }
        self.secrets.resolve(&mut body, &at, path.parent().unwrap_or(Path::new("")), refuse);
        if section == Section::EnvoyDomains && matches!(body.content, Content::Map(_)) {
            let DomainText { text, lines } = DomainText::of(name, &body);
            (body, domain_lines) = (Node::text(text), lines);
        }
        let entry = Entry { file: file.to_owned(), written: written.clone(), body, domain_lines };
        if let Some(other) = self.sections.entry(section).or_default().insert(name.to_owned(), entry) {
            refuse(written.line, format!("{at} is also at {}:{}", other.file, other.written.line));
        }
    }

    pub(super) fn entry(&self, section: Section, name: &str) -> Option<&Entry> {
        self.sections.get(&section)?.get(name)
    }
}

pub(super) fn refused(errors: &[String]) -> Failure {
    Failure::new(format!("the configuration is refused, and nothing was changed:\n{}", errors.join("\n")))
}

fn section_names() -> String {
    Section::ALL.map(Section::name).join(", ")
}

/// Hidden entries are left out, because Kubernetes keeps a second copy of each file in one. Links to folders are not
/// followed, so there are no cycles.
fn files_in(folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    let failure = |error: std::io::Error| Failure::new(error.to_string()).at(folder.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(failure)? {
        let entry = entry.map_err(failure)?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if name.starts_with('.') || name.ends_with(SCHEMA_ENDING) {
            continue;
        }
        if entry.file_type().map_err(failure)?.is_dir() {
            files.extend(files_in(&entry.path())?);
        } else if EXTENSIONS.iter().any(|extension| name.ends_with(extension)) {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}
