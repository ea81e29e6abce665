//! The wall clocks of the nodes. All show the same date, which may be later than the true one, and each may be off from
//! it. The history records how they are set.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use onceward_checkers::history::{Record, WallClock};
use onceward_tests::{cluster::Cluster, failpoints::Failpoints};
use tokio::sync::OwnedMutexGuard;

use super::{ActiveFaults, TestCluster};
use crate::month_end;

impl TestCluster {
    /// Like [`TestCluster::lock_links`], for wall clocks. Take this lock before the one for processes.
    pub(crate) async fn lock_wall_clocks(&self) -> OwnedMutexGuard<()> {
        self.inner.wall_clocks.clone().lock_owned().await
    }

    /// Moves the clocks of all nodes forward, so that their month ends after `left`. Healing doesn't undo that.
    pub(crate) async fn end_month_in(&self, left: Duration) {
        let cluster = self.inner.cluster.lock().await;
        let mut faults = self.inner.faults.lock();
        faults.date_offset_ms += month_end::jump_ms(wall_ms(faults.date_offset_ms), left);
        self.nodes().into_iter().for_each(|node| self.write_failpoints(&cluster, &faults, node));
    }

    /// Writes a node's clock and disk faults to its failpoints, and records its wall clock in the history.
    pub(super) fn write_failpoints(&self, cluster: &Cluster, faults: &ActiveFaults, node: u16) {
        let own = faults.failpoints.get(&node).copied().unwrap_or_default();
        let wall_offset_ms = faults.date_offset_ms + own.wall_offset_ms;
        let at_us = self.inner.recorder.now_us();
        self.inner.recorder.record(Record::WallClock(WallClock { at_us, node, wall_ms: wall_ms(wall_offset_ms) }));
        cluster.set_failpoints(node, &Failpoints { wall_offset_ms, ..own });
    }
}

fn wall_ms(offset_ms: i64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
    (now.as_millis() as u64).saturating_add_signed(offset_ms)
}
