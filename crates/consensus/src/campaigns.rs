//! Delays the election campaigns of a member that should let another one lead. The delay is bounded, so the member is
//! still elected if no other can win.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::config::RaftTiming;

/// A leader that has resigned waits this many election timeouts before it campaigns again, which gives the others two
/// election rounds.
const RESIGNED_TIMEOUTS: u32 = 5;

#[derive(Default)]
pub(crate) struct CampaignDelay {
    defers_to_others: AtomicBool,
    /// The last term in which this member resigned as leader, and the time at which it did.
    resigned: Mutex<Option<(u64, Instant)>>,
}

impl CampaignDelay {
    pub(crate) fn set_delays_campaigns(&self, defers_to_others: bool) {
        self.defers_to_others.store(defers_to_others, Ordering::Relaxed);
    }

    pub(crate) fn record_resignation(&self, term: u64) {
        *self.resigned() = Some((term, Instant::now()));
    }

    pub(crate) fn has_resigned(&self, term: u64) -> bool {
        self.resigned().is_some_and(|(resigned, _)| resigned == term)
    }

    /// Returns how long a pre-vote for `term` has to wait.
    pub(crate) fn pre_vote_delay(&self, term: u64, timing: &RaftTiming) -> Duration {
        let resigned = self.resigned().filter(|(resigned, _)| resigned + 1 == term);
        let rest = resigned.map(|(_, at)| (RESIGNED_TIMEOUTS * timing.election_max).saturating_sub(at.elapsed()));
        rest.max(self.defers_to_others.load(Ordering::Relaxed).then_some(timing.election_max)).unwrap_or_default()
    }

    fn resigned(&self) -> MutexGuard<'_, Option<(u64, Instant)>> {
        self.resigned.lock()
    }
}
