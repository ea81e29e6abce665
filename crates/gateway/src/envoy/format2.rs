//! Checks that the release with format 2 can parse a domain's text. Every node parses the stored texts, and one that
//! can't parse a text allows all of its requests. So no other text may be stored until the cluster has format 3.
//!
//! These types pin what that release accepts, and never change.

#![allow(dead_code, reason = "most fields only say which types are accepted")]

use serde::{Deserialize, de::IgnoredAny};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Domain {
    domain: String,
    descriptors: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Descriptor {
    key: String,
    value: Option<String>,
    rate_limit: Option<RateLimit>,
    descriptors: Option<Vec<Descriptor>>,
    #[serde(default)]
    shadow_mode: bool,
    #[serde(default)]
    quota_mode: bool,
    #[serde(default)]
    share_threshold: bool,
    #[serde(default)]
    detailed_metric: bool,
    #[serde(default)]
    value_to_metric: bool,
    metadata: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RateLimit {
    unit: Option<String>,
    #[serde(default)]
    requests_per_unit: u32,
    #[serde(default)]
    unlimited: bool,
    name: Option<String>,
    replaces: Option<Vec<Replaced>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Replaced {
    name: Option<String>,
}

/// Checks that the release with format 2 can parse a text that this build has accepted. The error says what that
/// release would reject.
pub(crate) fn check_compatible(text: &str) -> Result<(), String> {
    let options = serde_saphyr::options! {
        with_snippet: false,
        budget: serde_saphyr::budget! { max_depth: 64 },
    };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let domain: Domain = serde_saphyr::from_str_with_options(text, options).map_err(|error| error.to_string())?;
    domain.descriptors.iter().flatten().try_for_each(check_descriptor)
}

fn check_descriptor(descriptor: &Descriptor) -> Result<(), String> {
    if descriptor.share_threshold && !descriptor.value.as_ref().is_some_and(|value| value.contains('*')) {
        return Err("share_threshold without '*' in the value".to_owned());
    }
    let unlimited = descriptor.rate_limit.as_ref().filter(|limit| limit.unlimited);
    if unlimited.and_then(|limit| limit.unit.as_ref()).is_some_and(|unit| !unit.is_empty()) {
        return Err("a unit beside unlimited".to_owned());
    }
    descriptor.descriptors.iter().flatten().try_for_each(check_descriptor)
}
