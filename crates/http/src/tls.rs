//! TLS for listeners, from PEM files. If a listener has several certificates, one is chosen by the server name (SNI).

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwap;
use onceward_tasks::text_file;
use onceward_tls::read_certificates;
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig, SignatureScheme,
        client::{ResolvesClientCert, verify_server_name},
        pki_types::{
            PrivateKeyDer, ServerName,
            pem::{self, PemObject},
        },
        server::{ClientHello, ParsedCertificate, ResolvesServerCert},
        sign::CertifiedKey,
    },
};

use crate::connection::Protocol;

/// A certificate chain with its private key. Both can be reloaded while they are in use.
#[derive(Debug)]
pub struct KeyPair {
    /// The name of the settings section whose `cert` and `key` name the files.
    pub section: String,
    pub cert: PathBuf,
    pub key: PathBuf,
    current: ArcSwap<CertifiedKey>,
}

impl KeyPair {
    /// Loads the key pair of a settings section, or returns `None` if it has no certificate. Errors name the setting
    /// and the file.
    pub fn load(section: &str, cert: &Option<PathBuf>, key: &Option<PathBuf>) -> Result<Option<Arc<KeyPair>>, String> {
        let (Some(cert), Some(key)) = (cert.clone(), key.clone()) else { return Ok(None) };
        let current = ArcSwap::from_pointee(read(section, &cert, &key)?);
        Ok(Some(Arc::new(KeyPair { section: section.to_owned(), cert, key, current })))
    }

    /// Reads the files again. After an error, the previous certificate stays in use.
    pub fn reload(&self) -> Result<(), String> {
        read(&self.section, &self.cert, &self.key).map(|newer| self.current.store(Arc::new(newer)))
    }
}

fn read(section: &str, cert: &Path, key: &Path) -> Result<CertifiedKey, String> {
    let (chain, secret) =
        (read_certificates(&format!("{section}.cert"), cert)?, private_key(&format!("{section}.key"), key)?);
    CertifiedKey::from_der(chain, secret, &onceward_tls::crypto_provider())
        .map_err(|error| format!("{section}: {}: {error}", cert.display()))
}

impl ResolvesClientCert for KeyPair {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Builds the TLS acceptor, or returns `None` if there are no certificates.
pub(crate) fn acceptor(pairs: &[Arc<KeyPair>], protocol: Protocol) -> Option<TlsAcceptor> {
    if pairs.is_empty() {
        return None;
    }
    let mut config = ServerConfig::builder_with_provider(onceward_tls::crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SniResolver(pairs.to_vec())));
    // gRPC clients require ALPN. The first of these protocols that the client supports is chosen.
    let offered: &[&[u8]] = match protocol {
        Protocol::Http1 => &[],
        Protocol::Http1RefusingHttp2 => &[b"http/1.1", b"http/1.0", b"h2"],
        Protocol::Http2 => &[b"h2"],
    };
    config.alpn_protocols = offered.iter().map(|name| name.to_vec()).collect();
    Some(TlsAcceptor::from(Arc::new(config)))
}

fn private_key(setting: &str, path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let key = text_file::open(path).map_err(pem::Error::Io).and_then(PrivateKeyDer::from_pem_reader);
    key.map_err(|error| format!("{setting}: {}: {error}", path.display()))
}

/// Chooses a certificate by the server name (SNI). The first one is the default.
#[derive(Debug)]
struct SniResolver(Vec<Arc<KeyPair>>);

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let is_for = |key: &Arc<CertifiedKey>| {
            let parsed = key.end_entity_cert().ok().and_then(|cert| ParsedCertificate::try_from(cert).ok());
            parsed.zip(name.as_ref()).is_some_and(|(cert, name)| verify_server_name(&cert, name).is_ok())
        };
        let current = || self.0.iter().map(|pair| pair.current.load_full());
        current().find(is_for).or_else(|| current().next())
    }
}
