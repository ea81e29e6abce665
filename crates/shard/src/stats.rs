//! Counters of a node, for metrics.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use onceward_storage::{LatencyHistogram, StoreStats, WriterStats};
use parking_lot::Mutex;

use crate::problems::{FailedBackup, StallReasons, WrongDate};

/// A monotonically increasing counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct NodeCounters {
    /// Entries and commands that this node proposed as a leader.
    pub entries_proposed: Counter,
    pub commands_proposed: Counter,
    /// Commands forwarded to another node.
    pub commands_forwarded: Counter,
    /// Commands refused because a queue was full.
    pub refused_overloaded: Counter,
    /// Snapshots that replicas here received because the leader's log no longer had the entries they missed.
    pub snapshots_installed: Counter,
    /// Expired rows that were handled on shards that this node led.
    pub rows_expired: Counter,
    /// Checks on shards that this node led: those answered from memory, and those that waited for their log entry.
    pub checks_answered_ahead: Counter,
    pub checks_logged_first: Counter,
    /// Tokens that this node debited from buckets as a new leader, to cover what the previous leader may have admitted
    /// from memory.
    pub tokens_debited: Counter,
    pub commit_times: LatencyHistogram,
    pub wrong_date: Mutex<Option<WrongDate>>,
    pub failed_backup: Mutex<Option<FailedBackup>>,
    pub stalls: StallReasons,
}

/// A snapshot of a node's counters and gauges.
#[derive(Debug, Clone, Default)]
pub struct NodeStats {
    pub build: Option<onceward_transport::BuildInfo>,
    /// The format of the cluster, once the node is a member.
    pub format: Option<onceward_core::format::Format>,
    pub entries_proposed: u64,
    pub commands_proposed: u64,
    pub commands_forwarded: u64,
    pub refused_overloaded: u64,
    pub snapshots_installed: u64,
    pub rows_expired: u64,
    pub checks_answered_ahead: u64,
    pub checks_logged_first: u64,
    /// Checks that a leader on this node could not answer from memory, because its leader lease had expired.
    pub checks_lease_expired: u64,
    pub tokens_debited: u64,
    /// How long the oldest expired row has been waiting to be handled, over all shards that this node leads.
    pub expiry_late: Duration,
    /// How long the oldest due period of a quota has been waiting to be closed or removed, on those shards.
    pub closing_late: Duration,
    /// The number of indeterminate idempotency keys on the shards that this node leads. At most one page is counted per
    /// shard.
    pub keys_indeterminate: u64,
    /// The time spent applying entries, over all replicas here.
    pub apply_time: Duration,
    /// Rows that were not cached when entries were applied, so the storage engine had to read them, perhaps from disk.
    pub apply_engine_reads: u64,
    /// The number of commands that are queued for a log entry, over all shards.
    pub commands_queued: u64,
    pub is_ready: bool,
    /// The number of nodes and of shards in the cluster, or 0 while this node is not a member.
    pub nodes: u64,
    pub shards: u64,
    /// The number of shards that this node leads with the support of a majority.
    pub shards_led: u64,
    /// The number of shards whose replica on this node has no leader, or has not caught up.
    pub shards_waiting: u64,
    /// Sum of the terms of this node's replicas: grows by one with each election that was won anywhere.
    pub terms: u64,
    /// Bytes of the logs of this node's replicas.
    pub log_kept_bytes: u64,
    /// How often a leader on this node purged log entries that another replica still needed. That replica gets a
    /// snapshot instead.
    pub replicas_left_behind: u64,
    pub log_writer: WriterStats,
    pub sync_times: LatencyHistogram,
    /// The times from the proposal of a log entry until this node has applied it.
    pub commit_times: LatencyHistogram,
    pub store: StoreStats,
    /// The free disk space at the last poll, or `None` before the first one.
    pub disk_free_bytes: Option<u64>,
    /// The disk is nearly full, and commands that add data are refused.
    pub disk_is_low: bool,
    pub disk_is_damaged: bool,
    /// How many nodes have healed themselves within the last day.
    pub nodes_healed: u64,
    /// Whether this node's disk, or its network links, are far slower than those of the other nodes.
    pub disk_is_slow: bool,
    pub links_are_slow: bool,
    /// How many links fail although both their nodes are up, as far as this node knows.
    pub links_broken: u64,
    /// The wall time at which the last good backup began, as far as this node knows.
    pub last_backup_ms: Option<u64>,
    /// Whether a shard on this node has a wrong date for quotas, which only an operator can correct.
    pub is_date_wrong: bool,
    /// The number of stalls that this node knows of. A stall is a reason why a replica move, a replacement or a healing
    /// is blocked.
    pub stalls: u64,
    /// Whether the cluster, after a restore, still holds back webhook deliveries, and still treats unknown idempotency
    /// keys as indeterminate.
    pub holds_deliveries: bool,
    pub doubts_keys: bool,
}

impl NodeCounters {
    /// Returns a snapshot of the counters. The caller fills in the gauges.
    pub(crate) fn snapshot(&self) -> NodeStats {
        NodeStats {
            entries_proposed: self.entries_proposed.get(),
            commands_proposed: self.commands_proposed.get(),
            commands_forwarded: self.commands_forwarded.get(),
            refused_overloaded: self.refused_overloaded.get(),
            snapshots_installed: self.snapshots_installed.get(),
            rows_expired: self.rows_expired.get(),
            checks_answered_ahead: self.checks_answered_ahead.get(),
            checks_logged_first: self.checks_logged_first.get(),
            tokens_debited: self.tokens_debited.get(),
            commit_times: self.commit_times.clone(),
            is_date_wrong: self.wrong_date.lock().is_some(),
            ..NodeStats::default()
        }
    }
}
