//! Strict JSON parsing, with errors that help the caller: each field that is missing, of the wrong type or out of range
//! is named by its path, with what is allowed.
//!
//! serde alone would stop at the first wrong type without naming the field, and would accept an array for an object. So
//! a member is parsed as a [`Field`], which records a value of the wrong type, and an object as an [`Object`], which
//! records unexpected members. Both are validated afterwards. Only malformed JSON aborts the parsing, with its
//! position. An unknown member of a webhook body may be `null`, because SDKs send that for fields that aren't set.
//!
//! Lists and objects are truncated while they are parsed ([`BoundedList`], [`BoundedMap`]), so that memory stays
//! proportional to the size of the body.

use std::{borrow::Cow, fmt, iter, marker::PhantomData, ops::RangeInclusive};

use bytes::Bytes;
use onceward_core::limits::{FieldError, bounds::QUOTED_CHARS_MAX};
use serde::{
    Deserialize, Deserializer,
    de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor, value::MapDeserializer},
};
use serde_json::value::RawValue;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

use crate::{
    bounds::{BODY_BYTES_UNCOUNTED, FIELD_ERRORS_MAX},
    problem::{Problem, RequestPart},
};

/// A parsed but not yet validated member of a JSON object.
#[derive(Debug, Default)]
pub enum Field<T> {
    #[default]
    Absent,
    Null,
    Given(T),
    /// A value of the wrong type, with a description of it for the error message.
    Wrong(Cow<'static, str>),
}

impl Field<String> {
    /// Also accepts an integer, and converts it to a string.
    pub fn accept_integer(self) -> Field<String> {
        match self {
            Field::Wrong(found) if found.parse::<i128>().is_ok() => Field::Given(found.into_owned()),
            field => field,
        }
    }
}

/// A type that a [`Field`] can hold. It accepts the kinds of JSON values whose `from_…` method it overrides, and
/// rejects the others.
pub trait FromJson<'de>: Sized {
    /// A description of the expected value, which follows "must be" in error messages.
    const WHAT: &'static str;

    fn read<D: Deserializer<'de>>(deserializer: D) -> Result<Field<Self>, D::Error> {
        deserializer.deserialize_any(FieldVisitor(PhantomData))
    }

    fn from_bool(_bool: bool) -> Option<Self> {
        None
    }

    fn from_text(_text: &str) -> Option<Self> {
        None
    }

    fn from_integer(_integer: u64) -> Option<Self> {
        None
    }

    /// Parses a JSON list. By default, only an empty list is accepted, and read as an empty object, because PHP
    /// serializes one as `[]`.
    fn from_list<A: SeqAccess<'de>>(mut list: A) -> Result<Option<Self>, A::Error> {
        if list.next_element::<IgnoredAny>()?.is_none() {
            return Self::from_object(MapDeserializer::new(iter::empty::<((), ())>()));
        }
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(None)
    }

    fn from_object<A: MapAccess<'de>>(mut object: A) -> Result<Option<Self>, A::Error> {
        while object.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(None)
    }
}

impl<'de> FromJson<'de> for String {
    const WHAT: &'static str = "a string";

