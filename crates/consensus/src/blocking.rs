//! Runs long blocking work without stalling the tasks that drive Raft.

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::{JoinError, block_in_place, spawn_blocking},
};

/// Runs `work` on Tokio's blocking pool, so that it delays no other task. A single-threaded runtime belongs to a
/// simulation, which must not use a second thread, so there the work runs inline.
pub async fn spawn_blocking_or_inline<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => Ok(work()),
        _ => spawn_blocking(work).await,
    }
}

/// Runs blocking `work` that borrows from the caller, with Tokio's `block_in_place`. The calling task waits, and the
/// thread's other tasks move to another thread. On a single-threaded runtime, the work runs inline.
pub(crate) fn block_in_place_or_inline<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => work(),
        _ => block_in_place(work),
    }
}
