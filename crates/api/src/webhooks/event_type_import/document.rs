//! A lazily parsed JSON document. Webhooks are a small part of most OpenAPI documents, and a tree of the whole document
//! would take many times its size in memory.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::HashMap,
    fmt,
    rc::Rc,
};

use indexmap::IndexMap;
use onceward_http::json::truncate_for_error;
use percent_encoding::percent_decode_str;
use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

/// The maximum total number of members in the objects and lists that are parsed. Each takes about 100 bytes of memory.
const MEMBERS_MAX: usize = 100_000;
/// The maximum length of a chain of references.
const HOPS_MAX: usize = 32;

/// The members of an object in their order, or the elements of a list by their indexes.
pub type Members<'a> = IndexMap<String, &'a RawValue>;

pub struct LazyDocument<'a> {
    pub root: &'a RawValue,
    parsed: RefCell<HashMap<ValueId, Rc<Members<'a>>>>,
    members_left: Cell<usize>,
    failure: OnceCell<String>,
}

/// Identifies a value within a document by the address of its text.
pub type ValueId = *const u8;

pub fn value_id(value: &RawValue) -> ValueId {
    value.get().as_ptr()
}

impl<'a> LazyDocument<'a> {
    pub fn new(root: &'a RawValue) -> LazyDocument<'a> {
        LazyDocument {
            root,
            parsed: RefCell::default(),
            members_left: Cell::new(MEMBERS_MAX),
            failure: OnceCell::new(),
        }
    }

    /// Returns the error if some part could not be parsed. That part was treated as empty, so nothing that was read can
    /// be trusted.
    pub fn parse_error(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Returns the members of an object or a list, and parses it on first use. Other values have no members.
    pub fn members(&self, value: &'a RawValue) -> Rc<Members<'a>> {
        if !value.get().starts_with(['{', '[']) {
            return Rc::default();
        }
        let open = || {
            let members = serde_json::Deserializer::from_str(value.get())
                .deserialize_any(MembersVisitor { left: &self.members_left });
            Rc::new(members.map_err(|error| self.failure.get_or_init(|| error.to_string())).unwrap_or_default())
        };
        self.parsed.borrow_mut().entry(value_id(value)).or_insert_with(open).clone()
    }

    /// Returns a member, unless it is absent or `null`.
    pub fn get(&self, value: &'a RawValue, name: &str) -> Option<&'a RawValue> {
        self.members(value).get(name).copied().filter(|member| member.get() != "null")
    }

    /// Returns a member, if it can be deserialized as a `T`.
    pub fn get_as<T: Deserialize<'a>>(&self, value: &'a RawValue, name: &str) -> Option<T> {
        serde_json::from_str(self.get(value, name)?.get()).ok()
    }

    /// Resolves a reference like `#/a/b` relative to `base`. The error text continues a sentence that begins with "the
    /// webhook".
    pub fn resolve_ref(&self, base: &'a RawValue, reference: &str) -> Result<&'a RawValue, String> {
        let Some(pointer) = reference.strip_prefix('#') else {
            return Err(format!(
                "refers to {:?} in another file; bundle the files into one",
                truncate_for_error(reference)
            ));
        };
        let pointer = percent_decode_str(pointer).decode_utf8_lossy();
        let mut names = pointer.split('/').map(|name| name.replace("~1", "/").replace("~0", "~"));
        let start = names.next().filter(String::is_empty).map(|_| base);
        let found = start.and_then(|start| names.try_fold(start, |value, name| self.get(value, &name)));
        found.ok_or_else(|| format!("refers to {:?}, which isn't in the document", truncate_for_error(reference)))
    }

    /// Follows the value's `$ref`, if it has one, to the final target. The error text continues a sentence that begins
    /// with "the webhook".
    pub fn follow_refs(&self, mut value: &'a RawValue) -> Result<&'a RawValue, String> {
        for _ in 0..=HOPS_MAX {
            let Some(reference) = self.get_as::<String>(value, "$ref") else { return Ok(value) };
            value = self.resolve_ref(self.root, &reference)?;
        }
        Err(format!("has references that form a circle, or a chain of more than {HOPS_MAX}"))
    }
}

/// Returns the text of a value without whitespace between its tokens. Numbers and the order of members are preserved.
pub fn compact_json(value: &RawValue) -> String {
    let (mut in_string, mut escaped) = (false, false);
    let mut bytes = value.get().as_bytes().to_vec();
    bytes.retain(|byte| {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            _ => {}
        }
        in_string || !byte.is_ascii_whitespace()
    });
    String::from_utf8(bytes).expect("only ASCII was removed")
}

struct MembersVisitor<'d> {
    left: &'d Cell<usize>,
}

impl MembersVisitor<'_> {
    fn count_member<E: Error>(&self) -> Result<(), E> {
        let too_many = || E::custom(format!("the parts that describe webhooks have more than {MEMBERS_MAX} members"));
        self.left.set(self.left.get().checked_sub(1).ok_or_else(too_many)?);
        Ok(())
    }
}

impl<'a> Visitor<'a> for MembersVisitor<'_> {
    type Value = Members<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a list")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut object: A) -> Result<Members<'a>, A::Error> {
        let mut members = Members::new();
        while let Some((name, member)) = object.next_entry()? {
            self.count_member()?;
            members.insert(name, member);
        }
        Ok(members)
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<Members<'a>, A::Error> {
        let mut members = Members::new();
        while let Some(element) = list.next_element()? {
            self.count_member()?;
            members.insert(members.len().to_string(), element);
        }
        Ok(members)
    }
}