    fn from_text(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

impl<'de> FromJson<'de> for u64 {
    const WHAT: &'static str = "a whole number";

    fn from_integer(integer: u64) -> Option<Self> {
        Some(integer)
    }
}

impl<'de> FromJson<'de> for bool {
    const WHAT: &'static str = "true or false";

    fn from_bool(bool: bool) -> Option<Self> {
        Some(bool)
    }
}

/// A JSON object that is kept byte for byte.
#[derive(Debug)]
pub struct RawObject(Box<RawValue>);

impl RawObject {
    pub fn text(&self) -> &str {
        self.0.get()
    }

    pub fn into_bytes(self) -> Bytes {
        Bytes::from(String::from(Box::<str>::from(self.0)))
    }

    /// Returns the nesting depth of objects and lists.
    pub fn depth(&self) -> usize {
        let (mut depth, mut deepest, mut in_string, mut escaped) = (0_usize, 0, false, false);
        for byte in self.text().bytes() {
            match byte {
                _ if escaped => escaped = false,
                b'\\' if in_string => escaped = true,
                b'"' => in_string = !in_string,
                _ if in_string => {}
                b'{' | b'[' => {
                    depth += 1;
                    deepest = deepest.max(depth);
                }
                b'}' | b']' => depth -= 1,
                _ => {}
            }
        }
        deepest
    }
}

impl<'de> FromJson<'de> for RawObject {
    const WHAT: &'static str = "an object";

    fn read<D: Deserializer<'de>>(deserializer: D) -> Result<Field<Self>, D::Error> {
        Ok(match <Box<RawValue> as FromJson>::read(deserializer)? {
            Field::Given(raw) if raw.get().starts_with('{') => Field::Given(RawObject(raw)),
            Field::Given(_) => Field::Wrong(Cow::Borrowed("a list")),
            Field::Wrong(what) => Field::Wrong(what),
            _ => Field::Null,
        })
    }
}

/// An object or a list that is kept byte for byte.
impl<'de> FromJson<'de> for Box<RawValue> {
    const WHAT: &'static str = "an object or a list";

    fn read<D: Deserializer<'de>>(deserializer: D) -> Result<Field<Self>, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        Ok(match raw.get().as_bytes().first() {
            Some(b'{' | b'[') => Field::Given(raw),
            Some(b'n') => Field::Null,
            Some(b'"') => Field::Wrong(Cow::Borrowed("a string")),
            Some(b't' | b'f') => Field::Wrong(Cow::Borrowed("true or false")),
            _ => Field::Wrong(Cow::Borrowed("a number")),
        })
    }
}

/// A JSON list that keeps at most `MAX` elements, because a parsed element takes many times its encoded size in memory.
#[derive(Debug)]
pub struct BoundedList<T, const MAX: usize> {
    kept: Vec<Field<T>>,
    /// The number of elements in the body, including those that were dropped.
    pub count: usize,
}

impl<T, const MAX: usize> Default for BoundedList<T, MAX> {
    fn default() -> Self {
        BoundedList { kept: Vec::new(), count: 0 }
    }
}

impl<T, const MAX: usize> BoundedList<T, MAX> {
    /// Returns all elements, or `None` if there were more than `MAX`.
    pub fn into_vec_if_within_limit(self) -> Option<Vec<Field<T>>> {
        (self.count <= MAX).then_some(self.kept)
    }
}

impl<'de, T: FromJson<'de>, const MAX: usize> FromJson<'de> for BoundedList<T, MAX> {
    const WHAT: &'static str = "a list";

    fn from_list<A: SeqAccess<'de>>(mut list: A) -> Result<Option<Self>, A::Error> {
        let mut elements = BoundedList::default();
        while elements.count < MAX
            && let Some(element) = list.next_element()?
        {
            elements.kept.push(element);
            elements.count += 1;
        }
        while elements.count >= MAX && list.next_element::<IgnoredAny>()?.is_some() {
            elements.count += 1;
        }
        Ok(Some(elements))
    }
}

/// A JSON object with arbitrary names and values of one type, in their original order. It keeps at most `MAX` members.
#[derive(Debug)]
pub struct BoundedMap<T, const MAX: usize> {
    kept: Vec<(String, Field<T>)>,
    /// The number of members in the body, including those that were dropped.
    pub count: usize,
}

impl<T, const MAX: usize> Default for BoundedMap<T, MAX> {
    fn default() -> Self {
        BoundedMap { kept: Vec::new(), count: 0 }
    }
}

impl<T, const MAX: usize> BoundedMap<T, MAX> {
    /// Returns all members, or `None` if there were more than `MAX`.
    pub fn into_vec_if_within_limit(self) -> Option<Vec<(String, Field<T>)>> {
        (self.count <= MAX).then_some(self.kept)
    }
}

impl<'de, T: FromJson<'de>, const MAX: usize> FromJson<'de> for BoundedMap<T, MAX> {
    const WHAT: &'static str = "an object of strings by name";

    fn from_object<A: MapAccess<'de>>(mut object: A) -> Result<Option<Self>, A::Error> {
        let mut members = BoundedMap::default();
        while members.count < MAX
            && let Some(member) = object.next_entry()?
        {
            members.kept.push(member);
            members.count += 1;
        }
        while members.count >= MAX && object.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
            members.count += 1;
        }
        Ok(Some(members))
    }
}

