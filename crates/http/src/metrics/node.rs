//! Exports the node's own counters as metrics. They are read as a snapshot, so each scrape builds a new registry.

use onceward_shard::NodeStats;
use onceward_tasks::stderr;
use prometheus_client::{
    metrics::{
        counter::ConstCounter,
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};

/// Builds a registry of the `onceward_*` metrics from these statistics.
pub fn build_registry(stats: &NodeStats) -> Registry {
    let mut registry = Registry::with_prefix("onceward");
    let (writer, store) = (&stats.log_writer, &stats.store);
    let counters = [
        ("entries_proposed", "Log entries that this node proposed as a leader", stats.entries_proposed),
        ("commands_proposed", "Commands in those entries", stats.commands_proposed),
        ("commands_forwarded", "Commands forwarded to another node", stats.commands_forwarded),
        ("commands_refused_overloaded", "Commands refused because a queue was full", stats.refused_overloaded),
        ("stderr_lines_dropped", "Log lines dropped because stderr did not accept them", stderr::dropped()),
        (
            "snapshots_installed",
            "Snapshots received by replicas here because they had missed more than their leader's log held",
            stats.snapshots_installed,
        ),
        ("rows_expired", "Due rows that were processed by expiry, on shards that this node led", stats.rows_expired),
        (
            "checks_answered_ahead",
            "Rate-limit checks served from memory, without waiting for the log",
            stats.checks_answered_ahead,
        ),
        (
            "checks_lease_lapsed",
            "Times that a leader could not serve a check from memory, because no majority had responded for a second",
            stats.checks_lease_expired,
        ),
        ("checks_logged_first", "Rate-limit checks that waited for their log entry", stats.checks_logged_first),
        (
            "tokens_taken_for_former_leaders",
            "Tokens taken off buckets after a leader change, for what the previous leader may have admitted",
            stats.tokens_debited,
        ),
        (
            "apply_store_reads",
            "Rows that were read from the store to apply log entries, because they were not in a shard's memory",
            stats.apply_engine_reads,
        ),
        (
            "replicas_left_behind",
            "Times that a leader here compacted its log although a replica still needed it, so that it must send a \
             snapshot",
            stats.replicas_left_behind,
        ),
        (
            "raft_terms",
            "Sum of the terms of this node's replicas: it grows by one with each leader change",
            stats.terms,
        ),
        ("log_rounds", "Times that the log writer drained its queue", writer.rounds),
        ("log_fsyncs", "Rounds of the log writer that ended in an fsync", writer.syncs),
        ("log_writes", "Writes that shards submitted to the log writer", writer.writes),
        ("log_bytes", "Bytes of those writes", writer.bytes),
        ("store_writes", "Batches written to the store", store.writes),
        ("store_fsyncs", "Times that the store was synced", store.syncs),
        ("store_bytes", "Bytes of keys and values written to the store", store.bytes_written),
    ];
    for (name, help, value) in counters {
        registry.register(name, help, ConstCounter::new(value));
    }
    let apply_seconds = ConstCounter::new(stats.apply_time.as_secs_f64());
    registry.register("apply_seconds", "Time spent on applying log entries, over all shards here", apply_seconds);
    registry.register("log_fsync_seconds", "Log fsync latency", stats.sync_times.0.clone());
    let commit = "Time from the proposal of a log entry until a majority has synced it and this leader has applied it";
    registry.register("commit_seconds", commit, stats.commit_times.0.clone());
    let late_s = ConstGauge::new(stats.expiry_late.as_secs_f64());
    let late = "How long the oldest due row has been waiting for expiry, on the shards that this node leads";
    registry.register("expiry_late_seconds", late, late_s);
    let late = "How long the oldest due period has been waiting to be closed, on the shards that this node leads";
    registry.register("quota_closing_late_seconds", late, ConstGauge::new(stats.closing_late.as_secs_f64()));
    let disk = [
        ("disk_free_bytes", "Free bytes on the disk of the data directory", stats.disk_free_bytes.unwrap_or(0)),
        (
            "disk_refusing",
            "1 while the disk is nearly full and writes that need space are refused",
            u64::from(stats.disk_is_low),
        ),
        (
            "disk_slow",
            "1 while the disk counts as far slower than those of the other nodes",
            u64::from(stats.disk_is_slow),
        ),
        (
            "disk_damaged",
            "1 while the data directory has a file in which damage was found",
            u64::from(stats.disk_is_damaged),
        ),
    ];
    let gauges = [
        ("commands_queued", "Commands that are waiting for a log entry now", stats.commands_queued),
        (
            "quota_date_wrong",
            "1 while the quota date is ahead of the wall clocks, or refuses to follow their jump",
            u64::from(stats.is_date_wrong),
        ),
        ("moves_stalled", "Moves and replacements stalled on this node, for example for lack of space", stats.stalls),
        (
            "restored_deliveries_held",
            "1 while the cluster sends no webhook, because it was restored",
            u64::from(stats.holds_deliveries),
        ),
        (
            "restored_keys_doubted",
            "1 while the cluster refuses idempotency keys without a record, because it was restored",
            u64::from(stats.doubts_keys),
        ),
        (
            "links_slow",
            "1 while the links of this node count as far slower than those of the other nodes",
            u64::from(stats.links_are_slow),
        ),
        (
            "idempotency_keys_indeterminate",
            "Idempotency keys awaiting an operator, on the shards that this node leads, up to 250 per shard",
            stats.keys_indeterminate,
        ),
        (
            "links_broken",
            "Links of the cluster that fail although both their nodes are up, by direction",
            stats.links_broken,
        ),
        ("nodes_healed", "Nodes of the cluster that had to heal themselves within the last day", stats.nodes_healed),
        ("log_kept_bytes", "Bytes of the logs of this node's replicas", stats.log_kept_bytes),
        ("ready", "1 while /readyz returns 200", u64::from(stats.is_ready)),
        ("nodes", "Members of the cluster, or 0 while this node is none", stats.nodes),
        ("shards", "Shards of the cluster, with the system shard, or 0 while this node is no member", stats.shards),
        ("shards_led", "Shards that this node leads now, while a majority follows it", stats.shards_led),
        (
            "shards_waiting",
            "Shards whose replica on this node has no leader, or has not caught up",
            stats.shards_waiting,
        ),
        ("store_memtable_bytes", "Memory for rows not yet in table files", store.memtable_bytes),
        ("store_block_cache_bytes", "Memory for blocks read from disk", store.block_cache_bytes),
    ];
    for (name, help, value) in gauges.into_iter().chain(disk) {
        registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
    }
    let build = Family::<[(&str, String); 2], Gauge>::default();
    if let Some(own) = stats.build {
        build.get_or_create(&[("version", own.version_string()), ("max_format", own.max_format.to_string())]).set(1);
    }
    registry.register("build_info", "Always 1, with this node's version and the newest format that it supports", build);
    let format = ConstGauge::new(i64::from(stats.format.map_or(0, |format| format.0)));
    registry.register("cluster_format", "The cluster's storage format, or 0 while this node waits to join it", format);
    registry.register(
        "backup_last_success_timestamp_seconds",
        "Unix time when the cluster's last successful backup began, or 0 if there was none",
        ConstGauge::new(stats.last_backup_ms.unwrap_or(0) as f64 / 1e3),
    );
    let live_bytes = Family::<[(&str, &str); 1], Gauge>::default();
    for family in onceward_storage::Family::ALL {
        let bytes = store.families[family.index()].live_bytes;
        live_bytes.get_or_create(&[("family", family.name())]).set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
    registry.register("store_live_bytes", "Estimated bytes of the rows in table and blob files", live_bytes);
    registry
}
