//! The reasons why a delivery attempt failed, worded for the endpoint's owner. They reveal nothing about the private
//! network.

use std::{io, time::Duration};

use tokio_rustls::rustls::{self, CertificateError};

use crate::guard::BlockedAddress;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AttemptFailure {
    /// The SSRF guard blocked the IP address in the URL.
    #[error("{0}")]
    Refused(BlockedAddress),
    /// The SSRF guard blocked all addresses of the host name. The message doesn't reveal them.
    #[error(
        "the name {0} has no address that webhooks may reach: it must resolve to a public one, or one in the setting webhooks.allow_private"
    )]
    RefusedName(String),
    #[error("the name {0} does not resolve")]
    Unresolved(String),
    #[error("{0}")]
    Connect(&'static str),
    #[error("TLS: {0}")]
    Tls(String),
    #[error("no answer within {} s", .0.as_secs_f64())]
    NoResponse(Duration),
    #[error("the answer was not complete within {} s", .0.as_secs_f64())]
    Incomplete(Duration),
    #[error("the connection was closed before the answer was complete")]
    Closed,
    #[error("the answer is not HTTP")]
    Protocol,
    /// The proxy couldn't connect to the receiver. Its own error is withheld, because it may contain a private address.
    #[error("the receiver cannot be reached through the proxy")]
    Proxy,
    #[error("only https:// is allowed")]
    HttpsOnly,
    /// No request can be built from the URL, although it was validated when it was set.
    #[error("the URL cannot be requested")]
    Url,
    /// The upstream of an inbox didn't respond. Only operators see this message.
    #[error("{0}")]
    Upstream(String),
    #[error("nothing was sent, because the token URL gave no token: {0}")]
    Token(String),
    #[error("nothing was sent, because the template {0}")]
    Template(String),
}

impl AttemptFailure {
    pub(crate) fn from_connect_error(error: &io::Error) -> AttemptFailure {
        AttemptFailure::Connect(match error.kind() {
            io::ErrorKind::ConnectionRefused => "connection refused",
            io::ErrorKind::ConnectionReset => "connection reset",
            io::ErrorKind::HostUnreachable => "host unreachable",
            io::ErrorKind::NetworkUnreachable => "network unreachable",
            io::ErrorKind::TimedOut => "connection timed out",
            _ => "cannot connect",
        })
    }

    pub(crate) fn from_tls_error(error: &io::Error) -> AttemptFailure {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidCertificate(CertificateError::Other(other))) => {
                // `openssl req -x509` makes such certificates.
                let is_ca = other.to_string().contains("CaUsedAsEndEntity");
                let why = if is_ca { ": it is the certificate of a CA, and a server's must have CA:FALSE" } else { "" };
                AttemptFailure::Tls(format!("invalid peer certificate{why}"))
            }
            Some(error) => AttemptFailure::Tls(error.to_string()),
            None => AttemptFailure::Tls("the connection was closed during the handshake".to_owned()),
        }
    }

    pub(crate) fn from_http_error(error: &hyper::Error) -> AttemptFailure {
        if error.is_parse() { AttemptFailure::Protocol } else { AttemptFailure::Closed }
    }
}