/// A struct of [`Field`]s that can be parsed from a JSON object. Implement it with [`object!`].
pub trait Members<'de>: Sized {
    /// Reads all members. Names that are unknown or repeated are added to `extra`.
    fn read<A: MapAccess<'de>>(object: A, extra: &mut Vec<ExtraMember>) -> Result<Self, A::Error>;
}

/// An unknown or duplicate member of an object. Its error message is formatted only when it is needed.
#[derive(Debug)]
pub struct ExtraMember {
    name: String,
    known: &'static [&'static str],
    is_null: bool,
}

impl ExtraMember {
    /// Returns whether the member is a duplicate of a known one, as opposed to an unknown one.
    fn is_duplicate(&self) -> bool {
        self.known.contains(&self.name.as_str())
    }

    /// Returns whether the member is unknown and `null`, so that it asks for nothing.
    fn is_unset(&self) -> bool {
        self.is_null && !self.is_duplicate()
    }

    /// Returns the known name that is most like this one. Jaro-Winkler favours a common beginning, as in `events` and
    /// `eventTypes`, and Sørensen-Dice a common part anywhere, as in `type` and `eventType`.
    fn nearest(&self) -> &'static str {
        let name = self.name.to_lowercase();
        let similarity = |known: &str| {
            let known = known.to_lowercase();
            strsim::jaro_winkler(&name, &known) + 2.0 * strsim::sorensen_dice(&name, &known)
        };
        self.known.iter().copied().max_by(|a, b| similarity(a).total_cmp(&similarity(b))).unwrap_or_default()
    }

    fn message(&self) -> String {
        match self.is_duplicate() {
            true => DUPLICATE.to_owned(),
            false => format!("is unknown; expected one of: {}", self.known.join(", ")),
        }
    }
}

/// A parsed but not yet validated JSON object. Only a [`Validator`] gives access to its members, so that no extra
/// member is overlooked.
#[derive(Debug)]
pub struct Object<T> {
    members: T,
    extra: Vec<ExtraMember>,
}

impl<'de, T: Members<'de>> FromJson<'de> for Object<T> {
    const WHAT: &'static str = "an object";

    fn from_object<A: MapAccess<'de>>(object: A) -> Result<Option<Self>, A::Error> {
        let mut extra = Vec::new();
        Ok(Some(Object { members: T::read(object, &mut extra)?, extra }))
    }
}

/// Implements [`Members`] for a struct of [`Field`]s. Write `field: "name"` for a field that has another name in JSON.
/// The names after `read_only` are those that only responses have. They are skipped, so that a caller can send back
/// what it has read.
#[macro_export]
macro_rules! object {
    (@name $field:ident) => { stringify!($field) };
    (@name $field:ident $name:literal) => { $name };
    ($type:ident { $($field:ident $(: $name:literal)?),* $(,)? } $(read_only [$($read_only:literal),+])?) => {
        impl<'de> $crate::json::Members<'de> for $type {
            fn read<A: serde::de::MapAccess<'de>>(
                mut object: A,
                extra: &mut Vec<$crate::json::ExtraMember>,
            ) -> Result<Self, A::Error> {
                $(let mut $field = $crate::json::Field::Absent;)*
                while let Some($crate::json::MemberName(name)) = object.next_key()? {
                    match name.as_ref() {
                        $($crate::json::object!(@name $field $($name)?)
                            if matches!($field, $crate::json::Field::Absent) =>
                        {
                            $field = object.next_value()?;
                        })*
                        $($($read_only)|+ => {
                            object.next_value::<serde::de::IgnoredAny>()?;
                        })?
                        _ => {
                            let value = object.next_value::<Option<serde::de::IgnoredAny>>()?;
                            $crate::json::note_extra(
                                extra,
                                &name,
                                value.is_none(),
                                &[$($crate::json::object!(@name $field $($name)?)),*],
                            );
                        }
                    }
                }
                Ok($type { $($field),* })
            }
        }
    };
}
pub use object;

