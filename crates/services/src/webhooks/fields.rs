//! Parsers and validators for the fields that several webhook resources share.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use axum::http::{HeaderName, HeaderValue};
use onceward_core::webhooks::{
    LabelError, Name,
    bounds::{HEADER_BYTES_MAX, HEADERS_MAX, METADATA_BYTES_MAX, METADATA_MAX, RETRIES_MAX, RETRY_DELAY_S_MAX},
};
use onceward_http::{
    json::{BoundedList, BoundedMap, Field, FromJson, Validator, truncate_for_error},
    problem::{Problem, RequestPart},
};
use serde_json::value::RawValue;

use super::page::{INSTANT_ALLOWED, parse_wall_ms};

pub type MetadataIn = BoundedMap<String, METADATA_MAX>;
pub type HeadersIn = BoundedMap<String, HEADERS_MAX>;
/// A list of at most `MAX` names or labels. Duplicates count once.
pub type SetIn<const MAX: usize> = BoundedList<String, MAX>;

pub const ID_NOT_CHOSEN: &str = "can't be chosen or changed; leave it out, or give your own name as uid";
pub const NAME_ALLOWED: &str = "1 to 256 letters, digits, '-', '_' or '.'";
const UID_ALLOWED: &str = "1 to 255 letters, digits, '-', '_' or '.'";
pub const HEADERS_ALLOWED: &str = "must be at most 32 headers, and 4096 bytes of names and values in all";
pub const THROTTLE_ALLOWED: &str = "a whole number from 1 to 65535";
pub const STATUS_CODE_CLASS_ALLOWED: &str = "0, 100, 200, 300, 400 or 500";

/// Whether a request body describes a complete resource (POST, PUT) or changes to one (PATCH).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyKind {
    Whole,
    Change,
}

impl BodyKind {
    /// Reads a field that is required in a complete resource, and optional in a patch. `read` reports the error if it
    /// is missing.
    pub fn parse_required<T, U>(self, field: Field<T>, read: impl FnOnce(Field<T>) -> Option<U>) -> Option<U> {
        match field {
            Field::Absent if self == BodyKind::Change => None,
            given => read(given),
        }
    }

    /// Reads an optional field that has a default and cannot be removed. In a complete resource, `null` means the
    /// default.
    pub fn parse_optional<T, U>(self, field: Field<T>, read: impl FnOnce(Field<T>) -> Option<U>) -> Option<U> {
        match field {
            Field::Absent => None,
            Field::Null if self == BodyKind::Whole => None,
            given => read(given),
        }
    }
}

/// A patch to a removable field: `None` if it is absent, and `Some(None)` if it is `null`.
pub type RemovableFieldPatch<T> = Option<Option<T>>;

pub fn parse_removable<T, U>(field: Field<T>, read: impl FnOnce(Field<T>) -> Option<U>) -> RemovableFieldPatch<U> {
    match field {
        Field::Absent => None,
        Field::Null => Some(None),
        given => read(given).map(Some),
    }
}

/// Validates a string whose length is in the range `bytes`. It may contain line breaks and tabs, but no other control
/// characters.
pub fn parse_text(
    validator: &mut Validator,
    field: Field<String>,
    path: &str,
    bytes: std::ops::RangeInclusive<usize>,
) -> Option<String> {
    let allowed = format!("a string of {} to {} bytes", bytes.start(), bytes.end());
    let text = validator.required(field, || path.to_owned(), &allowed)?;
    if !bytes.contains(&text.len()) {
        validator.reject(path, format!("must be {allowed}, not {}", text.len()));
    } else if text.chars().any(|char| char.is_control() && !matches!(char, '\n' | '\r' | '\t')) {
        validator.reject(path, "must not contain control characters");
    } else {
        return Some(text);
    }
    None
}

