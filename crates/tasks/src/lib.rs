//! Tasks that a node can't do without.
//!
//! Tokio catches the panic of a task, and goes on. A node would then serve with old policies, or without a listener,
//! and look healthy. So every task that lasts and has no supervisor is [`vital`].

pub mod os;
pub mod stderr;

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, Location, catch_unwind},
    process,
};

/// Aborts the process if `task` panics. The other nodes take over as after any crash.
#[track_caller]
pub fn vital<F: Future>(task: F) -> impl Future<Output = F::Output> {
    let (mut task, spawned_at) = (Box::pin(task), Location::caller());
    poll_fn(move |context| {
        catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|_| {
            tracing::error!(%spawned_at, "fatal: a task has panicked, so the process ends");
            stderr::flush();
            process::abort()
        })
    })
}