pub fn note_extra(extra: &mut Vec<ExtraMember>, name: &str, is_null: bool, known: &'static [&'static str]) {
    let is_unset = is_null && !known.contains(&name);
    // Limit unset members separately: they may be allowed later, and must not crowd out the others.
    if extra.iter().filter(|extra| extra.is_unset() == is_unset).count() < FIELD_ERRORS_MAX {
        extra.push(ExtraMember { name: truncate_for_error(name), known, is_null });
    }
}

/// The error message for a duplicate member.
pub const DUPLICATE: &str = "appears twice";

/// Truncates text from the caller, so that it can be quoted in an error message.
pub fn truncate_for_error(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).collect()
}

/// A member's name, borrowed from the body unless it has escapes.
pub struct MemberName<'de>(pub Cow<'de, str>);

impl<'de> Deserialize<'de> for MemberName<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(NameVisitor)
    }
}

struct NameVisitor;

impl<'de> Visitor<'de> for NameVisitor {
    type Value = MemberName<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_borrowed_str<E: Error>(self, name: &'de str) -> Result<Self::Value, E> {
        Ok(MemberName(Cow::Borrowed(name)))
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(MemberName(Cow::Owned(name.to_owned())))
    }
}

impl<'de, T: FromJson<'de>> Deserialize<'de> for Field<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read(deserializer)
    }
}

struct FieldVisitor<T>(PhantomData<T>);

