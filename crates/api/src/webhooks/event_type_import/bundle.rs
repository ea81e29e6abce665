//! Turns a schema in an OpenAPI document into a self-contained JSON schema.
//!
//! References are inlined, which is easiest to read. A recursive target goes into `$defs` instead. So do all targets if
//! inlining would make the schema too large or too deep.

use std::collections::{HashMap, HashSet};

use onceward_core::webhooks::bounds::SCHEMAS_BYTES_MAX;
use onceward_services::webhooks::schemas::dialect::{standardize, subschemas};
use serde_json::{Map, Value, json, value::RawValue};

use super::{
    IMPORTED_SCHEMA_BYTES_MAX,
    document::{LazyDocument, ValueId, compact_json, value_id},
};

/// The maximum depth of schemas and references to which targets are inlined. Each level adds up to four levels of JSON.
const INLINE_DEPTH_MAX: usize = 28;
/// Keywords that determine how references resolve in the document. They are removed, because they mean nothing once the
/// references are rewritten.
const SCOPING_KEYWORDS: [&str; 5] = ["$id", "$schema", "$anchor", "$defs", "definitions"];
/// Keywords next to a `$ref` that override those of its target.
const ANNOTATIONS: [&str; 10] = [
    "title",
    "summary",
    "description",
    "default",
    "example",
    "examples",
    "deprecated",
    "readOnly",
    "writeOnly",
    "nullable",
];

/// Returns `schema` with all its references resolved. The error text continues a sentence that begins with "the
/// webhook".
pub fn bundle<'a>(document: &LazyDocument<'a>, schema: &'a RawValue) -> Result<Value, String> {
    Bundler::new(document, true).bundle(schema).or_else(|_| Bundler::new(document, false).bundle(schema))
}

/// A schema in the OpenAPI document, with the scope of its references.
#[derive(Clone, Copy)]
struct ScopedSchema<'a> {
    schema: &'a RawValue,
    /// The schema against which references are resolved if the document's root has no such path, as with
    /// `#/$defs/Item`.
    scope: &'a RawValue,
}

struct Bundler<'d, 'a> {
    document: &'d LazyDocument<'a>,
    inlines_targets: bool,
    /// Whether keywords next to a `$ref` are ignored, as OpenAPI 3.0 requires.
    ignores_siblings: bool,
    bytes_left: usize,
    /// The ancestors of the schema that is being copied, for detecting recursion.
    enclosing: Vec<ValueId>,
    /// The name in `$defs` of each target that has one.
    names: HashMap<ValueId, String>,
    taken: HashSet<String>,
    /// The targets that have been given a name in `$defs`, but are not copied there yet.
    pending: Vec<(String, ScopedSchema<'a>)>,
}

impl<'d, 'a> Bundler<'d, 'a> {
    fn new(document: &'d LazyDocument<'a>, inlines_targets: bool) -> Bundler<'d, 'a> {
        let version = document.get_as::<String>(document.root, "openapi");
        Bundler {
            document,
            inlines_targets,
            ignores_siblings: version.is_some_and(|version| version.starts_with("3.0")),
            bytes_left: if inlines_targets { SCHEMAS_BYTES_MAX } else { IMPORTED_SCHEMA_BYTES_MAX },
            enclosing: Vec::new(),
            names: HashMap::new(),
            taken: HashSet::new(),
            pending: Vec::new(),
        }
    }

    fn bundle(mut self, schema: &'a RawValue) -> Result<Value, String> {
        let mut root = into_keywords(self.copy_resolved(ScopedSchema { schema, scope: schema }, 0)?);
        let mut definitions = Map::new();
        while let Some((name, source)) = self.pending.pop() {
            definitions.insert(name, self.copy_resolved(source, 1)?);
        }
        if !definitions.is_empty() {
            root.insert("$defs".to_owned(), Value::Object(definitions));
        }
        // OpenAPI's own dialect only adds annotations to draft 2020-12, which is the default.
        let named = [schema, self.document.follow_refs(schema).unwrap_or(schema)];
        let draft = named.into_iter().find_map(|schema| self.document.get_as::<String>(schema, "$schema"));
        if let Some(draft) = draft.filter(|draft| draft.contains("//json-schema.org/draft")) {
            root.insert("$schema".to_owned(), Value::String(draft));
        }
        let mut root = Value::Object(root);
        standardize(&mut root);
        Ok(root)
    }

