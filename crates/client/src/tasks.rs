//! Background tasks that continue without their caller, and that a graceful shutdown waits for.

use std::{panic::resume_unwind, pin::pin, time::Duration};

use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::timeout,
};
use tracing::Instrument;

use crate::{Error, Onceward, calls::TRY_TIMEOUT, retries::RetryQueue};

/// How often a shutdown that is past its deadline cancels the steps that have begun since.
const CANCEL_INTERVAL: Duration = Duration::from_millis(10);

/// The background tasks of a client and its clones.
#[derive(Default)]
pub(crate) struct Tasks {
    /// Each task that runs the user's work holds a receiver of this channel.
    handlers: watch::Sender<()>,
    /// So does each of the client's own steps that a shutdown waits for.
    steps: watch::Sender<()>,
    /// A message on this channel ends all retries.
    ending: watch::Sender<()>,
    /// The steps that store what is known.
    pub results: RetryQueue,
    /// The steps that give back what may never have been taken. In an outage each request can leave one, and they must
    /// not crowd the results out.
    pub releases: RetryQueue,
}

impl Onceward {
    /// Waits for the handlers whose callers have disconnected, and until their keys are completed and their limits
    /// settled. Then it closes the connections. Call it after your server has stopped, and before `main` returns.
    ///
    /// It covers this client and its clones, which stay usable. It waits for as long as a handler runs, and then for up
    /// to the client's [deadline](Onceward::with_deadline). After that, it ends the retries, and logs each response and
    /// cost that is not stored.
    pub async fn shutdown(&self) {
        let (Tasks { handlers, steps, ending, .. }, mut wait) = (&*self.tasks, self.deadline);
        handlers.closed().await;
        loop {
            let is_idle = self.transport.timeout_after(wait, steps.closed()).await.is_some();
            ending.send_replace(());
            if is_idle {
                return self.close();
            }
            wait = CANCEL_INTERVAL;
        }
    }

    /// Runs a step, unless a shutdown reaches its deadline first.
    pub(crate) async fn until_shutdown<T>(&self, step: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut ending = self.tasks.ending.subscribe();
        tokio::select! {
            biased;
            result = step => result,
            _ = ending.changed() => Err(Error::Unavailable("the client has shut down".to_owned())),
        }
    }

    /// Runs the future in a task on the caller's runtime, so that it survives the caller's cancellation. A panic is
    /// propagated. Returns `None` if that runtime shuts down.
    pub(crate) async fn run_uncancellable<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (running, (sender, output)) = (self.tasks.handlers.subscribe(), oneshot::channel());
        let task = async {
            // Dropping an unreceived output may start a settlement, so do that before this task stops being tracked.
            drop(sender.send(future.await));
            drop(running);
        };
        if let Err(error) = tokio::spawn(task.in_current_span()).await {
            resume_unwind(error.try_into_panic().ok()?);
        }
        output.await.ok()
    }

    /// Spawns a step that records finished work on the client's thread. A shutdown waits for it.
    pub(crate) fn spawn_tracked<T: Send + 'static>(
        &self,
        step: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let running = self.tasks.steps.subscribe();
        self.transport.spawn(async move {
            let _running = running;
            step.await
        })
    }

    /// Spawns a step that releases a key, a lease or a charge that may never have been acquired. A shutdown waits only for its
    /// first try.
    pub(crate) fn spawn_release(&self, step: impl Future<Output = ()> + Send + 'static) {
        let running = self.tasks.steps.subscribe();
        self.transport.spawn(async move {
            let mut step = pin!(step);
            if timeout(TRY_TIMEOUT, &mut step).await.is_err() {
                drop(running);
                step.await;
            }
        });
    }
}
