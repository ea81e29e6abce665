//! `[gates]`: the listener for gates, and the upstreams that they may call.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    path::PathBuf,
};

use onceward_core::{gates::bounds::CALL_MS_MAX, idempotency::bounds::BODY_BYTES_MAX};
use toml::Value;
use url::{Host, Url};

use crate::{
    TlsSettings,
    schema::{InvalidSetting, List, Notation, Setting, SettingDeclaration, describe_value, section},
};

section! {
    GateSettings {
        /// Requests to the APIs come in here. Without it, this node has no gates, but answers proxies that ask.
        listen: Option<SocketAddr> = None;
        /// The APIs that gates may call.
        upstreams: List<AllowedUpstream> = List(Vec::new());
        /// A PEM file with CAs that upstreams and servers of JWK Sets may have, besides the public and the system's
        /// ones.
        ca: Option<PathBuf> = None;
        /// The certificates. The name that a client asks for decides which one it gets.
        tls: Vec<TlsSettings> = Vec::new();
        /// How many requests with an idempotency key are worked on at once. A further one gets 503. As many calls with
        /// slots or estimates go on after their clients have left, and a further one is cut off.
        max_open_calls: u32 = 1_024, in 1..=65_536;
        /// How many bytes of the responses to such requests may be in memory at once, also after their calls.
        max_buffered_bytes: Option<u64> = None;
        /// The largest body of a request with an idempotency key, or with a limit by a part of its body. It is in
        /// memory until the API has answered.
        max_body_bytes: u32 = 1 << 20, in 1_024..=1 << 22;
        /// How long a stopping node waits for APIs to answer requests with keys or leases.
        stop_timeout_ms: u32 = 30_000, in 0..=CALL_MS_MAX as u32;
    }
}

/// The valid range of `gates.max_buffered_bytes`. The minimum is what one call reserves: the size of the largest
/// storable response.
pub(crate) const BUFFERED_BYTES: RangeInclusive<u64> = BODY_BYTES_MAX as u64..=1 << 40;

impl GateSettings {
    /// Returns `max_buffered_bytes`. The default is large enough that one account's half of it admits `max_open_calls`
    /// calls.
    pub fn buffered_bytes(&self) -> u64 {
        self.max_buffered_bytes.unwrap_or(2 * u64::from(self.max_open_calls) * BUFFERED_BYTES.start())
    }
}

/// An entry of the allow list of upstreams: `http://127.0.0.1:8080`, or `http://127.0.0.1:*` for all ports of a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowedUpstream {
    /// The scheme and host, without a port.
    url: Url,
    /// The allowed port, or `None` for all ports.
    port: Option<u16>,
}

impl AllowedUpstream {
    fn parse(text: &str) -> Option<AllowedUpstream> {
        let every_port = text.strip_suffix(":*");
        let mut url = parse_origin(every_port.unwrap_or(text))?;
        let port = url.port_or_known_default().filter(|_| every_port.is_none());
        url.set_port(None).ok()?;
        Some(AllowedUpstream { url, port })
    }

    /// Whether a gate may call this URL.
    pub fn allows(&self, url: &Url) -> bool {
        (url.scheme(), url.host()) == (self.url.scheme(), self.url.host())
            && self.port.is_none_or(|port| url.port_or_known_default() == Some(port))
    }

    pub fn port(&self) -> Option<u16> {
        self.port
    }

    /// Returns the host's IP address, unless the host is a domain name.
    pub fn address(&self) -> Option<IpAddr> {
        match self.url.host()? {
            Host::Ipv4(address) => Some(address.into()),
            Host::Ipv6(address) => Some(address.into()),
            Host::Domain(_) => None,
        }
    }
}

impl fmt::Display for AllowedUpstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = self.url.origin().ascii_serialization();
        match self.port {
            Some(port) => write!(f, "{server}:{port}"),
            None => write!(f, "{server}:*"),
        }
    }
}

/// Parses an HTTP or HTTPS URL that is only an origin, without credentials, path, query or fragment.
pub fn parse_origin(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    let is_origin = matches!(url.scheme(), "http" | "https")
        && url.path() == "/"
        && url.query().is_none()
        && url.fragment().is_none()
        && url.username().is_empty()
        && url.password().is_none()
        && url.port() != Some(0);
    is_origin.then_some(url)
}

/// Returns whether the address is link-local. Gates must not call those, because cloud providers serve credentials
/// there.
pub fn is_link_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

impl Setting for AllowedUpstream {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        let upstream = value.as_str().and_then(AllowedUpstream::parse);
        if upstream.is_none() {
            errors.push(InvalidSetting(format!(
                "{path} must be the URL of a server without a path, like \"http://127.0.0.1:8080\", or \
                 \"http://127.0.0.1:*\" for all its ports, not {}",
                describe_value(&value)
            )));
        }
        upstream
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(self.to_string()))
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        declared.push(SettingDeclaration { name: path.to_owned(), notation: Notation::Toml });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_upstream_matches_only_its_own_scheme_host_and_port() {
        for (upstream, url, expected) in [
            ("http://127.0.0.1:8080", "http://127.0.0.1:8080", true),
            ("http://127.0.0.1:8080", "http://127.0.0.1:8081", false),
            ("http://127.0.0.1:8080", "https://127.0.0.1:8080", false),
            ("http://127.0.0.1:*", "http://127.0.0.1:8081", true),
            ("http://127.0.0.1:*", "http://127.0.0.2:8081", false),
            ("https://Api.example", "https://api.example:443", true),
            ("https://api.example:*", "https://api.example", true),
            ("http://[::1]:80", "http://[::1]", true),
        ] {
            let allows = AllowedUpstream::parse(upstream).expect(upstream).allows(&parse_origin(url).expect(url));
            assert_eq!(allows, expected, "{upstream} {url}");
        }
        for wrong in ["", "127.0.0.1:8080", "ftp://a", "http://a/b", "http://a?b", "http://u@a", "http://a:0"] {
            assert_eq!(AllowedUpstream::parse(wrong), None, "{wrong}");
        }
    }
}
