//! Key templates, such as `{account}` or `login:{body.email|trim|lower}`. A template says which parts of a request make
//! up the key of its bucket, or its account.

use std::{borrow::Cow, fmt};

use hmac::{Hmac, KeyInit, Mac};
use icu_normalizer::ComposingNormalizerBorrowed;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;
use sha2::Sha256;

use super::{Identity, bounds::TEMPLATE_BYTES_MAX};
use crate::limits::bounds::KEY_BYTES_MAX;

/// A parsed key template: literal text, and placeholders for parts of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyTemplate {
    text: String,
    segments: Vec<TemplateSegment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum TemplateSegment {
    Text(String),
    Placeholder(KeyPlaceholder),
}

/// A placeholder in a key template, written `{part|filter|filter}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyPlaceholder {
    pub part: KeyPart,
    pub filters: Vec<Filter>,
}

/// A part of a request that can be in a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyPart {
    /// The account, as the gate determines it.
    Account,
    /// The client's address. All addresses of an IPv6 /64 are one client.
    Client,
    Method,
    /// The pattern of the route.
    Route,
    /// A named segment of the path.
    Path(String),
    /// A header. Its name is in lower case.
    Header(String),
    Query(String),
    Cookie(String),
    /// A member of a JSON object, or a field of a form. Dots lead into nested values.
    Body(String),
    /// A claim of a verified token. Dots lead into nested values.
    Claim(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filter {
    /// Extracts `sk-1` from `Bearer sk-1`, however the scheme and the whitespace are written.
    Credential,
    Hash,
    Lower,
    /// Unicode's normal form KC, in which `ａ` is `a`.
    Nfkc,
    /// Cuts `ann.csv` to `ann`, as Rails does with a path parameter.
    Stem,
    Trim,
}

/// An error in a key template. Its message is worded to follow "the key".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    #[error("must be 1 to {TEMPLATE_BYTES_MAX} bytes long, without control characters")]
    Length,
    #[error("has a brace without its counterpart; a part is written like {{header.x-api-key}}")]
    Brace,
    #[error(
        "has the part {0:?}; it must be account, client, method, route, or one of path, header, query, cookie, body and claim with a \
         name, like header.x-api-key"
    )]
    UnknownPart(String),
    #[error("has the filter {0:?}; it must be credential, hash, lower, nfkc, stem or trim, and each at most once")]
    Filter(String),
    #[error("must have credential as the first filter of its part, like {{header.authorization|credential|hash}}")]
    CredentialNotFirst,
    #[error("may have the filter stem only for a part of the path, like {{path.id|stem}}")]
    StemOutsidePath,
}

/// The error for a request that has a part more than once, so that the upstream may use another value than the gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DuplicatePart;

/// Access to the parts of a request, except the account, the route and the path. A lookup gives `None` if the request
/// doesn't have the part.
pub trait RequestPartLookup {
    fn value(&self, part: &KeyPart) -> Result<Option<Cow<'_, str>>, DuplicatePart>;
    /// Returns all values that some framework may read for a part. The error tells the client how to write a request
    /// that the gate can read.
    fn possible_values(&self, _part: &KeyPart) -> Result<Vec<String>, &'static str> {
        Ok(Vec::new())
    }
    /// Returns the client's address.
    fn client(&self) -> &str;
    /// Returns whether a trusted proxy sent the request.
    fn is_from_trusted_proxy(&self) -> bool;
    /// Returns the caller's identity, if the gate has looked it up with `identify`.
    fn identity(&self) -> Option<&Identity> {
        None
    }
    /// Returns whether the caller has verified claims, from a JWT or from `identify`.
    fn has_claims(&self) -> bool {
        false
    }
    /// Returns whether the request has no credentials, and may pass without them.
    fn is_anonymous(&self) -> bool {
        false
    }
}

/// The HMAC key for the `|hash` filter. Without it, a hashed value can't be found by brute force.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashSecret(ByteArray<32>);

