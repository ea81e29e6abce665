//! Resolves `${NAME}` and `${file:PATH}` references in the names and values of a configuration.

use std::{collections::BTreeMap, env, path::Path};

use onceward_yaml::{NodeContent, YamlNode};

use super::coercion;
use crate::input::{DOCUMENT_BYTES_MAX, LineReader};

const OPENING: &str = "${";
/// The escape sequence for a literal [`OPENING`].
const ESCAPED: &str = "$${";
const SYNTAX_HINT: &str = "a reference is ${NAME} or ${file:PATH}; write $${ for the two characters themselves";
/// The shortest value that is redacted. A shorter one is no real secret, and would match unrelated text by chance.
const REDACTED_BYTES_MIN: usize = 4;
/// The shortest prefix of a secret that is redacted. A node that truncates a value quotes at least this much of it.
const REDACTED_PREFIX_BYTES_MIN: usize = 24;

#[derive(Default)]
pub struct SecretResolver {
    /// The references resolved so far, keyed by their values.
    references: BTreeMap<String, String>,
    /// The total size of the values that references have added to the files.
    pub bytes: usize,
}

impl SecretResolver {
    /// Resolves the references in all names and strings of a node, and converts its values to their fields' types. File
    /// paths are relative to `folder`.
    pub fn resolve(&mut self, node: &mut YamlNode, at: &str, folder: &Path, refuse: &mut impl FnMut(u64, String)) {
        match &mut node.content {
            NodeContent::Text(text) => match self.resolve_text(text, folder) {
                Ok(resolved) => *text = resolved,
                Err(why) => refuse(node.line, format!("{at}: {why}")),
            },
            NodeContent::List(elements) => {
                for (index, element) in elements.iter_mut().enumerate() {
                    self.resolve(element, &format!("{at}[{index}]"), folder, refuse);
                }
            }
            NodeContent::Map(members) => {
                for (name, member) in members {
                    let at = format!("{at}.{name}");
                    match self.resolve_text(name, folder) {
                        Ok(resolved) => *name = resolved,
                        Err(why) => refuse(member.line, format!("{at}: {why}")),
                    }
                    self.resolve(member, &at, folder, refuse);
                }
            }
            NodeContent::Scalar(..) => {}
        }
        coercion::coerce_to_field_type(node, at);
    }

    pub fn resolve_text(&mut self, mut rest: &str, folder: &Path) -> Result<String, String> {
        let mut text = String::new();
        while let Some((before, behind)) = rest.split_once(OPENING) {
            if let Some(before) = before.strip_suffix('$') {
                text.extend([before, OPENING]);
                rest = behind;
                continue;
            }
            let (reference, behind) = behind.split_once('}').ok_or(SYNTAX_HINT)?;
            if self.bytes > DOCUMENT_BYTES_MAX {
                return Err("the references are too large".to_owned());
            }
            let value = look_up(reference, folder)?;
            self.bytes += value.len();
            text.extend([before, &value]);
            self.references.insert(value, format!("${{{reference}}}"));
            rest = behind;
        }
        Ok(text + rest)
    }

    /// Replaces each resolved value in `text` with its reference. It also finds values that a node's message quotes
    /// with escapes, or truncates.
    pub fn redact(&self, text: &str) -> String {
        let mut secrets: Vec<_> =
            self.references.iter().filter(|(value, _)| value.len() >= REDACTED_BYTES_MIN).collect();
        secrets.sort_by_key(|(value, _)| std::cmp::Reverse(value.len()));
        let forms = secrets.into_iter().flat_map(|(value, reference)| {
            let quoted = format!("{value:?}");
            [(value.clone(), reference), (quoted[1..quoted.len() - 1].to_owned(), reference)]
        });
        forms.fold(text.to_owned(), |text, (value, reference)| {
            let lengths = (REDACTED_PREFIX_BYTES_MIN.min(value.len())..=value.len().min(text.len())).rev();
            match lengths.filter_map(|length| value.get(..length)).find(|beginning| text.contains(beginning)) {
                Some(beginning) => text.replace(beginning, reference),
                None => text,
            }
        })
    }
}

