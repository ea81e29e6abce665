//! A YAML document as a tree that keeps the order of keys and the line of each value.

use std::{fmt, ops::Range};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, MapAccess, SeqAccess, Visitor},
};
use serde_saphyr::Spanned;

use crate::mistakes;

/// The deepest nesting. A JSON Schema may have 128 levels, and is itself a few levels deep in its file.
const DEPTH_MAX: usize = 136;

#[derive(Debug, Clone, PartialEq)]
pub struct YamlNode {
    /// The line number. For a value in a mapping, it is that of its key. It is 0 for a node that was not parsed from
    /// text.
    pub line: u64,
    pub content: NodeContent,
}

#[derive(Debug, Clone, PartialEq)]
pub enum NodeContent {
    /// A value that is not a string, with its source text.
    Scalar(Scalar, String),
    Text(String),
    List(Vec<YamlNode>),
    Map(Vec<(String, YamlNode)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Scalar {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
}

/// An error in a YAML text. It never quotes a value, which may be a secret.
#[derive(Debug)]
pub struct SyntaxError {
    pub line: Option<u64>,
    pub message: String,
}

impl SyntaxError {
    fn from_parser(error: &serde_saphyr::Error, text: &str) -> SyntaxError {
        let line = error.location().map(|location| location.line());
        let written = line.and_then(|line| text.lines().nth(line.saturating_sub(1) as usize)).unwrap_or_default();
        let full = error.to_string();
        let cause = full.rsplit_once(" at line ").map_or(full.as_str(), |(what, _)| what);
        let message = match error {
            serde_saphyr::Error::DuplicateMappingKey { key, .. } => {
                format!("{} appears twice", key.as_deref().unwrap_or("a name"))
            }
            serde_saphyr::Error::Budget { .. } => "the document is too large, or nested too deeply".to_owned(),
            _ if written.contains(['{', '*']) => format!("{cause}; a text with {{ or * in it may need quotes"),
            _ => cause.to_owned(),
        };
        SyntaxError { line, message }
    }
}

impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.line.iter().try_for_each(|line| write!(f, "line {line}: "))?;
        f.write_str(&self.message)
    }
}

impl YamlNode {
    /// Parses all documents in a text, and leaves out empty ones.
    pub fn read_all(text: &str) -> Result<Vec<YamlNode>, SyntaxError> {
        YamlNode::read_all_with_depth(text, DEPTH_MAX)
    }

    fn read_all_with_depth(text: &str, depth_max: usize) -> Result<Vec<YamlNode>, SyntaxError> {
        let options = crate::parser_options(text, depth_max).map_err(|message| SyntaxError { line: None, message })?;
        mistakes::check_tags(text)?;
        let documents = serde_saphyr::from_multiple_with_options::<LocatedValue>(text, options);
        let documents = documents.map_err(|error| SyntaxError::from_parser(&error, text))?;
        Ok(documents
            .into_iter()
            .map(|read| YamlNode::from_located(read, text))
            .filter(|node| !node.is_null())
            .collect())
    }

    /// Reads a text that must have one document.
    pub fn read(text: &str) -> Result<YamlNode, SyntaxError> {
        YamlNode::read_with_depth(text, DEPTH_MAX)
    }

    /// Like [`YamlNode::read`], with a lower depth limit. Each level uses much stack, and only the main thread has
    /// enough for the default depth.
    pub fn read_with_depth(text: &str, depth_max: usize) -> Result<YamlNode, SyntaxError> {
        let [node] = YamlNode::read_all_with_depth(text, depth_max)?.try_into().map_err(|all: Vec<YamlNode>| {
            SyntaxError { line: None, message: format!("the text must have one document, not {}", all.len()) }
        })?;
        Ok(node)
    }

    fn from_located(read: LocatedValue, text: &str) -> YamlNode {
        let content = match read.value {
            ParsedValue::Scalar(scalar) => {
                let written = text.get(read.bytes.start as usize..read.bytes.end as usize);
                NodeContent::Scalar(scalar, written.unwrap_or_default().to_owned())
            }
            ParsedValue::Text(text) => NodeContent::Text(text),
            ParsedValue::List(elements) => {
                NodeContent::List(elements.into_iter().map(|read| YamlNode::from_located(read, text)).collect())
            }
            ParsedValue::Map(members) => NodeContent::Map(
                members.into_iter().map(|(name, it)| (name, YamlNode::from_located(it, text))).collect(),
            ),
        };
        YamlNode { line: read.line, content }
    }

    pub fn text(text: impl Into<String>) -> YamlNode {
        YamlNode { line: 0, content: NodeContent::Text(text.into()) }
    }

    pub fn map(members: Vec<(String, YamlNode)>) -> YamlNode {
        YamlNode { line: 0, content: NodeContent::Map(members) }
    }

    pub fn is_null(&self) -> bool {
        matches!(self.content, NodeContent::Scalar(Scalar::Null, _))
    }

    pub fn as_text(&self) -> Option<&str> {
        if let NodeContent::Text(text) = &self.content { Some(text) } else { None }
    }