    fn copy_resolved(&mut self, source: ScopedSchema<'a>, depth: usize) -> Result<Value, String> {
        let text = compact_json(source.schema);
        // Charge a little for whitespace too, because skipping it takes time.
        let bytes = text.len().max(source.schema.get().len() / 16);
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(|| {
            format!("has a schema of more than {IMPORTED_SCHEMA_BYTES_MAX} bytes, with all that it refers to")
        })?;
        let mut schema =
            serde_json::from_str(&text).map_err(|error| format!("has a schema that can't be read: {error}"))?;
        self.enclosing.push(value_id(source.schema));
        self.resolve_refs(&mut schema, source.scope, depth)?;
        self.enclosing.pop();
        Ok(schema)
    }

    fn resolve_refs(&mut self, schema: &mut Value, scope: &'a RawValue, depth: usize) -> Result<(), String> {
        let Value::Object(keywords) = schema else { return Ok(()) };
        if self.inlines_targets && depth > INLINE_DEPTH_MAX {
            return Err("is too deep to copy what it refers to".to_owned());
        }
        let reference = keywords.get("$ref").and_then(Value::as_str).map(str::to_owned);
        let is_annotation = |keyword: &str| ANNOTATIONS.contains(&keyword) || keyword.starts_with("x-");
        keywords.retain(|keyword, _| match reference {
            Some(_) if self.ignores_siblings || keyword == "$ref" => is_annotation(keyword),
            _ => !SCOPING_KEYWORDS.contains(&keyword.as_str()),
        });
        // Authors often write the `examples` of a schema like those of a media type.
        if let Some(examples @ Value::Object(_)) = keywords.get_mut("examples") {
            let by_name = into_keywords(examples.take()).into_iter();
            *examples = by_name.map(|(_, example)| example.get("value").cloned().unwrap_or(example)).collect();
        }
        for subschema in subschemas(keywords) {
            self.resolve_refs(subschema, scope, depth + 1)?;
        }
        let Some(reference) = reference else { return Ok(()) };
        let source = self.find_ref_target(&reference, scope)?;
        let contains_itself = self.enclosing.contains(&value_id(source.schema));
        if contains_itself || !(self.inlines_targets || depth == 0) {
            let name = self.register_definition(&reference, source);
            keywords.insert("$ref".to_owned(), Value::String(format!("#/$defs/{name}")));
            return Ok(());
        }
        let target = self.copy_resolved(source, depth + 1)?;
        if keywords.keys().all(|keyword| is_annotation(keyword)) {
            let mut merged = into_keywords(target);
            merged.append(keywords);
            *keywords = merged;
        } else if let Value::Array(all) = keywords.entry("allOf").or_insert(json!([])) {
            all.insert(0, target);
        }
        Ok(())
    }

    fn find_ref_target(&self, reference: &str, scope: &'a RawValue) -> Result<ScopedSchema<'a>, String> {
        let in_scope = || self.document.resolve_ref(scope, reference).map(|schema| ScopedSchema { schema, scope });
        match self.document.resolve_ref(self.document.root, reference) {
            Ok(schema) if reference != "#" => Ok(ScopedSchema { schema, scope: schema }),
            _ => in_scope(),
        }
    }

    /// Returns a target's name in `$defs`: the last segment of its reference, with a number appended if that name is
    /// taken.
    fn register_definition(&mut self, reference: &str, source: ScopedSchema<'a>) -> String {
        let name = self.names.entry(value_id(source.schema)).or_insert_with(|| {
            let last = reference.rsplit('/').next().unwrap_or_default();
            let plain = last.chars().filter(|char| char.is_ascii_alphanumeric() || "-_.".contains(*char));
            let mut name: String = plain.take(64).collect();
            while name.is_empty() || !self.taken.insert(name.clone()) {
                name = format!("{name}_{}", self.taken.len());
            }
            self.pending.push((name.clone(), source));
            name
        });
        name.clone()
    }
}

/// Converts a schema, which may also be `true` or `false`, to an equivalent object of keywords.
fn into_keywords(schema: Value) -> Map<String, Value> {
    match schema {
        Value::Object(keywords) => keywords,
        Value::Bool(true) => Map::new(),
        other => Map::from_iter([("allOf".to_owned(), json!([other]))]),
    }
}
