//! What a process knows and the cluster doesn't, such as a response or a cost, is retried until it is stored or the
//! client shuts down.

use std::time::Duration;

use tokio::{sync::Semaphore, time::sleep};

use crate::Error;

/// The most steps in a queue, and the most that have their turn at once.
const QUEUED_MAX: usize = 10_000;
const RUNNING_MAX: usize = 100;
/// The deadline of a step's calls in one turn. By then, any shard that can elect a leader has done so.
pub(crate) const TURN: Duration = Duration::from_secs(10);
/// The pause at the end of a turn that has failed.
const PAUSE: Duration = Duration::from_secs(1);

/// Bounds the memory and the calls of a long outage.
pub(crate) struct RetryQueue {
    queued: Semaphore,
    running: Semaphore,
}

impl Default for RetryQueue {
    fn default() -> RetryQueue {
        RetryQueue { queued: Semaphore::new(QUEUED_MAX), running: Semaphore::new(RUNNING_MAX) }
    }
}

impl RetryQueue {
    /// Repeats a step for as long as the cluster is unavailable. It fails at once if the queue is full.
    pub(crate) async fn retry<T, F>(&self, step: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let Ok(_queued) = self.queued.try_acquire() else {
            return Err(Error::Unavailable(format!("{QUEUED_MAX} other steps are being retried")));
        };
        loop {
            let _running = self.running.acquire().await;
            match step().await {
                Err(Error::Unavailable(_)) => sleep(PAUSE).await,
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::ready,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn queue_retries_for_an_hour_at_a_bounded_rate_and_gives_each_step_a_turn() {
        let queue = Arc::new(RetryQueue { queued: Semaphore::new(50), running: Semaphore::new(5) });
        let turns = Arc::new(AtomicUsize::new(0));
        let add_failing_step = || {
            let (queue, turns) = (queue.clone(), turns.clone());
            let step = move || ready(Err::<(), _>(Error::Unavailable(turns.fetch_add(1, Relaxed).to_string())));
            tokio::spawn(async move { queue.retry(step).await });
        };
        (0..49).for_each(|_| add_failing_step());
        sleep(PAUSE * 3_600 - PAUSE / 2).await;
        assert_eq!(turns.load(Relaxed), 5 * 3_600);
        queue.retry(|| ready(Ok(()))).await.unwrap();
        add_failing_step();
        sleep(PAUSE).await;
        queue.retry(|| ready(Ok(()))).await.unwrap_err();
    }
}
