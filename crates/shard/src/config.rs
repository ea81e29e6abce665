//! The configuration that a node starts with, and the errors that keep it from starting.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use onceward_consensus::{
    ConsensusError, KEEP_BYTES, KEEP_ENTRIES, SNAPSHOT_EVERY_BYTES, SNAPSHOT_EVERY_ENTRIES, Timing,
};
use onceward_core::{
    cluster::{NodeId, REPLICATION_FACTOR},
    format::Format,
    seams::{Clock, Entropy},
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

/// Ends the process, for the reason that it is given.
pub type OnFatal = Arc<dyn Fn(String) + Send + Sync>;

/// A node of the cluster, itself included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerConfig {
    /// `host:port` of its peer port, as the other nodes reach it.
    pub peer_address: String,
    /// `host:port` of its HTTP API, as clients reach it.
    pub http_address: String,
}

#[derive(Clone)]
pub struct NodeConfig {
    pub node: NodeId,
    /// The nodes in the settings, this one included. The layout has the others.
    pub peers: BTreeMap<NodeId, PeerConfig>,
    pub store: Arc<dyn Store>,
    /// Writes the logs to that store. The node stops it.
    pub log_writer: LogWriter,
    pub network: Arc<dyn Network>,
    pub tuning: Tuning,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// Called once, with the reason, when the node can't continue. The process must exit then.
    pub on_fatal: OnFatal,
}

/// Times and bounds that an operator may set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tuning {
    pub timing: Timing,
    pub snapshot_every_entries: u64,
    pub snapshot_every_bytes: u64,
    /// Log entries that are always kept, for replicas that lag a little.
    pub keep_entries: u64,
    /// Log bytes that are always kept; where this is the tighter bound, it wins.
    pub keep_bytes: u64,
    /// How many calls may wait for an idempotency key at once. Each takes up one of the HTTP port's request slots, and
    /// other requests need some too. Further calls are answered without waiting.
    pub waiters_max: usize,
    /// With less than this free on the disk, the node refuses commands that add data. 0 turns this off.
    pub min_free_bytes: u64,
    /// How many messages the jobs of a shard send again in a second, at most.
    pub job_rate: u32,
    /// How long the messages about the thresholds of quotas are kept.
    pub retention_us: u64,
    /// The node acts as a build that supports no newer format than this.
    pub max_format: Format,
    /// The node takes part even if its directory is an old copy.
    pub accepts_old_copy: bool,
    /// This is `node.zone`, or empty if that is not set.
    pub zone: String,
    /// The replicas of each data shard, until the layout has a number of its own.
    pub replicas: u8,
    /// The pace at which a restored cluster copies its shards. Without one, it copies several at a time.
    pub restore_bytes_per_s: Option<u64>,
    /// The least time between two healings of one node. Without it, no node heals itself.
    pub heals_every: Option<Duration>,
    pub common: crate::CommonSettings,
}

/// Half of the requests that the HTTP port handles at once by default.
const WAITERS_MAX: usize = 2_048;

/// Enough for the write-ahead logs (128 MiB), memtables that are being flushed, a running compaction, and hours of the
/// commands that are still accepted.
const MIN_FREE_BYTES: u64 = 1 << 30;

/// A million messages take about three minutes. Faster nodes keep the rest of their time for new messages.
const JOB_RATE: u32 = 7_000;

/// This is the default of `webhooks.retention_days`.
const RETENTION_US: u64 = 90 * 86_400_000_000;

impl Default for Tuning {
    fn default() -> Self {
        Tuning {
            timing: Timing::default(),
            snapshot_every_entries: SNAPSHOT_EVERY_ENTRIES,
            snapshot_every_bytes: SNAPSHOT_EVERY_BYTES,
            keep_entries: KEEP_ENTRIES,
            keep_bytes: KEEP_BYTES,
            waiters_max: WAITERS_MAX,
            min_free_bytes: MIN_FREE_BYTES,
            job_rate: JOB_RATE,
            retention_us: RETENTION_US,
            max_format: Format::NEWEST,
            accepts_old_copy: false,
            zone: String::new(),
            replicas: REPLICATION_FACTOR as u8,
            restore_bytes_per_s: None,
            heals_every: None,
            common: crate::CommonSettings::default(),
        }
    }
}
