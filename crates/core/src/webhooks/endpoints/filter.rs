//! An endpoint's filter selects messages by their payloads, in Hookdeck's notation:
//! `{"site": "north", "severity": {"$gte": 3}}`.
//!
//! Filters run in `apply`, so their cost is bounded. Each term is one lookup or one comparison, and none depends on the
//! size of the payload.

use std::cmp::Ordering;

use super::json_paths::{ExtractedValue, Paths, Scalar, each_member};
use crate::webhooks::bounds::{FILTER_BYTES_MAX, FILTER_TERMS_MAX, PATH_DEPTH_MAX};

const OPERATORS: &str = "$eq, $neq, $gt, $gte, $lt, $lte, $in, $nin, $exist, $or, $and and $not";

#[derive(Debug, Clone)]
pub struct Filter {
    condition: Condition,
    terms: usize,
}

#[derive(Debug, Clone)]
enum Condition {
    All(Vec<Condition>),
    Any(Vec<Condition>),
    /// The value is an object that doesn't satisfy the inner condition.
    Not(Box<Condition>),
    Member(Vec<u8>, Box<Condition>),
    Exists(bool),
    /// The value is a scalar that is in the list if the flag is true, or not in the list if it is false.
    Among(Vec<Scalar>, bool),
    /// The value is not equal to this scalar. Objects and arrays always satisfy that.
    Differs(Scalar),
    Compares(Scalar, fn(Ordering) -> bool),
}

impl Filter {
    /// Parses a filter from `text`, which must be valid JSON. An error message is meant to follow "the filter".
    pub fn parse(text: &str) -> Result<Filter, String> {
        if text.len() > FILTER_BYTES_MAX {
            return Err(format!("must have at most {FILTER_BYTES_MAX} bytes"));
        }
        let mut parser = Parser { terms: 0 };
        let condition = parser.condition(text.trim(), ParseContext { depth: 0, is_object: true })?;
        Ok(Filter { condition, terms: parser.terms })
    }

    /// Returns the filter's number of terms: its members, its operators and the values in its lists.
    pub fn terms(&self) -> usize {
        self.terms
    }

    /// Evaluates the filter on one payload. Publishing doesn't use this, but parses the payload once for all filters.
    pub fn matches_payload(&self, payload: &[u8]) -> bool {
        let mut paths = Paths::default();
        self.add_paths(&mut paths);
        self.matches(&paths.find(str::from_utf8(payload).unwrap_or_default()))
    }

    pub(crate) fn add_paths(&self, paths: &mut Paths) {
        self.condition.add_paths(paths);
    }

    /// Evaluates the filter on a payload that was already parsed. The parse must have included this filter's paths.
    pub(crate) fn matches(&self, payload: &ExtractedValue<'_>) -> bool {
        self.condition.holds(payload)
    }
}

impl Condition {
    fn holds(&self, value: &ExtractedValue<'_>) -> bool {
        let order = |other: &Scalar| value.scalar()?.compare(other);
        let equals = |other: &Scalar| order(other) == Some(Ordering::Equal);
        match self {
            Condition::All(conditions) => conditions.iter().all(|it| it.holds(value)),
            Condition::Any(conditions) => conditions.iter().any(|it| it.holds(value)),
            Condition::Not(_) | Condition::Member(..) if !value.is_object() => false,
            Condition::Not(condition) => !condition.holds(value),
            Condition::Member(name, condition) => match value.member(name) {
                Some(member) => condition.holds(member),
                None => matches!(**condition, Condition::Exists(false)),
            },
            Condition::Exists(is_wanted) => *is_wanted,
            Condition::Among(all, is_wanted) => value.scalar().is_some() && all.iter().any(equals) == *is_wanted,
            Condition::Differs(other) => !equals(other),
            Condition::Compares(other, holds) => order(other).is_some_and(holds),
        }
    }

    fn add_paths(&self, paths: &mut Paths) {
        match self {
            Condition::All(all) | Condition::Any(all) => all.iter().for_each(|it| it.add_paths(paths)),
            Condition::Not(condition) => condition.add_paths(paths),
            Condition::Member(name, condition) => condition.add_paths(paths.add(name)),
            Condition::Exists(_) | Condition::Among(..) | Condition::Differs(_) | Condition::Compares(..) => {}
        }
    }
}

