//! Runs an `onceward` subcommand and measures it.

use std::{
    fs,
    io::{Read, Seek},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use onceward_tests::node::binary;
use tokio::time::sleep;

use super::report;

/// Runs a subcommand, reports its duration and peak memory, and returns its standard output.
pub async fn run_and_measure(what: &str, arguments: &[&str]) -> String {
    let (began, mut peak_kib) = (Instant::now(), 0);
    let (mut file, mut printed) = (tempfile::tempfile().expect("a file can be made"), String::new());
    let stdout = file.try_clone().expect("a file can be shared");
    let child = Command::new(binary()).args(arguments).stdout(stdout).stderr(Stdio::piped()).spawn();
    let mut child = child.expect("the binary can be run");
    while child.try_wait().expect("a child can be waited for").is_none() {
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok());
        peak_kib = peak.unwrap_or(peak_kib);
        sleep(Duration::from_millis(20)).await;
    }
    let output = child.wait_with_output().expect("the output can be read");
    assert!(output.status.success(), "{what}: {}", String::from_utf8_lossy(&output.stderr));
    report::print_result(
        what,
        format!("{:.1} s, with at most {} MiB", began.elapsed().as_secs_f64(), peak_kib / 1024_u64),
    );
    file.rewind().and_then(|()| file.read_to_string(&mut printed)).expect("the output can be read");
    printed
}
