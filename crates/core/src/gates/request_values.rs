//! Finds a named value in a query, a cookie header or a body, as servers do. A name that occurs more than once is an
//! error, because the upstream may use any of its values.

use std::{borrow::Cow, fmt};

use percent_encoding::percent_decode_str;
use serde::{
    Deserializer,
    de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};

use super::{DuplicatePart, bounds::LIMITS_MAX};

/// Returns the value of a field in a query or a form (`application/x-www-form-urlencoded`). Names are compared
/// case-insensitively, because some frameworks do so.
pub fn form_value<'a>(form: &'a str, name: &str) -> Result<Option<Cow<'a, str>>, DuplicatePart> {
    let mut found = None;
    for pair in form.split('&') {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if field_name_matches(&decode_form_text(key), name) && found.replace(value).is_some() {
            return Err(DuplicatePart);
        }
    }
    Ok(found.map(decode_form_text))
}

/// Returns whether a form's field has this name. Forms write the nested value `user.email` as `user[email]`.
pub fn field_name_matches(field: &str, name: &str) -> bool {
    field.eq_ignore_ascii_case(name)
        || (field.ends_with(']') && field.replace('[', ".").replace(']', "").eq_ignore_ascii_case(name))
}

fn decode_form_text(text: &str) -> Cow<'_, str> {
    if !text.contains('+') {
        return percent_decode_str(text).decode_utf8_lossy();
    }
    let text = text.replace('+', " ");
    Cow::Owned(percent_decode_str(&text).decode_utf8_lossy().into_owned())
}

/// Returns the value of a cookie in a `Cookie` header.
pub fn cookie_value<'a>(header: &'a str, name: &str) -> Result<Option<&'a str>, DuplicatePart> {
    let pairs = header.split(';').filter_map(|pair| pair.split_once('='));
    let mut values = pairs.filter(|(key, _)| key.trim() == name).map(|(_, value)| value.trim().trim_matches('"'));
    match (values.next(), values.next()) {
        (_, Some(_)) => Err(DuplicatePart),
        (value, None) => Ok(value),
    }
}

/// Returns the named string, number or boolean in a JSON object, or `None` if there is none. Names are compared
/// case-insensitively, because some parsers do so. `user.email` is a member with that name, or `email` within `user`;
/// `items.0` is the first element of a list.
pub fn json_value(body: &[u8], name: &str) -> Result<Option<String>, DuplicatePart> {
    match search_json(body, name).filter(|_| body.trim_ascii_start().starts_with(b"{")) {
        Some(JsonMatches { members: 2.., .. }) => Err(DuplicatePart),
        found => Ok(found.filter(|found| !found.has_list).and_then(|mut found| found.values.pop())),
    }
}

/// Works like [`json_value`], but returns the values of all matching members, and the elements of lists. It stops
/// collecting once it has more than [`LIMITS_MAX`]. Returns `None` if the text isn't JSON.
pub fn json_values(body: &[u8], name: &str) -> Option<Vec<String>> {
    Some(search_json(body, name)?.values)
}

fn search_json(body: &[u8], name: &str) -> Option<JsonMatches> {
    let mut json = serde_json::Deserializer::from_slice(body);
    json.deserialize_any(MemberSearch(name)).ok().filter(|_| json.end().is_ok())
}

/// A serde visitor that searches a JSON value for the members at a dotted path.
struct MemberSearch<'n>(&'n str);

#[derive(Default)]
struct JsonMatches {
    members: usize,
    values: Vec<String>,
    has_list: bool,
}

impl JsonMatches {
    fn single(value: impl ToString) -> JsonMatches {
        JsonMatches { values: vec![value.to_string()], ..JsonMatches::default() }
    }

    fn merge(mut self, other: JsonMatches) -> JsonMatches {
        self.values.extend(other.values);
        self.values.truncate(LIMITS_MAX + 1);
        JsonMatches {
            members: self.members + other.members,
            values: self.values,
            has_list: self.has_list || other.has_list,
        }
    }
}

/// What the search does with one member or list element: skip it, take its value, or descend into it.
enum SearchStep<'n> {
    Skip,
    Take,
    Enter(&'n str),
}

impl<'n> MemberSearch<'n> {
    fn step_for_member(&self, name: &str) -> SearchStep<'n> {
        // Go's JSON parser matches these two letters to the ASCII `s` and `k`.
        if name.contains(['ſ', '\u{212A}']) {
            return self.step_for_member(&name.replace('ſ', "s").replace('\u{212A}', "k"));
        }
        match self.0.split_at_checked(name.len()).filter(|(start, _)| start.eq_ignore_ascii_case(name)) {
            Some((_, "")) => SearchStep::Take,
            Some((_, rest)) => rest.strip_prefix('.').map_or(SearchStep::Skip, SearchStep::Enter),
            None => SearchStep::Skip,
        }
    }
}

impl<'de> DeserializeSeed<'de> for SearchStep<'_> {
    type Value = JsonMatches;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<JsonMatches, D::Error> {
        match self {
            SearchStep::Skip => deserializer.deserialize_ignored_any(IgnoredAny).map(|_| JsonMatches::default()),
            SearchStep::Take => {
                deserializer.deserialize_any(TextCollector).map(|found| JsonMatches { members: 1, ..found })
            }
            SearchStep::Enter(name) => deserializer.deserialize_any(MemberSearch(name)),
        }
    }
}