/// The parser's position within a filter.
#[derive(Clone, Copy)]
struct ParseContext {
    depth: usize,
    /// Whether the condition applies to an object, and so may only name members. That is the case at the top level, and
    /// within `$not` and `$and`.
    is_object: bool,
}

struct Parser {
    terms: usize,
}

impl Parser {
    fn condition(&mut self, text: &str, context: ParseContext) -> Result<Condition, String> {
        if text.starts_with('[') {
            return Err("can't compare arrays; for one of several values, write {\"$in\": […]}".to_owned());
        }
        if !text.starts_with('{') {
            return self.comparison("$eq", text, context);
        }
        if context.depth >= PATH_DEPTH_MAX {
            return Err(format!("must be nested at most {PATH_DEPTH_MAX} levels deep"));
        }
        let mut all = Vec::new();
        for (name, value) in self.members(text)? {
            let within = |is_object| ParseContext { depth: context.depth + 1, is_object };
            all.push(match &*String::from_utf8_lossy(&name) {
                "$or" => {
                    Condition::Any(self.list("$or", value, |own, it| own.condition(it, within(context.is_object)))?)
                }
                "$and" => Condition::All(self.list("$and", value, |own, it| own.condition(it, within(true)))?),
                "$not" => Condition::Not(Box::new(self.condition(value, within(true))?)),
                operator if operator.starts_with('$') => self.comparison(operator, value, context)?,
                _ => Condition::Member(name.clone(), Box::new(self.condition(value, within(false))?)),
            });
        }
        match all.len() {
            0 if context.depth > 0 => Err("has an empty object; for any value, write {\"$exist\": true}".to_owned()),
            1 => Ok(all.remove(0)),
            _ => Ok(Condition::All(all)),
        }
    }

    fn comparison(&mut self, operator: &str, text: &str, context: ParseContext) -> Result<Condition, String> {
        let needs = |what: &str| format!("must give {operator} {what}");
        let ordered = |text: &str| {
            let is_ordered = |it: &Scalar| matches!(it, Scalar::Number(..) | Scalar::String(_));
            Scalar::of(text).filter(is_ordered).ok_or_else(|| needs("only numbers and strings"))
        };
        let condition = match operator {
            "$eq" | "$neq" => {
                let value = Scalar::of(text).ok_or_else(|| needs("a number, a string, true, false or null"))?;
                if operator == "$eq" { Condition::Among(vec![value], true) } else { Condition::Differs(value) }
            }
            "$in" | "$nin" => Condition::Among(self.list(operator, text, |_, it| ordered(it))?, operator == "$in"),
            "$gt" => Condition::Compares(ordered(text)?, Ordering::is_gt),
            "$gte" => Condition::Compares(ordered(text)?, Ordering::is_ge),
            "$lt" => Condition::Compares(ordered(text)?, Ordering::is_lt),
            "$lte" => Condition::Compares(ordered(text)?, Ordering::is_le),
            "$exist" => Condition::Exists(text.parse().map_err(|_| needs("true or false"))?),
            _ => return Err(format!("has the unknown operator {operator:.40}; the operators are {OPERATORS}")),
        };
        match context.is_object {
            true => {
                Err("must name a member at its top and within $not and $and, like {\"$not\": {\"a\": 1}}".to_owned())
            }
            false => Ok(condition),
        }
    }

    fn list<T>(
        &mut self,
        operator: &str,
        text: &str,
        read: impl Fn(&mut Parser, &str) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let elements = if text.starts_with('[') { self.members(text)? } else { Vec::new() };
        if elements.is_empty() {
            return Err(format!("must give {operator} a list that is not empty"));
        }
        elements.into_iter().map(|(_, element)| read(self, element)).collect()
    }

    /// Returns the members of an object or the elements of an array, and counts each as a term.
    fn members<'j>(&mut self, text: &'j str) -> Result<Vec<(Vec<u8>, &'j str)>, String> {
        let mut members = Vec::new();
        each_member(text, |name, value| members.push((name.to_vec(), value)));
        self.terms += members.len();
        match self.terms > FILTER_TERMS_MAX {
            true => Err(format!("must have at most {FILTER_TERMS_MAX} members, operators and list values in all")),
            false => Ok(members),
        }
    }
}
