//! Finds every value that some web framework might read for a field, in the query and in the body, so that a client
//! can't evade a limit through parser differences.

use std::borrow::Cow;

use axum::http::{HeaderMap, header::CONTENT_TYPE, request::Parts as Head};
use memchr::memmem;
use onceward_core::gates::{bounds::LIMITS_MAX, json_values};
use percent_encoding::{percent_decode, percent_decode_str};

use super::multipart;

const ODD_CHARSET: &str = "send text in UTF-8, and name no other charset in Content-Type";
const TWO_CONTENT_TYPES: &str = "send one Content-Type";
const ODD_JSON: &str = "a body in JSON must be valid, in UTF-8 without a byte order mark";
const ODD_PARTS: &str = "a multipart body must follow RFC 7578, with one plain boundary and no encoded names or values";
const TOO_MANY: &str = "it must have at most 16 values";
/// The name prefixes of ASCII-compatible character sets, separated by spaces.
const ASCII_COMPATIBLE_CHARSETS: &str =
    "utf-8 utf8 us-ascii ascii iso-8859- latin windows-125 cp125 shift_jis euc- gb big5 koi8 binary";
pub const METHOD_FIELD: &str = "_method";

#[derive(Default, PartialEq)]
pub struct FieldValues {
    pub values: Vec<String>,
    /// Set if a framework might find values that this parser can't. The text tells the client how to write an
    /// unambiguous request.
    pub ambiguity: Option<&'static str>,
}

impl FieldValues {
    pub fn find(head: &Head, body: &[u8], name: &str) -> FieldValues {
        let (kind, query) = (content_type_of(&head.headers), head.uri.query().unwrap_or_default());
        let mut found = FieldValues::default();
        found.read_form(query, name);
        let in_query = found.values.len();
        if !body.trim_ascii().is_empty() {
            found.read_body(&head.headers, media_type_of(&kind), body, name);
        }
        // The escapes of JSON mean the same in every character set.
        let is_escaped = media_type_of(&kind).ends_with("json") && body.is_ascii();
        let decoded = if is_escaped { &found.values[..in_query] } else { &found.values[..] };
        let is_utf_8 = charsets(&kind).all(|it| ["utf-8", "utf8", "us-ascii"].contains(&it));
        // Django decodes the query in the character set of the body.
        if (has_ascii_incompatible_charset(&kind) && (!body.is_empty() || query.contains(['%', '+', '-', '\\', '~'])))
            || !(is_utf_8 || decoded.iter().all(|value| value.is_ascii()))
        {
            found.ambiguity = found.form_ambiguity().or(Some(ODD_CHARSET));
        }
        if head.headers.get_all(CONTENT_TYPE).iter().any(|it| it != head.headers[CONTENT_TYPE]) {
            found.ambiguity = Some(TWO_CONTENT_TYPES);
        }
        found
    }

    /// Like [`FieldValues::find`], for a field that is usually not in the body. The body is parsed only if it may mention
    /// the field.
    pub fn find_parameter(head: &Head, body: &[u8], name: &str) -> FieldValues {
        let kind = content_type_of(&head.headers);
        let mut found = FieldValues::find(
            head,
            if has_ascii_incompatible_charset(&kind) || may_mention(body, name) { body } else { &[] },
            name,
        );
        let is_object = matches!(body.trim_ascii_start(), [b'{' | b'/', ..]);
        found
            .ambiguity
            .take_if(|ambiguity| *ambiguity == ODD_JSON && (!is_object || media_type_of(&kind).contains("/jsonl")));
        if multipart::unambiguous_boundary(&head.headers).is_some() {
            found.ambiguity.take_if(|ambiguity| *ambiguity == ODD_PARTS && !may_have_part_named(body, name));
        }
        found
    }

