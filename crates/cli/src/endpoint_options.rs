//! The flags of `endpoint add` and `endpoint set` that adapt deliveries to a receiver: filter, template, OAuth, second
//! signature and throttle.

use std::{collections::BTreeMap, path::Path};

use clap::Args;
use serde::Serialize;
use serde_json::{
    Value, json,
    value::{RawValue, to_raw_value},
};

use crate::{error::CliError, input::read_document};

/// The environment variable with the OAuth client secret. Secrets aren't flags, because other users can see a command
/// line.
const OAUTH_SECRET: &str = "ONCEWARD_OAUTH_SECRET";
const SIGNATURE_SECRET: &str = "ONCEWARD_SIGNATURE_SECRET";

/// The fields of a JSON request body. The values stay raw text, so that numbers keep their exact digits.
pub type RawFields = BTreeMap<&'static str, Box<RawValue>>;

#[derive(Args)]
pub struct EndpointOptionFlags {
    /// Sends only messages whose payloads match, like '{"severity": {"$gte": 3}}'. Give JSON, or @FILE.
    #[arg(long, value_name = "JSON")]
    filter: Option<String>,
    /// Sends this instead of the payload, like '{"text": "Order {payload.id} is paid"}'. Give JSON, or @FILE.
    #[arg(long, value_name = "JSON", conflicts_with = "preset")]
    template: Option<String>,
    /// Sends a chat message instead of the payload.
    #[arg(long, value_parser = ["slack", "discord", "teams"])]
    preset: Option<String>,
    /// Gets an access token here. Give --oauth-client-id with it.
    #[arg(long, value_name = "URL", requires = "oauth_client_id")]
    oauth_token_url: Option<String>,
    /// The id of the OAuth client. Only with this flag, its secret is taken from ONCEWARD_OAUTH_SECRET.
    #[arg(long, value_name = "ID")]
    oauth_client_id: Option<String>,
    /// Where the client's id and secret are sent. Default: basic.
    #[arg(long, value_parser = ["basic", "body"])]
    oauth_client_auth: Option<String>,
    /// A scope of the token. Can be repeated. '' removes all.
    #[arg(long = "oauth-scope", value_name = "SCOPE")]
    oauth_scopes: Vec<String>,
    /// The audience of the token. '' removes it.
    #[arg(long, value_name = "AUDIENCE")]
    oauth_audience: Option<String>,
    /// The API that the token is for (RFC 8707). '' removes it.
    #[arg(long, value_name = "RESOURCE")]
    oauth_resource: Option<String>,
    /// Also signs as this provider does, like stripe, or by a scheme as JSON or @FILE. The secret is taken from
    /// ONCEWARD_SIGNATURE_SECRET.
    #[arg(long, value_name = "PROVIDER|JSON")]
    second_signature: Option<String>,
    /// Sends at most this many messages a second.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    throttle_rate: Option<u16>,
}

impl EndpointOptionFlags {
    /// Returns the request fields for the flags that were given. OAuth settings without a flag keep their values from
    /// `stored_oauth`.
    pub fn fields(&self, stored_oauth: Option<Value>) -> Result<RawFields, CliError> {
        let mut fields = RawFields::new();
        for (name, given) in [("filter", &self.filter), ("template", &self.template)] {
            if let Some(given) = given {
                fields.insert(
                    name,
                    read_inline_json_or_file(given)
                        .map_err(|failure| failure.with_location(format_args!("--{name}")))?,
                );
            }
        }
        fields.extend(self.preset.as_ref().map(|preset| ("preset", raw_json(preset))));
        fields.extend(self.throttle_rate.map(|rate| ("throttleRate", raw_json(rate))));
        if let Some(given) = &self.second_signature {
            let signature = second_signature(given).map_err(|failure| failure.with_location("--second-signature"))?;
            fields.insert("secondSignature", raw_json(signature));
        }
        let scopes = Vec::from_iter(self.oauth_scopes.iter().flat_map(|scopes| scopes.split_whitespace()));
        let text = |flag: &Option<String>| flag.as_ref().map(|text| json!(Some(text).filter(|it| !it.is_empty())));
        let given = [
            ("tokenUrl", text(&self.oauth_token_url)),
            ("clientId", text(&self.oauth_client_id)),
            ("clientAuth", text(&self.oauth_client_auth)),
            ("scopes", (!self.oauth_scopes.is_empty()).then(|| json!(scopes))),
            ("audience", text(&self.oauth_audience)),
            ("resource", text(&self.oauth_resource)),
        ];
        if given.iter().any(|(_, value)| value.is_some()) {
            let mut oauth = stored_oauth.unwrap_or_default();
            oauth["clientSecret"] = json!(self.oauth_client_id.as_ref().and(std::env::var(OAUTH_SECRET).ok()));
            for (name, value) in given.into_iter().filter_map(|(name, value)| Some((name, value?))) {
                oauth[name] = value;
            }
            fields.insert("oauth", raw_json(oauth));
        }
        Ok(fields)
    }
}

fn second_signature(given: &str) -> Result<RawFields, CliError> {
    let secret = std::env::var(SIGNATURE_SECRET).ok().filter(|secret| !secret.is_empty());
    let secret = secret.ok_or_else(|| CliError::new(format!("set {SIGNATURE_SECRET} to the receiver's secret")))?;
    let signed_by = if given.trim_start().starts_with(['{', '@']) {
        ("scheme", read_inline_json_or_file(given)?)
    } else {
        ("provider", raw_json(given))
    };
    Ok([signed_by, ("secret", raw_json(secret))].into())
}

pub fn raw_json(value: impl Serialize) -> Box<RawValue> {
    to_raw_value(&value).expect("it is JSON")
}

fn read_inline_json_or_file(given: &str) -> Result<Box<RawValue>, CliError> {
    match given.strip_prefix('@') {
        Some(path) => read_document(Path::new(path), |_| ()),
        None => serde_json::from_str(given).map_err(|error| CliError::new(format!("must be JSON or @FILE: {error}"))),
    }
}
