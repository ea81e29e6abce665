//! Converts stored responses from and to JSON. A replay has the same shape and order as the response that `complete`
//! received.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use onceward_core::{
    idempotency::{
        Body, HeaderValues, Response, ResponseError,
        bounds::{HEADER_BYTES_MAX, HEADERS_MAX},
    },
    limits::bounds::QUOTED_CHARS_MAX,
};
use onceward_http::json::{BoundedList, Field, FromJson, Object, Validator, object, truncate_for_error};
use serde::{
    Serialize, Serializer,
    de::{IgnoredAny, MapAccess, SeqAccess},
    ser::SerializeMap,
};
use utoipa::ToSchema;

#[derive(ToSchema)]
#[schema(as = ResponseIn)]
pub struct ResponseIn {
    #[schema(value_type = u16, minimum = 100, maximum = 599)]
    status: Field<u64>,
    /// Each value is a string or a list of strings. At most 256 names, and 32 KiB of names and values in all.
    #[schema(value_type = Object, required = false)]
    headers: Field<HeadersIn>,
    /// At most 256 KiB: as UTF-8, or decoded from base64. Default: empty.
    #[schema(value_type = String, required = false)]
    body: Field<String>,
    /// `base64` (with padding) for a body that is not text. Omit it for text.
    #[schema(value_type = String, required = false)]
    body_encoding: Field<String>,
}

object!(ResponseIn { status, headers, body, body_encoding });

/// The members of `headers`, in their original order. If there are too many to store, only the counts are kept.
#[derive(Default)]
struct HeadersIn {
    kept: Vec<(String, Field<HeaderValueIn>)>,
    count: usize,
    /// The total number of values in lists. Each counts as at least one byte, even if it is empty.
    values: usize,
}

/// The value of a header in a response to store: a string or a list of strings.
enum HeaderValueIn {
    One(String),
    Many(BoundedList<String, HEADER_BYTES_MAX>),
}

impl<'de> FromJson<'de> for HeadersIn {
    const WHAT: &'static str = "an object of strings, or lists of strings, by name";

    fn from_object<A: MapAccess<'de>>(mut object: A) -> Result<Option<Self>, A::Error> {
        let mut headers = HeadersIn::default();
        while let Some(name) = object.next_key::<String>()? {
            headers.count += 1;
            if headers.count > HEADERS_MAX || headers.values > HEADER_BYTES_MAX {
                headers.kept = Vec::new();
                object.next_value::<IgnoredAny>()?;
                continue;
            }
            let value = object.next_value()?;
            if let Field::Given(HeaderValueIn::Many(values)) = &value {
                headers.values += values.count;
            }
            headers.kept.push((name, value));
        }
        Ok(Some(headers))
    }
}

impl<'de> FromJson<'de> for HeaderValueIn {
    const WHAT: &'static str = "a string or a list of strings";

    fn from_text(text: &str) -> Option<Self> {
        Some(HeaderValueIn::One(text.to_owned()))
    }

    fn from_list<A: SeqAccess<'de>>(list: A) -> Result<Option<Self>, A::Error> {
        Ok(BoundedList::from_list(list)?.map(HeaderValueIn::Many))
    }
}

/// Parses the field `response`. `raw` is the response's body, if it was sent as raw bytes after the JSON.
pub fn parse_response(
    validator: &mut Validator,
    field: Field<Object<ResponseIn>>,
    raw: Option<Bytes>,
) -> Option<Response> {
    let given = validator.required(field, || "response".to_owned(), "an object with status, headers and body")?;
    let given = validator.object(given, "response.");
    let status = parse_status(validator, given.status);
    let headers = parse_headers(validator, given.headers);
    let body = match raw {
        Some(raw) => parse_raw_body(validator, raw, [("body", given.body), ("body_encoding", given.body_encoding)]),
        None => parse_inline_body(validator, given.body, given.body_encoding),
    };
    let body = body.and_then(|body| {
        Response::check_body(&body)
            .map_err(|error| report_response_error(validator, "response.body", error))
            .ok()
            .map(|()| body)
    });
    Some(Response { status: status?, headers: headers?, body: body? })
}

fn parse_status(validator: &mut Validator, field: Field<u64>) -> Option<u16> {
    let path = "response.status";
    let status = validator.required(field, || path.to_owned(), "a whole number from 100 to 599")?;
    Response::check_status(status).map_err(|error| report_response_error(validator, path, error)).ok()
}

