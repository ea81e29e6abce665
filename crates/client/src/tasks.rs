//! Background tasks that continue without their caller, and that a graceful shutdown waits for.

use std::{panic::resume_unwind, pin::pin};

use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::timeout,
};
use tracing::Instrument;

use crate::{Onceward, calls::TRY_TIMEOUT};

/// Tracks the running background tasks. Each of them holds a receiver of this channel.
pub(crate) type TaskTracker = watch::Sender<()>;

impl Onceward {
    /// Waits for the handlers whose callers have disconnected, and until their keys are completed and their limits
    /// settled. Then it closes the connections. Call it after your server has stopped, and before `main` returns.
    ///
    /// It covers this client and its clones. It waits for as long as a handler runs, and up to a minute more if no node
    /// responds.
    pub async fn shutdown(&self) {
        self.tasks.closed().await;
        self.close();
    }

    /// Runs the future in a task on the caller's runtime, so that it survives the caller's cancellation. A panic is
    /// propagated. Returns `None` if that runtime shuts down.
    pub(crate) async fn run_uncancellable<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (running, (sender, output)) = (self.tasks.subscribe(), oneshot::channel());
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
        let running = self.tasks.subscribe();
        self.transport.spawn(async move {
            let _running = running;
            step.await
        })
    }

    /// Spawns a step that releases a key, a lease or a charge that may never have been acquired. A shutdown waits only for its
    /// first try.
    pub(crate) fn spawn_release(&self, step: impl Future<Output = ()> + Send + 'static) {
        let running = self.tasks.subscribe();
        self.transport.spawn(async move {
            let mut step = pin!(step);
            if timeout(TRY_TIMEOUT, &mut step).await.is_err() {
                drop(running);
                step.await;
            }
        });
    }
}