impl HashSecret {
    pub fn new(secret: [u8; 32]) -> HashSecret {
        HashSecret(ByteArray::new(secret))
    }

    /// Returns the keyed hash of `text` as 32 hexadecimal digits.
    pub fn hash(&self, text: impl AsRef<[u8]>) -> String {
        let mut mac = Hmac::<Sha256>::new_from_slice(self.0.as_ref()).expect("HMAC takes keys of any length");
        mac.update(text.as_ref());
        mac.finalize().into_bytes()[..16].iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl fmt::Debug for HashSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HashSecret(…)")
    }
}

impl KeyTemplate {
    pub fn parse(text: &str) -> Result<KeyTemplate, TemplateError> {
        if text.is_empty() || text.len() > TEMPLATE_BYTES_MAX || text.chars().any(char::is_control) {
            return Err(TemplateError::Length);
        }
        let mut segments = Vec::new();
        let mut rest = text;
        while !rest.is_empty() {
            let (before, from_brace) = rest.split_at(rest.find(['{', '}']).unwrap_or(rest.len()));
            if !before.is_empty() {
                segments.push(TemplateSegment::Text(before.to_owned()));
            }
            if from_brace.is_empty() {
                break;
            }
            let inner = from_brace.strip_prefix('{').and_then(|inner| inner.split_once('}'));
            let (slot, behind) = inner.ok_or(TemplateError::Brace)?;
            segments.push(TemplateSegment::Placeholder(KeyPlaceholder::parse(slot)?));
            rest = behind;
        }
        Ok(KeyTemplate { text: text.to_owned(), segments })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub(super) fn placeholders(&self) -> impl Iterator<Item = &KeyPlaceholder> {
        self.segments.iter().filter_map(|segment| match segment {
            TemplateSegment::Text(_) => None,
            TemplateSegment::Placeholder(slot) => Some(slot),
        })
    }

    /// Returns the literal text between the placeholders.
    pub(super) fn literals(&self) -> impl Iterator<Item = &str> {
        self.segments.iter().filter_map(|segment| match segment {
            TemplateSegment::Text(text) => Some(text.as_str()),
            TemplateSegment::Placeholder(_) => None,
        })
    }

    /// Returns whether the template has a placeholder, and reads only the body, the headers and the query, which a
    /// provider's webhook has on any route.
    pub fn reads_only_body_headers_or_query(&self) -> bool {
        let is_of_event =
            |slot: &KeyPlaceholder| matches!(slot.part, KeyPart::Body(_) | KeyPart::Header(_) | KeyPart::Query(_));
        self.placeholders().next().is_some() && self.placeholders().all(is_of_event)
    }

    pub fn uses_part(&self, part: &KeyPart) -> bool {
        self.placeholders().any(|slot| slot.part == *part)
    }

    /// Returns the names of the headers that the template reads.
    pub fn headers(&self) -> impl Iterator<Item = &str> {
        self.placeholders().filter_map(|slot| match &slot.part {
            KeyPart::Header(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Returns the placeholder, if the template consists of exactly one.
    pub(super) fn only_placeholder(&self) -> Option<&KeyPlaceholder> {
        match &self.segments[..] {
            [TemplateSegment::Placeholder(slot)] => Some(slot),
            _ => None,
        }
    }

    /// Returns the header's name, if the template consists of exactly one header placeholder.
    pub fn only_header(&self) -> Option<&str> {
        if let KeyPart::Header(name) = &self.only_placeholder()?.part { Some(name) } else { None }
    }

    /// Builds the key of a bucket. `value` gives the value of each placeholder.
    ///
    /// Unless a value is the whole key, its `%` and `:` are escaped as `%25` and `%3A`. So if placeholders are
    /// separated by `:`, different values never give the same key. A key that is too long is replaced by its hash.
    pub(super) fn render_key<'v, E>(
        &self,
        secret: &HashSecret,
        mut value: impl FnMut(&KeyPlaceholder) -> Result<Cow<'v, str>, E>,
    ) -> Result<String, E> {
        let mut key = match self.only_placeholder() {
            Some(slot) => value(slot)?.into_owned(),
            None => {
                let mut key = String::new();
                for segment in &self.segments {
                    match segment {
                        TemplateSegment::Text(text) => key.push_str(text),
                        TemplateSegment::Placeholder(slot) => {
                            key.push_str(&value(slot)?.replace('%', "%25").replace(':', "%3A"));
                        }
                    }
                }
                key
            }
        };
        if key.len() > KEY_BYTES_MAX {
            key = secret.hash(&key);
        }
        Ok(key)
    }
}

impl KeyPlaceholder {
    fn parse(text: &str) -> Result<KeyPlaceholder, TemplateError> {
        let mut words = text.split('|').map(str::trim);
        let part = words.next().unwrap_or_default();
        let part = KeyPart::parse(part).ok_or_else(|| TemplateError::UnknownPart(part.to_owned()))?;
        let mut filters = Vec::new();
        for word in words {
            match Filter::parse(word).filter(|filter| !filters.contains(filter)) {
                Some(filter) => filters.push(filter),
                None => return Err(TemplateError::Filter(word.to_owned())),
            }
        }
        if filters.iter().skip(1).any(|filter| *filter == Filter::Credential) {
            return Err(TemplateError::CredentialNotFirst);
        }
        if filters.contains(&Filter::Stem) && !matches!(part, KeyPart::Path(_)) {
            return Err(TemplateError::StemOutsidePath);
        }
        Ok(KeyPlaceholder { part, filters })
    }

    fn is_bearer(&self) -> bool {
        self.is_authorization() && self.filters.contains(&Filter::Credential)
    }

    pub(super) fn is_authorization(&self) -> bool {
        matches!(&self.part, KeyPart::Header(name) if name == "authorization")
    }

    /// Returns whether the name of the header, query parameter or cookie suggests that it carries a secret.
    pub(super) fn is_secret(&self) -> bool {
        const ENDINGS: &str = "apikey authorization cookie jwt password secret sessid session sessionid token";
        let (name, is_key_secret) = match &self.part {
            KeyPart::Header(name) | KeyPart::Query(name) | KeyPart::Cookie(name) => (name, true),
            // There, a key usually names an object or a project.
            KeyPart::Body(name) | KeyPart::Path(name) => (name, false),
            _ => return false,
        };
        let name = name.to_lowercase().replace(['-', '_'], "");
        ENDINGS.split(' ').any(|ending| name.ends_with(ending))
            || name.rsplit('.').next() == Some("sid")
            || (is_key_secret && name.ends_with("key") && !name.ends_with("idempotencykey"))
    }

    pub(super) fn is_hashed(&self) -> bool {
        self.filters.contains(&Filter::Hash)
    }

    /// Returns the forms that a value takes in frameworks that decode, trim or fold case more than the filters do.
    pub(super) fn normalized_variants(&self, value: &str) -> Vec<String> {
        let mut steps: Vec<String> = Vec::new();
        let mut step = |applies: bool, clean: fn(&str) -> String| {
            if applies {
                steps.push(clean(steps.last().map_or(value, String::as_str)));
            }
        };
        step(matches!(self.part, KeyPart::Cookie(_)), |it| percent_decode_str(it).decode_utf8_lossy().into_owned());
        step(self.filters.contains(&Filter::Trim), |it| it.trim_matches(is_trimmed_by_frameworks).to_owned());
        // In upper case, `ſ` becomes `S` and `ı` becomes `I`.
        step(self.filters.contains(&Filter::Lower) && !value.is_ascii(), str::to_uppercase);
        steps
    }

    /// Applies the filters to a value. Returns `None` if the result is empty.
    pub(super) fn apply_filters<'v>(&self, mut value: Cow<'v, str>, secret: &HashSecret) -> Option<Cow<'v, str>> {
        for filter in &self.filters {
            value = match filter {
                // The hash of an empty value would look like a real value.
                Filter::Hash if value.is_empty() => return None,
                // Hash the usual spelling, so that its key is the same with and without the `credential` filter.
                Filter::Hash if self.is_bearer() => Cow::Owned(secret.hash(format!("Bearer {value}"))),
                Filter::Credential => Cow::Owned(value.split_whitespace().take(2).last()?.to_owned()),
                Filter::Hash => Cow::Owned(secret.hash(value.as_bytes())),
                Filter::Lower => Cow::Owned(value.to_lowercase()),
                Filter::Nfkc => Cow::Owned(ComposingNormalizerBorrowed::new_nfkc().normalize(&value).into_owned()),
                Filter::Stem => match value.find('.') {
                    None | Some(0) => value,
                    Some(dot) => Cow::Owned(value[..dot].to_owned()),
                },
                Filter::Trim => Cow::Owned(value.trim().to_owned()),
            };
        }
        Some(value).filter(|value| !value.is_empty())
    }
}

/// Returns whether some framework trims this character. Python, PHP and Java trim control characters, JavaScript
/// U+FEFF, and Laravel the others.
fn is_trimmed_by_frameworks(char: char) -> bool {
    char.is_whitespace()
        || char.is_control()
        || matches!(
            u32::from(char),
            0xAD | 0x34F | 0x61C | 0x115F | 0x1160 | 0x17B4 | 0x17B5 | 0x180E | 0x200B..=0x200F
        )
        || matches!(u32::from(char), 0x2060..=0x206F | 0x2800 | 0x3164 | 0xFEFF | 0xFFA0 | 0x1D159 | 0x1D173..=0x1D17A | 0xE0020)
}

impl Filter {
    fn parse(word: &str) -> Option<Filter> {
        match word {
            "credential" => Some(Filter::Credential),
            "hash" => Some(Filter::Hash),
            "lower" => Some(Filter::Lower),
            "nfkc" => Some(Filter::Nfkc),
            "stem" => Some(Filter::Stem),
            "trim" => Some(Filter::Trim),
            _ => None,
        }
    }
}

impl KeyPart {
    fn parse(text: &str) -> Option<KeyPart> {
        let Some((kind, name)) = text.split_once('.') else {
            return match text {
                "account" => Some(KeyPart::Account),
                "client" => Some(KeyPart::Client),
                "method" => Some(KeyPart::Method),
                "route" => Some(KeyPart::Route),
                _ => None,
            };
        };
        if name.is_empty() || name.contains([' ', '"']) {
            return None;
        }
        let variant: fn(String) -> KeyPart = match kind {
            "path" => KeyPart::Path,
            // Header names are case-insensitive.
            "header" => return Some(KeyPart::Header(name.to_ascii_lowercase())),
            "query" => KeyPart::Query,
            "cookie" => KeyPart::Cookie,
            "body" => KeyPart::Body,
            "claim" => KeyPart::Claim,
            _ => return None,
        };
        Some(variant(name.to_owned()))
    }

    /// Returns whether a client can choose this part's value freely, and so get a new bucket for each value.
    pub(super) fn is_client_controlled(&self) -> bool {
        matches!(
            self,
            KeyPart::Path(_) | KeyPart::Header(_) | KeyPart::Query(_) | KeyPart::Cookie(_) | KeyPart::Body(_)
        )
    }
}

impl fmt::Display for KeyPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = match self {
            KeyPart::Account => return f.write_str("account"),
            KeyPart::Client => return f.write_str("client"),
            KeyPart::Method => return f.write_str("method"),
            KeyPart::Route => return f.write_str("route"),
            KeyPart::Path(name) => ("path", name),
            KeyPart::Header(name) => ("header", name),
            KeyPart::Query(name) => ("query", name),
            KeyPart::Cookie(name) => ("cookie", name),
            KeyPart::Body(name) => ("body", name),
            KeyPart::Claim(name) => ("claim", name),
        };
        write!(f, "{kind}.{name}")
    }
}

