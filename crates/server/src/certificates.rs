//! Reloads certificates when their files change and on SIGHUP, and exports their expiry as a metric.
//!
//! Files are compared by content, because tools replace them in many ways: Kubernetes and certbot swap symbolic links,
//! and others write in place. Open connections keep their old certificate.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use onceward_http::{FrontendState, tls::KeyPair};
use onceward_settings::PeerSettings;
use onceward_transport::PeerTls;
use tokio::{sync::Notify, task::spawn_blocking, time::timeout};
use tracing::{info, warn};
use x509_cert::{Certificate, der::Decode};

use crate::node;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A group of TLS files that are watched and reloaded together, like a certificate and its key.
pub struct WatchedCertificate {
    section: String,
    /// The certificate files, each with the name of its setting within the section.
    certificates: Vec<(&'static str, PathBuf)>,
    key: PathBuf,
    reload: Box<dyn Fn() -> Result<(), String> + Send>,
    /// The contents of the files at the last attempt to read them.
    last_contents: Option<Vec<Option<Vec<u8>>>>,
}

impl WatchedCertificate {
    pub fn for_listener(pair: Arc<KeyPair>) -> WatchedCertificate {
        let (section, certificates, key) = (pair.section.clone(), vec![("cert", pair.cert.clone())], pair.key.clone());
        WatchedCertificate { section, certificates, key, reload: Box::new(move || pair.reload()), last_contents: None }
    }

    pub fn for_peer_tls(settings: &PeerSettings, tls: PeerTls) -> Option<WatchedCertificate> {
        let certificates = vec![("cert", settings.cert.clone()?), ("ca", settings.ca.clone()?)];
        let (key, settings) = (settings.key.clone()?, settings.clone());
        let reload = Box::new(move || node::peer_tls(&settings).map(|newer| tls.replace_certificates(&newer)));
        Some(WatchedCertificate { section: "peers".to_owned(), certificates, key, reload, last_contents: None })
    }

    fn reload_if_changed(&mut self, frontend: &FrontendState, is_forced: bool) {
        let files = self.certificates.iter().map(|(_, file)| file).chain([&self.key]);
        let contents = Some(files.map(|file| fs::read(file).ok()).collect());
        if contents == self.last_contents && !is_forced {
            return;
        }
        let is_first = std::mem::replace(&mut self.last_contents, contents).is_none();
        if let Err(error) = (self.reload)() {
            return warn!(%error, "the certificate is not reloaded, so the former one stays in use");
        }
        if !is_first {
            info!(section = self.section, "the certificate is reloaded");
        }
        for (name, file) in &self.certificates {
            let setting = format!("{}.{name}", self.section);
            match expiry_unix_s(&setting, file) {
                Ok(unix_s) => frontend.metrics.set_certificate_expiry(&setting, unix_s),
                Err(error) => warn!(%error, "it is unknown when the certificate expires"),
            }
        }
    }
}

/// Returns the earliest expiry of the certificates in a file, in seconds since 1970.
fn expiry_unix_s(setting: &str, file: &Path) -> Result<i64, String> {
    onceward_tls::read_certificates(setting, file)?.iter().try_fold(i64::MAX, |first, der| {
        let certificate =
            Certificate::from_der(der).map_err(|error| format!("{setting}: {}: {error}", file.display()))?;
        let expires = certificate.tbs_certificate().validity().not_after.to_unix_duration();
        Ok(first.min(i64::try_from(expires.as_secs()).unwrap_or(i64::MAX)))
    })
}

/// Polls the files until the process exits. A notification on `hangup` reloads all of them at once.
pub async fn watch(mut all: Vec<WatchedCertificate>, frontend: Arc<FrontendState>, hangup: Arc<Notify>) {
    let mut is_forced = false;
    while !all.is_empty() {
        let frontend = frontend.clone();
        let polled = spawn_blocking(move || {
            all.iter_mut().for_each(|watched| watched.reload_if_changed(&frontend, is_forced));
            all
        });
        all = polled.await.unwrap_or_default();
        is_forced = timeout(POLL_INTERVAL, hangup.notified()).await.is_ok();
    }
}