fn parse_headers(validator: &mut Validator, field: Field<HeadersIn>) -> Option<Vec<(String, HeaderValues)>> {
    let path = "response.headers";
    let given = match field {
        Field::Absent | Field::Null => return Some(Vec::new()),
        given => validator.required(given, || path.to_owned(), HeadersIn::WHAT)?,
    };
    if given.count > HEADERS_MAX {
        report_response_error(validator, path, ResponseError::TooManyHeaders(given.count));
        return None;
    }
    if given.values > HEADER_BYTES_MAX {
        validator.reject_too_large(
            path,
            format!("has {} values or more; at most {HEADER_BYTES_MAX} are kept", given.values),
        );
        return None;
    }
    let (mut headers, mut complete) = (Vec::with_capacity(given.count), true);
    for (name, value) in given.kept {
        let at = || format!("{path}[{:?}]", truncate_for_error(&name));
        let value = match validator.required(value, at, HeaderValueIn::WHAT) {
            Some(HeaderValueIn::One(value)) => Some(HeaderValues::One(value)),
            Some(HeaderValueIn::Many(values)) => {
                parse_header_values(validator, values.into_vec_if_within_limit().unwrap_or_default(), at)
            }
            None => None,
        };
        match value {
            Some(value) => headers.push((name, value)),
            None => complete = false,
        }
    }
    if let Err(error) = Response::check_headers(&headers) {
        report_response_error(validator, path, error);
        return None;
    }
    complete.then_some(headers)
}

fn parse_header_values(
    validator: &mut Validator,
    values: Vec<Field<String>>,
    at: impl Fn() -> String,
) -> Option<HeaderValues> {
    let count = values.len();
    let numbered = values.into_iter().enumerate();
    let texts: Vec<String> =
        numbered.filter_map(|(n, value)| validator.required(value, || format!("{}[{n}]", at()), "a string")).collect();
    (texts.len() == count).then_some(HeaderValues::Many(texts))
}

/// Converts a raw body, which is stored as text if it is valid UTF-8. The `excluded` fields must be absent.
fn parse_raw_body(validator: &mut Validator, raw: Bytes, excluded: [(&str, Field<String>); 2]) -> Option<Body> {
    if let Some((name, _)) = excluded.iter().find(|(_, field)| !matches!(field, Field::Absent | Field::Null)) {
        validator.reject(format!("response.{name}"), "must be left out, because the body follows the first line");
        return None;
    }
    Some(String::from_utf8(raw.into()).map_or_else(|error| Body::Binary(error.into_bytes().into()), Body::Text))
}

fn parse_inline_body(validator: &mut Validator, body: Field<String>, encoding: Field<String>) -> Option<Body> {
    const ENCODING: &str = "\"base64\", or left out for text";
    let path = "response.body";
    let text = match body {
        Field::Absent | Field::Null => Some(String::new()),
        given => validator.required(given, || path.to_owned(), "a string"),
    };
    match encoding {
        Field::Absent | Field::Null => Some(Body::Text(text?)),
        given => {
            let path = "response.body_encoding";
            let encoding = validator.required(given, || path.to_owned(), ENCODING)?;
            if encoding != "base64" {
                validator.reject(path, format!("must be {ENCODING}, not {:?}", truncate_for_error(&encoding)));
                return None;
            }
            decode_base64_body(validator, &text?)
        }
    }
}

fn decode_base64_body(validator: &mut Validator, text: &str) -> Option<Body> {
    match STANDARD.decode(text) {
        Ok(bytes) => Some(Body::Binary(Bytes::from(bytes))),
        Err(error) => {
            validator.reject(
                "response.body",
                format!("must be base64 in the standard alphabet with padding (RFC 4648, section 4): {error}"),
            );
            None
        }
    }
}

fn report_response_error(validator: &mut Validator, path: &str, error: ResponseError) {
    let message: String = error.to_string().chars().take(2 * QUOTED_CHARS_MAX).collect();
    match error.is_too_large() {
        true => validator.reject_too_large(path, message),
        false => validator.reject(path, message),
    }
}

/// A stored response.
#[derive(Serialize, ToSchema)]
#[schema(as = Response)]
pub struct ResponseOut {
    status: u16,
    /// Each value is a string or a list of strings, as it was stored.
    #[schema(value_type = Object)]
    headers: HeadersOut,
    body: String,
    /// `base64` if the body was stored that way. Absent for text.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_encoding: Option<&'static str>,
}

struct HeadersOut(Vec<(String, HeaderValues)>);

impl Serialize for HeadersOut {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (name, values) in &self.0 {
            match values {
                HeaderValues::One(value) => map.serialize_entry(name, value)?,
                HeaderValues::Many(values) => map.serialize_entry(name, values)?,
            }
        }
        map.end()
    }
}

impl From<Response> for ResponseOut {
    fn from(response: Response) -> ResponseOut {
        let (body, body_encoding) = match response.body {
            Body::Text(text) => (text, None),
            Body::Binary(bytes) => (STANDARD.encode(bytes), Some("base64")),
        };
        ResponseOut { status: response.status, headers: HeadersOut(response.headers), body, body_encoding }
    }
}
