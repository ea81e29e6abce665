//! The YAML of a domain, as [envoyproxy/ratelimit](https://github.com/envoyproxy/ratelimit#configuration) reads it.
//!
//! That parser has one list of field names for all levels, and ignores a field at the wrong level. It also ignores all
//! YAML documents but the first, and all but the last of duplicate keys. This parser accepts the same texts, with a
//! warning.

use std::fmt::Display;

use onceward_yaml::aliases;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;
use serde_saphyr::{Budget, DuplicateKeyPolicy, Error, NonFiniteFloatPolicy, Options, Spanned};

/// The deepest YAML nesting. Each level of descriptors takes two.
const DEPTH_MAX: usize = 64;
/// The most warnings for one text. A generated file may have the same mistake in every descriptor.
const WARNINGS_MAX: usize = 16;

/// An error in a domain's configuration, with its line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub(super) String);

/// Warnings about parts of a configuration that have no effect.
#[derive(Debug, Default)]
pub(super) struct Warnings(pub Vec<String>);

/// Declares a struct for one YAML level. The `misplaced` fields belong to other levels, and are accepted with a
/// warning.
macro_rules! mapping {
    ($name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty,)* } misplaced: $($other:ident)*) => {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(super) struct $name {
            $($(#[$attribute])* pub $field: $type,)*
            $($other: Option<Box<Spanned<Value>>>,)*
        }

        impl $name {
            pub(super) fn warn_of_misplaced(&self, warnings: &mut Warnings) -> Result<(), ConfigError> {
                $(warn_of_misplaced(stringify!($other), self.$other.as_deref(), warnings)?;)*
                Ok(())
            }
        }
    };
}

mapping! {
    DomainIn {
        domain: Spanned<String>,
        descriptors: Option<Vec<DescriptorIn>>,
        /// Ignored. Envoy Gateway gives its configurations a name.
        #[serde(rename = "name")]
        _name: Option<IgnoredAny>,
        #[serde(rename = "metadata")]
        _metadata: Option<IgnoredAny>,
    }
    misplaced: key value rate_limit shadow_mode quota_mode share_threshold detailed_metric value_to_metric unit
        requests_per_unit unlimited replaces
}

mapping! {
    DescriptorIn {
        key: Spanned<String>,
        value: Option<String>,
        rate_limit: Option<Box<RateLimitIn>>,
        descriptors: Option<Vec<DescriptorIn>>,
        shadow_mode: Option<bool>,
        quota_mode: Option<bool>,
        share_threshold: Option<bool>,
        /// Ignored. There are no per-descriptor metrics, because callers choose the descriptors.
        #[serde(rename = "detailed_metric")]
        _detailed_metric: Option<bool>,
        #[serde(rename = "value_to_metric")]
        _value_to_metric: Option<bool>,
        #[serde(rename = "metadata")]
        _metadata: Option<IgnoredAny>,
    }
    misplaced: domain unit requests_per_unit unlimited name replaces
}

mapping! {
    RateLimitIn {
        unit: Option<String>,
        requests_per_unit: Option<u32>,
        unlimited: Option<bool>,
        name: Option<String>,
        replaces: Option<Vec<ReplacedIn>>,
    }
    misplaced: domain descriptors key value rate_limit shadow_mode quota_mode share_threshold detailed_metric
        value_to_metric metadata
}

mapping! {
    ReplacedIn {
        name: Option<String>,
    }
    misplaced: domain descriptors key value rate_limit shadow_mode quota_mode share_threshold detailed_metric
        value_to_metric metadata unit requests_per_unit unlimited replaces
}

/// The field names of all nesting levels.
const FIELDS: [&str; 16] = [
    "domain",
    "descriptors",
    "key",
    "value",
    "rate_limit",
    "shadow_mode",
    "quota_mode",
    "share_threshold",
    "detailed_metric",
    "value_to_metric",
    "metadata",
    "unit",
    "requests_per_unit",
    "unlimited",
    "name",
    "replaces",
];

/// Parses a domain's configuration from YAML or JSON.
pub(super) fn parse_domain(text: &str, warnings: &mut Warnings) -> Result<DomainIn, ConfigError> {
    aliases::check_expanded_size(text, &parser_budget(text)).map_err(ConfigError)?;
    let strict = match serde_saphyr::from_str_with_options(text, parser_options(text, DuplicateKeyPolicy::Error)) {
        Ok(read) => return Ok(read),
        Err(error) => error,
    };
    let mut bytes = text.as_bytes();
    let mut documents = serde_saphyr::read_with_options(&mut bytes, parser_options(text, DuplicateKeyPolicy::LastWins));
    let first = documents.next().ok_or_else(|| ConfigError(strict.to_string()))?;
    let first = first.map_err(|error| ConfigError(error.to_string()))?;
    if let Error::DuplicateMappingKey { key, location } = strict {
        let key = key.unwrap_or_default();
        warnings.add(format!("only the last {key:?} of a mapping counts, as at line {}", location.line()));
    }
    if documents.next().is_some() {
        warnings.add("only the first YAML document counts: give each domain a text of its own".to_owned());
    }
    Ok(first)
}

/// Returns the parser's limits, which bound the expansion of aliases. They grow with the text, so literal content
/// doesn't count.
fn parser_budget(text: &str) -> Budget {
    let mut budget = Budget::default();
    budget.max_depth = DEPTH_MAX;
    budget.max_nodes += text.len() / 2;
    budget.max_events += text.len();
    budget.enforce_alias_anchor_ratio = false;
    budget
}

fn parser_options(text: &str, duplicate_keys: DuplicateKeyPolicy) -> Options {
    serde_saphyr::options! {
        with_snippet: false,
        duplicate_keys: duplicate_keys,
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        budget: Some(parser_budget(text)),
    }
}

fn warn_of_misplaced(name: &str, value: Option<&Spanned<Value>>, warnings: &mut Warnings) -> Result<(), ConfigError> {
    let Some(value) = value else { return Ok(()) };
    if name != "metadata" && !has_known_fields(&value.value) {
        return Err(ConfigError(with_location(value, format!("{name} does not belong at this level"))));
    }
    warnings.add(with_location(value, format!("{name} has no effect at this level")));
    Ok(())
}

fn has_known_fields(value: &Value) -> bool {
    match value {
        Value::Array(elements) => elements.iter().all(|element| element.is_object() && has_known_fields(element)),
        Value::Object(fields) => fields
            .iter()
            .all(|(name, value)| name == "metadata" || FIELDS.contains(&name.as_str()) && has_known_fields(value)),
        _ => true,
    }
}

/// Appends a value's line and column to a message.
pub(super) fn with_location<T>(value: &Spanned<T>, what: impl Display) -> String {
    let location = value.referenced;
    format!("{what} at line {}, column {}", location.line(), location.column())
}

impl Warnings {
    pub(super) fn add(&mut self, warning: String) {
        if self.0.len() < WARNINGS_MAX {
            self.0.push(warning);
        }
    }
}
