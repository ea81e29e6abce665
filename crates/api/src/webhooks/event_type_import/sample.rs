//! Generates an example value from a JSON schema.
//!
//! Each value is the first candidate that its schemas accept: one that the schema's author gave, or else a generated
//! one. Objects and lists are built from their members, so only their own keywords are checked here. The caller
//! validates the complete example.

mod pattern;
mod scalar;

use std::{collections::HashMap, ptr};

use serde_json::{Map, Value, json};

use crate::webhooks::schemas::CompiledSchema;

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
pub fn sample(schema: &Value, model: Option<&Value>, accepts: impl Fn(&Value) -> bool) -> Option<Value> {
    let mut search = ExampleSearch {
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
        search.value(vec![schema], ValueRequest { model, depth: 0, is_minimal: false, nth: 0 }).filter(&accepts)
    })
}

struct ExampleSearch<'a> {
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
struct ValueRequest<'a> {
    /// A value that the result should resemble as far as possible.
    model: Option<&'a Value>,
    depth: usize,
    /// Whether to omit everything that is optional.
    is_minimal: bool,
    /// How many matching scalars to skip, so that the elements of a list differ.
    nth: usize,
}

impl<'a> ExampleSearch<'a> {
    /// Generates a value that matches all of these schemas.
    fn value(&mut self, schemas: Vec<&'a Value>, wanted: ValueRequest<'a>) -> Option<Value> {
        let schemas = self.expanded(Vec::new(), schemas)?;
        (wanted.depth <= DEPTH_MAX).then(|| self.choose(schemas, 0, wanted))?
    }

