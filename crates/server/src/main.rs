//! The binary `onceward`.

use std::process::ExitCode;

/// With the system allocator, a busy node spends a fifth of its time on allocations: each step of a check creates
/// small, short-lived objects on one thread and drops them on another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    onceward_server::cli::run()
}
