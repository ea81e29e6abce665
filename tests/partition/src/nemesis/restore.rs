//! The nemesis that destroys the whole cluster, and makes a new one of a backup.

use std::time::Duration;

use anyhow::Result;
use onceward_checkers::history::{Record, Restore};
use tokio::time::sleep;

use super::context::{NemesisContext, NemesisReport};
use crate::test_cluster::REPLICAS;

/// The wait before the backup. The holds of earlier checks are released within this time, so the backup has none of
/// them.
const WAIT_BEFORE_BACKUP: Duration = Duration::from_secs(1);
/// How long the cluster keeps running after the backup. Meanwhile it issues fencing tokens and sequence numbers that
/// the restored cluster must not issue again.
const LOST_MS: (u64, u64) = (1_500, 3_000);
/// How long the cluster stays down. Clients give up their calls within this time, so none of them acts on a response of
/// the old cluster.
const DOWNTIME: Duration = Duration::from_secs(2);

/// Backs the cluster up, destroys it and restores it. Other nemeses may kill nodes during the backup, and while the
/// restored shards spread to the other nodes.
pub async fn backup_restore(ctx: &mut NemesisContext) -> Result<NemesisReport> {
    let (node, lost) = (*ctx.rng.pick(&ctx.cluster.nodes()), ctx.draw_ms(LOST_MS.0, LOST_MS.1));
    let NemesisContext { cluster, recorder, .. } = &*ctx;
    let _layout = cluster.lock_layout().await;
    sleep(WAIT_BEFORE_BACKUP).await;
    let backup = cluster.back_up().await?;
    sleep(lost).await;
    let processes = cluster.lock_processes().await;
    let (restored, ()) = tokio::join!(cluster.restore(&backup, node), sleep(DOWNTIME));
    restored?;
    let at_us = recorder.now_us();
    cluster.start_restored().await;
    drop(processes);
    let formed = cluster.wait_settled(REPLICAS).await;
    let (backup_from_us, backup_until_us) = backup.taken_us.into_inner();
    recorder.record(Record::Restore(Restore { backup_from_us, backup_until_us, at_us, formed_us: recorder.now_us() }));
    formed?;
    cluster.release_deliveries().await?;
    ctx.record_recovery().await;
    Ok(NemesisContext::report(format!("on node {node}"), [("clusters_restored", 1)]))
}
