//! Work that goes on without its caller, and that a process waits for before it ends.

use std::{panic::resume_unwind, pin::pin};

use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::timeout,
};
use tracing::Instrument;

use crate::{Onceward, calls::TRY_MAX};

/// Each running task has a receiver.
pub(crate) type Tasks = watch::Sender<()>;

impl Onceward {
    /// Waits for the handlers whose callers have hung up, and until their keys and leases have ended. Then it closes the
    /// connections. Call it after your server has stopped, and before `main` returns.
    ///
    /// It covers this client and its clones. It waits for as long as a handler runs, and up to a minute more if no node
    /// answers.
    pub async fn shutdown(&self) {
        self.tasks.closed().await;
        self.close();
    }

    /// Runs the future in a task of the caller's runtime, and passes its panic on. `None` if that runtime ends.
    pub(crate) async fn uninterrupted<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (running, (tell, output)) = (self.tasks.subscribe(), oneshot::channel());
        let task = async {
            // An output that nobody takes may start a settlement, so it is dropped first.
            drop(tell.send(future.await));
            drop(running);
        };
        if let Err(error) = tokio::spawn(task.in_current_span()).await {
            resume_unwind(error.try_into_panic().ok()?);
        }
        output.await.ok()
    }

    /// Runs a step that records what was done, on the client's thread.
    pub(crate) fn record<T: Send + 'static>(&self, step: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let running = self.tasks.subscribe();
        self.transport.spawn(async move {
            let _running = running;
            step.await
        })
    }

    /// Runs a step that gives back what may never have been taken. A shutdown waits only for its first try.
    pub(crate) fn give_back(&self, step: impl Future<Output = ()> + Send + 'static) {
        let running = self.tasks.subscribe();
        self.transport.spawn(async move {
            let mut step = pin!(step);
            if timeout(TRY_MAX, &mut step).await.is_err() {
                drop(running);
                step.await;
            }
        });
    }
}