/// Validates the uid of an application, which is also the name of an account.
pub fn parse_app_uid(validator: &mut Validator, field: Field<String>, path: &str) -> Option<Name> {
    parse_name_with(validator, field, path, "1 to 255 bytes without control characters", Name::parse_app_uid)
}

/// Returns whether a body has an `id`.
pub fn has_id(body: &[u8]) -> bool {
    check_id(body, None::<&str>).is_err()
}

/// Refuses the `id` of a body, unless it is the stored one: a caller that edits what it has read sends that back.
pub fn check_id(body: &[u8], stored: Option<impl Display>) -> Result<(), Problem> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_slice(body).unwrap_or_default();
    let given = members.get("id").map(|id| serde_json::from_str::<Option<String>>(id.get()));
    match given {
        None | Some(Ok(None)) => Ok(()),
        Some(Ok(given)) if given == stored.map(|id| id.to_string()) => Ok(()),
        Some(_) => Err(crate::webhooks::problems::invalid_field_problem(RequestPart::Body, "id", ID_NOT_CHOSEN)),
    }
}

/// Validates the uid of an endpoint.
pub fn parse_endpoint_uid(validator: &mut Validator, field: Field<String>, path: &str) -> Option<Name> {
    parse_name_with(validator, field, path, UID_ALLOWED, Name::parse_uid)
}

pub fn parse_name(validator: &mut Validator, field: Field<String>, path: &str) -> Option<Name> {
    parse_name_with(validator, field, path, NAME_ALLOWED, Name::parse)
}

fn parse_name_with<E: Display>(
    validator: &mut Validator,
    field: Field<String>,
    path: &str,
    allowed: &str,
    parse: impl Fn(&str) -> Result<Name, E>,
) -> Option<Name> {
    let text = validator.required(field, || path.to_owned(), allowed)?;
    parse(&text).map_err(|error| validator.reject(path, error.to_string())).ok()
}

/// Parses `throttleRate`, or its older name `rateLimit`. If both are given, `throttleRate` wins, as in Svix.
pub fn parse_throttle_fields(
    validator: &mut Validator,
    throttle_rate: Field<u64>,
    rate_limit: Field<u64>,
    at: &str,
) -> RemovableFieldPatch<u32> {
    let mut read =
        |field, name| parse_removable(field, |field| parse_throttle_rate(validator, field, &format!("{at}{name}")));
    let older = read(rate_limit, "rateLimit");
    read(throttle_rate, "throttleRate").or(older)
}

/// Returns the `rateLimit` of a body, if a different `throttleRate` wins over it.
pub fn overruled_rate(body: &[u8]) -> Option<u64> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_slice(body).ok()?;
    let rate = |name| members.get(name).map(|value| value.get().parse::<u64>().ok());
    let older = rate("rateLimit")??;
    (rate("throttleRate")? != Some(older)).then_some(older)
}

/// Refuses an [`overruled_rate`], unless it is the stored one: a caller that edits what it has read sends that back.
pub fn check_overruled_rate(body: &[u8], stored: Option<u32>) -> Result<(), Problem> {
    if overruled_rate(body).is_none_or(|rate| Some(rate) == stored.map(u64::from)) {
        return Ok(());
    }
    let why = "is the older name of throttleRate, but has another value; give only one of them";
    Err(crate::webhooks::problems::invalid_field_problem(RequestPart::Body, "rateLimit", why))
}

fn parse_throttle_rate(validator: &mut Validator, field: Field<u64>, path: &str) -> Option<u32> {
    let rate = validator.number(field, || path.to_owned(), 1..=u64::from(u16::MAX), THROTTLE_ALLOWED)?;
    u32::try_from(rate).ok()
}

