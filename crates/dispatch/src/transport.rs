//! The network settings for reaching receivers: trusted certificates, a client certificate and a proxy.

use std::{error::Error, fmt, net::IpAddr, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use hyper::{Uri, header::HeaderValue};
use hyper_util::{
    client::legacy::connect::proxy::{SocksV5, Tunnel},
    rt::TokioIo,
};
use onceward_tls::TrustRoots;
use percent_encoding::percent_decode_str;
use tokio::net::TcpStream;
use tokio_rustls::rustls::{self, ClientConfig, client::ResolvesClientCert, pki_types::CertificateDer};
use tower::{Service, service_fn};
use url::{Host, Position, Url};

use crate::{failure::AttemptFailure, guard::Cidr};

#[derive(Debug, Clone, Default)]
pub struct TransportConfig {
    /// Certificates that are trusted in addition to the usual CAs.
    pub extra_cas: Vec<CertificateDer<'static>>,
    /// The client certificate for receivers that require mutual TLS.
    pub client: Option<Arc<dyn ResolvesClientCert>>,
    pub proxy: Option<OutboundProxy>,
    pub no_proxy: Vec<NoProxyRule>,
    /// Whether receivers may choose HTTP/2. It needs TLS.
    pub http2: bool,
    /// A limit on idle connections, which applies if it is lower than the default.
    pub idle_max: Option<usize>,
}

pub(crate) const HTTP2: &[u8] = b"h2";

impl TransportConfig {
    pub(crate) fn tls_config(&self) -> Result<ClientConfig, rustls::Error> {
        let mut config = TrustRoots::WithDefaults.client_config(&self.extra_cas)?;
        if let Some(client) = &self.client {
            config.client_auth_cert_resolver = client.clone();
        }
        if self.http2 {
            config.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
        }
        Ok(config)
    }
}

/// One `no_proxy` entry: hosts that deliveries reach without the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoProxyRule {
    /// A domain and all of its subdomains.
    Domain(String),
    /// An address range. It matches only URLs whose host is an IP address.
    Range(Cidr),
}

impl NoProxyRule {
    /// Reads a name like `example.com`, an address or a range. As in curl, `.example.com` means the same name.
    pub fn parse(text: &str) -> Option<NoProxyRule> {
        let text = text.trim();
        if let Ok(range) = text.parse().or_else(|_| text.trim_matches(['[', ']']).parse::<IpAddr>().map(Cidr::from)) {
            return Some(NoProxyRule::Range(range));
        }
        let Ok(Host::Domain(name)) = Host::parse(text.trim_matches('.')) else { return None };
        let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        is_name.then_some(NoProxyRule::Domain(name))
    }

    pub(crate) fn matches(&self, host: &Host<&str>) -> bool {
        match (self, host) {
            (NoProxyRule::Domain(own), Host::Domain(name)) => {
                let before = name.trim_end_matches('.').strip_suffix(own);
                before.is_some_and(|before| before.is_empty() || before.ends_with('.'))
            }
            (NoProxyRule::Range(range), Host::Ipv4(address)) => range.contains(&IpAddr::V4(*address)),
            (NoProxyRule::Range(range), Host::Ipv6(address)) => range.contains(&IpAddr::V6(*address)),
            _ => false,
        }
    }
}

impl fmt::Display for NoProxyRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoProxyRule::Domain(name) => name.fmt(f),
            NoProxyRule::Range(range) => range.fmt(f),
        }
    }
}

/// An outbound proxy for deliveries: HTTP with CONNECT, or SOCKS5. The proxy resolves the receivers' names, so it must
/// block private addresses itself.
#[derive(Clone)]
pub struct OutboundProxy(Url);

impl OutboundProxy {
    /// Parses a URL like `http://user:password@proxy.example:3128` or `socks5://proxy.example:1080`. Returns `None` for
    /// anything else.
    pub fn parse(text: &str) -> Option<OutboundProxy> {
        let url = Url::parse(text).ok()?;
        let is_proxy = matches!(url.scheme(), "http" | "socks5") && url.has_host() && matches!(url.path(), "" | "/");
        (is_proxy && url.query().is_none()).then_some(OutboundProxy(url))
    }

