//! Parses and serializes a route's `receive` field, which configures incoming webhooks.
//!
//! A response shows a mask in place of each secret. A write that contains such a mask keeps the stored secret.

use onceward_core::{
    gates::{
        GateSpec, HashSecret, KeyTemplate, PathPattern, ReceiveSpec, SecretSuccession, SignedBy,
        bounds::{CONCURRENCY_MAX, SECRETS_MAX},
    },
    webhooks::{InboxName, SealedSecret, SecretPurpose},
};
use onceward_dispatch::Vault;
use onceward_http::json::{BoundedList, Field, Object, RawObject, object};
use onceward_schemes::{
    scheme::{Handshake, SignedPart, SigningScheme},
    token::TokenLocation,
};
use ring::digest;
use serde::Serialize;
use url::Url;
use utoipa::ToSchema;

use super::{
    body::GateParser,
    successors::{SuccessorBody, SuccessorOut},
};
use crate::{
    bounds::SECRET_BYTES_MAX,
    receiving::{inboxes::default_inbox_name, signer::decrypt_secret},
    request::headers::passes_unchanged,
};

const MASK: &str = "****";
const RATE_MAX: u64 = 1_000_000;

#[derive(ToSchema)]
#[schema(as = GateReceive)]
pub struct ReceiveBody {
    /// `stripe`, `github`, `shopify`, `slack`, `paddle`, `twilio`, `meta`, `whatsapp`, `standard-webhooks`, `svix`,
    /// `gitlab`, `onceward`, `hubspot`, `zendesk`, `zoom`, `adyen`, `mailgun`, `sendgrid`, `telegram`, `postmark` or
    /// `gitlab-token`. Required, unless there is `scheme`.
    #[schema(value_type = String, required = false)]
    provider: Field<String>,
    /// How any other provider signs with HMAC, or where it sends its secret token.
    #[schema(value_type = Object, required = false)]
    scheme: Field<RawObject>,
    /// The secrets that the provider signs with, or its secret tokens. A mask from a `GET` keeps its secret.
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 8)]
    secrets: Field<BoundedList<String, SECRETS_MAX>>,
    /// Secrets that are being rotated. A successor signs the events that its secret has verified, and the two are one
    /// subscriber. The route remembers that when you remove the secret and its entry here.
    #[schema(value_type = Vec<SuccessorBody>, required = false, max_items = 8)]
    successors: Field<BoundedList<Object<SuccessorBody>, SECRETS_MAX>>,
    /// The name of the inbox that keeps the events and their ids. Default: the one that the route has, even if its
    /// path changes. A new route gets `hooks-stripe` for the path `/hooks/stripe`.
    #[schema(value_type = String, required = false)]
    inbox: Field<String>,
    /// Required for Meta: the token that you give Meta for its handshake.
    #[schema(value_type = String, required = false)]
    verify_token: Field<String>,
    /// Required for Twilio and HubSpot: what precedes the route's path in the URL that they call, like
    /// `https://api.example.com`.
    #[schema(value_type = String, required = false)]
    public_url: Field<String>,
    /// The maximum events per second to the upstream. Default: no limit.
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 1_000_000)]
    rate_limit: Field<u64>,
    /// The maximum concurrent deliveries to the upstream. Default: 32.
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 32)]
    concurrency: Field<u64>,
    /// A subscriber's events with the same key are forwarded one after the other. It is a template like
    /// `{body.data.object.customer}`. An event that lacks a part of it waits for no other.
    #[schema(value_type = String, required = false)]
    ordering_key: Field<String>,
}

object!(ReceiveBody {
    provider,
    scheme,
    secrets,
    successors,
    inbox,
    verify_token,
    public_url,
    rate_limit,
    concurrency,
    ordering_key
});

#[derive(Serialize, ToSchema)]
#[schema(as = GateReceiveOut)]
pub struct ReceiveOut {
    #[serde(skip_serializing_if = "Option::is_none")]
    provider: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Object, required = false)]
    scheme: Option<serde_json::Value>,
    /// A mask for each secret, like `****3fa9c2d1`. It reveals nothing of the secret.
    secrets: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    successors: Vec<SuccessorOut>,
    inbox: String,
    /// A mask.
    #[serde(skip_serializing_if = "Option::is_none")]
    verify_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    public_url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rate_limit: Option<u32>,
    concurrency: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    ordering_key: Option<String>,
}

/// The context that a gate write needs to encrypt new secrets and to resolve masks of stored ones.
#[derive(Clone, Copy)]
pub struct SecretContext<'s> {
    pub vault: &'s Vault,
    /// The gate as currently stored, whose secrets the write may refer to by their masks.
    pub stored: Option<&'s GateSpec>,
    pub masks: SecretMasker<'s>,
}

