//! A time limit for a process that doesn't depend on how busy the machine is.

use std::{
    fs,
    time::{Duration, Instant},
};

/// Completes when the process has existed for `limit`, not counting the time that it has waited for a CPU.
pub async fn wait_for_time_limit(pid: u32, limit: Duration) {
    let began = Instant::now();
    while let Some(left) = (limit + cpu_wait_time(pid)).checked_sub(began.elapsed()) {
        tokio::time::sleep(left).await;
    }
}

/// How long the threads of the process have waited for a processor. It is zero if the system doesn't say.
fn cpu_wait_time(pid: u32) -> Duration {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let of_thread = |thread: fs::DirEntry| {
        let figures = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        figures.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
    };
    threads.filter_map(of_thread).sum()
}
