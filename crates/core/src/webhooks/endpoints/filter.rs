//! An endpoint's filter selects messages by their payloads, in Hookdeck's notation:
//! `{"site": "north", "severity": {"$gte": 3}}`.
//!
//! Filters run in `apply`, so their cost is bounded. Each term is one lookup or one comparison, and none depends on the
//! size of the payload.

use std::cmp::Ordering;

use super::json_paths::{ExtractedValue, PathTree, Scalar, for_each_member};
use crate::webhooks::bounds::{FILTER_BYTES_MAX, FILTER_TERMS_MAX, PATH_DEPTH_MAX};

const OPERATORS: &str = "$eq, $neq, $gt, $gte, $lt, $lte, $in, $nin, $exist, $or, $and and $not";

#[derive(Debug, Clone)]
pub struct Filter {
    condition: FilterCondition,
    terms: usize,
}

#[derive(Debug, Clone)]
enum FilterCondition {
    All(Vec<FilterCondition>),
    Any(Vec<FilterCondition>),
    /// The value is an object that doesn't satisfy the inner condition.
    Not(Box<FilterCondition>),
    Member(Vec<u8>, Box<FilterCondition>),
    Exists(bool),
    /// The value is a scalar that is in the list if the flag is true, or not in the list if it is false.
    InList(Vec<Scalar>, bool),
    /// The value is not equal to this scalar. Objects and arrays always satisfy that.
    NotEqual(Scalar),
    Compares(Scalar, fn(Ordering) -> bool),
}

impl Filter {
    /// Parses a filter from `text`, which must be valid JSON. An error message is meant to follow "the filter".
    pub fn parse(text: &str) -> Result<Filter, String> {
        if text.len() > FILTER_BYTES_MAX {
            return Err(format!("must have at most {FILTER_BYTES_MAX} bytes"));
        }
        let mut parser = FilterParser { terms: 0 };
        let condition = parser.condition(text.trim(), ParseContext { depth: 0, is_object: true })?;
        Ok(Filter { condition, terms: parser.terms })
    }

    /// Returns the filter's number of terms: its members, its operators and the values in its lists.
    pub fn terms(&self) -> usize {
        self.terms
    }

    /// Evaluates the filter on one payload. Publishing doesn't use this, but parses the payload once for all filters.
    pub fn matches_payload(&self, payload: &[u8]) -> bool {
        let mut paths = PathTree::default();
        self.add_paths(&mut paths);
        self.matches(&paths.extract(str::from_utf8(payload).unwrap_or_default()))
    }

    pub(crate) fn add_paths(&self, paths: &mut PathTree) {
        self.condition.add_paths(paths);
    }

    /// Evaluates the filter on a payload that was already parsed. The parse must have included this filter's paths.
    pub(crate) fn matches(&self, payload: &ExtractedValue<'_>) -> bool {
        self.condition.matches(payload)
    }
}

impl FilterCondition {
    fn matches(&self, value: &ExtractedValue<'_>) -> bool {
        let order = |other: &Scalar| value.scalar()?.compare(other);
        let equals = |other: &Scalar| order(other) == Some(Ordering::Equal);
        match self {
            FilterCondition::All(conditions) => conditions.iter().all(|it| it.matches(value)),
            FilterCondition::Any(conditions) => conditions.iter().any(|it| it.matches(value)),
            FilterCondition::Not(_) | FilterCondition::Member(..) if !value.is_object() => false,
            FilterCondition::Not(condition) => !condition.matches(value),
            FilterCondition::Member(name, condition) => match value.member(name) {
                Some(member) => condition.matches(member),
                None => matches!(**condition, FilterCondition::Exists(false)),
            },
            FilterCondition::Exists(is_wanted) => *is_wanted,
            FilterCondition::InList(all, is_wanted) => value.scalar().is_some() && all.iter().any(equals) == *is_wanted,
            FilterCondition::NotEqual(other) => !equals(other),
            FilterCondition::Compares(other, holds) => order(other).is_some_and(holds),
        }
    }