    /// Opens a tunnel through the proxy to `receiver`, which is `host:port`.
    pub(crate) async fn connect(&self, receiver: &str) -> Result<TcpStream, AttemptFailure> {
        let to: Uri = format!("https://{receiver}").parse().map_err(|_| AttemptFailure::Url)?;
        self.tunnel(to).await.map_err(|_| AttemptFailure::Proxy)
    }

    /// Returns a connection that leads to the host and port of `to`.
    pub async fn tunnel(&self, to: Uri) -> Result<TcpStream, Box<dyn Error + Send + Sync>> {
        let OutboundProxy(url) = self;
        let is_socks = url.scheme() == "socks5";
        let port = url.port().unwrap_or(if is_socks { 1_080 } else { 80 });
        let address = format!("{}:{port}", url.host_str().unwrap_or_default());
        let at: Uri = format!("http://{address}").parse()?;
        let dial = service_fn(move |_: Uri| {
            let address = address.clone();
            async move { TcpStream::connect(address).await.map(TokioIo::new) }
        });
        let stream = if is_socks {
            let mut socks = SocksV5::new(at, dial);
            if let Some(password) = url.password() {
                let plain = |text: &str| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
                socks = socks.with_auth(plain(url.username()), plain(password));
            }
            socks.call(to).await?
        } else {
            let mut tunnel = Tunnel::new(at, dial);
            if let Some(credentials) = basic_auth_header(url).and_then(|text| HeaderValue::try_from(text).ok()) {
                tunnel = tunnel.with_auth(credentials);
            }
            tunnel.call(to).await?
        };
        Ok(stream.into_inner())
    }
}

/// Prints only the host and port, never the password.
impl fmt::Debug for OutboundProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0[Position::BeforeHost..Position::AfterPort])
    }
}

/// Returns the Basic `Authorization` value (RFC 7617) for a URL's user name and password, if it has any.
pub(crate) fn basic_auth_header(url: &Url) -> Option<String> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let mut plain: Vec<u8> = percent_decode_str(url.username()).collect();
    plain.push(b':');
    plain.extend(percent_decode_str(url.password().unwrap_or_default()));
    Some(format!("Basic {}", BASE64_STANDARD.encode(plain)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_domain_matches_subdomains_and_range_matches_ip_addresses() {
        for (entry, host, is_direct) in [
            ("Corp.Example", "corp.example", true),
            (".corp.example", "a.b.corp.example.", true),
            ("corp.example", "evilcorp.example", false),
            ("corp.example", "corp.example.com", false),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.1", "10.0.0.2", false),
            ("[::1]", "[::1]", true),
            ("127.0.0.1", "localhost", false),
        ] {
            let url = Url::parse(&format!("http://{host}/")).unwrap();
            assert_eq!(NoProxyRule::parse(entry).unwrap().matches(&url.host().unwrap()), is_direct, "{entry} {host}");
        }
        for wrong in
            ["", "*", "*.example.com", "a.example,b.example", "a.example:80", "http://a.example", "10.0.0.0/33", "10.1"]
        {
            assert_eq!(NoProxyRule::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn proxy_url_is_parsed_and_printed_without_its_password() {
        for good in ["http://proxy.example:3128", "http://u:p@10.0.0.1/", "socks5://[::1]:1080", "socks5://p.example"] {
            assert!(OutboundProxy::parse(good).is_some(), "{good}");
        }
        for bad in ["", "proxy.example:3128", "https://proxy.example", "http://proxy.example/path", "http://p/?q"] {
            assert!(OutboundProxy::parse(bad).is_none(), "{bad}");
        }
        let proxy = OutboundProxy::parse("http://ann:secret@proxy.example:3128").unwrap();
        assert_eq!(format!("{proxy:?}"), "proxy.example:3128");
    }
}
