//! Background tasks that run until the node stops, and a way to run work that blocks its thread.

use std::{future::pending, panic::resume_unwind};

use onceward_consensus::spawn_blocking_or_inline;
use onceward_tasks::abort_on_panic;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

/// A set of background tasks that are aborted when the node stops. If one of them panics, the process exits.
#[derive(Debug, Default)]
pub(crate) struct BackgroundTasks(Mutex<Vec<AbortHandle>>);

impl BackgroundTasks {
    #[track_caller]
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.lock().push(tokio::spawn(abort_on_panic(task)).abort_handle());
    }

    pub(crate) fn stop(&self) {
        for task in self.0.lock().drain(..) {
            task.abort();
        }
    }
}

/// Runs `work` on the pool of blocking threads. If it panics, the panic is propagated to the caller.
pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_blocking_or_inline(work).await {
        Ok(value) => value,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime is shutting down, and is about to drop the caller.
        Err(_) => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::{env, os::unix::process::ExitStatusExt, process::Command};

    use super::*;

    #[tokio::test]
    async fn panic_in_a_background_task_aborts_the_process() {
        /// The environment variable that is set when the test runs itself as a child process.
        const PANICS: &str = "ONCEWARD_TEST_TASK_PANICS";
        const SIGABRT: i32 = 6;
        if env::var_os(PANICS).is_some() {
            BackgroundTasks::default().spawn(async { panic!("asked to by a test") });
            return tokio::task::yield_now().await;
        }
        let mut again = Command::new(env::current_exe().unwrap());
        let ended = again.arg("panic_in_a_background_task_aborts_the_process").env(PANICS, "1").output().unwrap();
        assert_eq!(ended.status.signal(), Some(SIGABRT), "{ended:?}");
    }
}
