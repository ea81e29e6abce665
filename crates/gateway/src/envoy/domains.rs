//! The Envoy rate limit configurations, from files on this node and from the cluster's store. A file takes precedence.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use onceward_core::{gates::bounds::DOMAIN_BYTES_MAX, system};
use onceward_gates::envoy::rules::DomainConfig;
use onceward_http::metrics::Metrics;
use onceward_shard::GateTable;
use onceward_tasks::abort_on_panic;
use parking_lot::Mutex;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tracing::{error, info, warn};

use super::files::ConfigFiles;

/// The interval at which the files are polled. Change notifications don't work on all file systems.
const READ_EVERY: Duration = Duration::from_secs(1);
/// The most unknown domains that get their own metric label. It is bounded because callers choose the names.
const UNKNOWN_MAX: usize = 32;
/// The shortest interval between warnings about the same unknown domain.
const LOG_EVERY: Duration = Duration::from_secs(60);

pub(super) type DomainsByName = BTreeMap<String, Arc<DomainConfig>>;

#[derive(Default)]
pub struct EnvoyDomains {
    from_files: ArcSwap<DomainsByName>,
    /// The parsed domains from the cluster's store, and the revision at which they were parsed.
    stored: ArcSwap<(u64, DomainsByName)>,
    /// When each unknown domain was last logged. The empty name stands for all beyond [`UNKNOWN_MAX`].
    unknown: Mutex<BTreeMap<String, Instant>>,
}

impl EnvoyDomains {
    /// Returns the current configuration of a domain, from the files or else from `gates`, this node's copy of the
    /// cluster's store.
    pub fn get_config(&self, name: &str, gates: &GateTable) -> Option<Arc<DomainConfig>> {
        if let Some(domain) = self.from_files.load().get(name) {
            return Some(domain.clone());
        }
        let mut stored = self.stored.load_full();
        if stored.0 != gates.revision() {
            stored = Arc::new((gates.revision(), gates.domains.iter().filter_map(parse_stored).collect()));
            self.stored.store(stored.clone());
        }
        stored.1.get(name).cloned()
    }

    /// Counts and logs a call for a domain that has no configuration. Usually its name is misspelled.
    pub(super) fn report_unknown(&self, name: &str, metrics: &Metrics) {
        let domain: String = name.chars().take(DOMAIN_BYTES_MAX).collect();
        let mut unknown = self.unknown.lock();
        let label = if unknown.len() < UNKNOWN_MAX || unknown.contains_key(&domain) { &domain } else { "" };
        metrics.record_unknown_domain(label);
        if unknown.get(label).is_none_or(|logged_at| logged_at.elapsed() >= LOG_EVERY) {
            unknown.insert(label.to_owned(), Instant::now());
            warn!(domain, "an Envoy asks about an unknown domain, so its requests have no limits");
        }
    }

    /// Loads a file, or all files below a directory, and spawns a task that reloads them when they change. An invalid
    /// file fails this call. On a reload it is only logged, and the old limits stay. `merges` allows several files for
    /// one domain.
    pub fn watch_files(self: &Arc<EnvoyDomains>, path: PathBuf, merges: bool) -> Result<(), String> {
        let mut files = ConfigFiles::new(path, merges);
        let first = files.load_if_changed().expect("nothing was loaded before");
        self.from_files.store(Arc::new(first.map_err(|error| format!("envoy.config: {error}"))?));
        let domains = self.clone();
        tokio::spawn(abort_on_panic(async move {
            loop {
                sleep(READ_EVERY).await;
                let (loaded, returned) = match spawn_blocking(move || (files.load_if_changed(), files)).await {
                    Ok(read) => read,
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    Err(_) => return,
                };
                files = returned;
                match loaded {
                    Some(Ok(loaded)) => {
                        let count = loaded.len();
                        domains.from_files.store(Arc::new(loaded));
                        info!(domains = count, "the limits for Envoys are read again");
                    }
                    Some(Err(error)) => warn!(error, "the limits for Envoys stay as they were"),
                    None => {}
                }
            }
        }));
        Ok(())
    }
}

fn parse_stored(stored: &system::EnvoyDomain) -> Option<(String, Arc<DomainConfig>)> {
    match DomainConfig::parse(&stored.text) {
        Ok(domain) => Some((stored.name.clone(), Arc::new(domain))),
        // Unexpected, because the text was validated when it was stored.
        Err(error) => {
            error!(domain = stored.name, %error, "the stored limits of a domain can't be read");
            None
        }
    }
}
