//! How settings are declared and read. One declaration gives a setting its name, type, default and range. Reading
//! collects all errors instead of stopping at the first, and names each setting in full (`http.tls.cert`).
//!
//! The input is a TOML value. The result is a typed section, or a list of errors. Nothing here knows which settings
//! exist.

use std::{fmt::Display, net::SocketAddr, ops::RangeInclusive, path::PathBuf};

use serde::Deserialize;
use toml::{Table, Value};

/// An error in a setting, as a sentence that begins with the setting's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidSetting(pub String);

/// How a value is written as text: in an environment variable, or after `--set`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notation {
    /// A plain string, without quotes.
    Text,
    /// As in the TOML file: a number, a boolean, an array of tables.
    Toml,
}

/// The name and notation of a setting.
#[derive(Debug, Clone)]
pub struct SettingDeclaration {
    /// `section.name`. For a setting inside an array of tables, the name of the array stands for its elements.
    pub name: String,
    pub notation: Notation,
}

/// A value that can be a setting, or a section of them.
pub trait Setting: Sized {
    /// Parses the value of the setting `path`. Returns `None` if an error leaves no usable value.
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self>;

    /// Returns the value as it would be written in a file, with secrets hidden, or `None` if it isn't set.
    fn show(&self) -> Option<Value>;

    /// Appends the settings at and below `path` to `declared`.
    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>);
}

/// A secret from the configuration. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(hidden)")
    }
}

/// Settings with a single value: how they are written, what they must be, and how they are printed.
macro_rules! leaf {
    ($($type:ty, $notation:ident, $what:literal, $show:expr;)*) => {$(
        impl Setting for $type {
            fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
                read_leaf(value, path, $what, errors)
            }

            fn show(&self) -> Option<Value> {
                let show: fn(&$type) -> Value = $show;
                Some(show(self))
            }

            fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
                declared.push(SettingDeclaration { name: path.to_owned(), notation: Notation::$notation });
            }
        }
    )*};
}

leaf! {
    bool, Toml, "true or false", |value| Value::Boolean(*value);
    u16, Toml, "an integer from 0 to 65535", |value| Value::Integer(i64::from(*value));
    u32, Toml, "an integer from 0 to 4294967295", |value| Value::Integer(i64::from(*value));
    u64, Toml, "a non-negative integer", |value| Value::Integer(i64::try_from(*value).unwrap_or(i64::MAX));
    String, Text, "a string", |value| Value::String(value.clone());
    PathBuf, Text, "a path", |value| Value::String(value.display().to_string());
    SocketAddr, Text, "an address like 127.0.0.1:4001", |value| Value::String(value.to_string());
}

fn read_leaf<T: for<'de> Deserialize<'de>>(
    value: Value,
    path: &str,
    what: &str,
    errors: &mut Vec<InvalidSetting>,
) -> Option<T> {
    let found = describe_value(&value);
    match T::deserialize(value) {
        Ok(read) => Some(read),
        Err(_) => {
            errors.push(InvalidSetting(format!("{path} must be {what}, not {found}")));
            None
        }
    }
}

impl Setting for Secret {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        match value {
            Value::String(text) => Some(Secret(text)),
            // The value may be the secret in another type, so the error doesn't quote it.
            _ => {
                errors.push(InvalidSetting(format!("{path} must be a string")));
                None
            }
        }
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String("(hidden)".to_owned()))
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        declared.push(SettingDeclaration { name: path.to_owned(), notation: Notation::Text });
    }
}

impl<T: Setting> Setting for Option<T> {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        T::read(value, path, errors).map(Some)
    }

    fn show(&self) -> Option<Value> {
        self.as_ref().and_then(T::show)
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        T::declare(path, declared);
    }
}

impl<T: Setting> Setting for Vec<T> {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        let Value::Array(elements) = value else {
            errors.push(InvalidSetting(format!("{path} must be an array of tables ([[{path}]])")));
            return None;
        };
        let read = elements.into_iter().enumerate().map(|(at, value)| T::read(value, &format!("{path}[{at}]"), errors));
        // Every element is read, so that all errors are found. One wrong element makes the array unusable.
        read.collect::<Vec<_>>().into_iter().collect()
    }

    fn show(&self) -> Option<Value> {
        Some(Value::Array(self.iter().filter_map(T::show).collect()))
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        declared.push(SettingDeclaration { name: path.to_owned(), notation: Notation::Toml });
        T::declare(path, declared);
    }
}

/// A setting that is a list of plain values. A `Vec`, in contrast, is an array of tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List<T>(pub Vec<T>);

impl<T: Setting> Setting for List<T> {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        let Value::Array(elements) = value else {
            errors.push(InvalidSetting(format!("{path} must be a list ([…])")));
            return None;
        };
        let read = elements.into_iter().enumerate().map(|(at, value)| T::read(value, &format!("{path}[{at}]"), errors));
        read.collect::<Vec<_>>().into_iter().collect::<Option<Vec<T>>>().map(List)
    }

    fn show(&self) -> Option<Value> {
        Some(Value::Array(self.0.iter().filter_map(T::show).collect()))
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        declared.push(SettingDeclaration { name: path.to_owned(), notation: Notation::Toml });
    }
}

