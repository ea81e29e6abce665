//! Parses and serializes a gate's `identify` field, which names the URL that maps API keys to accounts.

use onceward_core::gates::{
    IdentifySpec, KeyTemplate,
    bounds::{IDENTITY_MS_DEFAULT, OUTAGE_MS_DEFAULT},
};
use onceward_http::json::{Field, Object, object};
use serde::Serialize;
use url::Url;
use utoipa::ToSchema;

use super::body::{GateParser, MILLISECONDS};
use crate::upstreams::UpstreamClient;

const CREDENTIAL_DEFAULT: &str = "{header.authorization|credential}";
const UNKNOWN_RATE_DEFAULT: &str = "100/min";

#[derive(ToSchema)]
#[schema(as = GateIdentify)]
pub struct IdentifyBody {
    /// It gets a POST with `{"credential": "…"}`, and returns `{"account": "…", "plan": "…"}` or 401. The plan is
    /// optional. `gates.upstreams` in the settings must allow the server.
    #[schema(value_type = String)]
    url: Field<String>,
    /// Where a request has its API key. Default: `{header.authorization|credential}`.
    #[schema(value_type = String, required = false)]
    credential: Field<String>,
    /// How long a node caches a response, and so how long a revoked key still works. Default: 60000.
    #[schema(value_type = u64, required = false, minimum = 100, maximum = 3_600_000)]
    cache_ms: Field<u64>,
    /// How much longer a node uses a stale response while the URL gives no new one. Default: 3600000.
    #[schema(value_type = u64, required = false, minimum = 0, maximum = 86_400_000)]
    outage_ms: Field<u64>,
    /// How often one client may cause a call for a key that turns out to be unknown. Default: `100/min`.
    #[schema(value_type = String, required = false)]
    unknown_rate: Field<String>,
}

object!(IdentifyBody { url, credential, cache_ms, outage_ms, unknown_rate });

#[derive(Serialize, ToSchema)]
#[schema(as = GateIdentifyOut)]
pub struct IdentifyOut {
    url: String,
    credential: String,
    cache_ms: u64,
    outage_ms: u64,
    unknown_rate: String,
}

impl From<IdentifySpec> for IdentifyOut {
    fn from(IdentifySpec { url, credential, cache_ms, outage_ms, unknown_rate }: IdentifySpec) -> IdentifyOut {
        IdentifyOut { url, credential: credential.into(), cache_ms, outage_ms, unknown_rate: unknown_rate.to_string() }
    }
}

/// Returns the normalized URL, if this node's settings allow calling it.
fn allowed_url(upstreams: &UpstreamClient, text: &str) -> Result<String, String> {
    let is_plain = |url: &Url| url.username().is_empty() && url.password().is_none() && url.fragment().is_none();
    let url = Url::parse(text).ok().filter(is_plain);
    let url = url.ok_or("must be a URL without a user and a fragment, like \"http://127.0.0.1:8080/identify\"")?;
    upstreams
        .check_url(&url.origin().ascii_serialization())
        .map_err(|why| format!("must be on a server that is {why}"))?;
    Ok(url.into())
}

impl GateParser<'_> {
    pub(super) fn parse_identify(
        &mut self,
        upstreams: &UpstreamClient,
        body: Object<IdentifyBody>,
    ) -> Option<IdentifySpec> {
        let body = self.validator.object(body, "identify.");
        let url = self.required(body.url, "identify.url", "a URL");
        let url = url.and_then(|text| self.ok_or_record_error("identify.url", allowed_url(upstreams, &text)));
        let credential =
            self.optional(body.credential, "identify.credential", "a template like \"{header.x-api-key}\"");
        let credential = self.ok_or_record_error(
            "identify.credential",
            KeyTemplate::parse(credential.as_deref().unwrap_or(CREDENTIAL_DEFAULT)),
        );
        let cache_ms = self.optional(body.cache_ms, "identify.cache_ms", MILLISECONDS).unwrap_or(IDENTITY_MS_DEFAULT);
        let outage_ms = self.optional(body.outage_ms, "identify.outage_ms", MILLISECONDS).unwrap_or(OUTAGE_MS_DEFAULT);
        let rate = self.optional(body.unknown_rate, "identify.unknown_rate", "a rate like \"100/min\"");
        let rate =
            self.ok_or_record_error("identify.unknown_rate", rate.as_deref().unwrap_or(UNKNOWN_RATE_DEFAULT).parse());
        Some(IdentifySpec { url: url?, credential: credential?, cache_ms, outage_ms, unknown_rate: rate? })
    }
}
