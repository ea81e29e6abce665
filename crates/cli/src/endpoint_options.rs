//! The flags of `endpoint add` and `endpoint set` for a filter, a body of the receiver's choice, and OAuth 2.

use std::{collections::BTreeMap, path::Path};

use clap::Args;
use serde::Serialize;
use serde_json::{
    json,
    value::{RawValue, to_raw_value},
};

use crate::{failure::Failure, input::document};

/// Other users can see a command line, so the secret comes from the environment.
const SECRET_VARIABLE: &str = "ONCEWARD_OAUTH_SECRET";

/// The members of a request's body. They stay text, so that numbers keep their digits.
pub type Fields = BTreeMap<&'static str, Box<RawValue>>;

#[derive(Args)]
pub struct OptionFlags {
    /// Sends only messages whose payloads match, like '{"severity": {"$gte": 3}}'. Give JSON, or @FILE.
    #[arg(long, value_name = "JSON")]
    filter: Option<String>,
    /// Sends this instead of the payload, like '{"text": "Order {payload.id} is paid"}'. Give JSON, or @FILE.
    #[arg(long, value_name = "JSON", conflicts_with = "preset")]
    template: Option<String>,
    /// Sends a chat message instead of the payload.
    #[arg(long, value_parser = ["slack", "discord", "teams"])]
    preset: Option<String>,
    /// Gets an access token here, with the client's secret from ONCEWARD_OAUTH_SECRET.
    #[arg(long, value_name = "URL", requires = "oauth_client_id")]
    oauth_token_url: Option<String>,
    /// The id of the OAuth client.
    #[arg(long, value_name = "ID", requires = "oauth_token_url")]
    oauth_client_id: Option<String>,
    /// Where the client's id and secret are sent. Default: basic.
    #[arg(long, value_parser = ["basic", "body"], requires = "oauth_token_url")]
    oauth_client_auth: Option<String>,
    /// A scope of the token. Can be repeated.
    #[arg(long = "oauth-scope", value_name = "SCOPE", requires = "oauth_token_url")]
    oauth_scopes: Vec<String>,
    /// The audience of the token.
    #[arg(long, value_name = "AUDIENCE", requires = "oauth_token_url")]
    oauth_audience: Option<String>,
}

impl OptionFlags {
    /// Returns the options that are given.
    pub fn fields(&self) -> Result<Fields, Failure> {
        let mut fields = Fields::new();
        for (name, given) in [("filter", &self.filter), ("template", &self.template)] {
            if let Some(given) = given {
                fields.insert(name, json_or_file(given).map_err(|failure| failure.at(format_args!("--{name}")))?);
            }
        }
        fields.extend(self.preset.as_ref().map(|preset| ("preset", raw(preset))));
        if let Some(token_url) = &self.oauth_token_url {
            let oauth = json!({
                "tokenUrl": token_url,
                "clientId": self.oauth_client_id,
                "clientSecret": std::env::var(SECRET_VARIABLE).ok(),
                "clientAuth": self.oauth_client_auth,
                "scopes": Vec::from_iter(self.oauth_scopes.iter().flat_map(|scopes| scopes.split_whitespace())),
                "audience": self.oauth_audience,
            });
            fields.insert("oauth", raw(oauth));
        }
        Ok(fields)
    }
}

pub fn raw(value: impl Serialize) -> Box<RawValue> {
    to_raw_value(&value).expect("it is JSON")
}

fn json_or_file(given: &str) -> Result<Box<RawValue>, Failure> {
    match given.strip_prefix('@') {
        Some(path) => document(Path::new(path), |_| ()),
        None => serde_json::from_str(given).map_err(|error| Failure::new(format!("must be JSON or @FILE: {error}"))),
    }
}
