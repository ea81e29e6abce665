//! A scheme describes how a provider signs webhooks with HMAC, or where it sends a secret token, and where an event's
//! id is. Presets and user-defined schemes have the same JSON form.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashSet},
    sync::LazyLock,
};

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use hyper::http::HeaderName;
use jiff::Timestamp;
use onceward_core::gates::{KeyTemplate, SignedBy};
use ring::hmac;
use serde::{
    Deserialize, Deserializer,
    de::{Error as _, IgnoredAny},
};

use super::token::TokenLocation;

/// How far a signed timestamp may be from the node's clock. Most providers' SDKs allow five minutes.
const TOLERANCE_S_DEFAULT: u64 = 300;
const TOLERANCE_S_MAX: u64 = 86_400;

/// The largest JSON of a user-defined scheme. It is small because it is parsed for each request.
const SCHEME_BYTES_MAX: usize = 2 << 10;

static PRESETS: LazyLock<BTreeMap<String, SigningScheme>> = LazyLock::new(|| {
    let mut presets: BTreeMap<String, SigningScheme> =
        serde_json::from_str(include_str!("presets.json")).expect("a test reads the presets");
    for (name, special) in SPECIAL_PROVIDERS {
        presets.get_mut(name).expect("it has a preset").special = Some(special);
    }
    presets
});
const SPECIAL_PROVIDERS: [(&str, SpecialProvider); 4] = [
    ("adyen", SpecialProvider::Adyen),
    ("mailgun", SpecialProvider::Mailgun),
    ("sendgrid", SpecialProvider::Sendgrid),
    ("zoom", SpecialProvider::Zoom),
];
/// What precedes the point in the DER form of a P-256 public key (RFC 5480).
const P256_PREFIX: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";
/// Pairs of a provider and the preset whose scheme it shares.
const ALIASES: [(&str, &str); 4] = [
    ("gitlab", "standard-webhooks"),
    ("onceward", "standard-webhooks"),
    ("svix", "standard-webhooks"),
    ("whatsapp", "meta"),
];
/// A scheme with a token may have only these fields.
const TOKEN_FIELDS: [&str; 6] = ["token", "event_id", "event_type", "subscriber", "attempt_member", "handshake"];
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// How a webhook provider authenticates its requests and identifies its events. Where a header has several names, the
/// first that is present in a request is used.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SigningScheme {
    /// The location of a secret token, which the provider sends instead of a signature.
    pub token: Option<TokenLocation>,
    #[serde(default, deserialize_with = "names")]
    pub signature_header: Vec<HeaderName>,
    /// The separator between the entries of the signature header, if that is a list.
    pub separator: Option<char>,
    #[serde(default)]
    pub signature_prefix: String,
    /// The prefix of the entry in the signature header that holds the timestamp.
    pub timestamp_prefix: Option<String>,
    #[serde(default, deserialize_with = "names")]
    pub timestamp_header: Vec<HeaderName>,
    timestamp_format: Option<TimeFormat>,
    pub(crate) tolerance_s: Option<u64>,
    /// The header with the event's id, which the signature covers.
    #[serde(default, deserialize_with = "names")]
    pub id_header: Vec<HeaderName>,
    #[serde(default = "only_body", deserialize_with = "signed")]
    pub signed: Vec<SignedPart>,
    /// The characters that are percent-decoded in the URL before it is signed.
    #[serde(default)]
    pub url_decoded: String,
    #[serde(default)]
    hash: HashAlgorithm,
    #[serde(default)]
    pub encoding: Encoding,
    #[serde(default)]
    key: KeyEncoding,
    /// Templates for the event's id. The first one that the request can fill is used.
    #[serde(default, deserialize_with = "templates")]
    pub event_id: Vec<KeyTemplate>,
    #[serde(default, deserialize_with = "templates")]
    pub event_type: Vec<KeyTemplate>,
    /// Templates whose values distinguish the subscriptions that receive the same event.
    #[serde(default, deserialize_with = "templates")]
    pub subscriber: Vec<KeyTemplate>,
    /// The name of a JSON field that counts the provider's attempts. Its value is left out when the body is hashed.
    pub attempt_member: Option<String>,
    pub handshake: Option<Handshake>,
    #[serde(skip)]
    pub special: Option<SpecialProvider>,
}

/// A provider that needs more than a user-defined scheme can say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpecialProvider {
    /// It signs a payment's fields within the body, or else the whole body in a header. It expects `[accepted]`.
    Adyen,
    /// It signs a time and a token within the body.
    Mailgun,
    /// It signs with ECDSA, so its signature can't be made anew.
    Sendgrid,
    /// It verifies a URL with a challenge, whose HMAC it expects.
    Zoom,
}

