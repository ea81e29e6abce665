//! Tracks which entries of the leader's log are still needed by members that lag or are down, and decides when the
//! leader stops keeping them.
//!
//! openraft never purges an entry that is being sent to a member, so a slow member could hold back the purge until the
//! disk is full. Once the leader has waited long enough, it stops sending the entries that it wants to purge. openraft
//! then sees a failed append, purges the log, and sends a snapshot.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use onceward_core::cluster::MemberId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct LaggingFollowers {
    /// Entries up to this index are purged, or are about to be.
    purge_cutoff: AtomicU64,
    /// For each member that was sent a snapshot, the snapshot's last index. The member needs the log from there on.
    snapshot_sent: Mutex<BTreeMap<MemberId, u64>>,
    /// The number of purges that removed entries which a member still needed.
    forced_purges: AtomicU64,
    /// For each member whose snapshot was postponed, the reason and the time at which that record expires.
    postponed_snapshots: Mutex<BTreeMap<MemberId, (String, Instant)>>,
}

impl LaggingFollowers {
    /// Returns whether the entry after `prev` is purged or about to be, and so is no longer sent.
    pub(crate) fn is_next_entry_purged(&self, prev: Option<u64>) -> bool {
        prev.unwrap_or(0) < self.purge_cutoff.load(Ordering::Acquire)
    }

    /// Records that `member` is being sent a snapshot that ends at `index`.
    pub(crate) fn snapshot_sent(&self, member: MemberId, index: u64) {
        self.lock().insert(member, index);
    }

    pub(crate) fn postpone_snapshot(&self, member: MemberId, why: String, until: Instant) {
        self.postponed_snapshots.lock().insert(member, (why, until));
    }

    pub(crate) fn postponed_snapshots(&self) -> Vec<(MemberId, String)> {
        let mut postponed_snapshots = self.postponed_snapshots.lock();
        postponed_snapshots.retain(|_, (_, until)| *until > Instant::now());
        postponed_snapshots.iter().map(|(member, (why, _))| (*member, why.clone())).collect()
    }

    pub(crate) fn forced_purges(&self) -> u64 {
        self.forced_purges.load(Ordering::Relaxed)
    }

    /// Returns the index up to which the log is to be purged. It is already purged up to `purged`, this member could
    /// purge it up to `wanted`, and the other members have it up to their `matched` indexes. `may_wait` gets the index
    /// that the slowest member has reached, and returns whether the entries after it may be kept for that member.
    pub(crate) fn purge_cutoff<E>(
        &self,
        purged: u64,
        wanted: u64,
        matched: &[(MemberId, u64)],
        may_wait: impl FnOnce(u64) -> Result<bool, E>,
    ) -> Result<u64, E> {
        let gone = purged.max(self.purge_cutoff.load(Ordering::Acquire));
        let mut snapshot_sent = self.lock();
        let mut needed = wanted;
        for (member, matched) in matched {
            let needs = (*matched).max(snapshot_sent.get(member).copied().unwrap_or(0));
            // A member that needs entries which are already purged gets a snapshot anyway, so it doesn't delay the
            // purge.
            if needs >= gone {
                needed = needed.min(needs);
            }
            snapshot_sent.retain(|recipient, index| recipient != member || *index > *matched);
        }
        if needed == wanted || may_wait(needed)? {
            return Ok(needed);
        }
        self.purge_cutoff.fetch_max(wanted, Ordering::AcqRel);
        self.forced_purges.fetch_add(1, Ordering::Relaxed);
        Ok(wanted)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<MemberId, u64>> {
        self.snapshot_sent.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use onceward_core::cluster::{Generation, NodeId};

    use super::*;

    #[test]
    fn purge_keeps_entries_for_a_lagging_member_up_to_a_limit_and_after_its_snapshot() {
        let [near, far] = [2, 3].map(|node| MemberId::new(NodeId(node), Generation(0)));
        let lagging = LaggingFollowers::default();
        let purge_cutoff = |far_at, keep_from: u64| {
            let matched = [(near, 990), (far, far_at)];
            lagging.purge_cutoff(100, 900, &matched, |needed| Ok::<_, Infallible>(needed >= keep_from)).unwrap()
        };
        assert_eq!((purge_cutoff(950, 0), purge_cutoff(300, 200), purge_cutoff(99, 0)), (900, 300, 900));
        assert!(!lagging.is_next_entry_purged(Some(300)) && lagging.forced_purges() == 0);
        assert_eq!(purge_cutoff(300, 400), 900, "it has waited long enough");
        assert!(
            lagging.is_next_entry_purged(Some(300))
                && lagging.is_next_entry_purged(None)
                && !lagging.is_next_entry_purged(Some(900))
        );
        assert_eq!((purge_cutoff(300, 0), lagging.forced_purges()), (900, 1), "it is left behind once");
        lagging.snapshot_sent(far, 950);
        let purge_cutoff = |far_at| {
            lagging.purge_cutoff(900, 1_200, &[(near, 1_300), (far, far_at)], |_| Ok::<_, Infallible>(true)).unwrap()
        };
        assert_eq!(purge_cutoff(300), 950, "what follows on the snapshot is kept while it is being sent");
        assert_eq!((purge_cutoff(1_000), purge_cutoff(1_250)), (1_000, 1_200));
    }
}
