//! The TLS client for all servers but peers: receivers, upstreams, object stores, collectors, and the nodes that the
//! command line asks.
//!
//! The **usual CAs** are the public ones that are built in, those of the system, and those that `SSL_CERT_FILE` and
//! `SSL_CERT_DIR` name. A process reads them once.

use std::{
    env,
    path::Path,
    sync::{Arc, LazyLock},
};

use rustls_native_certs::{load_certs_from_paths, load_native_certs};
use tokio_rustls::rustls::{
    self, ClientConfig, RootCertStore,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject},
};

/// The usual CAs, and what could not be read of them.
static USUAL: LazyLock<(RootCertStore, Vec<String>)> = LazyLock::new(|| {
    let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    let found = load_native_certs();
    let mut reasons: Vec<String> = found.errors.iter().map(ToString::to_string).collect();
    let (added, _) = roots.add_parsable_certificates(found.certs);
    if ["SSL_CERT_FILE", "SSL_CERT_DIR"].iter().all(|name| env::var_os(name).is_none()) {
        return (roots, Vec::new());
    }
    if added == 0 && reasons.is_empty() {
        reasons.push("there is no certificate in it".to_owned());
    }
    // With one of these variables, the library leaves the system's CAs out.
    for dir in openssl_probe::candidate_cert_dirs() {
        roots.add_parsable_certificates(load_certs_from_paths(None, Some(dir)).certs);
    }
    (roots, reasons.iter().map(|why| format!("SSL_CERT_FILE or SSL_CERT_DIR: {why}")).collect())
});

/// Reads the usual CAs, and says what is wrong with the files that the environment names. That is no error, because
/// the variables may be meant for another program.
pub fn warnings() -> &'static [String] {
    &USUAL.1
}

/// Returns the cryptography of all TLS connections, also those of listeners and peers. It has no post-quantum key
/// exchange.
#[allow(deprecated, reason = "the alternative, aws-lc, would be a second library for cryptography in every build")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Which CAs a client trusts beside those that it is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    Usual,
    OnlyGiven,
}

impl Trust {
    /// Returns a client that trusts `given`, too.
    pub fn client(self, given: &[CertificateDer<'static>]) -> Result<ClientConfig, rustls::Error> {
        let mut roots = if self == Trust::Usual { USUAL.0.clone() } else { RootCertStore::empty() };
        given.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
        Ok(ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth())
    }

    /// Works like [`Trust::client`] with the CAs in the PEM file `ca`, which `setting` names.
    pub fn client_with_file(self, setting: &str, ca: Option<&Path>) -> Result<ClientConfig, String> {
        let Some(ca) = ca else { return self.client(&[]).map_err(|error| error.to_string()) };
        self.client(&certificates(setting, ca)?).map_err(|error| format!("{setting}: {}: {error}", ca.display()))
    }
}

/// Reads a PEM file, which `setting` names. It must have a certificate.
pub fn certificates(setting: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let error = |detail: String| format!("{setting}: {}: {detail}", path.display());
    let chain: Result<Vec<_>, _> = CertificateDer::pem_file_iter(path).map_err(|e| error(e.to_string()))?.collect();
    let chain = chain.map_err(|e| error(e.to_string()))?;
    if chain.is_empty() { Err(error("there is no certificate in it".to_owned())) } else { Ok(chain) }
}