impl<'de> Visitor<'de> for MemberSearch<'_> {
    type Value = JsonMatches;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<JsonMatches, A::Error> {
        let mut found = JsonMatches::default();
        while let Some(name) = object.next_key::<Cow<'_, str>>()? {
            found = found.merge(object.next_value_seed(self.step_for_member(&name))?);
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<JsonMatches, A::Error> {
        let (mut found, mut index) = (JsonMatches::default(), 0_usize);
        while let Some(within) = list.next_element_seed(self.step_for_member(&index.to_string()))? {
            (found, index) = (found.merge(within), index + 1);
        }
        Ok(found)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<JsonMatches, E> {
        Ok(JsonMatches::default())
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<JsonMatches, E> {
        Ok(JsonMatches::default())
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<JsonMatches, E> {
        Ok(JsonMatches::default())
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<JsonMatches, E> {
        Ok(JsonMatches::default())
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<JsonMatches, E> {
        Ok(JsonMatches::default())
    }

    fn visit_unit<E: Error>(self) -> Result<JsonMatches, E> {
        Ok(JsonMatches::default())
    }
}

/// A serde visitor that collects a scalar, or the elements of a list, as strings.
struct TextCollector;

impl<'de> Visitor<'de> for TextCollector {
    type Value = JsonMatches;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<JsonMatches, E> {
        Ok(JsonMatches::single(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<JsonMatches, E> {
        Ok(JsonMatches::single(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<JsonMatches, E> {
        Ok(JsonMatches::single(value))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<JsonMatches, E> {
        Ok(JsonMatches::single(value))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<JsonMatches, E> {
        Ok(JsonMatches::single(value))
    }

    fn visit_unit<E: Error>(self) -> Result<JsonMatches, E> {
        Ok(JsonMatches::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<JsonMatches, A::Error> {
        let mut found = JsonMatches { has_list: true, ..JsonMatches::default() };
        while let Some(element) = list.next_element_seed(SearchStep::Take)? {
            found = found.merge(element);
        }
        Ok(found)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<JsonMatches, A::Error> {
        while object.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(JsonMatches::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_value_is_decoded_and_a_duplicate_field_is_an_error() {
        assert_eq!(form_value("a=1&b=%C3%A4+%2B&c", "b"), Ok(Some("ä +".into())));
        assert_eq!(form_value("a=1&b=2&c", "c"), Ok(Some("".into())));
        assert_eq!(form_value("a=1", "b"), Ok(None));
        for twice in ["b=1&b=1", "b=1&B=2", "b=1&%62=2", "b&b"] {
            assert_eq!(form_value(twice, "b"), Err(DuplicatePart), "{twice}");
        }
    }

    #[test]
    fn cookie_value_is_found_and_a_duplicate_cookie_is_an_error() {
        assert_eq!(cookie_value("a=1; b=\"x=y\"; c", "b"), Ok(Some("x=y")));
        assert_eq!(cookie_value("a=1", "b"), Ok(None));
        assert_eq!(cookie_value("b=1;b=2", "b"), Err(DuplicatePart));
    }

    #[test]
    fn json_scalar_is_found_and_a_duplicate_member_is_an_error() {
        let value = |body: &str| json_value(body.as_bytes(), "email");
        for (body, expected) in [
            (r#"{"a": {"email": 1}, "email": "x\n"}"#, Some("x\n")),
            (r#"{"\u0065mail": 17}"#, Some("17")),
            (r#"{"Email": true}"#, Some("true")),
            (r#"{"email": null}"#, None),
            (r#"{"email": ["a"]}"#, None),
            (r#"{"email": {"a": 1}}"#, None),
            (r#"{"email": "a"} {}"#, None),
            (r#"{"email": "a""#, None),
            (r#"["email"]"#, None),
            ("", None),
        ] {
            assert_eq!(value(body), Ok(expected.map(str::to_owned)), "{body}");
        }
        assert_eq!(value(r#"{"email": "a", "EMAIL": "b"}"#), Err(DuplicatePart));
        assert_eq!(value(r#"{"email": null, "email": null}"#), Err(DuplicatePart));
    }

    #[test]
    fn dotted_name_selects_a_nested_value() {
        for (body, name, expected) in [
            (r#"{"user": {"email": "a"}, "email": "b"}"#, "user.email", Ok(Some("a"))),
            (r#"{"user.email": "a", "user": 1}"#, "user.email", Ok(Some("a"))),
            (r#"{"items": [{"id": 1}, {"id": 2}]}"#, "items.1.id", Ok(Some("2"))),
            (r#"{"users": {"email": "a"}, "user": null}"#, "user.email", Ok(None)),
            (r#"{"user.email": "a", "user": {"email": "b"}}"#, "user.email", Err(DuplicatePart)),
            (r#"{"user": {"email": "a"}, "User": {"email": "b"}}"#, "user.email", Err(DuplicatePart)),
        ] {
            assert_eq!(json_value(body.as_bytes(), name), expected.map(|value| value.map(str::to_owned)), "{body}");
        }
        assert_eq!(form_value("user%5Bemail%5D=a", "user.email"), Ok(Some("a".into())));
    }
}
