//! Process-level support: aborting when an essential task panics, non-blocking writes to standard error,
//! OS-specific calls, and decoding text files.
//!
//! Tokio catches a task's panic and keeps running. A node would then serve with outdated policies, or without a
//! listener, and still look healthy. So every long-lived task that has no supervisor is wrapped in [`abort_on_panic`].

pub mod os;
pub mod stderr;
pub mod text_file;

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, Location, catch_unwind},
    process,
};

/// Aborts the process if `task` panics. The other nodes take over as after any crash.
#[track_caller]
pub fn abort_on_panic<F: Future>(task: F) -> impl Future<Output = F::Output> {
    let (mut task, spawned_at) = (Box::pin(task), Location::caller());
    poll_fn(move |context| {
        catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|_| {
            tracing::error!(%spawned_at, "fatal: a task has panicked, so the process ends");
            stderr::flush();
            process::abort()
        })
    })
}
