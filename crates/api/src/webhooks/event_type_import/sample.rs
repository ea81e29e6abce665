//! Generates an example value from a JSON schema.
//!
//! Each value is the first candidate that its schemas accept: one that the schema's author gave, or else a generated
//! one. Objects and lists are built from their members, so only their own keywords are checked here. The caller
//! validates the complete example.

mod pattern;
mod scalar;

use std::{collections::HashMap, ptr};

use onceward_services::webhooks::schemas::CompiledSchema;
use serde_json::{Map, Value, json};

/// How many levels of an example include their optional members. If the example gets too large, the next number is
/// tried.
const FULL_LEVELS: [usize; 4] = [8, 3, 1, 0];
/// The depth at which the search gives up, because a recursive schema may require itself endlessly.
const DEPTH_MAX: usize = 24;
/// The maximum number of nested `oneOf` and `anyOf` choices that are explored at once.
const CHOICES_MAX: usize = 48;
/// The maximum total size of the candidates in one search. It bounds both the time and the size of the example.
const CANDIDATE_BYTES_MAX: usize = 256 << 10;
/// The cost that each search step charges to the budget, in addition to the size of its candidates.
const STEP_BYTES: usize = 16;
/// The maximum total size of the schemas that are compiled for one example.
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// Keywords that need no check, because building a value satisfies them, or because they assert nothing.
const UNCHECKED_KEYWORDS: [&str; 11] = [
    "$ref",
    "$defs",
    "allOf",
    "anyOf",
    "items",
    "prefixItems",
    "title",
    "description",
    "default",
    "example",
    "examples",
];

/// Generates an example for which `accepts` returns true. It keeps as much of `model` as the schema allows.
pub fn generate_sample(schema: &Value, model: Option<&Value>, accepts: impl Fn(&Value) -> bool) -> Option<Value> {
    let mut search = ExampleGenerator {
        root: schema,
        checks: HashMap::new(),
        compiled_bytes_left: COMPILED_BYTES_MAX,
        bytes_left: 0,
        full_levels: 0,
        enclosing: Vec::new(),
        choices: 0,
    };
    let close_to_model = model.map(|model| (Some(model), FULL_LEVELS[0]));
    close_to_model.into_iter().chain(FULL_LEVELS.map(|levels| (None, levels))).find_map(|(model, full_levels)| {
        (search.bytes_left, search.full_levels) = (CANDIDATE_BYTES_MAX, full_levels);
        search
            .generate_value(vec![schema], ValueRequirements { model, depth: 0, is_minimal: false, nth: 0 })
            .filter(&accepts)
    })
}

struct ExampleGenerator<'a> {
    root: &'a Value,
    /// A cache of each schema's compiled keywords, with `None` for those that don't compile.
    checks: HashMap<*const Value, Option<CompiledSchema>>,
    compiled_bytes_left: usize,
    bytes_left: usize,
    full_levels: usize,
    /// The schemas of the objects and lists that enclose the value being generated.
    enclosing: Vec<&'a Value>,
    choices: usize,
}

/// The requirements for a generated value, other than its schemas.
#[derive(Clone, Copy)]
struct ValueRequirements<'a> {
    /// A value that the result should resemble as far as possible.
    model: Option<&'a Value>,
    depth: usize,
    /// Whether to omit everything that is optional.
    is_minimal: bool,
    /// How many matching scalars to skip, so that the elements of a list differ.
    nth: usize,
}

impl<'a> ExampleGenerator<'a> {
    /// Generates a value that matches all of these schemas.
    fn generate_value(&mut self, schemas: Vec<&'a Value>, wanted: ValueRequirements<'a>) -> Option<Value> {
        let schemas = self.expand_includes(Vec::new(), schemas)?;
        (wanted.depth <= DEPTH_MAX).then(|| self.try_branches(schemas, 0, wanted))?
    }