impl<'de, T: FromJson<'de>> Visitor<'de> for FieldVisitor<T> {
    type Value = Field<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::WHAT)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Self::Value, E> {
        let wrong = || Field::Wrong(Cow::Borrowed(if value { "true" } else { "false" }));
        Ok(T::from_bool(value).map_or_else(wrong, Field::Given))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Self::Value, E> {
        Ok(T::from_integer(value).map_or_else(|| Field::Wrong(Cow::Owned(value.to_string())), Field::Given))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Self::Value, E> {
        Ok(Field::Wrong(Cow::Owned(value.to_string())))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Self::Value, E> {
        Ok(Field::Wrong(Cow::Owned(format!("{value:?}"))))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Self::Value, E> {
        Ok(T::from_text(value).map_or(Field::Wrong(Cow::Borrowed("a string")), Field::Given))
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(Field::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
        Ok(T::from_list(list)?.map_or(Field::Wrong(Cow::Borrowed("a list")), Field::Given))
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<Self::Value, A::Error> {
        Ok(T::from_object(object)?.map_or(Field::Wrong(Cow::Borrowed("an object")), Field::Given))
    }
}

/// Reads a body that must be an object with `T`'s members and no others.
pub fn read_object<T: for<'de> Members<'de>>(body: &[u8], validator: &mut Validator) -> Result<T, Problem> {
    let object = parse(body)?;
    Ok(validator.object(object, ""))
}

/// Like [`read_object`], but allows unknown members that are `null`.
pub fn read_allowing_nulls<T: for<'de> Members<'de>>(body: &[u8], validator: &mut Validator) -> Result<T, Problem> {
    let object = parse(body)?;
    Ok(validator.object_allowing_nulls(object, ""))
}

fn parse<T: for<'de> Members<'de>>(body: &[u8]) -> Result<Object<T>, Problem> {
    let invalid = |detail| Problem::invalid(detail).with_request_part(RequestPart::Body);
    let read = || Ok(serde_json::from_str(text(body)?));
    let is_large = body.len() > BODY_BYTES_UNCOUNTED;
    let found = match if is_large { run_blocking(read) } else { read() }.map_err(invalid)? {
        Ok(Field::Given(object)) => return Ok(object),
        Ok(Field::Wrong(found)) => found,
        Ok(Field::Null) => Cow::Borrowed("null"),
        Ok(Field::Absent) => unreachable!("a value was read"),
        // Wrong types are recorded in fields, so this is a syntax error. serde's message includes its position.
        Err(error) => return Err(invalid(format!("the body is not valid JSON: {error}"))),
    };
    Err(invalid(format!("the body must be a JSON object, not {found}")))
}

/// Runs CPU-bound work that takes milliseconds. Meanwhile, the other tasks of this worker thread move to another one.
fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(work),
        _ => work(),
    }
}

fn text(body: &[u8]) -> Result<&str, String> {
    if body.is_empty() {
        return Err("the body is empty; it must be a JSON object".to_owned());
    }
    std::str::from_utf8(body).map_err(|error| format!("the body is not UTF-8: byte {} is wrong", error.valid_up_to()))
}

/// Validates fields one by one, and collects the errors.
#[derive(Debug, Default)]
pub struct Validator {
    part: RequestPart,
    errors: Vec<FieldError>,
    /// Errors about fields that are well-formed, but too large.
    too_large: Vec<FieldError>,
}

impl Validator {
    /// Creates a validator for a part of the request other than the body.
    pub fn for_part(part: RequestPart) -> Validator {
        Validator { part, ..Validator::default() }
    }

    /// Adds an error about a field.
    pub fn reject(&mut self, path: impl Into<String>, message: impl Into<String>) {
        // A large body can have thousands of errors, but a response lists only this many.
        if self.errors.len() < FIELD_ERRORS_MAX {
            self.errors.push(FieldError { field: path.into(), message: message.into() });
        }
    }

    /// Adds an error about a field that is well-formed, but too large. If there are no other errors, the response has
    /// the code `too_large`.
    pub fn reject_too_large(&mut self, path: impl Into<String>, message: impl Into<String>) {
        if self.too_large.len() < FIELD_ERRORS_MAX {
            self.too_large.push(FieldError { field: path.into(), message: message.into() });
        }
    }

    /// Returns the members of an object, and reports unknown and duplicate ones as errors. `at` is the object's JSON
    /// path: empty, or ending in a dot.
    pub fn object<T>(&mut self, object: Object<T>, at: impl std::fmt::Display) -> T {
        for extra in object.extra {
            self.reject(format!("{at}{}", extra.name), extra.message());
        }
        object.members
    }

    /// Like [`Validator::object`], but allows unknown members that are `null`.
    pub fn object_allowing_nulls<T>(&mut self, object: Object<T>, at: &str) -> T {
        self.reject_extra_unless_null(&object, at);
        object.members
    }

    /// Reports duplicate members, and unknown ones that aren't `null`, each with the nearest known name.
    pub fn reject_extra_unless_null<T>(&mut self, object: &Object<T>, at: &str) {
        for extra in object.extra.iter().filter(|extra| !extra.is_unset()) {
            let message = match extra.is_duplicate() {
                true => extra.message(),
                false => format!("is unknown; the nearest is {}, of: {}", extra.nearest(), extra.known.join(", ")),
            };
            self.reject(format!("{at}{}", extra.name), message);
        }
    }

    /// Returns the value of a required field. `allowed` describes valid values in the error message, after "must be".
    pub fn required<'de, T: FromJson<'de>>(
        &mut self,
        field: Field<T>,
        path: impl Fn() -> String,
        allowed: &str,
    ) -> Option<T> {
        match field {
            Field::Given(value) => Some(value),
            Field::Absent => {
                self.reject(path(), format!("is missing; it must be {allowed}"));
                None
            }
            Field::Null => {
                self.reject(path(), format!("must be {allowed}, not null"));
                None
            }
            Field::Wrong(found) => {
                self.reject(path(), format!("must be {allowed}, not {found}"));
                None
            }
        }
    }

    /// Returns the value of an optional field. `null` counts as absent.
    pub fn optional<'de, T: FromJson<'de>>(
        &mut self,
        field: Field<T>,
        path: impl Fn() -> String,
        allowed: &str,
    ) -> Option<T> {
        match field {
            Field::Absent | Field::Null => None,
            given => self.required(given, path, allowed),
        }
    }

    /// Validates a string of 1 to `bytes_max` bytes. `allowed` describes that for the error message.
    pub fn text(
        &mut self,
        field: Field<String>,
        path: impl Fn() -> String,
        bytes_max: usize,
        allowed: &str,
    ) -> Option<String> {
        let text = self.required(field, &path, allowed)?;
        let fits = (1..=bytes_max).contains(&text.len());
        if !fits {
            self.reject(path(), format!("must be {allowed}, not {}", text.len()));
        }
        fits.then_some(text)
    }

    /// Validates a list of 1 to `MAX` elements. `allowed` describes that for the error message.
    pub fn list<'de, T: FromJson<'de>, const MAX: usize>(
        &mut self,
        field: Field<BoundedList<T, MAX>>,
        path: &str,
        allowed: &str,
    ) -> Option<Vec<Field<T>>> {
        let list = self.required(field, || path.to_owned(), allowed)?;
        let count = list.count;
        let elements = list.into_vec_if_within_limit().filter(|elements| !elements.is_empty());
        if elements.is_none() {
            self.reject(path, format!("must be {allowed}, not of {count}"));
        }
        elements
    }

    /// Validates an integer within `range`. `allowed` describes that for the error message.
    pub fn number(
        &mut self,
        field: Field<u64>,
        path: impl Fn() -> String,
        range: RangeInclusive<u64>,
        allowed: &str,
    ) -> Option<u64> {
        let number = self.required(field, &path, allowed)?;
        let fits = range.contains(&number);
        if !fits {
            self.reject(path(), format!("must be {allowed}, not {number}"));
        }
        fits.then_some(number)
    }

    /// Returns `read` if there are no errors, or else a [`Problem`] with all of them. `read` may be `None` only if
    /// there is an error.
    pub fn finish<T>(mut self, read: Option<T>) -> Result<T, Problem> {
        match read {
            Some(read) if self.errors.is_empty() && self.too_large.is_empty() => Ok(read),
            _ if self.errors.is_empty() && !self.too_large.is_empty() => Err(Problem::too_large_fields(self.too_large)),
            _ => {
                self.errors.append(&mut self.too_large);
                Err(Problem::invalid_fields(self.errors).with_request_part(self.part))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{Mutex, mpsc},
        time::Duration,
    };

    use super::*;

    /// A body type whose parsing blocks until the channel `CONTINUE` gets a message.
    struct Slow;

    static CONTINUE: Mutex<Option<mpsc::Receiver<()>>> = Mutex::new(None);

    impl<'de> Members<'de> for Slow {
        fn read<A: MapAccess<'de>>(mut object: A, _: &mut Vec<ExtraMember>) -> Result<Self, A::Error> {
            while object.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
            let received =
                CONTINUE.lock().unwrap().take().expect("set by the test").recv_timeout(Duration::from_secs(10));
            received.map(|()| Slow).map_err(A::Error::custom)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_continue_while_a_large_body_is_read() {
        let (sender, received) = mpsc::channel();
        *CONTINUE.lock().unwrap() = Some(received);
        let body = format!("{{\"text\":\"{}\"}}", "x".repeat(BODY_BYTES_UNCOUNTED));
        let reading = tokio::spawn(async move {
            // This task is queued behind the current one, on the only worker thread.
            tokio::spawn(async move { sender.send(()) });
            read_object::<Slow>(body.as_bytes(), &mut Validator::default()).is_ok()
        });
        assert!(reading.await.unwrap());
    }

    #[test]
    fn oversized_lists_and_objects_are_truncated_but_fully_counted() {
        for count in 0..9 {
            let list = format!("[{}]", vec!["1"; count].join(","));
            let Ok(Field::Given(list)) = serde_json::from_str::<Field<BoundedList<u64, 4>>>(&list) else { panic!() };
            assert_eq!((list.kept.len(), list.count), (count.min(4), count));
            assert_eq!(list.into_vec_if_within_limit().is_some(), count <= 4);
            let object = format!("{{{}}}", vec![r#""a":"b""#; count].join(","));
            let Ok(Field::Given(object)) = serde_json::from_str::<Field<BoundedMap<String, 4>>>(&object) else {
                panic!()
            };
            assert_eq!((object.kept.len(), object.count), (count.min(4), count));
            assert_eq!(object.into_vec_if_within_limit().is_some(), count <= 4);
        }
    }
}
