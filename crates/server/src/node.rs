//! Builds a node's configuration from the settings. No other module depends on both.

use std::collections::{BTreeMap, BTreeSet};
use std::{io::Read, path::Path, sync::Arc, time::Duration};

use onceward_consensus::RaftTiming;
use onceward_core::format::Format;
use onceward_core::{
    cluster::NodeId,
    seams::{Clock, Entropy},
};
use onceward_settings::{PeerSecurity, PeerSettings, RaftSettings, Settings, StorageSettings};
use onceward_shard::{CommonSettings, NodeConfig, OsEntropy, PeerConfig, SystemClock, Tuning};
use onceward_storage::{LogWriter, RocksStore, StorageError, Store, StoreOptions};
use onceward_tasks::text_file;
use onceward_transport::{PeerAuth, PeerTls, TcpConfig};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::file_descriptors::DescriptorBudget;

/// A callback that is called once if the node hits a fatal error.
type OnFatal = Arc<dyn Fn(String) + Send + Sync>;

pub async fn open_store(settings: &Settings, budget: &DescriptorBudget) -> Result<RocksStore, StorageError> {
    let dir = settings.node.data_dir.clone();
    let options = StoreOptions {
        open_files_max: budget.table_files,
        accepts_loss: settings.node.accept_old_copy,
        verify_every: Some(Duration::from_secs(settings.storage.verify_every_s.into())),
        ..store_options(&settings.storage)
    };
    let opened = spawn_blocking(move || RocksStore::open(&dir, &options)).await;
    opened.map_err(|error| StorageError::Failed {
        place: settings.node.data_dir.display().to_string(),
        detail: error.to_string(),
    })?
}

pub fn peer_network_config(settings: &Settings, security: PeerAuth) -> TcpConfig {
    let peers = settings.nodes().into_iter().map(|node| (NodeId(node.id), node.peer_address)).collect();
    TcpConfig { listen: settings.peers.listen, peers, security, timing: Default::default() }
}

pub fn max_format(settings: &Settings) -> Format {
    settings.node.max_format.map_or(Format::NEWEST, Format)
}

/// Returns the configuration of a node that uses this machine's disk, network and clocks.
pub fn node_config(settings: &Settings, security: PeerAuth, store: RocksStore, on_fatal: OnFatal) -> NodeConfig {
    let peers = settings
        .nodes()
        .into_iter()
        .map(|node| (NodeId(node.id), PeerConfig { peer_address: node.peer_address, http_address: node.http_address }));
    let peers: BTreeMap<_, _> = peers.collect();
    if let Some(StorageError::Corrupt { place, detail }) = store.loss() {
        warn!("acknowledged writes are lost, and node.accept_old_copy accepts that: {place}: {detail}");
    }
    store.set_error_handler({
        let on_fatal = on_fatal.clone();
        Arc::new(move |error| on_fatal(error.to_string()))
    });
    let store = with_disk_faults(Arc::new(store));
    // A directory of format 3 or older may have snapshots that a crash has left behind.
    drop(std::fs::remove_dir_all(settings.node.data_dir.join("snapshots")));
    NodeConfig {
        node: NodeId(settings.node.id),
        peers,
        log_writer: log_writer(store.clone(), on_fatal.clone()),
        store,
        network: Arc::new(peer_network_config(settings, security)),
        tuning: Tuning {
            waiters_max: settings.http.max_in_flight.div_ceil(2) as usize,
            min_free_bytes: settings.storage.min_free_bytes,
            job_rate: settings.webhooks.job_rate,
            retention_us: settings.webhooks.retention_us(),
            max_format: max_format(settings),
            accepts_old_copy: settings.node.accept_old_copy,
            zone: settings.node.zone.clone().unwrap_or_default(),
            replicas: settings.cluster.replicas as u8,
            restore_bytes_per_s: settings.cluster.restore_rate(),
            min_heal_interval: settings.cluster.self_healing_interval(),
            common: cluster_wide_settings(settings),
            ..raft_tuning(&settings.raft, settings.cluster.move_bytes_per_s)
        },
        clock: clock(),
        entropy: Arc::new(OsEntropy),
        on_fatal,
    }
}

