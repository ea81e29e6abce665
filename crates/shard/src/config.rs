//! The configuration that a node starts with, and the errors that keep it from starting.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use onceward_consensus::{
    ConsensusError, KEEP_BYTES, KEEP_ENTRIES, RaftTiming, SNAPSHOT_EVERY_BYTES, SNAPSHOT_EVERY_ENTRIES,
};
use onceward_core::{
    cluster::{NodeId, REPLICATION_FACTOR},
    format::Format,
    seams::{Clock, Entropy},
    webhooks::bounds::JOB_RATE_DEFAULT,
};
use onceward_storage::{LogWriter, StorageError, Store};
use onceward_transport::{Network, TransportError};

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{0}")]
    Config(String),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("{0}")]
    Identity(String),
    #[error("the data directory can't be converted from format 1: {0}")]
    Conversion(String),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error("an actor did not start: {0}")]
    Actor(String),
}

/// A callback that exits the process. Its argument is the reason.
pub type OnFatal = Arc<dyn Fn(String) + Send + Sync>;

/// The addresses of one node of the cluster, which may be this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerConfig {
    /// The `host:port` at which the other nodes reach this node's peer port.
    pub peer_address: String,
    /// The `host:port` at which clients reach this node's HTTP API.
    pub http_address: String,
}

#[derive(Clone)]
pub struct NodeConfig {
    pub node: NodeId,
    /// The nodes that the settings list, including this one. Any further nodes are known from the layout.
    pub peers: BTreeMap<NodeId, PeerConfig>,
    pub store: Arc<dyn Store>,
    /// The writer that appends the Raft logs to `store`. The node stops it on shutdown.
    pub log_writer: LogWriter,
    pub network: Arc<dyn Network>,
    pub tuning: Tuning,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// Called once, with the reason, when the node can't continue. The process must exit then.
    pub on_fatal: OnFatal,
}

/// The timeouts and limits that an operator may set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tuning {
    pub timing: RaftTiming,
    pub snapshot_every_entries: u64,
    pub snapshot_every_bytes: u64,
    /// How many log entries are always kept, so that a replica that lags a little needs no snapshot.
    pub keep_entries: u64,
    /// How many bytes of the log are always kept. If that is less than `keep_entries` would keep, this limit wins.
    pub keep_bytes: u64,
    /// How many calls may wait for an idempotency key at once. Each takes up one of the HTTP port's request slots, and
    /// other requests need some too. Further calls are answered without waiting.
    pub waiters_max: usize,
    /// The disk watermark: with fewer free bytes than this, the node refuses commands that add data. 0 turns the check
    /// off.
    pub min_free_bytes: u64,
    /// The most messages per second that a shard's redelivery jobs may redeliver.
    pub job_rate: u32,
    /// How long the webhook messages that report a quota's thresholds are kept, in microseconds.
    pub retention_us: u64,
    /// The newest format that the node claims to support, which lets it act like an older build.
    pub max_format: Format,
    /// Whether the node may rejoin the cluster even if its data directory is a stale copy.
    pub accepts_old_copy: bool,
    /// The `node.zone` setting, or an empty string if it is not set.
    pub zone: String,
    /// The number of replicas of each data shard, unless the layout specifies one.
    pub replicas: u8,
    /// The rate at which a restored cluster copies its shards to the other nodes. If `None`, it copies several shards
    /// at a time.
    pub restore_bytes_per_s: Option<u64>,
    /// The minimum interval between two healings of the same node. If `None`, no node heals itself.
    pub min_heal_interval: Option<Duration>,
    pub common: crate::CommonSettings,
}

/// The default limit on calls that wait for an idempotency key: half of the requests that the HTTP port handles at once
/// by default.
const WAITERS_MAX: usize = 2_048;

/// The default disk watermark. It leaves enough space for the write-ahead logs (128 MiB), memtables that are being
/// flushed, a running compaction, and hours of the commands that are still accepted.
const MIN_FREE_BYTES: u64 = 1 << 30;

/// The default of `webhooks.retention_days`, in microseconds.
const RETENTION_US: u64 = 90 * 86_400_000_000;

impl Default for Tuning {
    fn default() -> Self {
        Tuning {
            timing: RaftTiming::default(),
            snapshot_every_entries: SNAPSHOT_EVERY_ENTRIES,
            snapshot_every_bytes: SNAPSHOT_EVERY_BYTES,
            keep_entries: KEEP_ENTRIES,
            keep_bytes: KEEP_BYTES,
            waiters_max: WAITERS_MAX,
            min_free_bytes: MIN_FREE_BYTES,
            job_rate: JOB_RATE_DEFAULT,
            retention_us: RETENTION_US,
            max_format: Format::NEWEST,
            accepts_old_copy: false,
            zone: String::new(),
            replicas: REPLICATION_FACTOR as u8,
            restore_bytes_per_s: None,
            min_heal_interval: None,
            common: crate::CommonSettings::default(),
        }
    }
}
