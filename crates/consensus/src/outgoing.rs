//! The bandwidth limit and the progress of the snapshots that a leader is sending.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use onceward_core::cluster::MemberId;
use parking_lot::{Mutex, MutexGuard};

pub(crate) struct OutgoingSnapshots {
    move_bytes_per_s: AtomicU64,
    sent_bytes: Mutex<BTreeMap<MemberId, u64>>,
}

/// A guard for one snapshot that is being sent. Its progress is reported until the guard is dropped.
pub(crate) struct SendProgressGuard<'o> {
    outgoing: &'o OutgoingSnapshots,
    to: MemberId,
}

impl OutgoingSnapshots {
    pub(crate) fn new(move_bytes_per_s: u64) -> OutgoingSnapshots {
        OutgoingSnapshots { move_bytes_per_s: move_bytes_per_s.into(), sent_bytes: Mutex::default() }
    }

    pub(crate) fn set_rate_limit(&self, move_bytes_per_s: u64) {
        self.move_bytes_per_s.store(move_bytes_per_s, Ordering::Relaxed);
    }

    /// Returns how long sending `bytes` must take under the bandwidth limit for moving replicas.
    pub(crate) fn min_send_duration(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.move_bytes_per_s.load(Ordering::Relaxed) as f64)
    }

    pub(crate) fn track_send(&self, to: MemberId) -> SendProgressGuard<'_> {
        SendProgressGuard { outgoing: self, to }
    }

    pub(crate) fn sent_bytes(&self) -> MutexGuard<'_, BTreeMap<MemberId, u64>> {
        self.sent_bytes.lock()
    }
}

impl SendProgressGuard<'_> {
    pub(crate) fn set_offset(&self, offset: u64) {
        self.outgoing.sent_bytes().insert(self.to, offset);
    }
}

impl Drop for SendProgressGuard<'_> {
    fn drop(&mut self) {
        self.outgoing.sent_bytes().remove(&self.to);
    }
}
