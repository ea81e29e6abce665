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

use rustls_native_certs::{CertificateResult, load_certs_from_paths, load_native_certs};
use tokio_rustls::rustls::{
    self, ClientConfig, RootCertStore,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject},
};

/// The usual CAs, and what could not be read of them.
static USUAL: LazyLock<(RootCertStore, Vec<String>)> = LazyLock::new(|| {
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
        // With one of these variables, the library would leave the system's CAs out.
        for dir in openssl_probe::candidate_cert_dirs() {
            roots.add_parsable_certificates(load_certs_from_paths(None, Some(dir)).certs);
        }
    }
    (roots, warnings)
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
