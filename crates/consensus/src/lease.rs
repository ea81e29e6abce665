//! The leader lease: the time during which a leader may answer from memory, without a round trip to a majority.
//!
//! The lease starts when the leader sent the last append that a majority acknowledged in its term. No member of that
//! majority had voted for another leader by then, so no other leader can have been elected. openraft has a lease of its
//! own, but its clock stops while the machine is suspended. The clock that is used here keeps running.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use onceward_core::{
    faults::{self, Fault},
    limits::bounds::LEADER_LEASE_US,
    seams::Clock,
};
use parking_lot::Mutex;

pub(crate) struct LeaderLease {
    clock: Arc<dyn Clock>,
    /// The latest acknowledged append of each member, by member id.
    acknowledged: Mutex<BTreeMap<u64, AppendAck>>,
    expired_count: AtomicU64,
}

/// The term and the send time of an append that a member acknowledged. Any response but a higher vote counts as an
/// acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AppendAck {
    term: u64,
    sent_us: u64,
}

impl LeaderLease {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> LeaderLease {
        LeaderLease { clock, acknowledged: Mutex::default(), expired_count: AtomicU64::new(0) }
    }

    /// Returns how often [`LeaderLease::last_renewal_us`] has found that the lease had expired.
    pub(crate) fn expired_count(&self) -> u64 {
        self.expired_count.load(Ordering::Relaxed)
    }

    /// Reads the lease's clock. Read it before sending an append, and before making a decision that relies on the
    /// lease.
    pub(crate) fn now_us(&self) -> u64 {
        self.clock.monotonic_us()
    }

    pub(crate) fn acknowledged(&self, member: u64, term: u64, sent_us: u64) {
        let ack = AppendAck { term, sent_us };
        let mut acknowledged = self.acknowledged.lock();
        let latest = acknowledged.entry(member).or_insert(ack);
        *latest = ack.max(*latest);
    }

    /// Returns the time of the lease's last renewal, or `None` if `me`, the leader of `term`, has no valid lease at
    /// `now_us`. During a membership change, a renewal needs a majority in each set of voters.
    pub(crate) fn last_renewal_us<'v>(
        &self,
        me: u64,
        term: u64,
        mut voters: impl Iterator<Item = &'v BTreeSet<u64>>,
        now_us: u64,
    ) -> Option<u64> {
        if faults::active(Fault::IgnoreLease) {
            return Some(now_us);
        }
        let acknowledged = self.acknowledged.lock();
        let sent_us = |member: &u64| match *member == me {
            true => Some(now_us),
            false => acknowledged.get(member).filter(|ack| ack.term == term).map(|ack| ack.sent_us),
        };
        let renewed_us = voters.try_fold(now_us, |earliest, set| {
            let times = || set.iter().filter_map(sent_us);
            let by_majority =
                times().filter(|&at| times().filter(|&other| other >= at).count() > set.len() / 2).max()?;
            Some(earliest.min(by_majority))
        })?;
        if now_us - renewed_us >= LEADER_LEASE_US {
            self.expired_count.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        Some(renewed_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct ZeroClock;

    impl Clock for ZeroClock {
        fn monotonic_us(&self) -> u64 {
            0
        }

        fn wall_ms(&self) -> u64 {
            0
        }
    }

    fn lease(acks: &[(u64, u64, u64)]) -> LeaderLease {
        let lease = LeaderLease::new(Arc::new(ZeroClock));
        acks.iter().for_each(|&(member, term, sent_us)| lease.acknowledged(member, term, sent_us));
        lease
    }

    #[test]
    fn lease_starts_when_the_last_append_acknowledged_by_a_majority_was_sent() {
        let voters = [BTreeSet::from([1, 2, 3, 4, 5])];
        let lease = lease(&[(2, 7, 100), (3, 7, 300), (4, 7, 200), (3, 7, 50)]);
        assert_eq!(lease.last_renewal_us(1, 7, voters.iter(), 200 + LEADER_LEASE_US - 1), Some(200));
        assert_eq!(lease.last_renewal_us(1, 7, voters.iter(), 200 + LEADER_LEASE_US), None);
        assert_eq!((lease.last_renewal_us(1, 8, voters.iter(), 400), lease.expired_count()), (None, 1));
    }

    #[test]
    fn acks_from_other_terms_or_from_non_voters_do_not_renew_the_lease() {
        let voters = [BTreeSet::from([1, 2, 3])];
        assert_eq!(lease(&[(2, 6, 0), (3, 8, 0)]).last_renewal_us(1, 7, voters.iter(), 1), None);
        assert_eq!(lease(&[(4, 7, 0), (5, 7, 0)]).last_renewal_us(1, 7, voters.iter(), 1), None);
        assert_eq!(lease(&[(2, 7, 0)]).last_renewal_us(1, 7, voters.iter(), 1), Some(0));
        assert_eq!(lease(&[]).last_renewal_us(1, 7, [BTreeSet::from([1])].iter(), 9), Some(9), "alone");
    }

    #[test]
    fn lease_needs_a_majority_of_both_voter_sets_during_joint_consensus() {
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        assert_eq!(lease(&[(2, 7, 0), (3, 7, 0)]).last_renewal_us(1, 7, voters.iter(), 1), None);
        assert_eq!(lease(&[(2, 7, 5), (5, 7, 3)]).last_renewal_us(1, 7, voters.iter(), 9), Some(3));
    }
}
