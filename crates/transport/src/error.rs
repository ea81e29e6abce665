//! The errors of setting up the peer links. Later errors are retried and logged, or they are the result of a call.

use std::net::SocketAddr;

/// An invalid peer setting. Each variant calls for a different action by the operator.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The peer port can't be bound. The operator must choose another address, or free this one.
    #[error("cannot listen for peers on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    /// The shared secret is too short.
    #[error("the peer secret has {actual} bytes; at least {min} are needed")]
    SecretTooShort { actual: usize, min: usize },
    /// The certificate, the key or the CA's certificate is invalid.
    #[error("peer TLS: {0}")]
    Tls(String),
}