/// Finds words that look like a misspelt reference (`$NAME` or `$(NAME)`), and passes the line and name of each to
/// `found`, and whether it stands where a secret may.
pub fn find_misspelt_references(node: &YamlNode, is_secret: bool, found: &mut impl FnMut(u64, &str, bool)) {
    const SECRET_FIELDS: [&str; 6] = ["headers", "secret", "secrets", "successors", "url", "verify_token"];
    let words = node.as_text().unwrap_or_default().split([' ', '/', ':', '=', '&', '@']);
    for name in words.filter_map(|word| Some(word.strip_prefix('$')?.trim_matches(['(', ')']))) {
        let is_in_capitals = name.starts_with(|letter: char| letter.is_ascii_uppercase())
            && name.chars().all(|letter| matches!(letter, 'A'..='Z' | '0'..='9' | '_'));
        if is_in_capitals || env::vars_os().any(|(variable, _)| variable == name) {
            found(node.line, name, is_secret);
        }
    }
    node.elements().iter().for_each(|element| find_misspelt_references(element, is_secret, found));
    for (field, member) in node.members() {
        find_misspelt_references(member, is_secret || SECRET_FIELDS.contains(&field.as_str()), found);
    }
}

/// Returns the value of a reference. An empty value is an error, because CI pipelines often supply one for a missing
/// secret.
fn look_up(reference: &str, folder: &Path) -> Result<String, String> {
    if let Some(path) = reference.strip_prefix("file:") {
        let text =
            LineReader::open(&Path::new(".").join(folder).join(path.trim())).and_then(|mut lines| lines.read_to_end());
        return Ok(text.map_err(|failure| failure.to_string())?.trim_end_matches(['\r', '\n']).to_owned());
    }
    if reference.is_empty() || !reference.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_') {
        return Err(SYNTAX_HINT.to_owned());
    }
    match env::var(reference).map(|value| value.trim_end_matches(['\r', '\n']).to_owned()) {
        Ok(value) if !value.is_empty() => Ok(value),
        Ok(_) => Err(format!("the variable {reference} is empty")),
        Err(env::VarError::NotPresent) => Err(format!("the variable {reference} is not set")),
        Err(env::VarError::NotUnicode(_)) => Err(format!("the variable {reference} is not UTF-8")),
    }
}

/// Returns whether a string in the node has a reference.
pub fn has_reference(node: &YamlNode) -> bool {
    node.as_text().is_some_and(|text| text.replace(ESCAPED, "").contains(OPENING))
        || node.elements().iter().any(has_reference)
        || node.members().iter().any(|(_, member)| has_reference(member))
}

/// Escapes `${` in all names and strings of a node, so that it isn't read back as a reference.
pub fn escape(node: &mut YamlNode) {
    match &mut node.content {
        NodeContent::Text(text) => *text = text.replace(OPENING, ESCAPED),
        NodeContent::Map(members) => members.iter_mut().for_each(|(name, _)| *name = name.replace(OPENING, ESCAPED)),
        NodeContent::Scalar(..) | NodeContent::List(_) => {}
    }
    node.children_mut().into_iter().for_each(escape);
}

#[test]
fn references_are_resolved_once_and_escaped_text_stays() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("key"), "\u{feff}se${cret}\r\n").unwrap();
    let mut secrets = SecretResolver::default();
    assert_eq!(secrets.resolve_text("Bearer ${file:key}, $5", folder.path()).unwrap(), "Bearer se${cret}, $5");
    assert_eq!(secrets.redact("it is se${cret}."), "it is ${file:key}.");
    for wrong in ["${", "${}", "${A:-b}", "${file:missing}", "${ONCEWARD_TEST_UNSET}"] {
        assert!(secrets.resolve_text(wrong, folder.path()).is_err(), "{wrong}");
    }
    for text in ["${a}", "$${a}", "$$${a} ${", "$$"] {
        let mut node = YamlNode::text(text);
        escape(&mut node);
        assert!(!has_reference(&node));
        assert_eq!(secrets.resolve_text(node.as_text().unwrap(), folder.path()).unwrap(), text);
    }
}
