//! Computes the state hashes of this node's replicas. Hashing reads all rows, so only one run is active at a time, and
//! it takes one replica after the other. All callers that arrive during a run share its result.

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use onceward_core::cluster::ShardId;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// How long a caller waits for the end of a run: long enough for small states.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a result that nobody has fetched is kept for the next caller.
const RESULT_TTL: Duration = Duration::from_secs(10);

/// The hash of this node's replica at an applied index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateHashStatus {
    pub applied_index: u64,
    pub hash: String,
}

pub(crate) type Hashes = BTreeMap<ShardId, StateHashStatus>;

#[derive(Default)]
pub(crate) struct StateHasher {
    /// The latest hashing run. It is cleared once its result has been fetched.
    last: Mutex<Option<HashRun>>,
}

/// A handle to a hashing run. It holds `None` until the run ends, and then the end time and the hashes.
type HashRun = watch::Receiver<Option<(Instant, Arc<Hashes>)>>;

impl StateHasher {
    /// Returns the result of the current run, starting one with `hash` if there is none. Returns `None` if the result
    /// isn't ready within [`WAIT_MAX`]; the caller may try again later.
    pub async fn get_or_start<F>(&self, hash: impl FnOnce() -> F) -> Option<Arc<Hashes>>
    where
        F: Future<Output = Hashes> + Send + 'static,
    {
        let mut run = self.join_or_start_run(hash);
        let ended = timeout(WAIT_MAX, run.wait_for(Option::is_some)).await.ok()?.map(|result| result.clone());
        // The next caller gets a new run, because the state may have changed.
        self.last().take_if(|last| last.same_channel(&run));
        ended.ok()?.map(|(_, hashes)| hashes)
    }

    fn join_or_start_run<F>(&self, hash: impl FnOnce() -> F) -> HashRun
    where
        F: Future<Output = Hashes> + Send + 'static,
    {
        let mut last = self.last();
        let is_old = |run: &HashRun| run.borrow().as_ref().is_some_and(|(ended_at, _)| ended_at.elapsed() > RESULT_TTL);
        if let Some(run) = last.as_ref().filter(|run| !is_old(run)) {
            return run.clone();
        }
        let (result, run) = watch::channel(None);
        let hashing = hash();
        // Hash in a separate task, so that the run continues if the caller disconnects.
        tokio::spawn(async move {
            let hashes = hashing.await;
            result.send_replace(Some((Instant::now(), Arc::new(hashes))));
        });
        last.insert(run).clone()
    }

    fn last(&self) -> parking_lot::MutexGuard<'_, Option<HashRun>> {
        self.last.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::future::{join, ready};
    use tokio::time::sleep;

    use super::*;

    /// A fixture whose hashing runs take a fixed time. It counts the runs that were started.
    struct TimedHasher {
        hashing: StateHasher,
        begun: AtomicU32,
        takes: Duration,
    }

    impl TimedHasher {
        async fn get_or_start(&self) -> Option<Arc<Hashes>> {
            let takes = self.takes;
            let hash = || {
                let applied_index = u64::from(1 + self.begun.fetch_add(1, Ordering::Relaxed));
                async move {
                    sleep(takes).await;
                    Hashes::from([(ShardId(1), StateHashStatus { applied_index, hash: String::new() })])
                }
            };
            self.hashing.get_or_start(hash).await
        }
    }

    fn timed_hasher(takes: Duration) -> TimedHasher {
        TimedHasher { hashing: StateHasher::default(), begun: AtomicU32::new(0), takes }
    }

    fn index(hashes: Option<Arc<Hashes>>) -> Option<u64> {
        hashes.map(|hashes| hashes[&ShardId(1)].applied_index)
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_a_hashing_run_and_a_later_caller_starts_a_new_one() {
        let runs = timed_hasher(WAIT_MAX / 2);
        let (first, second) = join(runs.get_or_start(), runs.get_or_start()).await;
        assert_eq!((index(first), index(second)), (Some(1), Some(1)));
        assert_eq!(index(runs.get_or_start().await), Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_hashing_run_does_not_block_callers_and_its_result_is_kept_for_the_next() {
        let runs = timed_hasher(WAIT_MAX * 5 / 2);
        let asked = Instant::now();
        assert_eq!((index(runs.get_or_start().await), index(runs.get_or_start().await)), (None, None));
        assert_eq!(asked.elapsed(), WAIT_MAX * 2);
        assert_eq!(index(runs.get_or_start().await), Some(1));
        // The second run's result isn't fetched until it has expired.
        assert_eq!(index(runs.get_or_start().await), None);
        sleep(RESULT_TTL * 2).await;
        assert_eq!((index(runs.get_or_start().await), runs.begun.load(Ordering::Relaxed)), (None, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn panicked_hashing_run_does_not_prevent_the_next_one() {
        let hashing = StateHasher::default();
        let dies = || async { panic!("as a test wants it") };
        assert_eq!(hashing.get_or_start(dies).await, None);
        assert_eq!(hashing.get_or_start(|| ready(Hashes::new())).await, Some(Arc::default()));
    }
}