    /// Adds the schemas in `more` to `all`, along with those that they include through `$ref` and `allOf`.
    fn expand_includes(&mut self, mut all: Vec<&'a Value>, mut more: Vec<&'a Value>) -> Option<Vec<&'a Value>> {
        more.reverse();
        while let Some(schema) = more.pop() {
            self.charge_byte_budget(STEP_BYTES)?;
            if schema == &Value::Bool(false) {
                return None;
            }
            if !all.iter().any(|known| ptr::eq(*known, schema)) {
                all.push(schema);
                more.extend(keyword_array(schema, "allOf").iter().rev());
                more.extend(schema["$ref"].as_str().and_then(|target| self.root.pointer(target.strip_prefix('#')?)));
            }
        }
        Some(all)
    }

    /// Tries each branch of the next `oneOf` or `anyOf`. For the first `decided` of these keywords, `schemas` already
    /// contains a branch.
    fn try_branches(
        &mut self,
        schemas: Vec<&'a Value>,
        decided: usize,
        wanted: ValueRequirements<'a>,
    ) -> Option<Value> {
        let choices =
            schemas.iter().flat_map(|schema| [keyword_array(schema, "oneOf"), keyword_array(schema, "anyOf")]);
        let Some(branches) = choices.filter(|branches| !branches.is_empty()).nth(decided) else {
            return self.generate_for_branch(&schemas, wanted);
        };
        if self.choices == CHOICES_MAX {
            return None;
        }
        let mut branches: Vec<&Value> = branches.iter().collect();
        let prefers_null = wanted.model.map_or(wanted.is_minimal, Value::is_null);
        branches.sort_by_key(|branch| (branch["type"] == "null") != prefers_null);
        if let Some(model) = wanted.model {
            branches.sort_by_cached_key(|branch| {
                self.compile_subschema((*branch).clone()).is_none_or(|it| it.check(model).is_err())
            });
        }
        self.choices += 1;
        let found = branches.into_iter().find_map(|branch| {
            let schemas = self.expand_includes(schemas.clone(), vec![branch])?;
            self.try_branches(schemas, decided + 1, wanted)
        });
        self.choices -= 1;
        found
    }

    fn generate_for_branch(&mut self, schemas: &[&'a Value], mut wanted: ValueRequirements<'a>) -> Option<Value> {
        let is_recursion = schemas.iter().any(|schema| self.enclosing.iter().any(|outer| ptr::eq(*outer, *schema)));
        wanted.is_minimal |= is_recursion || wanted.depth >= self.full_levels;
        let outside = self.enclosing.len();
        self.enclosing.extend(schemas);
        let found = self
            .find_explicit_value(schemas, wanted)
            .or_else(|| self.synthesize_value(schemas, ValueRequirements { model: None, ..wanted }));
        self.enclosing.truncate(outside);
        found
    }

    /// Returns a value based on the model, or else on one that the schemas give as a constant, example, default or enum
    /// member.
    fn find_explicit_value(&mut self, schemas: &[&'a Value], wanted: ValueRequirements<'a>) -> Option<Value> {
        let single = |keyword: &'static str| schemas.iter().filter_map(move |schema| schema.get(keyword));
        let listed = |keyword: &'static str| schemas.iter().flat_map(move |schema| keyword_array(schema, keyword));
        let named = single("const").chain(listed("examples")).chain(single("example")).chain(single("default"));
        let named = named.chain(listed("enum")).filter(|value| !value.is_null());
        let mut skipped: Vec<Value> = Vec::new();
        for model in wanted.model.into_iter().chain(named) {
            let wanted = ValueRequirements { model: Some(model), ..wanted };
            let found = match model {
                _ if schemas.is_empty() => self.accept_if_valid(schemas, model.clone()),
                Value::Object(_) => self.generate_object(schemas, wanted),
                Value::Array(_) => self.generate_array(schemas, wanted),
                scalar => self.accept_if_valid(schemas, scalar.clone()),
            };
            match found.filter(|found| !skipped.contains(found)) {
                Some(found) if skipped.len() == wanted.nth => return Some(found),
                found => skipped.extend(found),
            }
        }
        None
    }

    fn synthesize_value(&mut self, schemas: &[&'a Value], wanted: ValueRequirements<'a>) -> Option<Value> {
        let minimal = ValueRequirements { is_minimal: true, ..wanted };
        candidate_types(schemas, wanted).into_iter().find_map(|kind| match kind {
            "object" if wanted.is_minimal => self.generate_object(schemas, wanted),
            "object" => self.generate_object(schemas, wanted).or_else(|| self.generate_object(schemas, minimal)),
            "array" if wanted.is_minimal => self.generate_array(schemas, wanted),
            "array" => self.generate_array(schemas, wanted).or_else(|| self.generate_array(schemas, minimal)),
            scalar => {
                let candidates = scalar::candidate_values(scalar, schemas, wanted.nth);
                candidates.into_iter().find_map(|candidate| self.accept_if_valid(schemas, candidate))
            }
        })
    }

    fn generate_object(&mut self, schemas: &[&'a Value], wanted: ValueRequirements<'a>) -> Option<Value> {
        let required = schemas.iter().flat_map(|schema| keyword_array(schema, "required")).filter_map(Value::as_str);
        let required: Vec<&str> = required.collect();
        let declared = schemas.iter().filter_map(|schema| schema["properties"].as_object()).flat_map(Map::keys);
        let optional: Vec<&String> = match wanted.model.and_then(Value::as_object) {
            Some(model) => model.keys().collect(),
            None if wanted.is_minimal => Vec::new(),
            None => declared.clone().collect(),
        };
        let mut object = Map::new();
        for name in &required {
            if !object.contains_key(*name) {
                object.insert((*name).to_owned(), self.generate_member(schemas, name, wanted)?);
            }
        }
        let (min, max) = (lower_bound(schemas, "minProperties"), upper_bound(schemas, "maxProperties"));
        let further = declared.cloned().chain((1..=min.min(64)).map(|number| format!("key{number}")));
        for (name, up_to) in optional.into_iter().map(|name| (name.clone(), max)).chain(further.map(|name| (name, min)))
        {
            if object.len() < up_to
                && !object.contains_key(&name)
                && let Some(member) = self.generate_member(schemas, &name, wanted)
            {
                object.insert(name, member);
            }
        }
        self.accept_if_valid(schemas, Value::Object(object))
    }

    fn generate_member(&mut self, schemas: &[&'a Value], name: &str, object: ValueRequirements<'a>) -> Option<Value> {
        self.charge_byte_budget(STEP_BYTES + name.len())?;
        let of_member = schemas.iter().filter_map(|schema| {
            let has_patterns = schema.get("patternProperties").is_some();
            schema["properties"].get(name).or(schema.get("additionalProperties").filter(|_| !has_patterns))
        });
        let model = object.model.and_then(|model| model.get(name));
        let wanted = ValueRequirements { model, depth: object.depth + 1, ..object };
        let of_member: Vec<&Value> = of_member.collect();
        match self.generate_value(of_member.clone(), wanted) {
            // Objects differ as long as one member does, so this member may repeat its first value.
            None if wanted.nth > 0 => self.generate_value(of_member, ValueRequirements { nth: 0, ..wanted }),
            found => found,
        }
    }

    fn generate_array(&mut self, schemas: &[&'a Value], wanted: ValueRequirements<'a>) -> Option<Value> {
        let model = wanted.model.and_then(Value::as_array);
        let prefix = |schema: &'a Value| {
            if schema["items"].is_array() {
                keyword_array(schema, "items")
            } else {
                keyword_array(schema, "prefixItems")
            }
        };
        let shown = schemas.iter().map(|schema| prefix(schema).len()).max().unwrap_or_default().max(1);
        let length = model.map_or(if wanted.is_minimal { 0 } else { shown }, Vec::len);
        let length = length.max(lower_bound(schemas, "minItems")).min(upper_bound(schemas, "maxItems"));
        let is_unique = schemas.iter().any(|schema| schema["uniqueItems"] == true);
        let mut elements = Vec::new();
        for at in 0..length {
            self.charge_byte_budget(STEP_BYTES)?;
            let rest = |schema: &'a Value| schema.get("items").filter(|items| !items.is_array());
            let mut of_element: Vec<&Value> =
                schemas.iter().filter_map(|schema| prefix(schema).get(at).or(rest(schema))).collect();
            let model = model.and_then(|model| model.get(at));
            if at == 0 && model.is_none() {
                of_element.extend(schemas.iter().filter_map(|schema| schema.get("contains")));
            }
            let nth = if is_unique && model.is_none() { at } else { 0 };
            elements.push(
                self.generate_value(of_element, ValueRequirements { model, depth: wanted.depth + 1, nth, ..wanted })?,
            );
        }
        self.accept_if_valid(schemas, Value::Array(elements))
    }

    /// Returns the candidate if the keywords of all schemas accept it.
    fn accept_if_valid(&mut self, schemas: &[&'a Value], candidate: Value) -> Option<Value> {
        let is_built = !schemas.is_empty() && (candidate.is_object() || candidate.is_array());
        self.charge_byte_budget(if is_built { STEP_BYTES } else { candidate.to_string().len() })?;
        for schema in schemas {
            let key = ptr::from_ref(*schema);
            if !self.checks.contains_key(&key) {
                let compiled = self.compile_subschema(shallow_schema(schema));
                self.checks.insert(key, compiled);
            }
            if self.checks[&key].as_ref().is_some_and(|compiled| compiled.check(&candidate).is_err()) {
                return None;
            }
        }
        Some(candidate)
    }

    /// Compiles a part of the root schema on its own.
    fn compile_subschema(&mut self, part: Value) -> Option<CompiledSchema> {
        if self.compiled_bytes_left == 0 {
            return None;
        }
        let refers = part.to_string().contains("\"$ref\"");
        let mut schema = json!({ "allOf": [part] });
        for keyword in ["$schema"].into_iter().chain(refers.then_some("$defs")) {
            if let Some(value) = self.root.get(keyword) {
                schema[keyword] = value.clone();
            }
        }
        self.compiled_bytes_left = self.compiled_bytes_left.saturating_sub(schema.to_string().len());
        CompiledSchema::new(&schema).ok()
    }

    fn charge_byte_budget(&mut self, bytes: usize) -> Option<()> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.unwrap_or_default();
        left.map(drop)
    }
}

/// Returns a schema without its constraints on a value's members, and without the schemas that it includes.
fn shallow_schema(schema: &Value) -> Value {
    let Some(keywords) = schema.as_object() else { return schema.clone() };
    let checked = keywords.iter().filter(|(keyword, _)| !UNCHECKED_KEYWORDS.contains(&keyword.as_str()));
    let own = checked.filter(|(keyword, _)| !keyword.starts_with("unevaluated")).map(|(keyword, value)| {
        let own = match (keyword.as_str(), value) {
            ("properties", Value::Object(members)) => members.keys().map(|name| (name.clone(), true)).collect(),
            ("additionalProperties", Value::Object(_)) => Value::Bool(true),
            _ => value.clone(),
        };
        (keyword.clone(), own)
    });
    own.collect()
}

/// Returns the JSON types to try, in order: those that the schemas name, or else those that their keywords suggest.
fn candidate_types<'a>(schemas: &[&'a Value], wanted: ValueRequirements<'_>) -> Vec<&'a str> {
    let mut kinds = Vec::new();
    for schema in schemas {
        let named = keyword_array(schema, "type").iter().chain([&schema["type"]]).filter_map(Value::as_str);
        kinds.extend(named.filter(|kind| !kinds.contains(kind)).collect::<Vec<_>>());
    }
    if kinds.is_empty() {
        let has = |keywords: &[&str]| schemas.iter().any(|schema| keywords.iter().any(|it| schema.get(it).is_some()));
        kinds.extend(
            (wanted.depth == 0 || has(&["properties", "required", "additionalProperties"])).then_some("object"),
        );
        kinds.extend(has(&["items", "prefixItems"]).then_some("array"));
        kinds.extend(has(&["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"]).then_some("number"));
        kinds.extend(["string", "null"]);
    }
    kinds.sort_by_key(|kind| (*kind == "null") != wanted.is_minimal);
    kinds
}

fn keyword_array<'a>(schema: &'a Value, keyword: &str) -> &'a [Value] {
    schema[keyword].as_array().map_or(&[], Vec::as_slice)
}

fn keyword_integers(schemas: &[&Value], keyword: &str) -> impl Iterator<Item = usize> {
    schemas.iter().filter_map(move |schema| usize::try_from(schema[keyword].as_u64()?).ok())
}

/// Returns the strictest lower bound that the schemas set with this keyword.
fn lower_bound(schemas: &[&Value], keyword: &str) -> usize {
    keyword_integers(schemas, keyword).max().unwrap_or(0)
}

/// Returns the strictest upper bound that the schemas set with this keyword.
fn upper_bound(schemas: &[&Value], keyword: &str) -> usize {
    keyword_integers(schemas, keyword).min().unwrap_or(usize::MAX)
}