/// Computes the masks that responses show in place of secrets. They are keyed with the cluster's hash secret, so that a
/// weak secret can't be guessed from its mask.
#[derive(Clone, Copy)]
pub struct SecretMasker<'m>(pub Option<&'m HashSecret>);

impl SecretMasker<'_> {
    fn mask(self, secret: &SealedSecret) -> String {
        let (SealedSecret::Clear(bytes) | SealedSecret::Encrypted { text: bytes, .. }) = secret;
        let hash = self.0.map(|key| key.hash(digest::digest(&digest::SHA256, bytes))).unwrap_or_default();
        format!("{MASK}{hash:.8}")
    }
}

impl ReceiveOut {
    pub fn new(spec: ReceiveSpec, masks: SecretMasker<'_>) -> ReceiveOut {
        let (provider, scheme) = match spec.signed_by {
            SignedBy::Provider(name) => (Some(name), None),
            SignedBy::Scheme(json) => (None, serde_json::from_str(&json).ok()),
        };
        let secrets: Vec<String> = spec.secrets.iter().map(|secret| masks.mask(secret)).collect();
        let masked = |(secret, successor): &(usize, usize)| {
            Some(SuccessorOut { secret: secrets.get(*secret)?.clone(), successor: secrets.get(*successor)?.clone() })
        };
        ReceiveOut {
            provider,
            scheme,
            successors: spec.succession.named.iter().filter_map(masked).collect(),
            secrets,
            inbox: spec.inbox.to_string(),
            verify_token: spec.verify_token.map(|token| masks.mask(&token)),
            public_url: spec.public_url,
            rate_limit: spec.rate_limit,
            concurrency: spec.concurrency,
            ordering_key: spec.ordering_key.map(String::from),
        }
    }
}

/// Returns whether the gate uses this secret as a plain token, which it already sends to its upstream.
fn is_used_as_token(gate: Option<&GateSpec>, secret: &SealedSecret) -> bool {
    let mut routes =
        gate.into_iter().flat_map(GateSpec::receiving_routes).filter(|(_, spec)| spec.secrets.contains(secret));
    routes.any(|(_, spec)| SigningScheme::resolve(&spec.signed_by).is_ok_and(|scheme| scheme.token.is_some()))
}

