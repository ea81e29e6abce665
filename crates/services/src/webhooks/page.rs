//! Pagination of lists: their query parameters and their response envelope.
//!
//! An iterator is a cursor: the id of the last item of a page or, to go backwards, `-` and the id of the first item. It
//! holds only a position, so it stays valid when items are added or removed.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::{Duration, SystemTime},
};

use axum::{
    extract::{FromRequestParts, Query},
    http::request::Parts,
};
use chrono::{DateTime, Utc};
use onceward_core::webhooks::{
    Id, LabelError, ListPage, MessageFilter, Name, PageRequest,
    bounds::{FILTER_MAX, PAGE_DEFAULT, PAGE_MAX},
    check_channel, check_tag_filter,
};
use onceward_http::{
    json::{DUPLICATE, Validator, truncate_for_error},
    problem::{Problem, RequestPart},
};
use serde::Serialize;
use utoipa::ToSchema;

use super::filter_names::is_meant_as_filter;
use crate::Services;

/// An extractor for the query parameters of a webhook API request. It collects validation errors as they are read.
pub struct QueryParameters {
    single: BTreeMap<String, String>,
    /// The values of `event_types`, which may be a comma-separated list, or repeated.
    event_types: Vec<String>,
    /// The parameter names that the handler has read, for error messages.
    known: Vec<&'static str>,
    pub validator: Validator,
}

impl FromRequestParts<Services> for QueryParameters {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, services: &Services) -> Result<QueryParameters, Problem> {
        let query = Query::<Vec<(String, String)>>::from_request_parts(parts, services).await;
        let Query(given) = query.map_err(|_| Problem::invalid("the query cannot be read"))?;
        let mut validator = Validator::for_part(RequestPart::Query);
        let (mut single, mut event_types) = (BTreeMap::new(), Vec::new());
        for (name, value) in given {
            if name == "event_types" || (name.starts_with("event_types[") && name.ends_with(']')) {
                event_types.extend(value.split(',').map(str::to_owned));
                continue;
            }
            match single.entry(name) {
                Entry::Vacant(vacant) => {
                    vacant.insert(value);
                }
                Entry::Occupied(first) => validator.reject(truncate_for_error(first.key()), DUPLICATE),
            }
        }
        Ok(QueryParameters { single, event_types, known: Vec::new(), validator })
    }
}

impl QueryParameters {
    /// Removes a parameter and returns its value. An empty value counts as absent.
    pub fn take(&mut self, name: &'static str) -> Option<String> {
        self.known.push(name);
        self.single.remove(name).filter(|value| !value.is_empty())
    }

    /// Parses a parameter as a `T`. `allowed` describes valid values in the error message, after "must be".
    pub fn parse_with<T>(
        &mut self,
        name: &'static str,
        allowed: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let value = self.take(name)?;
        let parsed = parse(&value);
        if parsed.is_none() {
            self.validator.reject(name, format!("must be {allowed}, not {:?}", truncate_for_error(&value)));
        }
        parsed
    }

    pub fn parse_bool(&mut self, name: &'static str, default: bool) -> bool {
        let flag = self.parse_with(name, "true or false", |value| match value {
            "true" => Some(true),
            "false" => Some(false),
            _ => None,
        });
        flag.unwrap_or(default)
    }

    /// Parses a parameter that must be one of `words`.
    pub fn parse_choice(&mut self, name: &'static str, words: &[&'static str]) -> Option<&'static str> {
        self.parse_with(name, &format!("one of {}", words.join(", ")), |value| {
            words.iter().copied().find(|word| *word == value)
        })
    }

    /// Validates `expanded_statuses`, and ignores it. In Svix it controls how status 4 (canceled) is shown, which no
    /// attempt or delivery has here.
    pub fn validate_expanded_statuses(&mut self) {
        self.parse_bool("expanded_statuses", false);
    }

    pub fn parse_limit(&mut self) -> u32 {
        const _: () = assert!(PAGE_MAX == 250);
        let allowed = "a whole number from 1 to 250";
        self.parse_with("limit", allowed, |value| parse_digits(value).filter(|limit| (1..=PAGE_MAX).contains(limit)))
            .unwrap_or(PAGE_DEFAULT)
    }

    pub fn parse_is_descending(&mut self, default: bool) -> bool {
        let order = self.parse_with("order", "\"ascending\" or \"descending\"", |value| match value {
            "ascending" => Some(false),
            "descending" => Some(true),
            _ => None,
        });
        order.unwrap_or(default)
    }

    /// Parses `iterator` into the position at which to continue, and whether to go backwards.
    pub fn parse_cursor<T>(&mut self, parse: impl FnOnce(&str) -> Option<T>) -> (Option<T>, bool) {
        let allowed = "the iterator or prevIterator of another page of this list";
        let read = self.parse_with("iterator", allowed, |value| match value.strip_prefix('-') {
            Some(first) => parse(first).map(|cursor| (Some(cursor), true)),
            None => parse(value).map(|cursor| (Some(cursor), false)),
        });
        read.unwrap_or((None, false))
    }

    /// Parses the pagination parameters of a list whose items have ids.
    pub fn parse_page_request(&mut self, descending: bool, parse: impl FnOnce(&str) -> Option<Id>) -> PageRequest {
        let (cursor, backwards) = self.parse_cursor(parse);
        PageRequest { cursor, backwards, descending, limit: self.parse_limit() }
    }

    /// Parses the filter parameters for a list of messages or of delivery attempts.
    pub fn parse_message_filter(&mut self) -> MessageFilter {
        MessageFilter {
            event_types: self.event_types(),
            channel: self.parse_label("channel", check_channel),
            tag: self.parse_label("tag", check_tag_filter),
            before_wall_ms: self.parse_timestamp("before"),
            after_wall_ms: self.parse_timestamp("after"),
        }
    }

    fn event_types(&mut self) -> Option<Vec<Name>> {
        self.known.push("event_types");
        let given = std::mem::take(&mut self.event_types);
        if given.is_empty() {
            return None;
        }
        if given.len() > FILTER_MAX {
            self.validator.reject("event_types", format!("must be at most {FILTER_MAX}, not {}", given.len()));
        }
        let mut names = Vec::new();
        for text in given.iter().take(FILTER_MAX) {
            match Name::parse_type_or_group(text) {
                Ok(name) => names.push(name),
                Err(error) => self.validator.reject("event_types", error.to_string()),
            }
        }
        Some(names)
    }

    fn parse_label(&mut self, name: &'static str, check: impl Fn(&str) -> Result<(), LabelError>) -> Option<String> {
        let text = self.take(name)?;
        check(&text).map_err(|error| self.validator.reject(name, error.to_string())).ok()?;
        Some(text)
    }

    /// Parses a timestamp into wall-clock milliseconds. It accepts a space before the offset, because an unencoded `+`
    /// in a query becomes one.
    pub fn parse_timestamp(&mut self, name: &'static str) -> Option<u64> {
        self.parse_with(name, INSTANT_ALLOWED, |value| {
            parse_wall_ms(value).or_else(|| {
                let (time, offset) = value.rsplit_once(' ')?;
                parse_wall_ms(&format!("{time}+{offset}"))
            })
        })
    }

    /// Returns `read` if all parameters are valid. An unknown parameter is rejected if it looks like a filter.
    pub fn finish<T>(mut self, read: T) -> Result<T, Problem> {
        let unknown = self.single.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name.as_str());
        for name in
            unknown.filter(|name| is_meant_as_filter(name)).chain(self.event_types.first().map(|_| "event_types"))
        {
            let message = match self.known.is_empty() {
                true => "is unknown; this call takes no query".to_owned(),
                false => format!("is unknown; expected one of: {}", self.known.join(", ")),
            };
            self.validator.reject(truncate_for_error(name), message);
        }
        self.finish_ignoring_unknown(read)
    }

    /// Like [`QueryParameters::finish`], but ignores all unknown parameters. It is for operations on a single object.
    pub fn finish_ignoring_unknown<T>(self, read: T) -> Result<T, Problem> {
        self.validator.finish(Some(read))
    }
}