    fn add_paths(&self, paths: &mut PathTree) {
        match self {
            FilterCondition::All(all) | FilterCondition::Any(all) => all.iter().for_each(|it| it.add_paths(paths)),
            FilterCondition::Not(condition) => condition.add_paths(paths),
            FilterCondition::Member(name, condition) => condition.add_paths(paths.add(name)),
            FilterCondition::Exists(_)
            | FilterCondition::InList(..)
            | FilterCondition::NotEqual(_)
            | FilterCondition::Compares(..) => {}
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

struct FilterParser {
    terms: usize,
}

impl FilterParser {
    fn condition(&mut self, text: &str, context: ParseContext) -> Result<FilterCondition, String> {
        if text.starts_with('[') {
            return Err("can't compare arrays; for one of several values, write {\"$in\": […]}".to_owned());
        }
        if !text.starts_with('{') {
            return self.parse_comparison("$eq", text, context);
        }
        if context.depth >= PATH_DEPTH_MAX {
            return Err(format!("must be nested at most {PATH_DEPTH_MAX} levels deep"));
        }
        let mut all = Vec::new();
        for (name, value) in self.parse_members(text)? {
            let within = |is_object| ParseContext { depth: context.depth + 1, is_object };
            all.push(match &*String::from_utf8_lossy(&name) {
                "$or" => FilterCondition::Any(
                    self.parse_list("$or", value, |own, it| own.condition(it, within(context.is_object)))?,
                ),
                "$and" => {
                    FilterCondition::All(self.parse_list("$and", value, |own, it| own.condition(it, within(true)))?)
                }
                "$not" => FilterCondition::Not(Box::new(self.condition(value, within(true))?)),
                operator if operator.starts_with('$') => self.parse_comparison(operator, value, context)?,
                _ => FilterCondition::Member(name.clone(), Box::new(self.condition(value, within(false))?)),
            });
        }
        match all.len() {
            0 if context.depth > 0 => Err("has an empty object; for any value, write {\"$exist\": true}".to_owned()),
            1 => Ok(all.remove(0)),
            _ => Ok(FilterCondition::All(all)),
        }
    }

    fn parse_comparison(
        &mut self,
        operator: &str,
        text: &str,
        context: ParseContext,
    ) -> Result<FilterCondition, String> {
        let needs = |what: &str| format!("must give {operator} {what}");
        let ordered = |text: &str| {
            let is_ordered = |it: &Scalar| matches!(it, Scalar::Number(..) | Scalar::String(_));
            Scalar::parse(text).filter(is_ordered).ok_or_else(|| needs("only numbers and strings"))
        };
        let condition = match operator {
            "$eq" | "$neq" => {
                let value = Scalar::parse(text).ok_or_else(|| needs("a number, a string, true, false or null"))?;
                if operator == "$eq" {
                    FilterCondition::InList(vec![value], true)
                } else {
                    FilterCondition::NotEqual(value)
                }
            }
            "$in" | "$nin" => {
                FilterCondition::InList(self.parse_list(operator, text, |_, it| ordered(it))?, operator == "$in")
            }
            "$gt" => FilterCondition::Compares(ordered(text)?, Ordering::is_gt),
            "$gte" => FilterCondition::Compares(ordered(text)?, Ordering::is_ge),
            "$lt" => FilterCondition::Compares(ordered(text)?, Ordering::is_lt),
            "$lte" => FilterCondition::Compares(ordered(text)?, Ordering::is_le),
            "$exist" => FilterCondition::Exists(text.parse().map_err(|_| needs("true or false"))?),
            _ => return Err(format!("has the unknown operator {operator:.40}; the operators are {OPERATORS}")),
        };
        match context.is_object {
            true => {
                Err("must name a member at its top and within $not and $and, like {\"$not\": {\"a\": 1}}".to_owned())
            }
            false => Ok(condition),
        }
    }

    fn parse_list<T>(
        &mut self,
        operator: &str,
        text: &str,
        read: impl Fn(&mut FilterParser, &str) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let elements = if text.starts_with('[') { self.parse_members(text)? } else { Vec::new() };
        if elements.is_empty() {
            return Err(format!("must give {operator} a list that is not empty"));
        }
        elements.into_iter().map(|(_, element)| read(self, element)).collect()
    }

    /// Returns the members of an object or the elements of an array, and counts each as a term.
    fn parse_members<'j>(&mut self, text: &'j str) -> Result<Vec<(Vec<u8>, &'j str)>, String> {
        let mut members = Vec::new();
        for_each_member(text, |name, value| members.push((name.to_vec(), value)));
        self.terms += members.len();
        match self.terms > FILTER_TERMS_MAX {
            true => Err(format!("must have at most {FILTER_TERMS_MAX} members, operators and list values in all")),
            false => Ok(members),
        }
    }
}