    /// Returns the entries of a mapping, or none for any other node.
    pub fn members(&self) -> &[(String, YamlNode)] {
        if let NodeContent::Map(members) = &self.content { members } else { &[] }
    }

    /// Returns the elements of a list, or none for any other node.
    pub fn elements(&self) -> &[YamlNode] {
        if let NodeContent::List(elements) = &self.content { elements } else { &[] }
    }

    pub fn get(&self, name: &str) -> Option<&YamlNode> {
        self.members().iter().find(|(found, _)| found == name).map(|(_, node)| node)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut YamlNode> {
        let NodeContent::Map(members) = &mut self.content else { return None };
        members.iter_mut().find(|(found, _)| found == name).map(|(_, node)| node)
    }

    /// Keeps only the entries of a mapping for which `keeps` returns true.
    pub fn retain(&mut self, mut keeps: impl FnMut(&str, &YamlNode) -> bool) {
        if let NodeContent::Map(members) = &mut self.content {
            members.retain(|(name, node)| keeps(name, node));
        }
    }

    /// Replaces a member of a mapping, or adds it at the end.
    pub fn set(&mut self, name: &str, node: YamlNode) {
        self.retain(|found, _| found != name);
        if let NodeContent::Map(members) = &mut self.content {
            members.push((name.to_owned(), node));
        }
    }

    /// Returns the elements of a list, or the values of a mapping.
    pub fn children_mut(&mut self) -> Vec<&mut YamlNode> {
        match &mut self.content {
            NodeContent::List(elements) => elements.iter_mut().collect(),
            NodeContent::Map(members) => members.iter_mut().map(|(_, node)| node).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the deepest existing node along a path like `.routes[0].limits` or `["a b"].rate`.
    pub fn deepest_node_on_path(&self, path: &str) -> &YamlNode {
        let elements = self.elements().iter().enumerate().map(|(at, node)| (format!("[{at}]"), node));
        let members = self.members().iter();
        let members = members.flat_map(|(name, node)| [(format!("[{name:?}]"), node), (format!(".{name}"), node)]);
        let rests = elements.chain(members).filter_map(|(step, node)| Some((path.strip_prefix(&step)?, node)));
        let rests = rests.filter(|(rest, _)| rest.is_empty() || rest.starts_with(['.', '[']));
        rests.min_by_key(|(rest, _)| rest.len()).map_or(self, |(rest, node)| node.deepest_node_on_path(rest))
    }

    /// Restores unquoted key templates. YAML parses `key: {account}` as a mapping with a null value, and this turns it
    /// back into a string.
    pub fn restore_unquoted_templates(&mut self) {
        if let [(name, YamlNode { content: NodeContent::Scalar(Scalar::Null, written), .. })] = self.members()
            && written.is_empty()
            && is_template_placeholder(name)
        {
            self.content = NodeContent::Text(format!("{{{name}}}"));
        }
        // A key without a value means that the lines below it are missing. As null, it would silently switch the
        // feature off or match all hosts, so make it empty instead.
        for name in ["idempotency", "receive", "jwt", "identify", "hosts"] {
            if let Some(bare) =
                self.get_mut(name).filter(|it| it.content == NodeContent::Scalar(Scalar::Null, String::new()))
            {
                bare.content =
                    if name == "hosts" { NodeContent::List(Vec::new()) } else { NodeContent::Map(Vec::new()) };
            }
        }
        self.children_mut().into_iter().for_each(YamlNode::restore_unquoted_templates);
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("names are strings")
    }

    pub fn to_yaml(&self) -> Result<String, String> {
        let options = serde_saphyr::ser_options! { compact_list_indent: false, min_fold_chars: usize::MAX };
        serde_saphyr::to_string_with_options(self, options).map_err(|error| error.to_string())
    }
}

/// Returns whether a mapping's only key looks like a template placeholder. No field of a gate has a dot or a `|` in its
/// name. `account` is a field, but never the only one.
fn is_template_placeholder(name: &str) -> bool {
    name.contains(['.', '|']) || ["account", "client", "method", "route"].contains(&name)
}

impl Serialize for YamlNode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.content {
            NodeContent::Scalar(scalar, _) => scalar.serialize(serializer),
            NodeContent::Text(text) => serializer.serialize_str(text),
            NodeContent::List(elements) => serializer.collect_seq(elements),
            NodeContent::Map(members) => serializer.collect_map(members.iter().map(|(name, node)| (name, node))),
        }
    }
}

/// A value as the parser delivers it.
enum ParsedValue {
    Scalar(Scalar),
    Text(String),
    List(Box<[LocatedValue]>),
    Map(Box<[(String, LocatedValue)]>),
}

/// A parsed value with its position. It takes less than half the memory of a [`Spanned`].
struct LocatedValue {
    line: u64,
    bytes: Range<u32>,
    value: ParsedValue,
}

impl<'de> Deserialize<'de> for LocatedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<LocatedValue, D::Error> {
        let Spanned { value, defined, .. } = Spanned::deserialize(deserializer)?;
        let (at, length) = defined.span().byte_offset().zip(defined.span().byte_len()).unwrap_or_default();
        Ok(LocatedValue { line: defined.line(), bytes: at as u32..(at + length) as u32, value })
    }
}