impl TryFrom<String> for KeyTemplate {
    type Error = TemplateError;

    fn try_from(text: String) -> Result<KeyTemplate, TemplateError> {
        KeyTemplate::parse(&text)
    }
}

impl From<KeyTemplate> for String {
    fn from(template: KeyTemplate) -> String {
        template.text
    }
}

impl fmt::Display for KeyTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    fn render_key(template: &str, value: &str) -> String {
        let template = KeyTemplate::parse(template).expect(template);
        let secret = HashSecret::new([7; 32]);
        let value = |slot: &KeyPlaceholder| {
            Ok::<_, Infallible>(slot.apply_filters(Cow::Borrowed(value), &secret).unwrap_or_default())
        };
        template.render_key(&secret, value).expect("infallible")
    }

    #[test]
    fn template_renders_keys_with_filters_and_escaping() {
        assert_eq!(render_key("everybody", ""), "everybody");
        assert_eq!(render_key("{account}", "a:b%"), "a:b%");
        assert_eq!(render_key("{ body.email | trim | lower }", " Ann@Example.com "), "ann@example.com");
        assert_eq!(render_key("{account}:{header.X-Y}", "a:b"), "a%3Ab:a%3Ab");
        assert_eq!(render_key("login {query.a.b}", "x"), "login x");
        assert_eq!(["ann", "ann.tar.gz", ".ann"].map(|id| render_key("{path.id|stem}", id)), ["ann", "ann", ".ann"]);
    }

    #[test]
    fn hash_depends_on_secret_and_value_and_replaces_overlong_keys() {
        let hash = render_key("{header.x|hash}", "a");
        assert!(hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()), "{hash}");
        assert_ne!(hash, render_key("{header.x|hash}", "b"));
        assert_ne!(hash, HashSecret::new([8; 32]).hash("a"));
        let long = "a".repeat(KEY_BYTES_MAX);
        assert_eq!(render_key("{header.x}", &long), long);
        assert_eq!(render_key("{header.x}", &format!("{long}a")).len(), 32);
    }

    #[test]
    fn credential_filter_gives_the_same_value_and_hash_for_any_spelling() {
        let before = render_key("{header.authorization|hash}", "Bearer sk-ann");
        for value in ["Bearer sk-ann", "bearer sk-ann", " Bearer \t sk-ann ", "Token sk-ann x", "sk-ann"] {
            assert_eq!(render_key("{header.authorization|credential}", value), "sk-ann");
            assert_eq!(render_key("{header.authorization|credential|hash}", value), before, "{value}");
        }
        assert_ne!(render_key("{header.authorization|credential|hash}", "Bearer sk-Ann"), before);
        assert_eq!(
            render_key("{header.x-key|credential|hash}", "Key sk-ann"),
            render_key("{header.x-key|hash}", "sk-ann")
        );
        assert!(KeyTemplate::parse("{header.authorization|hash|credential}").is_err());
    }

    #[test]
    fn malformed_templates_are_rejected() {
        for text in [
            "",
            "a\n",
            "{",
            "}",
            "{account",
            "account}",
            "{{account}}",
            "{}",
            "{user}",
            "{header}",
            "{header.}",
            "{account.x}",
            "{body.a b}",
            "{account|}",
            "{account|upper}",
            "{account|hash|hash}",
            "{query.id|stem}",
        ] {
            assert!(KeyTemplate::parse(text).is_err(), "{text}");
        }
        assert!(KeyTemplate::parse(&"a".repeat(TEMPLATE_BYTES_MAX + 1)).is_err());
    }

    #[test]
    fn request_parts_round_trip_through_parse_and_display() {
        for text in
            ["account", "client", "method", "route", "path.a", "header.b", "query.c", "cookie.d", "body.e", "claim.f"]
        {
            assert_eq!(KeyPart::parse(text).expect(text).to_string(), text);
        }
    }
}