pub const INSTANT_ALLOWED: &str = "an instant like 2026-01-02T03:04:05Z";

/// Parses a timestamp as Svix does: RFC 3339, but also with spaces, with `UTC`, or without the colon in the offset.
pub fn parse_wall_ms(text: &str) -> Option<u64> {
    let at: DateTime<Utc> = text.parse().ok()?;
    // Clamp times before 1970 to 0, because nothing stored is that old.
    Some(u64::try_from(at.timestamp_millis()).unwrap_or(0))
}

/// Returns the time `days` days ago, with five minutes of slack for callers that compute it from their own "now".
pub fn days_ago_ms(days: u64) -> u64 {
    let before = SystemTime::now() - Duration::from_secs(days * 86_400 + 300);
    before.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Parses a number that consists only of digits. `str::parse` would also accept a sign.
pub fn parse_digits(text: &str) -> Option<u32> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

/// A page of a list.
#[derive(Serialize, ToSchema)]
#[schema(as = ListResponse)]
#[serde(rename_all = "camelCase")]
pub struct ListBody<T> {
    /// May have fewer items than `limit`, or none, even if more follow.
    pub data: Vec<T>,
    /// Pass it as `iterator` to get the next page.
    pub iterator: Option<String>,
    /// Pass it as `iterator` to get the previous page.
    pub prev_iterator: Option<String>,
    /// True if nothing follows this page, in the direction of the request.
    pub done: bool,
}

impl<T> ListBody<T> {
    /// Wraps a page in the response envelope. `id` returns an item's position, `text` formats a position as an
    /// iterator, and `body` converts an item to its JSON form.
    pub fn new<V, Cursor: Clone>(
        page: ListPage<V, Cursor>,
        backwards: bool,
        text: impl Fn(Cursor) -> String,
        id: impl Fn(&V) -> Cursor,
        body: impl FnMut(V) -> T,
    ) -> ListBody<T> {
        let (first, last) = (page.items.first().map(&id), page.items.last().map(&id));
        // If the shard scanned rows beyond the last item, the next page begins after those rows, and the previous-page
        // cursor includes them. But if the list is done, the next page begins after the last item, which suits callers
        // that drop the filter.
        let searched = page.cursor.filter(|_| !page.done || last.is_none());
        let (first, last) = match backwards {
            true => (searched.clone().or(first), last.or(searched)),
            false => (first.or(searched.clone()), searched.or(last)),
        };
        ListBody {
            data: page.items.into_iter().map(body).collect(),
            iterator: last.map(&text),
            prev_iterator: first.map(|id| format!("-{}", text(id))),
            done: page.done,
        }
    }
}

#[cfg(test)]
mod tests {
    use onceward_core::webhooks::MessageId;

    use super::*;

    /// An empty page occurs in a filtered list, when thousands of rows were scanned and none matched.
    #[test]
    fn empty_page_has_next_and_previous_iterators() {
        let MessageId(id) = MessageId::parse("msg_0000000000000000000000000Ab").unwrap();
        for backwards in [false, true] {
            let page = ListPage { items: Vec::new(), done: false, cursor: Some(id) };
            let body: ListBody<Id> = ListBody::new(page, backwards, |_| "here".to_owned(), |id| *id, |id| id);
            assert_eq!((body.iterator.as_deref(), body.prev_iterator.as_deref()), (Some("here"), Some("-here")));
        }
    }
}