/// Parses the delays of a retry schedule, in seconds.
pub fn parse_retry_delays(
    validator: &mut Validator,
    field: Field<BoundedList<u64, RETRIES_MAX>>,
    path: &str,
) -> Option<Vec<u32>> {
    const _: () = assert!(RETRIES_MAX == 32 && RETRY_DELAY_S_MAX == 604_800);
    let allowed = "a list of at most 32 whole numbers from 1 to 604800";
    let list = validator.required(field, || path.to_owned(), allowed)?;
    let count = list.count;
    let Some(list) = list.into_vec_if_within_limit() else {
        validator.reject(path, format!("must be {allowed}, not of {count}"));
        return None;
    };
    let pauses = list.into_iter().enumerate().filter_map(|(at, delay)| {
        let allowed = "a whole number from 1 to 604800";
        let delay = validator.number(delay, || format!("{path}[{at}]"), 1..=RETRY_DELAY_S_MAX.into(), allowed)?;
        u32::try_from(delay).ok()
    });
    let pauses: Vec<u32> = pauses.collect();
    (pauses.len() == count).then_some(pauses)
}

/// Parses a non-empty set of names or labels.
fn parse_set<T: Ord, const MAX: usize>(
    validator: &mut Validator,
    field: Field<SetIn<MAX>>,
    path: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Option<BTreeSet<T>> {
    let allowed = format!("a list of 1 to {MAX} strings, or null");
    let list = validator.list(field, path, &allowed)?;
    let (count, mut read, mut set) = (list.len(), 0, BTreeSet::new());
    for (at, element) in list.into_iter().enumerate() {
        let at = format!("{path}[{at}]");
        let Some(text) = validator.required(element, || at.clone(), "a string") else { continue };
        match parse(&text) {
            Ok(element) => {
                set.insert(element);
                read += 1;
            }
            Err(error) => validator.reject(at, error),
        }
    }
    (read == count).then_some(set)
}

pub fn parse_name_set<const MAX: usize>(
    validator: &mut Validator,
    field: Field<SetIn<MAX>>,
    path: &str,
) -> Option<BTreeSet<Name>> {
    parse_set(validator, field, path, |text| Name::parse(text).map_err(|error| error.to_string()))
}

/// Parses a set of event types and groups of them.
pub fn parse_type_set<const MAX: usize>(
    validator: &mut Validator,
    field: Field<SetIn<MAX>>,
    path: &str,
) -> Option<BTreeSet<Name>> {
    parse_set(validator, field, path, |text| Name::parse_type_or_group(text).map_err(|error| error.to_string()))
}

/// Parses a set of channels or tags.
pub fn parse_label_set<const MAX: usize>(
    validator: &mut Validator,
    field: Field<SetIn<MAX>>,
    path: &str,
    check: impl Fn(&str) -> Result<(), LabelError>,
) -> Option<BTreeSet<String>> {
    parse_set(validator, field, path, |text| check(text).map(|()| text.to_owned()).map_err(|error| error.to_string()))
}

/// Parses a single channel or tag.
pub fn parse_label(
    validator: &mut Validator,
    field: Field<String>,
    path: &str,
    check: impl Fn(&str) -> Result<(), LabelError>,
) -> Option<String> {
    let text = validator.required(field, || path.to_owned(), "a string")?;
    check(&text).map_err(|error| validator.reject(path, error.to_string())).ok()?;
    Some(text)
}

/// Converts a status code class in Svix's notation, like 500, to its first digit. 0 means that there was no response.
pub fn status_code_class(class: u64) -> Option<u8> {
    (class.is_multiple_of(100) && class <= 500).then_some((class / 100) as u8)
}

/// Parses a timestamp, and returns it as wall-clock time in milliseconds since 1970.
pub fn parse_timestamp(validator: &mut Validator, field: Field<String>, path: &str) -> Option<u64> {
    let text = validator.required(field, || path.to_owned(), INSTANT_ALLOWED)?;
    let wall_ms = parse_wall_ms(&text);
    if wall_ms.is_none() {
        validator.reject(path, format!("must be {INSTANT_ALLOWED}, not {:?}", truncate_for_error(&text)));
    }
    wall_ms
}

/// Parses the field `metadata`, an object of strings.
pub fn parse_metadata(
    validator: &mut Validator,
    field: Field<MetadataIn>,
    path: &str,
) -> Option<BTreeMap<String, String>> {
    const _: () = assert!(METADATA_MAX == 64 && METADATA_BYTES_MAX == 4_096);
    let allowed = "at most 64 entries, and 4096 bytes of keys and values in all";
    let given = validator.required(field, || path.to_owned(), MetadataIn::WHAT)?;
    let entries = parse_members(validator, given, path, "a string", allowed, |validator, value, at, allowed| {
        validator.required(value, || at.to_owned(), allowed)
    })?;
    let bytes: usize = entries.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > METADATA_BYTES_MAX {
        validator.reject(path, format!("must be {allowed}, not {bytes} bytes"));
        return None;
    }
    Some(entries)
}

/// Parses an endpoint's `headers`, the custom headers that are added to its deliveries.
pub fn parse_headers(
    validator: &mut Validator,
    field: Field<HeadersIn>,
    path: &str,
) -> Option<BTreeMap<String, String>> {
    let given = validator.required(field, || path.to_owned(), HeadersIn::WHAT)?;
    let headers = parse_header_members(validator, given, path, |validator, value, at, allowed| {
        let value = validator.required(value, || at.to_owned(), allowed)?;
        check_header_value(&value).map_err(|error| validator.reject(at, error)).ok()?;
        Some(value)
    })?;
    check_headers_size(validator, path, headers.iter().map(|(name, value)| name.len() + value.len()).sum())?;
    Some(headers)
}

/// Like [`parse_headers`], but `null` removes a header.
pub fn parse_headers_patch(
    validator: &mut Validator,
    field: Field<HeadersIn>,
    path: &str,
) -> Option<BTreeMap<String, Option<String>>> {
    let given = validator.required(field, || path.to_owned(), HeadersIn::WHAT)?;
    let headers = parse_header_members(validator, given, path, |validator, value, at, allowed| {
        let Field::Given(value) = value else {
            return match value {
                Field::Null => Some(None),
                other => validator.required(other, || at.to_owned(), allowed).map(Some),
            };
        };
        check_header_value(&value).map_err(|error| validator.reject(at, error)).ok()?;
        Some(Some(value))
    })?;
    let bytes = headers.iter().map(|(name, value)| name.len() + value.as_ref().map_or(0, String::len)).sum();
    check_headers_size(validator, path, bytes)?;
    Some(headers)
}

fn check_headers_size(validator: &mut Validator, path: &str, bytes: usize) -> Option<()> {
    const _: () = assert!(HEADERS_MAX == 32 && HEADER_BYTES_MAX == 4_096);
    if bytes > HEADER_BYTES_MAX {
        validator.reject(path, format!("{HEADERS_ALLOWED}, not {bytes} bytes"));
        return None;
    }
    Some(())
}

fn parse_header_members<T>(
    validator: &mut Validator,
    given: HeadersIn,
    path: &str,
    read: impl Fn(&mut Validator, Field<String>, &str, &str) -> Option<T>,
) -> Option<BTreeMap<String, T>> {
    let headers =
        parse_members(validator, given, path, "a string", "at most 32 headers", |validator, value, at, allowed| {
            read(validator, value, at, allowed)
        })?;
    let mut seen = BTreeSet::new();
    let mut good = true;
    for name in headers.keys() {
        let at = format!("{path}[{:?}]", truncate_for_error(name));
        if let Err(error) = check_header_name(name) {
            validator.reject(at, error);
            good = false;
        } else if !seen.insert(name.to_ascii_lowercase()) {
            validator.reject(at, "appears twice, with other upper and lower case letters");
            good = false;
        }
    }
    good.then_some(headers)
}

/// Parses the members of an object. Returns `None` if one of them is invalid, or if there are too many.
fn parse_members<T, const MAX: usize>(
    validator: &mut Validator,
    given: BoundedMap<String, MAX>,
    path: &str,
    what: &str,
    allowed: &str,
    read: impl Fn(&mut Validator, Field<String>, &str, &str) -> Option<T>,
) -> Option<BTreeMap<String, T>> {
    let (count, mut entries) = (given.count, BTreeMap::new());
    let Some(given) = given.into_vec_if_within_limit() else {
        validator.reject(path, format!("must be {allowed}, not {count}"));
        return None;
    };
    for (name, value) in given {
        let at = format!("{path}[{:?}]", truncate_for_error(&name));
        if let Some(value) = read(validator, value, &at, what)
            && entries.insert(name, value).is_some()
        {
            validator.reject(at, onceward_http::json::DUPLICATE);
        }
    }
    (entries.len() == count).then_some(entries)
}

/// Headers that an endpoint may not set, because deliveries set them, they control the connection, or they name another
/// sender.
const RESERVED_HEADERS: [&str; 16] = [
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "expect",
    "forwarded",
    "host",
    "http2-settings",
    "keep-alive",
    "te",
    "trailer",
    "trailers",
    "transfer-encoding",
    "upgrade",
    "user-agent",
    "via",
];
const RESERVED_PREFIXES: [&str; 3] = ["onceward-", "proxy-", "sec-"];
/// The prefixes of signature headers. An endpoint's own headers may not have them, but its second signature may.
const SIGNATURE_PREFIXES: [&str; 3] = ["webhook-", "svix-", "x-svix-"];

/// Returns whether deliveries or connections use a header whatever the settings are. `name` is in lower case.
pub(super) fn is_reserved_header(name: &str) -> bool {
    RESERVED_HEADERS.contains(&name) || RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

fn check_header_name(name: &str) -> Result<(), String> {
    if HeaderName::try_from(name).is_err() {
        return Err("is not a header's name: letters, digits and any of !#$%&'*+-.^_`|~".to_owned());
    }
    let lower = name.to_ascii_lowercase();
    if is_reserved_header(&lower) || SIGNATURE_PREFIXES.iter().any(|prefix| lower.starts_with(prefix)) {
        return Err("is a header that deliveries or connections use themselves; choose another name".to_owned());
    }
    Ok(())
}

fn check_header_value(value: &str) -> Result<(), String> {
    let visible = value.bytes().all(|byte| byte == b'\t' || (b' '..=b'~').contains(&byte));
    if visible && value.trim_matches([' ', '\t']).len() == value.len() && HeaderValue::try_from(value).is_ok() {
        return Ok(());
    }
    Err("must be visible ASCII and spaces, without spaces at its ends and without line ends".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_and_reserved_header_names_are_rejected() {
        for good in ["X-Api-Key", "authorization", "x.y_z~", "cookie", "Accept", "webhook"] {
            assert_eq!(check_header_name(good), Ok(()), "{good}");
        }
        for bad in [
            "",
            " x",
            "x y",
            "x:",
            "x\r\ny",
            "ü",
            "Host",
            "CONTENT-TYPE",
            "content-length",
            "Transfer-Encoding",
            "TE",
            "Connection",
            "Upgrade",
            "user-agent",
            "Webhook-Id",
            "webhook-signature",
            "svix-id",
            "Onceward-Sequence",
            "Proxy-Authorization",
        ] {
            assert!(check_header_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn header_values_with_line_breaks_or_invalid_characters_are_rejected() {
        for good in ["", "a", "Bearer a.b/c=", "a b\tc"] {
            assert_eq!(check_header_value(good), Ok(()), "{good:?}");
        }
        for bad in ["a\r\nx: y", "a\n", "\r", "\0", "a\u{7f}", "ü", " a", "a\t"] {
            assert!(check_header_value(bad).is_err(), "{bad:?}");
        }
    }
}
