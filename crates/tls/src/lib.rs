//! The TLS client configuration for all servers but peers: webhook receivers, upstreams, object stores, trace
//! collectors, and the nodes that the command line calls.
//!
//! The **default CAs** are the public ones that are built in, those of the system, and those that `SSL_CERT_FILE` and
//! `SSL_CERT_DIR` name. A process reads them once.

use std::{
    env,
    path::Path,
    sync::{Arc, LazyLock},
};

use onceward_tasks::text_file;
use rustls_native_certs::{CertificateResult, load_certs_from_paths, load_native_certs};
use tokio_rustls::rustls::{
    self, ClientConfig, RootCertStore,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject},
};

/// The default CAs, and warnings about those that could not be loaded.
static DEFAULT_ROOTS: LazyLock<(RootCertStore, Vec<String>)> = LazyLock::new(|| {
    let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    let mut warnings = Vec::new();
    let mut add = |variable: &str, found: CertificateResult| {
        let (added, _) = roots.add_parsable_certificates(found.certs);
        if added == 0 && found.errors.is_empty() {
            warnings.push(format!("{variable}: there is no certificate in it"));
        }
        warnings.extend(found.errors.iter().map(|error| format!("{variable}: {error}")));
    };
    let (file, dirs) = (env::var_os("SSL_CERT_FILE"), env::var_os("SSL_CERT_DIR"));
    if let Some(file) = &file {
        add("SSL_CERT_FILE", load_certs_from_paths(Some(Path::new(file)), None));
    }
    for dir in dirs.iter().flat_map(env::split_paths) {
        add("SSL_CERT_DIR", load_certs_from_paths(None, Some(&dir)));
    }
    if file.is_none() && dirs.is_none() {
        roots.add_parsable_certificates(load_native_certs().certs);
    } else {
        // With either variable set, `load_native_certs` would skip the system's CAs, so load their directories
        // directly.
        for dir in openssl_probe::candidate_cert_dirs() {
            roots.add_parsable_certificates(load_certs_from_paths(None, Some(dir)).certs);
        }
    }
    (roots, warnings)
});

/// Loads the default CAs, and returns warnings about the files that `SSL_CERT_FILE` and `SSL_CERT_DIR` name. These are
/// not errors, because the variables may be meant for another program.
pub fn default_ca_warnings() -> &'static [String] {
    &DEFAULT_ROOTS.1
}

/// Returns the crypto provider for all TLS connections, including those of listeners and peers. It has no post-quantum
/// key exchange.
#[allow(deprecated, reason = "the alternative, aws-lc, would be a second library for cryptography in every build")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Whether a TLS client trusts the default CAs in addition to those that it is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrustRoots {
    WithDefaults,
    OnlyGiven,
}

impl TrustRoots {
    /// Returns a client configuration that trusts the CAs in `given`, plus the default ones if `self` includes them.
    pub fn client_config(self, given: &[CertificateDer<'static>]) -> Result<ClientConfig, rustls::Error> {
        let mut roots = if self == TrustRoots::WithDefaults { DEFAULT_ROOTS.0.clone() } else { RootCertStore::empty() };
        given.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
        Ok(ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth())
    }

    /// Works like [`TrustRoots::client_config`] with the CAs in the PEM file `ca`. `setting` names the option in error
    /// messages.
    pub fn client_config_with_file(self, setting: &str, ca: Option<&Path>) -> Result<ClientConfig, String> {
        let Some(ca) = ca else { return self.client_config(&[]).map_err(|error| error.to_string()) };
        self.client_config(&read_certificates(setting, ca)?)
            .map_err(|error| format!("{setting}: {}: {error}", ca.display()))
    }
}

/// Reads the certificates in a PEM file, and fails if it has none. `setting` names the option in error messages.
pub fn read_certificates(setting: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let error = |detail: String| format!("{setting}: {}: {detail}", path.display());
    let file = text_file::open(path).map_err(|e| error(e.to_string()))?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_reader_iter(file).collect();
    let chain = chain.map_err(|e| error(e.to_string()))?;
    if chain.is_empty() { Err(error("there is no certificate in it".to_owned())) } else { Ok(chain) }
}
