//! Extracts a few values from a JSON payload without building its tree. Filters and templates list what they need in a
//! [`PathTree`], and one pass over the payload finds all of it. The values stay as text, so a number keeps its digits.

use std::{borrow::Cow, cell::OnceCell, cmp::Ordering, collections::BTreeMap, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

/// A trie of the JSON members to extract: each member name maps to the members wanted below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PathTree(BTreeMap<Vec<u8>, PathTree>);

/// The text of a JSON value, with those of its members that a [`PathTree`] asked for.
pub(crate) struct ExtractedValue<'j> {
    pub text: &'j str,
    members: BTreeMap<&'j [u8], ExtractedValue<'j>>,
    scalar: OnceCell<Option<Scalar>>,
}

#[derive(Debug, Clone)]
pub(crate) enum Scalar {
    Null,
    Bool(bool),
    /// A number as a float, and also exactly if it is an integer, because ids often have more digits than a float can
    /// hold.
    Number(f64, Option<i128>),
    /// The bytes of a string. JSON allows unpaired surrogates, so they need not be valid UTF-8.
    String(Vec<u8>),
}

impl PathTree {
    /// Adds a member to extract, and returns its subtree.
    pub(crate) fn add(&mut self, name: &[u8]) -> &mut PathTree {
        self.0.entry(name.to_vec()).or_default()
    }

    /// Extracts the wanted members from `text`, which must be valid JSON. If a name occurs twice, the last one wins.
    pub(crate) fn extract<'j>(&'j self, text: &'j str) -> ExtractedValue<'j> {
        let mut wanted = BTreeMap::new();
        if !self.0.is_empty() {
            for_each_member(text, |name, value| {
                if let Some((name, paths)) = self.0.get_key_value(name) {
                    wanted.insert(name.as_slice(), (paths, value));
                }
            });
        }
        let members = wanted.into_iter().map(|(name, (paths, value))| (name, paths.extract(value))).collect();
        ExtractedValue { text: text.trim(), members, scalar: OnceCell::new() }
    }
}

impl<'j> ExtractedValue<'j> {
    pub(crate) fn is_object(&self) -> bool {
        self.text.starts_with('{')
    }

    pub(crate) fn member(&self, name: &[u8]) -> Option<&ExtractedValue<'j>> {
        self.members.get(name)
    }

    pub(crate) fn scalar(&self) -> Option<&Scalar> {
        self.scalar.get_or_init(|| Scalar::parse(self.text)).as_ref()
    }
}

impl Scalar {
    /// Parses a JSON scalar. Returns `None` for an object or an array.
    pub(crate) fn parse(text: &str) -> Option<Scalar> {
        Some(match text.as_bytes().first()? {
            b'{' | b'[' => return None,
            b'n' => Scalar::Null,
            b't' | b'f' => Scalar::Bool(text == "true"),
            b'"' => Scalar::String(serde_json::from_str::<UnescapedJsonString<'_>>(text).ok()?.0.into_owned()),
            _ => Scalar::Number(text.parse().ok()?, text.parse().ok()),
        })
    }

    /// Compares two scalars. Returns `None` if their types differ.
    pub(crate) fn compare(&self, other: &Scalar) -> Option<Ordering> {
        match (self, other) {
            (Scalar::Null, Scalar::Null) => Some(Ordering::Equal),
            (Scalar::Bool(own), Scalar::Bool(other)) => Some(own.cmp(other)),
            (Scalar::Number(_, Some(own)), Scalar::Number(_, Some(other))) => Some(own.cmp(other)),
            (Scalar::Number(own, _), Scalar::Number(other, _)) => own.partial_cmp(other),
            (Scalar::String(own), Scalar::String(other)) => Some(own.cmp(other)),
            _ => None,
        }
    }
}

/// Visits the name and the text of each member of an object, or the index and the text of each element of an array.
pub(crate) fn for_each_member<'j>(text: &'j str, visit: impl FnMut(&[u8], &'j str)) {
    if text.trim_start().starts_with(['{', '[']) {
        // Payloads, filters and templates were validated when they arrived, so this can't fail.
        _ = serde_json::Deserializer::from_str(text).deserialize_any(MemberVisitor(visit));
    }
}

#[derive(Deserialize)]
#[serde(transparent)]
struct UnescapedJsonString<'j>(#[serde(borrow, with = "serde_bytes")] Cow<'j, [u8]>);

struct MemberVisitor<F>(F);

impl<'j, F: FnMut(&[u8], &'j str)> Visitor<'j> for MemberVisitor<F> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'j>>(mut self, mut members: A) -> Result<(), A::Error> {
        while let Some((UnescapedJsonString(name), value)) = members.next_entry::<_, &RawValue>()? {
            self.0(&name, value.get());
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'j>>(mut self, mut elements: A) -> Result<(), A::Error> {
        for index in 0_usize.. {
            let Some(value) = elements.next_element::<&RawValue>()? else { break };
            self.0(index.to_string().as_bytes(), value.get());
        }
        Ok(())
    }
}