/// Returns the settings that must be equal on all nodes, because any node may deliver to any endpoint and serve any
/// Envoy.
fn cluster_wide_settings(settings: &Settings) -> CommonSettings {
    fn join_sorted<T: ToString>(list: &[T]) -> String {
        format!("{:?}", Vec::from_iter(list.iter().map(T::to_string).collect::<BTreeSet<_>>()))
    }
    let (webhooks, envoy) = (&settings.webhooks, &settings.envoy);
    let values = [
        ("cluster.self_healing", settings.cluster.self_healing.to_string()),
        ("webhooks.allow_private", join_sorted(&webhooks.allow_private.0)),
        ("webhooks.disable_after_ms", webhooks.disable_after_ms.to_string()),
        ("webhooks.header_prefixes", join_sorted(&webhooks.header_prefixes.0)),
        ("webhooks.https_only", webhooks.https_only.to_string()),
        ("webhooks.retention_days", webhooks.retention_days.to_string()),
    ];
    let months = envoy.listen.map(|_| ("envoy.calendar_months", envoy.calendar_months.to_string()));
    let values = values.into_iter().chain(months).map(|(name, value)| (name.to_owned(), value)).collect();
    CommonSettings { keys: webhooks.build_vault().key_fingerprints(), values }
}

/// Returns the clock that everything in this process uses.
pub fn clock() -> Arc<dyn Clock> {
    #[cfg(feature = "faults")]
    if let Some(clock) = crate::failpoints::clock() {
        return clock;
    }
    Arc::new(SystemClock)
}

/// Wraps the store with the disk faults that a test has configured, if any.
fn with_disk_faults(store: Arc<dyn Store>) -> Arc<dyn Store> {
    #[cfg(feature = "faults")]
    let store = crate::failpoints::with_disk_faults(store);
    store
}

fn log_writer(store: Arc<dyn Store>, on_fatal: OnFatal) -> LogWriter {
    LogWriter::start(store, Arc::new(move |error| on_fatal(format!("log writer: {error}"))))
}

pub fn store_options(settings: &StorageSettings) -> StoreOptions {
    StoreOptions {
        block_cache_bytes: settings.block_cache_bytes as usize,
        memtable_bytes: settings.memtable_bytes as usize,
        min_free_bytes: settings.min_free_bytes,
        ..StoreOptions::default()
    }
}

fn raft_tuning(settings: &RaftSettings, move_bytes_per_s: u64) -> Tuning {
    let ms = |ms: u32| Duration::from_millis(u64::from(ms));
    Tuning {
        timing: RaftTiming {
            heartbeat: ms(settings.heartbeat_ms),
            election_min: ms(settings.election_min_ms),
            election_max: ms(settings.election_max_ms),
            move_bytes_per_s,
            ..RaftTiming::default()
        },
        snapshot_every_entries: settings.snapshot_entries,
        snapshot_every_bytes: settings.snapshot_bytes,
        keep_bytes: settings.snapshot_bytes,
        ..Tuning::default()
    }
}

pub fn peer_auth(settings: &PeerSettings) -> Result<PeerAuth, String> {
    match settings.security {
        PeerSecurity::Hmac => {
            let secret = match &settings.secret {
                Some(secret) => secret.reveal().as_bytes().to_vec(),
                // Only a node without peers may lack a secret. It gets a random one, so that nobody can connect.
                None => OsEntropy.nonce().to_le_bytes().to_vec(),
            };
            let accepted = settings.accepted_secret.as_ref().map(|secret| secret.reveal().as_bytes().to_vec());
            Ok(PeerAuth::Hmac { secret, accepted })
        }
        PeerSecurity::Mtls => peer_tls(settings).map(PeerAuth::Mtls),
    }
}

pub fn peer_tls(settings: &PeerSettings) -> Result<PeerTls, String> {
    let file = |name: &str, path: &Option<std::path::PathBuf>| {
        let path: &Path = path.as_deref().expect("checked settings have all three files with mtls");
        let mut pem = Vec::new();
        let read = text_file::open(path).and_then(|mut file| file.read_to_end(&mut pem));
        read.map(|_| pem).map_err(|error| format!("peers.{name}: {}: {error}", path.display()))
    };
    let (cert, key, ca) = (file("cert", &settings.cert)?, file("key", &settings.key)?, file("ca", &settings.ca)?);
    PeerTls::from_pem(&cert, &key, &ca).map_err(|error| format!("peers: {error}"))
}