/// Declares a setting that has one of a few named values.
macro_rules! choice {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $text:literal),* $(,)? }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name { $($(#[$doc])* $variant),* }

        impl $name {
            pub const ALL: &'static [$name] = &[$($name::$variant),*];

            pub const fn as_str(self) -> &'static str {
                match self { $($name::$variant => $text),* }
            }
        }

        impl $crate::schema::Setting for $name {
            fn read(value: toml::Value, path: &str, errors: &mut Vec<$crate::schema::InvalidSetting>) -> Option<Self> {
                match value.as_str() {
                    $(Some($text) => return Some($name::$variant),)*
                    _ => {}
                }
                let allowed = [$(concat!("\"", $text, "\"")),*].join(" or ");
                let found = $crate::schema::describe_value(&value);
                errors.push($crate::schema::InvalidSetting(format!("{path} must be {allowed}, not {found}")));
                None
            }

            fn show(&self) -> Option<toml::Value> {
                Some(toml::Value::String(self.as_str().to_owned()))
            }

            fn declare(path: &str, declared: &mut Vec<$crate::schema::SettingDeclaration>) {
                declared.push($crate::schema::SettingDeclaration {
                    name: path.to_owned(),
                    notation: $crate::schema::Notation::Text,
                });
            }
        }
    };
}

/// Declares a section: `name: type = default;`, with `in low..=high` where not every value of the type makes sense.
macro_rules! section {
    ($(#[$meta:meta])* $name:ident {
        $($(#[$doc:meta])* $field:ident: $type:ty = $default:expr $(, in $range:expr)?;)*
    }) => {
        $(#[$meta])*
        #[derive(Debug, Clone)]
        pub struct $name { $($(#[$doc])* pub $field: $type),* }

        impl Default for $name {
            fn default() -> Self {
                $name { $($field: $default),* }
            }
        }

        impl $crate::schema::Setting for $name {
            fn read(value: toml::Value, path: &str, errors: &mut Vec<$crate::schema::InvalidSetting>) -> Option<Self> {
                let mut table = $crate::schema::table(value, path, errors)?;
                let mut section = $name::default();
                $(
                    let field = $crate::schema::join(path, stringify!($field));
                    if let Some(value) = table.remove(stringify!($field))
                        && let Some(value) = <$type as $crate::schema::Setting>::read(value, &field, errors)
                    {
                        $($crate::schema::check_range(&value, $range, &field, errors);)?
                        section.$field = value;
                    }
                )*
                $crate::schema::refuse_unknown(&table, path, &[$(stringify!($field)),*], errors);
                Some(section)
            }

            fn show(&self) -> Option<toml::Value> {
                let mut table = toml::Table::new();
                $(
                    if let Some(value) = $crate::schema::Setting::show(&self.$field) {
                        table.insert(stringify!($field).to_owned(), value);
                    }
                )*
                Some(toml::Value::Table(table))
            }

            fn declare(path: &str, declared: &mut Vec<$crate::schema::SettingDeclaration>) {
                $(
                    let field = $crate::schema::join(path, stringify!($field));
                    <$type as $crate::schema::Setting>::declare(&field, declared);
                )*
            }
        }
    };
}

pub(crate) use choice;
pub(crate) use section;

pub(crate) fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

pub(crate) fn table(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Table> {
    match value {
        Value::Table(table) => Some(table),
        // The value may be a secret in the wrong place, so the error doesn't quote it.
        _ => {
            errors.push(InvalidSetting(format!("{path} must be a table ([{path}])")));
            None
        }
    }
}

pub(crate) fn check_range<T: PartialOrd + Display>(
    value: &T,
    range: RangeInclusive<T>,
    path: &str,
    errors: &mut Vec<InvalidSetting>,
) {
    if !range.contains(value) {
        errors.push(InvalidSetting(format!("{path} must be from {} to {}, not {value}", range.start(), range.end())));
    }
}

pub(crate) fn refuse_unknown(table: &Table, path: &str, known: &[&str], errors: &mut Vec<InvalidSetting>) {
    for name in table.keys() {
        let full = join(path, name);
        let hint = match closest_name(name, known) {
            Some(near) => format!("did you mean {}?", join(path, near)),
            None => format!("expected one of: {}", known.join(", ")),
        };
        errors.push(InvalidSetting(format!("{full} is not a setting; {hint}")));
    }
}

/// Returns a short description of a value for an error message.
pub(crate) fn describe_value(value: &Value) -> String {
    match value {
        Value::Table(_) => "a table".to_owned(),
        Value::Array(_) => "an array".to_owned(),
        other => other.to_string(),
    }
}

/// Returns the known name that is closest to a misspelled one, if at most a third of its letters differ.
pub(crate) fn closest_name<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let (near, distance) =
        known.iter().map(|known| (*known, edit_distance(name, known))).min_by_key(|(_, distance)| *distance)?;
    (distance * 3 <= near.len().max(3)).then_some(near)
}

/// Levenshtein distance in bytes.
fn edit_distance(left: &str, right: &str) -> usize {
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (i, a) in left.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, b) in right.bytes().enumerate() {
            let substituted = diagonal + usize::from(a != b);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[right.len()]
}
