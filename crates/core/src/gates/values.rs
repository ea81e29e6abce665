//! Finds a named value in a query, a cookie header or a body, as servers do. If there are several values, an API may
//! use any of them, so none counts.

use std::{borrow::Cow, fmt};

use percent_encoding::percent_decode_str;
use serde::{
    Deserializer,
    de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};

use super::Twice;

/// The value in a query or in a form (`application/x-www-form-urlencoded`). Names have no case, because some frameworks
/// ignore it.
pub fn form_value<'a>(form: &'a str, name: &str) -> Result<Option<Cow<'a, str>>, Twice> {
    let mut found = None;
    for pair in form.split('&') {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if is_field(&form_text(key), name) && found.replace(value).is_some() {
            return Err(Twice);
        }
    }
    Ok(found.map(form_text))
}

/// Whether a form's field has this name. Forms write the nested value `user.email` as `user[email]`.
pub fn is_field(field: &str, name: &str) -> bool {
    field.eq_ignore_ascii_case(name)
        || (field.ends_with(']') && field.replace('[', ".").replace(']', "").eq_ignore_ascii_case(name))
}

fn form_text(text: &str) -> Cow<'_, str> {
    if !text.contains('+') {
        return percent_decode_str(text).decode_utf8_lossy();
    }
    let text = text.replace('+', " ");
    Cow::Owned(percent_decode_str(&text).decode_utf8_lossy().into_owned())
}

/// The value in a `Cookie` header.
pub fn cookie_value<'a>(header: &'a str, name: &str) -> Result<Option<&'a str>, Twice> {
    let pairs = header.split(';').filter_map(|pair| pair.split_once('='));
    let mut values = pairs.filter(|(key, _)| key.trim() == name).map(|(_, value)| value.trim().trim_matches('"'));
    match (values.next(), values.next()) {
        (_, Some(_)) => Err(Twice),
        (value, None) => Ok(value),
    }
}

/// The string, number or boolean in a JSON object. Names have no case, because some parsers ignore it. `user.email` is
/// a member with that name, or `email` within `user`; `items.0` is the first element of a list. `None` if the text
/// isn't such an object.
pub fn json_value(body: &[u8], name: &str) -> Result<Option<String>, Twice> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let Ok(found) = json.deserialize_map(Member(name)) else { return Ok(None) };
    match found {
        _ if json.end().is_err() => Ok(None),
        Found::Twice => Err(Twice),
        Found::Nothing => Ok(None),
        Found::Value(value) => Ok(value),
    }
}

/// Reads a value for what has this name within it.
struct Member<'n>(&'n str);

enum Found {
    Nothing,
    /// `None` for a value that isn't a single one.
    Value(Option<String>),
    Twice,
}

impl Found {
    fn and(self, other: Found) -> Found {
        match (self, other) {
            (Found::Nothing, found) | (found, Found::Nothing) => found,
            _ => Found::Twice,
        }
    }
}

/// What to do with a member or an element, on the way to the wanted value.
enum Step<'n> {
    Skip,
    Take,
    Enter(&'n str),
}

impl<'n> Member<'n> {
    fn step(&self, name: &str) -> Step<'n> {
        match self.0.split_at_checked(name.len()).filter(|(start, _)| start.eq_ignore_ascii_case(name)) {
            Some((_, "")) => Step::Take,
            Some((_, rest)) => rest.strip_prefix('.').map_or(Step::Skip, Step::Enter),
            None => Step::Skip,
        }
    }
}

impl<'de> DeserializeSeed<'de> for Step<'_> {
    type Value = Found;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Found, D::Error> {
        match self {
            Step::Skip => deserializer.deserialize_ignored_any(IgnoredAny).map(|_| Found::Nothing),
            Step::Take => deserializer.deserialize_any(Single).map(Found::Value),
            Step::Enter(name) => deserializer.deserialize_any(Member(name)),
        }
    }
}

impl<'de> Visitor<'de> for Member<'_> {
    type Value = Found;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Found, A::Error> {
        let mut found = Found::Nothing;
        while let Some(name) = object.next_key::<Cow<'_, str>>()? {
            found = found.and(object.next_value_seed(self.step(&name))?);
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Found, A::Error> {
        let (mut found, mut index) = (Found::Nothing, 0_usize);
        while let Some(within) = list.next_element_seed(self.step(&index.to_string()))? {
            (found, index) = (found.and(within), index + 1);
        }
        Ok(found)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Found, E> {
        Ok(Found::Nothing)
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Found, E> {
        Ok(Found::Nothing)
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<Found, E> {
        Ok(Found::Nothing)
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Found, E> {
        Ok(Found::Nothing)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Found, E> {
        Ok(Found::Nothing)
    }

    fn visit_unit<E: Error>(self) -> Result<Found, E> {
        Ok(Found::Nothing)
    }
}

/// Reads a value as text, if it is a single one.
struct Single;

impl<'de> Visitor<'de> for Single {
    type Value = Option<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Option<String>, E> {
        Ok(Some(value.to_string()))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Option<String>, E> {
        Ok(Some(value.to_string()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Option<String>, E> {
        Ok(Some(value.to_string()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Option<String>, E> {
        Ok(Some(value.to_string()))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Option<String>, E> {
        Ok(Some(value.to_owned()))
    }

    fn visit_unit<E: Error>(self) -> Result<Option<String>, E> {
        Ok(None)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Option<String>, A::Error> {
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Option<String>, A::Error> {
        while object.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_gives_its_value_once() {
        assert_eq!(form_value("a=1&b=%C3%A4+%2B&c", "b"), Ok(Some("ä +".into())));
        assert_eq!(form_value("a=1&b=2&c", "c"), Ok(Some("".into())));
        assert_eq!(form_value("a=1", "b"), Ok(None));
        for twice in ["b=1&b=1", "b=1&B=2", "b=1&%62=2", "b&b"] {
            assert_eq!(form_value(twice, "b"), Err(Twice), "{twice}");
        }
    }

    #[test]
    fn a_cookie_gives_its_value_once() {
        assert_eq!(cookie_value("a=1; b=\"x=y\"; c", "b"), Ok(Some("x=y")));
        assert_eq!(cookie_value("a=1", "b"), Ok(None));
        assert_eq!(cookie_value("b=1;b=2", "b"), Err(Twice));
    }

    #[test]
    fn json_gives_its_value_once() {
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
        assert_eq!(value(r#"{"email": "a", "EMAIL": "b"}"#), Err(Twice));
        assert_eq!(value(r#"{"email": null, "email": null}"#), Err(Twice));
    }

    #[test]
    fn a_dot_leads_into_a_nested_value() {
        for (body, name, expected) in [
            (r#"{"user": {"email": "a"}, "email": "b"}"#, "user.email", Ok(Some("a"))),
            (r#"{"user.email": "a", "user": 1}"#, "user.email", Ok(Some("a"))),
            (r#"{"items": [{"id": 1}, {"id": 2}]}"#, "items.1.id", Ok(Some("2"))),
            (r#"{"users": {"email": "a"}, "user": null}"#, "user.email", Ok(None)),
            (r#"{"user.email": "a", "user": {"email": "b"}}"#, "user.email", Err(Twice)),
            (r#"{"user": {"email": "a"}, "User": {"email": "b"}}"#, "user.email", Err(Twice)),
        ] {
            assert_eq!(json_value(body.as_bytes(), name), expected.map(|value| value.map(str::to_owned)), "{body}");
        }
        assert_eq!(form_value("user%5Bemail%5D=a", "user.email"), Ok(Some("a".into())));
    }
}