/// A decoded secret.
#[derive(Debug, Clone)]
pub enum SchemeKey {
    Hmac(hmac::Key),
    /// The point of a public key on the curve P-256.
    Ecdsa(Vec<u8>),
}

impl SchemeKey {
    /// Returns the HMAC of a text, or nothing for a public key.
    pub fn hmac(&self, text: &[u8]) -> Vec<u8> {
        match self {
            SchemeKey::Hmac(key) => hmac::sign(key, text).as_ref().to_vec(),
            SchemeKey::Ecdsa(_) => Vec::new(),
        }
    }

    /// Returns a key for another purpose, which is the HMAC of that purpose's label.
    pub fn derive(&self, label: &[u8]) -> SchemeKey {
        SchemeKey::Hmac(hmac::Key::new(hmac::HMAC_SHA256, &self.hmac(label)))
    }
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TimeFormat {
    #[default]
    Seconds,
    Milliseconds,
    /// RFC 3339.
    Date,
}

/// One part of the text that a scheme signs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignedPart {
    Text(String),
    Body,
    Timestamp,
    Id,
    /// The public URL with its query.
    Url,
    /// The names and values of a form's fields, sorted and concatenated as Twilio does.
    Form,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum HashAlgorithm {
    Sha1,
    #[default]
    Sha256,
    Sha512,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    #[default]
    Hex,
    Base64,
}

/// How the HMAC key is encoded in the secret.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum KeyEncoding {
    #[default]
    Text,
    Base64,
    Hex,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Handshake {
    /// A signed POST of the type `url_verification` gets its `challenge` as the response. Forms need the upstream's own
    /// response.
    Slack,
    /// A GET with the correct `hub.verify_token` gets its `hub.challenge` as the response.
    Meta,
}

impl SigningScheme {
    /// Looks up a preset, or parses and validates a user-defined scheme. The error completes "the provider …" or "the
    /// scheme …".
    pub fn resolve(signed_by: &SignedBy) -> Result<Cow<'static, SigningScheme>, String> {
        match signed_by {
            SignedBy::Provider(name) => {
                let name = ALIASES.iter().find(|(alias, _)| alias == name).map_or(name.as_str(), |(_, preset)| preset);
                PRESETS.get(name).map(Cow::Borrowed).ok_or_else(|| {
                    let names = PRESETS.keys().map(String::as_str).chain(ALIASES.map(|(alias, _)| alias));
                    format!("must be one of {}; describe any other as a scheme", names.collect::<Vec<_>>().join(", "))
                })
            }
            SignedBy::Scheme(json) if json.len() > SCHEME_BYTES_MAX => {
                Err(format!("must have at most {SCHEME_BYTES_MAX} bytes"))
            }
            SignedBy::Scheme(json) => {
                let scheme: SigningScheme =
                    serde_json::from_str(json).map_err(|why| format!("can't be read: {why}"))?;
                scheme.validate()?;
                let has_other =
                    |fields: BTreeMap<String, IgnoredAny>| fields.keys().any(|it| !TOKEN_FIELDS.contains(&&**it));
                if scheme.token.is_some() && serde_json::from_str(json).is_ok_and(has_other) {
                    return Err(format!("has a token, so it may only have {}", TOKEN_FIELDS.join(", ")));
                }
                Ok(Cow::Owned(scheme))
            }
        }
    }