struct ValueVisitor;

impl<'de> Deserialize<'de> for ParsedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ParsedValue, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = ParsedValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON has, too")
    }

    fn visit_unit<E: Error>(self) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Scalar(Scalar::Null))
    }

    fn visit_none<E: Error>(self) -> Result<ParsedValue, E> {
        self.visit_unit()
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Scalar(Scalar::Bool(value)))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<ParsedValue, E> {
        self.visit_i128(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<ParsedValue, E> {
        self.visit_i128(value.into())
    }

    fn visit_i128<E: Error>(self, value: i128) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Scalar(Scalar::Integer(value)))
    }

    fn visit_u128<E: Error>(self, value: u128) -> Result<ParsedValue, E> {
        self.visit_i128(value.try_into().map_err(|_| E::custom("the number is too large"))?)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Scalar(Scalar::Float(value)))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<ParsedValue, A::Error> {
        std::iter::from_fn(|| list.next_element().transpose()).collect::<Result<_, _>>().map(ParsedValue::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ParsedValue, A::Error> {
        let member =
            |(name, value): (Spanned<String>, _)| (name.value, LocatedValue { line: name.defined.line(), ..value });
        std::iter::from_fn(|| map.next_entry().transpose())
            .map(|entry| entry.map(member))
            .collect::<Result<_, _>>()
            .map(ParsedValue::Map)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn value(text: &str) -> Value {
        let mut node = YamlNode::read(text).unwrap();
        node.restore_unquoted_templates();
        serde_json::from_str(&node.to_json()).unwrap()
    }

    #[test]
    fn ambiguous_scalars_and_unquoted_templates_are_parsed_as_intended() {
        for (text, meant) in [
            (
                "{a: no, b: 0612, c: 1_000, 17: on, 1.10: 2026-01-01}",
                json!({"a": "no", "b": "0612", "c": 1000, "17": "on", "1.10": "2026-01-01"}),
            ),
            (
                "key: {header.x-api-key|hash}\nplan: {client}\nb: {required}",
                json!({"key": "{header.x-api-key|hash}", "plan": "{client}", "b": {"required": null}}),
            ),
            ("a: &base {x: 1}\nb: {<<: *base, y: 2}", json!({"a": {"x": 1}, "b": {"x": 1, "y": 2}})),
            ("\u{feff}{\r\n\t\"a\":\t\"\\ud83d\\ude00\\/\"\r\n}", json!({"a": "😀/"})),
        ] {
            assert_eq!(value(text), meant, "{text}");
        }
    }

    #[test]
    fn path_lookup_returns_the_line_of_the_deepest_existing_node() {
        let node = YamlNode::read("a:\n  b c:\n    - x: 1\n    - x: 2\n      y: 1.10\nab: 3").unwrap();
        let lines = [".a[\"b c\"][1].y", ".a[\"b c\"][1].missing", ".a.other", ".ab"]
            .map(|path| node.deepest_node_on_path(path).line);
        assert_eq!(lines, [5, 4, 1, 6]);
        assert_eq!(
            node.deepest_node_on_path(".a.b c[1].y").content,
            NodeContent::Scalar(Scalar::Float(1.1), "1.10".to_owned())
        );
    }

    #[test]
    fn syntax_error_has_the_line_number_but_never_quotes_a_value() {
        for text in [
            "a: 1\nb: 'whsec_1",
            "a: 1\na: whsec_1",
            "a: 1\nb: !!int whsec_1",
            "a: 1\nb: {a}:whsec_1",
            "a: 1\nb: !env whsec_1",
            "a: 1\nb: !whsec_1",
            "a: 1\nb: !Sub [whsec_1]",
        ] {
            let error = YamlNode::read(text).unwrap_err().to_string();
            assert!(error.contains("line 2") && !error.contains("whsec"), "{error}");
        }
    }

    #[test]
    fn yaml_output_round_trips() {
        let long = "word  ".repeat(50);
        let texts = [
            "",
            " a ",
            "no",
            "null",
            "~",
            "0612",
            "1e3",
            "1_0",
            "{account}",
            "*",
            "a: b",
            "a #b",
            "<<",
            "- a",
            "a\n",
            "\n a\n\n",
            " a\r\nb",
            "a\n\tb \n",
            "\u{1b}\u{85}\u{2028}\u{feff}",
            &long,
        ];
        let members: serde_json::Map<_, _> =
            texts.iter().map(|text| ((*text).to_owned(), json!([text, {"k": text}]))).collect();
        let original = json!({"texts": members, "others": [null, true, -1, u64::MAX, 0.5, 1e300, [], {}, [[]]]});
        assert_eq!(value(&YamlNode::read(&original.to_string()).unwrap().to_yaml().unwrap()), original);
    }
}