    pub fn form_ambiguity(&self) -> Option<&'static str> {
        self.ambiguity.filter(|ambiguity| ![ODD_JSON, ODD_CHARSET].contains(ambiguity))
    }

    fn read_body(&mut self, headers: &HeaderMap, essence: &str, body: &[u8], name: &str) {
        if essence.starts_with("multipart/") {
            self.read_multipart(headers, body, name);
        } else if !essence.contains("json") {
            let (text, in_query) = (String::from_utf8_lossy(body), self.values.len());
            self.read_form(&text, name);
            // Django reads a whole form as Latin-1 if any byte of it is not UTF-8.
            if matches!(text, Cow::Owned(_)) && !self.values[in_query..].iter().all(|value| value.is_ascii()) {
                self.ambiguity.get_or_insert(ODD_CHARSET);
            }
        }
        let first = body.iter().find(|byte| byte.is_ascii_graphic());
        if essence.ends_with("/json") || essence.ends_with("+json") || matches!(first, Some(b'{' | b'/')) {
            self.read_json(body, name);
        }
    }

    fn add(&mut self, value: &[u8]) {
        let text = String::from_utf8_lossy(value).into_owned();
        match self.values.len() {
            _ if text.is_empty() || self.values.contains(&text) => {}
            LIMITS_MAX => self.ambiguity = Some(TOO_MANY),
            _ => self.values.push(text),
        }
    }

    fn read_form(&mut self, form: &str, name: &str) {
        let decoded = |text: &str| percent_decode_str(&text.replace('+', " ")).collect::<Vec<u8>>();
        // Rack 2 also splits at a semicolon, and drops a NUL at the end.
        let of_rack = form.contains([';', '\0']).then(|| form.trim_end_matches('\0').split(['&', ';']));
        let pairs = form.split('&').chain(of_rack.into_iter().flatten()).filter_map(|pair| pair.split_once('='));
        for (field, value) in pairs.filter(|(field, _)| field.len() >= name.len()) {
            if may_match_name(&String::from_utf8_lossy(&decoded(field)), name) {
                self.add(&decoded(value));
            }
        }
    }

    fn read_multipart(&mut self, headers: &HeaderMap, body: &[u8], name: &str) {
        let Some(parts) = multipart::unambiguous_parts(headers, body) else { return self.ambiguity = Some(ODD_PARTS) };
        for (head, content) in
            parts.iter().filter(|part| multipart::possible_names(&part.0).any(|it| may_match_name(&it, name)))
        {
            let mut encodings = head.split("content-transfer-encoding").skip(1).filter_map(|rest| rest.lines().next());
            if has_ascii_incompatible_charset(head)
                || encodings.any(|it| ![": 7bit", ": 8bit", ": binary"].contains(&it))
            {
                self.ambiguity = Some(ODD_PARTS);
            }
            self.add(content);
        }
    }

    fn read_json(&mut self, body: &[u8], name: &str) {
        // With parameter wrapping, Rails reads `email` as `user.email` if there is no `user`.
        let wrapped = || json_values(body, name.split_once('.')?.1);
        match json_values(body, name).map(|it| if it.is_empty() { wrapped().unwrap_or(it) } else { it }) {
            None => self.ambiguity = self.ambiguity.or(Some(ODD_JSON)),
            Some(values) if values.len() > LIMITS_MAX => self.ambiguity = Some(TOO_MANY),
            Some(values) => values.iter().for_each(|value| self.add(value.as_bytes())),
        }
    }
}

/// Returns whether frameworks parse fields from a body with this `Content-Type`.
pub fn may_be_in_body(headers: &HeaderMap) -> bool {
    let kind = content_type_of(headers);
    media_type_of(&kind).is_empty()
        || ["/json", "+json", "/x-json", "x-www-form-urlencoded", "multipart/"].iter().any(|it| kind.contains(it))
}

/// Returns whether `bytes` may contain `name` in any case or encoding. It is a quick filter with false positives.
pub fn may_mention(bytes: &[u8], name: &str) -> bool {
    let fold = |byte: u8| if b". +[".contains(&byte) { b'_' } else { byte.to_ascii_lowercase() };
    let word: Vec<u8> = name.rsplit('.').next().unwrap_or(name).bytes().map(fold).collect();
    let plain: Vec<u8> = percent_decode(bytes).filter(|byte| *byte != b'\\').map(fold).collect();
    memmem::find_iter(&plain, &word).any(|at| !plain[..at].last().is_some_and(u8::is_ascii_alphanumeric))
        || memmem::find_iter(bytes, b"\\u00").any(|at| matches!(bytes.get(at + 4), Some(b'0'..=b'7')))
}

/// Returns whether a multipart body may have a part with this name, however a parser splits it into parts.
pub fn may_have_part_named(body: &[u8], name: &str) -> bool {
    let text = String::from_utf8_lossy(body).to_lowercase();
    // PHP joins the lines of a folded header.
    let mut readings = [text.replace('\n', "\r\n"), text.replace(['\r', '\n'], " ")].into_iter();
    readings.any(|text| {
        multipart::has_encoded_name(&text) || multipart::possible_names(&text).any(|it| may_match_name(&it, name))
    })
}

/// Returns a `Content-Type` without its parameters. Like PHP, it also ends the media type at a space.
pub fn media_type_of(kind: &str) -> &str {
    kind.split([';', ',', ' ']).next().unwrap_or_default()
}

pub fn content_type_of(headers: &HeaderMap) -> String {
    let kinds: Vec<_> =
        headers.get_all(CONTENT_TYPE).iter().map(|kind| String::from_utf8_lossy(kind.as_bytes())).collect();
    kinds.join(",").to_lowercase()
}

fn charsets(header: &str) -> impl Iterator<Item = &str> {
    let named = header.split(';').filter_map(|parameter| parameter.trim().strip_prefix("charset"));
    named.map(|rest| rest.trim_matches([' ', '=', '"']))
}