    /// Rejects a scheme that would trust something unsigned, or that could never verify a request.
    fn validate(&self) -> Result<(), String> {
        let (has_entry, has_header) = (self.timestamp_prefix.is_some(), !self.timestamp_header.is_empty());
        let is_visible = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        let prefixes = || self.timestamp_prefix.iter().chain([&self.signature_prefix]);
        let headers = [&self.signature_header[..], &self.timestamp_header, &self.id_header].concat();
        let rules = [
            (
                self.token.is_some() || !self.signature_header.is_empty(),
                "must have a signature_header or a token".to_owned(),
            ),
            (
                self.timestamp_format.is_none() || self.signs(&SignedPart::Timestamp),
                "may have a timestamp_format only if it signs {timestamp}".to_owned(),
            ),
            (
                self.url_decoded
                    .chars()
                    .all(|it| it.is_ascii_punctuation() && it != '%' && self.signs(&SignedPart::Url)),
                "may have url_decoded only if it signs {url}, and only with punctuation other than %".to_owned(),
            ),
            (
                self.signs(&SignedPart::Body) || self.signs(&SignedPart::Form),
                "must have {body} or {form} in signed".to_owned(),
            ),
            (
                self.signs(&SignedPart::Url) || !self.signs(&SignedPart::Form),
                "must sign {url} if it signs {form}".to_owned(),
            ),
            (
                usize::from(has_entry) + usize::from(has_header) == usize::from(self.signs(&SignedPart::Timestamp)),
                "must have either timestamp_header or timestamp_prefix if it signs {timestamp}, and otherwise neither"
                    .to_owned(),
            ),
            (!has_entry || self.separator.is_some(), "must have a separator if it has a timestamp_prefix".to_owned()),
            (
                self.signs(&SignedPart::Id) != self.id_header.is_empty(),
                "must have an id_header if it signs {id}, and otherwise none".to_owned(),
            ),
            (
                self.id_header.is_empty() || self.event_id.is_empty(),
                "can't have both id_header and event_id".to_owned(),
            ),
            (
                self.tolerance_s.is_none_or(|it| (has_entry || has_header) && (1..=TOLERANCE_S_MAX).contains(&it)),
                format!("may have a tolerance_s only if it signs {{timestamp}}, and it must be 1 to {TOLERANCE_S_MAX}"),
            ),
            (
                prefixes().all(|it| is_visible(it)) && self.separator.is_none_or(|it| matches!(it, ' ' | ',' | ';')),
                "must have prefixes of visible ASCII characters, and a space, a comma or a semicolon as its separator"
                    .to_owned(),
            ),
            (
                self.separator.is_none_or(|separator| prefixes().all(|it| !it.contains(separator))),
                "can't have its separator in a prefix".to_owned(),
            ),
            (
                headers.iter().collect::<HashSet<_>>().len() == headers.len(),
                "must name different headers for the signature, the timestamp and the id".to_owned(),
            ),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, rule)| Err(rule))
    }

    pub fn signs(&self, part: &SignedPart) -> bool {
        self.signed.contains(part)
    }

    pub fn timestamp_format(&self) -> TimeFormat {
        self.timestamp_format.unwrap_or_default()
    }

    /// Returns how many seconds a signed timestamp may differ from this node's clock.
    pub fn tolerance_s(&self) -> u64 {
        self.tolerance_s.unwrap_or(TOLERANCE_S_DEFAULT)
    }

    /// Decodes a secret into a key. The error completes "the secret …".
    pub fn decode_key(&self, secret: &[u8]) -> Result<SchemeKey, &'static str> {
        if self.special == Some(SpecialProvider::Sendgrid) {
            let point = BASE64.decode(secret).ok().and_then(|der| Some(der.strip_prefix(P256_PREFIX)?.to_vec()));
            let key = point.filter(|point| point.len() == 65).map(SchemeKey::Ecdsa);
            return key.ok_or("must be SendGrid's verification key, which begins with MFkw");
        }
        self.token.iter().try_for_each(|token| token.validate_secret(secret))?;
        let key = match self.key {
            KeyEncoding::Text => secret.to_vec(),
            KeyEncoding::Base64 if secret.starts_with(b"whpk_") => {
                return Err(
                    "is a public key, with which the gate could not sign again; use a secret that begins with whsec_",
                );
            }
            KeyEncoding::Base64 => {
                let key = BASE64.decode(secret.strip_prefix(b"whsec_").unwrap_or(secret)).ok();
                key.filter(|key| !key.is_empty()).ok_or("must be base64, with or without whsec_ before it")?
            }
            KeyEncoding::Hex => hex::decode(secret).map_err(|_| "must be hexadecimal")?,
        };
        let algorithm = match self.hash {
            HashAlgorithm::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            HashAlgorithm::Sha256 => hmac::HMAC_SHA256,
            HashAlgorithm::Sha512 => hmac::HMAC_SHA512,
        };
        Ok(SchemeKey::Hmac(hmac::Key::new(algorithm, &key)))
    }
}

impl TimeFormat {
    /// Parses a timestamp into Unix seconds. The error names the expected format.
    pub fn parse(self, text: &str) -> Result<u64, &'static str> {
        match self {
            TimeFormat::Seconds => text.parse().map_err(|_| "whole number of seconds"),
            TimeFormat::Milliseconds => {
                text.parse().map(|ms: u64| ms / 1_000).map_err(|_| "whole number of milliseconds")
            }
            TimeFormat::Date => {
                let at_s = text.parse().ok().and_then(|at: Timestamp| at.as_second().try_into().ok());
                at_s.ok_or("date like 2026-03-15T08:00:00Z")
            }
        }
    }

    pub fn format(self, at_s: u64) -> String {
        match self {
            TimeFormat::Seconds => at_s.to_string(),
            TimeFormat::Milliseconds => format!("{at_s}000"),
            TimeFormat::Date => Timestamp::from_second(at_s.cast_signed()).unwrap_or_default().to_string(),
        }
    }
}

