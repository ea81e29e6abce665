//! Holds back the campaigns of a member that should leave leading to others. It is never for long, so a member that
//! is the only one that can win does win.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::config::Timing;

/// A leader that has resigned leaves the others this many election timeouts, which is enough for two rounds.
const RESIGNED_TIMEOUTS: u32 = 5;

#[derive(Default)]
pub(crate) struct Campaigns {
    stands_back: AtomicBool,
    /// The last term in which this member has resigned, and when.
    resigned: Mutex<Option<(u64, Instant)>>,
}

impl Campaigns {
    pub(crate) fn stand_back(&self, stands_back: bool) {
        self.stands_back.store(stands_back, Ordering::Relaxed);
    }

    pub(crate) fn resign(&self, term: u64) {
        *self.resigned() = Some((term, Instant::now()));
    }

    pub(crate) fn has_resigned(&self, term: u64) -> bool {
        self.resigned().is_some_and(|(resigned, _)| resigned == term)
    }

    /// Returns how long a pre-vote for `term` has to wait.
    pub(crate) fn delay(&self, term: u64, timing: &Timing) -> Duration {
        let resigned = self.resigned().filter(|(resigned, _)| resigned + 1 == term);
        let rest = resigned.map(|(_, at)| (RESIGNED_TIMEOUTS * timing.election_max).saturating_sub(at.elapsed()));
        rest.max(self.stands_back.load(Ordering::Relaxed).then_some(timing.election_max)).unwrap_or_default()
    }

    fn resigned(&self) -> MutexGuard<'_, Option<(u64, Instant)>> {
        self.resigned.lock()
    }
}