fn has_ascii_incompatible_charset(header: &str) -> bool {
    charsets(header)
        .any(|name| !ASCII_COMPATIBLE_CHARSETS.split(' ').any(|start| name.starts_with(start)) || name.contains("sig"))
}

fn may_match_name(field: &str, name: &str) -> bool {
    fn name_segments(text: &str) -> impl Iterator<Item = &str> {
        text.split(['[', ']', '.']).filter(|word| !word.is_empty())
    }
    // `email[]` and `email[0]` count too, because a database query accepts a list as well.
    let is_same = |field: &str| {
        let mut given = name_segments(field);
        name_segments(name).all(|word| given.next().is_some_and(|given| given.eq_ignore_ascii_case(word)))
            && given.all(|index| index.trim().bytes().all(|byte| byte.is_ascii_digit()))
    };
    let field = field
        .split('\0')
        .next()
        .unwrap_or_default()
        .trim_matches(|it: char| it.is_whitespace() || it.is_control() || it == '\u{FEFF}');
    // PHP replaces characters that are invalid in a variable name with `_`, and drops whatever follows the brackets.
    let end = field.match_indices(']').map(|(at, _)| at + 1).find(|end| !field[*end..].starts_with('['));
    let (start, nested) =
        field.find('[').zip(end).and_then(|(at, end)| Some((&field[..at], field.get(at..end)?))).unwrap_or((field, ""));
    is_same(field) || is_same(&(start.replace([' ', '.', '['], "_") + nested))
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn every_value_a_framework_could_read_is_found_or_flagged_as_ambiguous() {
        let part = |head: &str| format!("--x\r\nContent-Disposition: form-data; {head}\r\n\r\nann\r\n--x--\r\n");
        let (parts, json) = ("multipart/form-data; boundary=x", "application/json");
        for (query, kind, body, expected) in [
            ("a=1;a_b=ann", "", "a_b=bob", Ok("ann bob")),
            ("", "", "+a.b%00x=1&[a_b]=2&a_b[0]=3&a[b=4&a_b[c]=5&ab=6", Ok("1 2 3 4")),
            ("", "", r#"{"a_b": "bob", "c": "&a_b=ann&"}"#, Ok("ann bob")),
            ("", json, r#"{"a_b": [["bob"]], "c": "&a_b=ann&"}"#, Ok("bob")),
            ("", json, r#"/**/{"a_b": "ann"}"#, Err(ODD_JSON)),
            ("", "text/plain; charset=utf-7", "a=1", Err(ODD_CHARSET)),
            ("", parts, &part(r#"name="c"; name="a\_b""#), Ok("ann")),
            ("", parts, &part(r#"name="c"; filename="a_b""#), Ok("")),
            ("", parts, &part("name*=utf-8''a_b"), Err(ODD_PARTS)),
            ("", parts, &part("name=a_b").replace('\r', ""), Err(ODD_PARTS)),
        ] {
            let (head, ()) =
                Request::post(format!("/?{query}")).header(CONTENT_TYPE, kind).body(()).unwrap().into_parts();
            let found = FieldValues::find(&head, body.as_bytes(), "a_b");
            assert_eq!(found.ambiguity.map_or(Ok(found.values.join(" ")), Err), expected.map(str::to_owned), "{body}");
        }
    }

    #[test]
    fn form_that_is_not_utf_8_is_refused_only_if_the_value_depends_on_its_charset() {
        let (form, latin) =
            ("application/x-www-form-urlencoded", "application/x-www-form-urlencoded; charset=ISO-8859-1");
        for (kind, body, expected) in [
            (latin, &b"a=M%FCller&b=ann"[..], Ok("ann")),
            (form, b"a=M\xfcller&b=ann", Ok("ann")),
            (form, b"b=M%C3%BCller", Ok("Müller")),
            ("application/json; charset=ISO-8859-1", br#"{"b": "M\u00fcller"}"#, Ok("Müller")),
            ("application/json; charset=ISO-8859-1", b"{\"b\": \"M\xc3\xbcller\"}", Err(ODD_CHARSET)),
            (latin, b"b=M%FCller", Err(ODD_CHARSET)),
            (form, b"b=M\xfcller", Err(ODD_CHARSET)),
            (form, b"a=\xfc&b=M\xc3\xbcller", Err(ODD_CHARSET)),
        ] {
            let (head, ()) = Request::post("/").header(CONTENT_TYPE, kind).body(()).unwrap().into_parts();
            let found = FieldValues::find(&head, body, "b");
            assert_eq!(
                found.ambiguity.map_or(Ok(found.values.join(" ")), Err),
                expected.map(str::to_owned),
                "{body:?}"
            );
        }
        // curl calls any upload a form.
        let (head, ()) = Request::post("/?b=M%C3%BCller").header(CONTENT_TYPE, form).body(()).unwrap().into_parts();
        let found = FieldValues::find(&head, b"%PDF \xff b", "b");
        assert_eq!((found.values, found.ambiguity), (vec!["Müller".to_owned()], None));
    }
}