impl GateParser<'_> {
    pub(super) fn parse_receive(
        &mut self,
        at: &str,
        body: Object<ReceiveBody>,
        pattern: Option<&PathPattern>,
    ) -> Option<ReceiveSpec> {
        let body = self.validator.object(body, format_args!("{at}."));
        let path = |name: &str| format!("{at}.{name}");
        let provider = self.optional(body.provider, &path("provider"), "a name like \"stripe\"");
        let (field, signed_by) = match (provider, self.optional(body.scheme, &path("scheme"), "an object")) {
            (Some(name), None) => ("provider", SignedBy::provider(&name)),
            // Normalize the JSON to the key order of a `GET` response, so that writing that response back changes
            // nothing.
            (None, Some(json)) => {
                let json =
                    self.ok_or_record_error(&path("scheme"), serde_json::from_str::<serde_json::Value>(json.text()))?;
                ("scheme", SignedBy::Scheme(json.to_string()))
            }
            _ => {
                self.validator.reject(at, "must have provider or scheme, and not both");
                return None;
            }
        };
        let scheme = self.ok_or_record_error(&path(field), SigningScheme::resolve(&signed_by))?;
        if matches!(&scheme.token, Some(TokenLocation::Header(name)) if !passes_unchanged(name)) {
            self.validator.reject(path(field), "can't have its token in a header that the gate removes or changes");
        }
        let secrets = self.string_list(body.secrets, &path("secrets"), "a list of 1 to 8 secrets");
        let secrets = secrets.iter().enumerate();
        let secrets = secrets
            .filter_map(|(number, text)| self.parse_secret(&format!("{at}.secrets[{number}]"), text, Some(&scheme)));
        let secrets = secrets.collect();
        let is_of_meta = scheme.handshake == Some(Handshake::Meta);
        let verify_token =
            self.required_if(is_of_meta, body.verify_token, &path("verify_token"), "the token for Meta's handshake");
        let verify_token = verify_token.and_then(|text| self.parse_secret(&path("verify_token"), &text, None));
        let what = "the start of the URL that the provider signs, like \"https://api.example.com\"";
        let public_url = self.required_if(scheme.signs(&SignedPart::Url), body.public_url, &path("public_url"), what);
        let public_url =
            public_url.and_then(|text| self.ok_or_record_error(&path("public_url"), public_url_prefix(&text, pattern)));
        let mut number = |field: Field<u64>, name: &str, max: u64| match field {
            Field::Absent | Field::Null => None,
            given => self.validator.number(given, || path(name), 1..=max, &format!("a whole number from 1 to {max}")),
        };
        let rate_limit = number(body.rate_limit, "rate_limit", RATE_MAX).map(|rate| rate as u32);
        let concurrency =
            number(body.concurrency, "concurrency", CONCURRENCY_MAX.into()).map_or(CONCURRENCY_MAX, |it| it as u32);
        let ordering_key =
            self.optional(body.ordering_key, &path("ordering_key"), "a template like \"{body.customer}\"");
        let ordering_key =
            ordering_key.and_then(|text| self.ok_or_record_error(&path("ordering_key"), KeyTemplate::parse(&text)));
        let inbox = self.optional(body.inbox, &path("inbox"), "a name like \"stripe\"");
        self.paths_without_inbox.extend(pattern.filter(|_| inbox.is_none()).cloned());
        let inbox = inbox.or_else(|| pattern.map(PathPattern::as_str).map(default_inbox_name))?;
        let inbox = self.ok_or_record_error(&path("inbox"), InboxName::parse(&inbox))?;
        let mut spec = ReceiveSpec {
            inbox,
            signed_by,
            secrets,
            verify_token,
            public_url,
            rate_limit,
            concurrency,
            ordering_key,
            succession: SecretSuccession::default(),
        };
        self.parse_successors(&path("successors"), body.successors, &mut spec);
        Some(spec)
    }

    /// Reads a field that is required if the provider needs it, and forbidden otherwise.
    fn required_if(&mut self, is_needed: bool, field: Field<String>, at: &str, what: &str) -> Option<String> {
        if is_needed {
            return self.required(field, at, what);
        }
        if self.optional(field, at, what).is_some() {
            self.validator.reject(at, format!("is {what}, which this provider doesn't need; leave it out"));
        }
        None
    }

    /// Encrypts a new secret, or looks up the stored one for a mask. Error messages never contain the secret.
    pub(super) fn parse_secret(
        &mut self,
        at: &str,
        text: &str,
        scheme: Option<&SigningScheme>,
    ) -> Option<SealedSecret> {
        // A client may send a file's text undecoded. Its byte order mark and line end would make every signature fail.
        let text = text.trim_start_matches('\u{feff}').trim();
        let SecretContext { vault, stored, masks } = self.secrets;
        let secret = if text.starts_with(MASK) {
            let found = stored.into_iter().flat_map(GateSpec::secrets).find(|secret| masks.mask(secret) == text);
            match found {
                None => Err("is the mask of no secret that this gate has; write the secret itself".to_owned()),
                Some(secret)
                    if scheme.is_some_and(|scheme| scheme.token.is_some()) && !is_used_as_token(stored, secret) =>
                {
                    Err("would reach the upstream in clear text, which it doesn't today; write the secret itself"
                        .to_owned())
                }
                Some(secret) => Ok(secret.clone()),
            }
        } else if text.is_empty() || text.len() > SECRET_BYTES_MAX || text.contains(char::is_control) {
            Err(format!("must be 1 to {SECRET_BYTES_MAX} bytes long, without control characters"))
        } else {
            Ok(vault.seal(SecretPurpose::Receiving, text.as_bytes()))
        };
        let secret = self.ok_or_record_error(at, secret)?;
        let clear = self.ok_or_record_error(
            at,
            decrypt_secret(vault, &secret).map_err(|why| format!("can't be kept, because {why}")),
        )?;
        self.ok_or_record_error(at, scheme.map(|scheme| scheme.decode_key(&clear)).transpose()).map(|_| secret)
    }
}

/// Validates `public_url`, and returns the prefix that precedes a request's path. It is not normalized, because the
/// provider signs the URL as written.
fn public_url_prefix(text: &str, pattern: Option<&PathPattern>) -> Result<String, &'static str> {
    let text = text.trim().trim_end_matches('/');
    let is_allowed = |url: Url| matches!(url.scheme(), "http" | "https") && url.password().is_none();
    if !Url::parse(text).is_ok_and(is_allowed) || text.contains(['?', '#']) {
        return Err("must be a URL like https://api.example.com, without a password or a query");
    }
    // Users often paste the whole URL that they gave the provider, so strip the route's path.
    Ok(pattern.and_then(|path| text.strip_suffix(path.as_str().trim_end_matches('/'))).unwrap_or(text).to_owned())
}