    /// Adds the schemas in `more` to `all`, along with those that they include through `$ref` and `allOf`.
    fn expanded(&mut self, mut all: Vec<&'a Value>, mut more: Vec<&'a Value>) -> Option<Vec<&'a Value>> {
        more.reverse();
        while let Some(schema) = more.pop() {
            self.spend(STEP_BYTES)?;
            if schema == &Value::Bool(false) {
                return None;
            }
            if !all.iter().any(|known| ptr::eq(*known, schema)) {
                all.push(schema);
                more.extend(list(schema, "allOf").iter().rev());
                more.extend(schema["$ref"].as_str().and_then(|target| self.root.pointer(target.strip_prefix('#')?)));
            }
        }
        Some(all)
    }

    /// Tries each branch of the next `oneOf` or `anyOf`. For the first `decided` of these keywords, `schemas` already
    /// contains a branch.
    fn choose(&mut self, schemas: Vec<&'a Value>, decided: usize, wanted: ValueRequest<'a>) -> Option<Value> {
        let choices = schemas.iter().flat_map(|schema| [list(schema, "oneOf"), list(schema, "anyOf")]);
        let Some(branches) = choices.filter(|branches| !branches.is_empty()).nth(decided) else {
            return self.build(&schemas, wanted);
        };
        if self.choices == CHOICES_MAX {
            return None;
        }
        let mut branches: Vec<&Value> = branches.iter().collect();
        let prefers_null = wanted.model.map_or(wanted.is_minimal, Value::is_null);
        branches.sort_by_key(|branch| (branch["type"] == "null") != prefers_null);
        if let Some(model) = wanted.model {
            branches.sort_by_cached_key(|branch| {
                self.compiled((*branch).clone()).is_none_or(|it| it.check(model).is_err())
            });
        }
        self.choices += 1;
        let found = branches.into_iter().find_map(|branch| {
            let schemas = self.expanded(schemas.clone(), vec![branch])?;
            self.choose(schemas, decided + 1, wanted)
        });
        self.choices -= 1;
        found
    }

    fn build(&mut self, schemas: &[&'a Value], mut wanted: ValueRequest<'a>) -> Option<Value> {
        let is_recursion = schemas.iter().any(|schema| self.enclosing.iter().any(|outer| ptr::eq(*outer, *schema)));
        wanted.is_minimal |= is_recursion || wanted.depth >= self.full_levels;
        let outside = self.enclosing.len();
        self.enclosing.extend(schemas);
        let found = self
            .explicit_value(schemas, wanted)
            .or_else(|| self.synthesize(schemas, ValueRequest { model: None, ..wanted }));
        self.enclosing.truncate(outside);
        found
    }

    /// Returns a value based on the model, or else on one that the schemas give as a constant, example, default or enum
    /// member.
    fn explicit_value(&mut self, schemas: &[&'a Value], wanted: ValueRequest<'a>) -> Option<Value> {
        let single = |keyword: &'static str| schemas.iter().filter_map(move |schema| schema.get(keyword));
        let listed = |keyword: &'static str| schemas.iter().flat_map(move |schema| list(schema, keyword));
        let named = single("const").chain(listed("examples")).chain(single("example")).chain(single("default"));
        let named = named.chain(listed("enum")).filter(|value| !value.is_null());
        let mut skipped: Vec<Value> = Vec::new();
        for model in wanted.model.into_iter().chain(named) {
            let wanted = ValueRequest { model: Some(model), ..wanted };
            let found = match model {
                _ if schemas.is_empty() => self.checked(schemas, model.clone()),
                Value::Object(_) => self.object(schemas, wanted),
                Value::Array(_) => self.array(schemas, wanted),
                scalar => self.checked(schemas, scalar.clone()),
            };
            match found.filter(|found| !skipped.contains(found)) {
                Some(found) if skipped.len() == wanted.nth => return Some(found),
                found => skipped.extend(found),
            }
        }
        None
    }

    fn synthesize(&mut self, schemas: &[&'a Value], wanted: ValueRequest<'a>) -> Option<Value> {
        let minimal = ValueRequest { is_minimal: true, ..wanted };
        kinds(schemas, wanted).into_iter().find_map(|kind| match kind {
            "object" if wanted.is_minimal => self.object(schemas, wanted),
            "object" => self.object(schemas, wanted).or_else(|| self.object(schemas, minimal)),
            "array" if wanted.is_minimal => self.array(schemas, wanted),
            "array" => self.array(schemas, wanted).or_else(|| self.array(schemas, minimal)),
            scalar => {
                let candidates = scalar::candidates(scalar, schemas, wanted.nth);
                candidates.into_iter().find_map(|candidate| self.checked(schemas, candidate))
            }
        })
    }

    fn object(&mut self, schemas: &[&'a Value], wanted: ValueRequest<'a>) -> Option<Value> {
        let required = schemas.iter().flat_map(|schema| list(schema, "required")).filter_map(Value::as_str);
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
                object.insert((*name).to_owned(), self.member(schemas, name, wanted)?);
            }
        }
        let (min, max) = (lower_bound(schemas, "minProperties"), upper_bound(schemas, "maxProperties"));
        let further = declared.cloned().chain((1..=min.min(64)).map(|number| format!("key{number}")));
        for (name, up_to) in optional.into_iter().map(|name| (name.clone(), max)).chain(further.map(|name| (name, min)))
        {
            if object.len() < up_to
                && !object.contains_key(&name)
                && let Some(member) = self.member(schemas, &name, wanted)
            {
                object.insert(name, member);
            }
        }
        self.checked(schemas, Value::Object(object))
    }

    fn member(&mut self, schemas: &[&'a Value], name: &str, object: ValueRequest<'a>) -> Option<Value> {
        self.spend(STEP_BYTES + name.len())?;
        let of_member = schemas.iter().filter_map(|schema| {
            let has_patterns = schema.get("patternProperties").is_some();
            schema["properties"].get(name).or(schema.get("additionalProperties").filter(|_| !has_patterns))
        });
        let model = object.model.and_then(|model| model.get(name));
        let wanted = ValueRequest { model, depth: object.depth + 1, ..object };
        let of_member: Vec<&Value> = of_member.collect();
        match self.value(of_member.clone(), wanted) {
            // Objects differ as long as one member does, so this member may repeat its first value.
            None if wanted.nth > 0 => self.value(of_member, ValueRequest { nth: 0, ..wanted }),
            found => found,
        }
    }

    fn array(&mut self, schemas: &[&'a Value], wanted: ValueRequest<'a>) -> Option<Value> {
        let model = wanted.model.and_then(Value::as_array);
        let prefix = |schema: &'a Value| {
            if schema["items"].is_array() { list(schema, "items") } else { list(schema, "prefixItems") }
        };
        let shown = schemas.iter().map(|schema| prefix(schema).len()).max().unwrap_or_default().max(1);
        let length = model.map_or(if wanted.is_minimal { 0 } else { shown }, Vec::len);
        let length = length.max(lower_bound(schemas, "minItems")).min(upper_bound(schemas, "maxItems"));
        let is_unique = schemas.iter().any(|schema| schema["uniqueItems"] == true);
        let mut elements = Vec::new();
        for at in 0..length {
            self.spend(STEP_BYTES)?;
            let rest = |schema: &'a Value| schema.get("items").filter(|items| !items.is_array());
            let mut of_element: Vec<&Value> =
                schemas.iter().filter_map(|schema| prefix(schema).get(at).or(rest(schema))).collect();
            let model = model.and_then(|model| model.get(at));
            if at == 0 && model.is_none() {
                of_element.extend(schemas.iter().filter_map(|schema| schema.get("contains")));
            }
            let nth = if is_unique && model.is_none() { at } else { 0 };
            elements.push(self.value(of_element, ValueRequest { model, depth: wanted.depth + 1, nth, ..wanted })?);
        }
        self.checked(schemas, Value::Array(elements))
    }

    /// Returns the candidate if the keywords of all schemas accept it.
    fn checked(&mut self, schemas: &[&'a Value], candidate: Value) -> Option<Value> {
        let is_built = !schemas.is_empty() && (candidate.is_object() || candidate.is_array());
        self.spend(if is_built { STEP_BYTES } else { candidate.to_string().len() })?;
        for schema in schemas {
            let key = ptr::from_ref(*schema);
            if !self.checks.contains_key(&key) {
                let compiled = self.compiled(own_keywords(schema));
                self.checks.insert(key, compiled);
            }
            if self.checks[&key].as_ref().is_some_and(|compiled| compiled.check(&candidate).is_err()) {
                return None;
            }
        }
        Some(candidate)
    }

    /// Compiles a part of the root schema on its own.
    fn compiled(&mut self, part: Value) -> Option<CompiledSchema> {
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

    fn spend(&mut self, bytes: usize) -> Option<()> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.unwrap_or_default();
        left.map(drop)
    }
}

/// Returns a schema without its constraints on a value's members, and without the schemas that it includes.
fn own_keywords(schema: &Value) -> Value {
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
fn kinds<'a>(schemas: &[&'a Value], wanted: ValueRequest<'_>) -> Vec<&'a str> {
    let mut kinds = Vec::new();
    for schema in schemas {
        let named = list(schema, "type").iter().chain([&schema["type"]]).filter_map(Value::as_str);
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

fn list<'a>(schema: &'a Value, keyword: &str) -> &'a [Value] {
    schema[keyword].as_array().map_or(&[], Vec::as_slice)
}

fn counts(schemas: &[&Value], keyword: &str) -> impl Iterator<Item = usize> {
    schemas.iter().filter_map(move |schema| usize::try_from(schema[keyword].as_u64()?).ok())
}

/// Returns the strictest lower bound that the schemas set with this keyword.
fn lower_bound(schemas: &[&Value], keyword: &str) -> usize {
    counts(schemas, keyword).max().unwrap_or(0)
}

/// Returns the strictest upper bound that the schemas set with this keyword.
fn upper_bound(schemas: &[&Value], keyword: &str) -> usize {
    counts(schemas, keyword).min().unwrap_or(usize::MAX)
}
