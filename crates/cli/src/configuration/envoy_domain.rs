//! Serializes an Envoy rate limit domain to the YAML text that the cluster stores.
//!
//! Envoy compares a value like `1.10` or `0x1F` as text, so each number stays as it was written.

use onceward_yaml::{NodeContent, Scalar, YamlNode};
use serde_json::Value;

#[derive(Default)]
pub struct DomainText {
    pub text: String,
    /// For each line of `text`, its line number in the source file.
    pub lines: Vec<u64>,
}

impl DomainText {
    pub fn from_node(name: &str, domain: &YamlNode) -> DomainText {
        let mut written = DomainText::default();
        if domain.get("domain").is_none() {
            written.write("domain:", &YamlNode { line: domain.line, ..YamlNode::text(name) }, 0);
        }
        domain.members().iter().for_each(|(name, member)| written.write(&format_yaml_key(name), member, 0));
        written
    }

    /// Writes a node and its children. `lead` is a member's name with its colon, or the dash of a list element.
    fn write(&mut self, lead: &str, node: &YamlNode, indent: usize) {
        let value = match &node.content {
            NodeContent::Scalar(Scalar::Null, _) => String::new(),
            NodeContent::Scalar(_, written) => written.clone(),
            NodeContent::Text(text) => Value::from(text.as_str()).to_string(),
            NodeContent::List(elements) => if elements.is_empty() { "[]" } else { "" }.to_owned(),
            NodeContent::Map(members) => if members.is_empty() { "{}" } else { "" }.to_owned(),
        };
        self.text += format!("{:indent$}{lead} {value}", "").trim_end();
        self.text.push('\n');
        self.lines.push(node.line);
        node.elements().iter().for_each(|element| self.write("-", element, indent + 2));
        node.members().iter().for_each(|(name, member)| self.write(&format_yaml_key(name), member, indent + 2));
    }
}

fn format_yaml_key(name: &str) -> String {
    let is_plain = !name.is_empty() && name.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_');
    if is_plain { format!("{name}:") } else { format!("{}:", Value::from(name)) }
}
