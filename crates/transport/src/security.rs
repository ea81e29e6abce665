//! How peers authenticate: with a shared secret, or with certificates from a common CA.
//!
//! The input is a secret or PEM texts, and the result is what the handshake needs. Which nodes may join is decided
//! elsewhere.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use onceward_core::cluster::NodeId;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    self, ClientConfig, ConfigBuilder, RootCertStore, ServerConfig, WantsVerifier, version::TLS13,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::error::TransportError;
use crate::limits::SECRET_BYTES_MIN;

/// How the nodes of a cluster authenticate each other. All nodes must have the same setting.
#[derive(Clone)]
pub enum PeerAuth {
    /// Both sides prove that they know the secret, with HMAC-SHA256 over new nonces and both Hellos. A connection
    /// that leaves the machine continues in TLS 1.3, with keys that are derived from the secret.
    Hmac {
        /// The shared secret, of at least [`SECRET_BYTES_MIN`] bytes.
        secret: Vec<u8>,
        /// A second secret that peers may use instead, so that the secret can be rotated one node at a time.
        accepted: Option<Vec<u8>>,
    },
    /// TLS 1.3 with certificates on both sides.
    Mtls(PeerTls),
}

impl PeerAuth {
    pub(crate) fn validate(&self) -> Result<(), TransportError> {
        match self {
            PeerAuth::Hmac { secret, .. } if secret.len() < SECRET_BYTES_MIN => {
                Err(TransportError::SecretTooShort { actual: secret.len(), min: SECRET_BYTES_MIN })
            }
            PeerAuth::Hmac { .. } | PeerAuth::Mtls(_) => Ok(()),
        }
    }
}

impl fmt::Debug for PeerAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PeerAuth::Hmac { .. } => "Hmac",
            PeerAuth::Mtls(_) => "Mtls",
        })
    }
}

/// The mutual TLS configuration of a node: its certificate, and the CA that it trusts.
///
/// Each side verifies the other. The peer's chain must lead to the CA. It must be valid now and for this use (extended
/// key usage, if present, must allow server *and* client authentication). The certificate must have the DNS name
/// `node-N.onceward`, where N is the node in the peer's Hello. Revocation lists are not read: to revoke a certificate,
/// replace the CA.
#[derive(Clone)]
pub struct PeerTls(Arc<ArcSwap<PeerTlsConfig>>);

struct PeerTlsConfig {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl PeerTls {
    /// Builds the configuration from PEM texts: this node's certificate chain (with its own certificate first), its
    /// private key, and the CAs that sign the nodes' certificates.
    pub fn from_pem(chain: &[u8], key: &[u8], authority: &[u8]) -> Result<PeerTls, TransportError> {
        let chain = parse_certificates(chain, "certificate chain")?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| tls_error(format!("private key: {error}")))?;
        let mut roots = RootCertStore::empty();
        for certificate in parse_certificates(authority, "authority")? {
            roots.add(certificate).map_err(|error| tls_error(format!("authority: {error}")))?;
        }
        let roots = Arc::new(roots);
        Ok(PeerTls(Arc::new(ArcSwap::from_pointee(PeerTlsConfig {
            acceptor: acceptor(chain.clone(), key.clone_key(), roots.clone())?,
            connector: connector(chain, key, roots)?,
        }))))
    }

    /// Makes this configuration and its clones use the certificates of `newer` for all further connections.
    pub fn replace_certificates(&self, newer: &PeerTls) {
        self.0.store(newer.0.load_full());
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.0.load().acceptor.clone()
    }

    pub(crate) fn connector(&self) -> TlsConnector {
        self.0.load().connector.clone()
    }
}

/// Begins the TLS configuration of a listener. Peers speak only TLS 1.3.
pub(crate) fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(onceward_tls::crypto_provider());
    builder.with_protocol_versions(&[&TLS13]).expect("the provider has TLS 1.3")
}

/// Begins the TLS configuration of a dialler.
pub(crate) fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(onceward_tls::crypto_provider());
    builder.with_protocol_versions(&[&TLS13]).expect("the provider has TLS 1.3")
}

fn acceptor(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
) -> Result<TlsAcceptor, TransportError> {
    let provider = onceward_tls::crypto_provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider).build().map_err(tls_error)?;
    let config =
        server_builder().with_client_cert_verifier(verifier).with_single_cert(chain, key).map_err(tls_error)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

fn connector(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
) -> Result<TlsConnector, TransportError> {
    let config = client_builder().with_root_certificates(roots).with_client_auth_cert(chain, key).map_err(tls_error)?;
    Ok(TlsConnector::from(Arc::new(config)))
}

fn parse_certificates(pem: &[u8], what: &str) -> Result<Vec<CertificateDer<'static>>, TransportError> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match read {
        Ok(certificates) if certificates.is_empty() => Err(tls_error(format!("{what}: no certificate in it"))),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(tls_error(format!("{what}: {error}"))),
    }
}

fn tls_error(error: impl fmt::Display) -> TransportError {
    TransportError::Tls(error.to_string())
}

/// Returns the DNS name that a node's certificate must have.
pub(crate) fn certificate_name(node: NodeId) -> ServerName<'static> {
    ServerName::try_from(format!("node-{node}.onceward")).expect("letters, digits and hyphens make a DNS name")
}

/// Checks that a verified certificate has the DNS name of `node`.
pub(crate) fn verify_certificate_name(certificate: &CertificateDer<'_>, node: NodeId) -> Result<(), rustls::Error> {
    rustls::client::verify_server_name(&ParsedCertificate::try_from(certificate)?, &certificate_name(node))
}