impl Encoding {
    pub fn encode(self, bytes: &[u8]) -> String {
        match self {
            Encoding::Hex => hex::encode(bytes),
            Encoding::Base64 => BASE64.encode(bytes),
        }
    }

    pub fn decode(self, text: &str) -> Option<Vec<u8>> {
        match self {
            Encoding::Hex => hex::decode(text).ok(),
            Encoding::Base64 => BASE64.decode(text).ok(),
        }
    }
}

fn one_or_more<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum Texts {
        One(String),
        More(Vec<String>),
    }
    let texts = match Texts::deserialize(deserializer)? {
        Texts::One(text) => vec![text],
        Texts::More(texts) => texts,
    };
    texts.iter().map(|text| read(text).map_err(D::Error::custom)).collect()
}

fn names<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<HeaderName>, D::Error> {
    one_or_more(deserializer, |name| name.parse().map_err(|_| format!("no header can have the name {name:?}")))
}

fn templates<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<KeyTemplate>, D::Error> {
    one_or_more(deserializer, |text| {
        let template = KeyTemplate::parse(text).ok().filter(KeyTemplate::reads_only_body_headers_or_query);
        template.ok_or_else(|| format!("{text:?} must be a template like {{body.id}}, {{header.x-id}} or {{query.id}}"))
    })
}

fn only_body() -> Vec<SignedPart> {
    vec![SignedPart::Body]
}

fn signed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SignedPart>, D::Error> {
    let text = String::deserialize(deserializer)?;
    let (mut parts, mut rest) = (Vec::new(), text.as_str());
    while let Some((before, from_brace)) = rest.split_once('{') {
        let (name, behind) = from_brace.split_once('}').unwrap_or_default();
        let part = match name {
            "body" => SignedPart::Body,
            "timestamp" => SignedPart::Timestamp,
            "id" => SignedPart::Id,
            "url" => SignedPart::Url,
            "form" => SignedPart::Form,
            _ => return Err(D::Error::custom("signed may have {body}, {timestamp}, {id}, {url} and {form}")),
        };
        if parts.contains(&part) {
            return Err(D::Error::custom(format!("signed has {{{name}}} twice")));
        }
        parts.extend([SignedPart::Text(before.to_owned()), part]);
        rest = behind;
    }
    parts.push(SignedPart::Text(rest.to_owned()));
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn presets_pass_scheme_validation() {
        let mut with_headers = PRESETS.values().filter(|scheme| scheme.special != Some(SpecialProvider::Mailgun));
        assert!(with_headers.all(|scheme| scheme.validate().is_ok()));
        assert!(
            ALIASES.iter().all(|(alias, _)| SigningScheme::resolve(&SignedBy::Provider((*alias).to_owned())).is_ok())
        );
    }

    #[test]
    fn scheme_that_would_trust_unsigned_data_is_rejected() {
        for (mut scheme, words) in [
            (json!({ "signed": "v0:" }), "{body} or {form}"),
            (json!({ "signed": "{form}" }), "must sign {url}"),
            (json!({ "signed": "{body" }), "signed may have"),
            (json!({ "timestamp_header": "x-time" }), "otherwise neither"),
            (json!({ "signed": "{timestamp}{body}" }), "either timestamp_header"),
            (json!({ "id_header": "x-id" }), "otherwise none"),
            (json!({ "tolerance_s": 5 }), "only if it signs"),
            (json!({ "event_id": "id" }), "like {body.id}"),
            (json!({ "signature_prefix": "a\n" }), "visible ASCII"),
            (json!({ "timestamp_format": "date" }), "timestamp_format only if"),
            (json!({ "url_decoded": ":" }), "url_decoded only if"),
            (json!({ "token": "basic" }), "has a token, so it may only have"),
            (json!({ "token": { "query": "a&b" } }), "letters, digits"),
            (json!({ "hash": "md5" }), "`sha512`"),
            (json!({ "colour": "red" }), "`signature_header`"),
        ] {
            scheme["signature_header"] = "X-Signature".into();
            let refusal = SigningScheme::resolve(&SignedBy::Scheme(scheme.to_string())).unwrap_err();
            assert!(refusal.contains(words), "{scheme}: {refusal}");
        }
    }
}
